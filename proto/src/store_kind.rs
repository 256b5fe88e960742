//! The kinds of stores, as their URIs tell them.

/// The text before the URI of a store, in the URI of the formatted volume in it.
pub const VOLUME_PREFIX: &str = "volume+";

/// The text before the URI of a bucket, in the URI of a snapshot of it.
pub const SNAPSHOT_PREFIX: &str = "snapshot+";

/// The beginning of the names of the objects that hold snapshots.
pub const SNAPSHOT_OBJECT_PREFIX: &str = ".millpond-snapshots-";

/// Reports whether `uri` names a snapshot. Its [`StoreKind`] is that of a bucket.
pub fn is_snapshot(uri: &str) -> bool {
    uri.starts_with(SNAPSHOT_PREFIX)
}

/// Returns the URI of the bucket and prefix of which `uri` names a snapshot, if it does.
pub fn snapshot_source(uri: &str) -> Option<&str> {
    Some(uri.strip_prefix(SNAPSHOT_PREFIX)?.rsplit_once('@')?.0)
}

/// A kind of store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreKind {
    /// A formatted volume, in any other kind of store.
    Volume,
    /// A local directory, or an erasure-coded set of them.
    OwnDisks,
    /// The memory of one process.
    Memory,
    /// A web server.
    Web,
    /// The Hugging Face Hub.
    Hub,
    /// A bucket, or a URI that the drivers will refuse.
    Other,
}

impl StoreKind {
    /// Returns the kind of the store at `uri`, whose scheme is in lower case.
    pub fn of(uri: &str) -> Self {
        match uri.split_once(':').map(|(scheme, _)| scheme) {
            _ if uri.starts_with(VOLUME_PREFIX) => Self::Volume,
            Some("file" | "ec") => Self::OwnDisks,
            Some("memory") => Self::Memory,
            Some("http" | "https") => Self::Web,
            Some("hf") => Self::Hub,
            _ => Self::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_outermost_scheme_counts() {
        for (uri, kind) in [
            ("volume+file:///srv", StoreKind::Volume),
            ("volume+/srv", StoreKind::Volume),
            ("file:///volume+a", StoreKind::OwnDisks),
            ("ec://pond", StoreKind::OwnDisks),
            ("memory://a", StoreKind::Memory),
            ("https://host/a", StoreKind::Web),
            ("hf://models", StoreKind::Hub),
            ("s3+http://host/bucket", StoreKind::Other),
            ("", StoreKind::Other),
        ] {
            assert_eq!(StoreKind::of(uri), kind, "{uri}");
        }
    }
}
