//! The part of a file's path that is authenticated with its encrypted content. Pure.

millpond_proto::named_enum! {
    /// The part of its path at which an encrypted object can be read. It is the associated data of
    /// the cipher. The names are the values of the option `bind_to`.
    #[derive(Default)]
    pub(super) enum Binding {
        /// Any path will do.
        Nothing = "nothing",
        /// The file's own name, in any directory. So a file is readable whichever directory above
        /// it is mounted.
        #[default]
        Name = "name",
        /// The whole path below the mount.
        Path = "path",
    }
}

impl Binding {
    /// Returns the associated data of the file at `path`.
    pub(super) fn associated_data(self, path: &str) -> &str {
        match self {
            Self::Nothing => "",
            Self::Name => path.rsplit('/').next().unwrap_or(path),
            Self::Path => path,
        }
    }
}
