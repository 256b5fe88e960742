//! The setting `page_cache`.

use std::fmt;

/// The use of the kernel's page cache by reads and writes. Mappings always use it.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum PageCacheMode {
    /// Large files bypass it for programs that stream through much data, or read more than fits.
    #[default]
    Auto,
    /// No file bypasses it.
    Always,
    /// All files bypass it.
    Never,
}

impl std::str::FromStr for PageCacheMode {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "auto" => Ok(Self::Auto),
            "always" => Ok(Self::Always),
            "never" => Ok(Self::Never),
            _ => Err(format!("{text:?} is not auto, always or never")),
        }
    }
}

impl fmt::Display for PageCacheMode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Auto => "auto",
            Self::Always => "always",
            Self::Never => "never",
        })
    }
}
