//! The part of a file's path that is authenticated with its encrypted content. Pure.

/// The part of its path at which an encrypted object can be read. It is the associated data of the cipher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Binding {
    /// Any path will do.
    Nothing,
    /// The file's own name, in any directory. So a file is readable whichever directory above it is mounted.
    Name,
    /// The whole path below the mount.
    Path,
}

impl Binding {
    /// Parses a value of the option `bind_to`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        [Self::Nothing, Self::Name, Self::Path]
            .into_iter()
            .find(|binding| binding.label() == text)
    }

    /// Returns the value of the option `bind_to`.
    pub(super) const fn label(self) -> &'static str {
        match self {
            Self::Nothing => "nothing",
            Self::Name => "name",
            Self::Path => "path",
        }
    }

    /// Returns the associated data of the file at `path`.
    pub(super) fn associated_data(self, path: &str) -> &str {
        match self {
            Self::Nothing => "",
            Self::Name => path.rsplit('/').next().unwrap_or(path),
            Self::Path => path,
        }
    }
}
