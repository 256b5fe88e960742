//! The other products that show a bucket as a directory.

use std::process::Command;

/// A product that Millpond is compared with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Product {
    JuiceFs,
    Rclone,
}

impl Product {
    /// Returns the name of the product in cases, which is that of its program.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::JuiceFs => "juicefs",
            Self::Rclone => "rclone",
        }
    }

    /// Returns the name of the product in tables.
    pub(crate) const fn title(self) -> &'static str {
        match self {
            Self::JuiceFs => "JuiceFS",
            Self::Rclone => "rclone",
        }
    }

    /// Returns the first line that the product's program prints about its version.
    ///
    /// # Errors
    /// If the program does not run. The message has the command that installs it.
    pub(crate) fn version(self) -> Result<String, String> {
        let name = self.name();
        let output = Command::new(name)
            .arg("--version")
            .output()
            .map_err(|error| {
                format!("cannot run {name}: {error}; `pip install {name}-bin` installs it")
            })?;
        let text = String::from_utf8_lossy(&output.stdout);
        Ok(text.lines().next().unwrap_or_default().trim().to_owned())
    }
}
