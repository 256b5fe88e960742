//! Splits the URLs of the package. Pure.

use crate::error::Failure;

/// The port of coordinators whose URL names none.
const DEFAULT_PORT: u16 = 7000;

/// A URL of the package. Nothing in it is percent-decoded: `%`, `?` and `#` are parts of names.
#[derive(Debug)]
pub(crate) struct Url<'a> {
    /// The scheme of the store in `millpond+SCHEME://`; `None` for `millpond://`.
    pub(crate) store_scheme: Option<&'a str>,
    /// Coordinators, or the bucket of a store. May be empty.
    pub(crate) authority: &'a str,
    /// Absolute and normalized.
    pub(crate) path: String,
}

impl<'a> Url<'a> {
    pub(crate) fn parse(text: &'a str) -> Result<Self, Failure> {
        let bad = || {
            let why = "this is no URL of Millpond; write millpond://HOST:7000/PATH or millpond+s3://BUCKET/KEY";
            Failure::new(libc::EINVAL, why, text)
        };
        let (scheme, rest) = text.split_once("://").ok_or_else(bad)?;
        let store_scheme = match scheme.strip_prefix("millpond").ok_or_else(bad)? {
            "" => None,
            suffix => Some(suffix.strip_prefix('+').ok_or_else(bad)?),
        };
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        Ok(Self {
            store_scheme,
            authority,
            path: join("/", path),
        })
    }
}

/// Reports whether only a directory can have this URL.
pub(crate) fn names_directory(url: &str) -> bool {
    url.ends_with('/') || url.ends_with("/.")
}

/// Returns the normalized path of `relative` below the normalized `dir`. `..` never leaves the root.
pub(crate) fn join(dir: &str, relative: &str) -> String {
    let mut path = dir.trim_end_matches('/').to_owned();
    for name in relative.split('/') {
        match name {
            "" | "." => {}
            ".." => path.truncate(path.rfind('/').unwrap_or(0)),
            name => path.extend(["/", name]),
        }
    }
    if path.is_empty() {
        path.push('/');
    }
    path
}

/// Returns the addresses in a list with commas, each with a port.
pub(crate) fn coordinators(list: &str) -> Vec<String> {
    let with_port = |address: &str| match address.ends_with(']') || !address.contains(':') {
        true => format!("{address}:{DEFAULT_PORT}"),
        false => address.to_owned(),
    };
    list.split(',').map(str::trim).map(with_port).collect()
}
