//! The place of a volume's files.

use std::fmt;

use millpond_ufs::inodes::VOLUME_PREFIX;
use millpond_ufs::{Scheme, UfsUri};
use tonic::Status;

/// A store, or a directory of a cluster's namespace. It is displayed as the SOURCE of `millpond mount`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum VolumeSource {
    /// A store that is mounted without a cluster.
    Store(UfsUri),
    /// A formatted volume in this store, or a directory of one.
    Formatted(UfsUri),
    /// A directory of a namespace.
    Cluster {
        /// Each as `host:port`; empty for the driver's own cluster.
        coordinators: Vec<String>,
        /// Absolute and normalized.
        path: String,
    },
}

impl VolumeSource {
    /// Parses `URI`, `/PATH` or `HOST:PORT[,…][/PATH]`. Errors do not repeat the text, which may have credentials.
    pub(crate) fn parse(text: &str) -> Result<Self, Status> {
        if text.is_empty() || text.contains(char::is_control) {
            return Err(wrong("it is empty or has a control character"));
        }
        if text.contains("://") {
            let formatted = text.strip_prefix(VOLUME_PREFIX);
            let uri = UfsUri::parse(formatted.unwrap_or(text)).map_err(wrong)?;
            return match uri.scheme() {
                Scheme::Memory => Err(wrong("a memory store is not shared between processes")),
                _ if formatted.is_some() => Ok(Self::Formatted(uri)),
                _ => Ok(Self::Store(uri)),
            };
        }
        let (hosts, path) = text.split_once('/').unwrap_or((text, ""));
        let hosts = hosts.split_terminator(',');
        let coordinators: Vec<String> = hosts.map(str::to_owned).collect();
        check_coordinators(&coordinators).map_err(|_| {
            wrong("expected a URI such as s3://bucket/prefix, /PATH or HOST:PORT/PATH")
        })?;
        let names = path.split('/').filter(|name| !matches!(*name, "" | "."));
        let names: Vec<&str> = names.collect();
        if names.contains(&"..") {
            return Err(wrong("it contains ..; write the path that it leads to"));
        }
        let path = format!("/{}", names.join("/"));
        Ok(Self::Cluster { coordinators, path })
    }

    /// Returns the directory `name` in this source.
    pub(crate) fn child(&self, name: &str) -> Result<Self, Status> {
        Self::parse(&format!("{self}/{name}"))
    }
}

impl fmt::Display for VolumeSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Store(uri) => uri.fmt(f),
            Self::Formatted(uri) => write!(f, "{VOLUME_PREFIX}{uri}"),
            Self::Cluster { coordinators, path } => write!(f, "{}{path}", coordinators.join(",")),
        }
    }
}

/// Checks that each of `coordinators` is `HOST:PORT`, and so cannot be taken for a flag or a store.
pub(super) fn check_coordinators(coordinators: &[String]) -> Result<(), Status> {
    let is_host = |host: &str| {
        host.starts_with(|c: char| c.is_ascii_alphanumeric() || c == '[')
            && (host.chars()).all(|c| c.is_ascii_alphanumeric() || ".-_:[]".contains(c))
    };
    let is_address = |address: &String| {
        let parts = address.rsplit_once(':');
        parts.is_some_and(|(host, port)| is_host(host) && port.parse::<u16>().is_ok())
    };
    match coordinators.iter().all(is_address) {
        true => Ok(()),
        false => Err(Status::invalid_argument("expected HOST:PORT[,HOST:PORT…]")),
    }
}

/// Returns the status of a source that cannot be used.
fn wrong(why: impl fmt::Display) -> Status {
    Status::invalid_argument(format!("the source is not usable: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_source_is_shown_in_a_form_that_parses_to_itself() {
        for (text, shown, child) in [
            ("s3://b/p/", "s3://b/p", "s3://b/p/v"),
            ("file:///a b", "file:///a%20b", "file:///a%20b/v"),
            ("file:///", "file:///", "file:///v"),
            ("/", "/", "/v"),
            ("//data/./x/", "/data/x", "/data/x/v"),
            ("a:1,[::1]:2", "a:1,[::1]:2/", "a:1,[::1]:2/v"),
        ] {
            let source = VolumeSource::parse(text).unwrap();
            assert_eq!(source.to_string(), shown);
            assert_eq!(VolumeSource::parse(shown).unwrap(), source);
            assert_eq!(source.child("v").unwrap().to_string(), child);
        }
    }

    #[test]
    fn flags_and_paths_that_lead_out_are_no_sources() {
        let wrong = ["", "bucket/x", "--config=x:1", "/a/../b", "/a\n", "ftp://x"];
        for text in wrong {
            assert!(VolumeSource::parse(text).is_err(), "{text:?}");
        }
    }
}
