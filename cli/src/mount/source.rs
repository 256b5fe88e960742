//! The SOURCE argument: a store, or a directory of a cluster's namespace.

use millpond_net::address::host_and_port;
use millpond_process::UsageError;

use crate::connect::normalize_path;

/// The parsed SOURCE of `millpond mount`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MountSource {
    /// The URI of a store, mounted without a cluster.
    Store(String),
    /// A directory of the namespace of the cluster with these coordinators.
    Cluster {
        /// Each as `host:port`.
        coordinators: Vec<String>,
        /// Path of the directory, absolute and normalized.
        subtree: String,
    },
}

/// Parses SOURCE. `coord-1:7000,coord-2:7000/data` is a cluster. A text that contains `://`, begins with `/` or has no
/// port is a store.
pub(crate) fn parse_source(text: &str) -> Result<MountSource, UsageError> {
    let (hosts, path) = match text.find('/') {
        Some(at) => text.split_at(at),
        None => (text, "/"),
    };
    let has_port = |host| host_and_port(host).is_some();
    // A malformed URI counts as a store, too: opening it gives the better error message.
    if text.contains("://") || hosts.is_empty() || !hosts.split(',').all(has_port) {
        return Ok(MountSource::Store(text.to_owned()));
    }
    Ok(MountSource::Cluster {
        coordinators: hosts.split(',').map(str::to_owned).collect(),
        subtree: normalize_path(path)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_with_ports_are_clusters_and_all_else_is_a_store() {
        let cluster = |text: &str| match parse_source(text).unwrap() {
            MountSource::Cluster {
                coordinators,
                subtree,
            } => Some((coordinators, subtree)),
            MountSource::Store(_) => None,
        };
        let one = |host: &str, path: &str| Some((vec![host.to_owned()], path.to_owned()));
        assert_eq!(cluster("coord:7000/data"), one("coord:7000", "/data"));
        assert_eq!(cluster("coord:7000"), one("coord:7000", "/"));
        assert_eq!(cluster("[::1]:7000/a/b/"), one("[::1]:7000", "/a/b"));
        let two = cluster("a:1,b:2/x").unwrap();
        assert_eq!(
            two,
            (vec!["a:1".to_owned(), "b:2".to_owned()], "/x".to_owned())
        );
        for store in [
            "s3://b/p",
            "/srv/data",
            "http://h:80/x",
            "coord/data",
            "memory:///x",
            ":7/x",
        ] {
            assert_eq!(cluster(store), None, "{store}");
        }
        assert!(parse_source("coord:7000/../x").is_err());
    }
}
