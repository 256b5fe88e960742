//! The URIs that name stores.

use std::borrow::Cow;
use std::fmt;

use millpond_proto::StoreKind;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use crate::hub::{HUB_URI, HubPlace};
use crate::name;

millpond_proto::named_enum! {
    /// The type of a store, with the name that its canonical URIs begin with; `http` stands for
    /// `https` too. Documentation shows them in this order.
    pub enum Scheme {
        /// S3, and every store that speaks its protocol.
        S3 = "s3",
        /// Google Cloud Storage.
        Gcs = "gs",
        /// Azure Blob Storage.
        Azure = "az",
        /// A web server, read-only and without listings.
        Http = "http",
        /// The Hugging Face Hub, read-only.
        Hub = "hf",
        /// A directory of this machine.
        File = "file",
        /// An erasure-coded store on the disks of this machine.
        Erasure = "ec",
        /// Memory of this process, for tests.
        Memory = "memory",
    }
}

/// A parsed store URI. It displays as its canonical text, which parses to the same value.
///
/// | form | means |
/// |---|---|
/// | `s3://bucket/prefix`, `s3a://…` | S3; the rest is the key prefix as it is, not percent-decoded |
/// | `gs://bucket/prefix`, `gcs://…` | Google Cloud Storage, likewise |
/// | `az://container/prefix`, `azure://…` | Azure Blob, account from the options |
/// | `abfs[s]://container@account.dfs.core.windows.net/prefix` | Azure Blob, account in the URI |
/// | `abfs[s]://container@account.dfs.core.chinacloudapi.cn/prefix` | the same in another cloud |
/// | `/absolute/dir` | a local directory, the text as it is |
/// | `file:///absolute/dir` | a local directory, percent-decoded |
/// | `ec://name/prefix` | the erasure-coded store `name`, disks from the options |
/// | `memory:///name/prefix` | the memory store `name` of this process; `memory://` is `memory:///default` |
/// | `http[s]://host[:port]/base` | a web server |
/// | `hf://`, `hf://owner/name[@revision]/dir` | the [model hub](crate::hub), or a part of it |
///
/// Invariants: `root` has no `/` at either end (except that of `File`, which is an absolute
/// path without one at its end, or `/`), no empty component, no `.` or `..`. Only
/// [`open_exact_prefix`](crate::open::open_exact_prefix) makes one with empty components.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct UfsUri {
    scheme: Scheme,
    authority: String,
    account: Option<String>,
    /// Host of the Azure account's blob service, unless the account is in the public cloud.
    host: Option<String>,
    root: String,
}

/// The error of a text that names no store. The message says what is wrong and what is expected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ParseUriError(String);

/// Reports whether the store `uri` is on disks of this host. Requests cost nothing there, but a
/// search reads a whole directory, and room is limited.
pub fn is_on_own_disks(uri: &str) -> bool {
    StoreKind::of(uri) == StoreKind::OwnDisks
}

impl UfsUri {
    /// Parses any of the forms in the table of [`UfsUri`].
    ///
    /// # Errors
    /// The text has none of these forms. The message does not repeat the text, which may have
    /// credentials.
    pub fn parse(text: &str) -> Result<Self, ParseUriError> {
        if text.starts_with('/') {
            return Self::file(text);
        }
        let Some((scheme, rest)) = text.split_once("://") else {
            return Err(parse_error(
                "neither a URI nor an absolute path; expected s3://, gs://, az://, file://, \
                 memory://, http(s):// or a path that starts with /",
            ));
        };
        match scheme.to_ascii_lowercase().as_str() {
            "s3" | "s3a" => Self::bucket(Scheme::S3, rest),
            "gs" | "gcs" => Self::bucket(Scheme::Gcs, rest),
            "az" | "azure" | "abfs" | "abfss" => Self::bucket(Scheme::Azure, rest),
            "ec" => Self::bucket(Scheme::Erasure, rest),
            "hf" => Self::hub(rest),
            "file" => Self::file_uri(rest),
            "memory" => Self::memory(rest),
            volume if volume.starts_with(crate::inodes::VOLUME_PREFIX) => Err(parse_error(
                "a volume cannot be used here; mount it, or use `millpond volume`",
            )),
            scheme @ ("http" | "https") => Self::http(scheme, rest),
            other => Err(parse_error(&format!(
                "unknown scheme {other:?}; expected s3, gs, az, abfs, file, ec, hf, memory, http or https"
            ))),
        }
    }

    /// Returns the URI of the keys below `prefix` in the S3 `bucket`. Slashes stay as they are.
    pub(crate) fn exact_prefix(bucket: &str, prefix: &str) -> Result<Self, ParseUriError> {
        let mut names = prefix.split('/').filter(|name| !name.is_empty());
        names.try_for_each(|name| parse_prefix(name).map(drop))?;
        Ok(Self {
            root: prefix.to_owned(),
            ..Self::bucket(Scheme::S3, bucket)?
        })
    }

    /// Returns the type of the store.
    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// Returns the bucket, container or memory store, or `scheme://host:port` of a web server. The
    /// authority of a local directory is empty.
    pub fn authority(&self) -> &str {
        &self.authority
    }

    /// Returns the Azure account, if the URI names it.
    pub fn account(&self) -> Option<&str> {
        self.account.as_deref()
    }

    /// Returns the host of the Azure account's blob service, if the URI names an account outside
    /// the public cloud.
    pub fn account_host(&self) -> Option<&str> {
        self.host.as_deref()
    }

    /// Returns the key prefix, directory or base path, in the form that [`UfsUri`] guarantees.
    pub fn root(&self) -> &str {
        &self.root
    }

    /// Returns the warning for a mount below whose prefix no object exists. Returns `None` for a
    /// whole bucket, and for stores with real directories.
    pub fn empty_prefix(&self) -> Option<String> {
        let has_prefix = !self.root.is_empty();
        let is_of_objects = !matches!(self.scheme, Scheme::File | Scheme::Http | Scheme::Hub);
        (has_prefix && is_of_objects).then(|| {
            format!(
                "no object's name begins with {self}/: check the spelling, unless the first file is still to be written"
            )
        })
    }

    fn new(scheme: Scheme, authority: &str, root: String) -> Self {
        Self {
            scheme,
            authority: authority.to_owned(),
            account: None,
            host: None,
            root,
        }
    }

    /// Parses what follows the scheme in the URI of a bucket or container.
    fn bucket(scheme: Scheme, rest: &str) -> Result<Self, ParseUriError> {
        if scheme == Scheme::S3 && rest.starts_with("arn:") {
            return Err(parse_error(
                "an ARN is no bucket name; for an access point, write its alias, which ends in -s3alias",
            ));
        }
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let (bucket, host) = match bucket.split_once('@') {
            Some((container, host)) if scheme == Scheme::Azure => (container, Some(host)),
            // URIs are shown in logs and in the mount table, where secret options are hidden.
            Some(_) => {
                return Err(parse_error(
                    "credentials do not belong in the URI; give them as options",
                ));
            }
            None => (bucket, None),
        };
        if bucket.is_empty() {
            return Err(parse_error("the bucket name is missing"));
        }
        let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-' | '_');
        if !bucket.chars().all(plain) || host.is_some_and(|host| !host.chars().all(plain)) {
            return Err(parse_error(
                "a bucket name has only letters, digits, dots, hyphens and underscores",
            ));
        }
        if scheme == Scheme::Azure && prefix.contains('\\') {
            return Err(parse_error(
                "Azure treats a backslash as a slash; write slashes in the prefix",
            ));
        }
        let account = host.map(|host| host.split('.').next().unwrap_or(host).to_owned());
        Ok(Self {
            account,
            host: host.and_then(azure_blob_host),
            ..Self::new(scheme, bucket, parse_prefix(prefix)?)
        })
    }

    /// Parses what follows the scheme in the URI of a memory store.
    fn memory(rest: &str) -> Result<Self, ParseUriError> {
        let rest = if rest.is_empty() { "/default" } else { rest };
        let rest = rest
            .strip_prefix('/')
            .ok_or_else(|| parse_error("expected memory:///name or memory:///name/prefix"))?;
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if name.is_empty() {
            return Err(parse_error(
                "the store's name is missing; expected memory:///name",
            ));
        }
        Ok(Self::new(Scheme::Memory, name, parse_prefix(prefix)?))
    }

    /// Parses what follows `hf://`.
    fn hub(rest: &str) -> Result<Self, ParseUriError> {
        let root = parse_prefix(rest)?;
        match HubPlace::parse(&root) {
            Some(HubPlace::Above | HubPlace::Tree(..)) => Ok(Self::new(Scheme::Hub, "", root)),
            _ => Err(parse_error(
                "expected hf://, hf://OWNER/NAME[@REVISION] or hf://datasets/OWNER/NAME[@REVISION]",
            )),
        }
    }

    /// Parses what follows `file://`.
    fn file_uri(rest: &str) -> Result<Self, ParseUriError> {
        let path = rest.strip_prefix("localhost").unwrap_or(rest);
        if !path.starts_with('/') {
            return Err(parse_error("expected file:///absolute/directory"));
        }
        Self::file(&decode_path(path)?)
    }

    /// Normalizes the absolute path of a local directory.
    fn file(path: &str) -> Result<Self, ParseUriError> {
        let mut root = String::with_capacity(path.len());
        for component in path.split('/').filter(|c| !c.is_empty() && *c != ".") {
            if component == ".." {
                return Err(parse_error(
                    "the path of the directory must not have .. components",
                ));
            }
            if component.contains('\0') {
                return Err(parse_error("the path holds a NUL character"));
            }
            root.push('/');
            root.push_str(component);
        }
        if root.is_empty() {
            root.push('/');
        }
        Ok(Self::new(Scheme::File, "", root))
    }

    /// Parses the URL of a web server.
    fn http(scheme: &str, rest: &str) -> Result<Self, ParseUriError> {
        let url = url::Url::parse(&format!("{scheme}://{rest}"))
            .map_err(|error| parse_error(&format!("not a well-formed URL: {error}")))?;
        if !url.username().is_empty() || url.password().is_some() {
            return Err(parse_error(
                "credentials do not belong in the URI; give them as the options username and \
                 password, or bearer_token",
            ));
        }
        if url.query().is_some() || url.fragment().is_some() {
            return Err(parse_error(
                "a query or fragment cannot be the root of a file tree; write ? and # as %3F \
                 and %23",
            ));
        }
        let path = decode_path(url.path())?;
        let origin = url.origin().ascii_serialization();
        let root = parse_prefix(path.trim_start_matches('/'))?;
        Ok(Self::new(Scheme::Http, &origin, root))
    }
}

impl fmt::Display for UfsUri {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            scheme,
            authority,
            account,
            host,
            root,
        } = self;
        match (scheme, account) {
            (Scheme::S3 | Scheme::Gcs | Scheme::Erasure, _) | (Scheme::Azure, None) => {
                write!(f, "{}://{authority}", scheme.name())?
            }
            (Scheme::Azure, Some(account)) => {
                let host = host.as_ref().unwrap_or(account);
                write!(f, "abfs://{authority}@{host}")?;
            }
            (Scheme::File, _) => return write!(f, "file://{}", encode_path(root)),
            (Scheme::Hub, _) => return write!(f, "{HUB_URI}{root}"),
            (Scheme::Memory, _) => write!(f, "memory:///{authority}")?,
            (Scheme::Http, _) => write!(f, "{authority}")?,
        }
        if root.is_empty() {
            return Ok(());
        }
        match scheme {
            Scheme::Http => write!(f, "/{}", encode_path(root)),
            _ => write!(f, "/{root}"),
        }
    }
}

/// Percent-encodes the characters of `path` that have a meaning in URLs.
pub(crate) fn encode_path(path: &str) -> impl fmt::Display + '_ {
    utf8_percent_encode(path, PATH)
}

fn decode_path(path: &str) -> Result<Cow<'_, str>, ParseUriError> {
    let decoded = percent_decode_str(path).decode_utf8();
    decoded.map_err(|_| parse_error("the path is not UTF-8"))
}

/// Returns the host of an account's blob service, where `host` is that of any of the account's
/// services. Returns `None` for an account of the public cloud, and for an account's name alone.
fn azure_blob_host(host: &str) -> Option<String> {
    let host = host.trim_end_matches('.').to_ascii_lowercase();
    let (account, domain) = host.split_once('.')?;
    // There may be a DNS zone between the account and the service.
    let labels = domain.split('.');
    let labels = labels.map(|label| if label == "dfs" { "blob" } else { label });
    let domain = labels.collect::<Vec<_>>().join(".");
    (domain != "blob.core.windows.net").then(|| format!("{account}.{domain}"))
}

/// Returns `text` without a slash at its end, if every name in it can be a file name.
fn parse_prefix(text: &str) -> Result<String, ParseUriError> {
    let prefix = text.strip_suffix('/').unwrap_or(text);
    if prefix.is_empty() {
        return Ok(String::new());
    }
    for component in prefix.split('/') {
        if let Some(fault) = name::find_fault(component) {
            return Err(parse_error(&format!(
                "the prefix has a component that {fault}; such keys cannot be reached"
            )));
        }
    }
    Ok(prefix.to_owned())
}

/// Creates the error with `message`.
fn parse_error(message: &str) -> ParseUriError {
    ParseUriError(message.to_owned())
}

/// Characters that are percent-encoded in the path of a URL.
const PATH: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'[')
    .add(b'\\')
    .add(b']')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn canonical(text: &str) -> String {
        match UfsUri::parse(text) {
            Ok(uri) => uri.to_string(),
            Err(error) => format!("error: {error}"),
        }
    }

    #[test]
    fn every_form_has_one_canonical_text() {
        for (text, expected) in [
            ("s3://b", "s3://b"),
            ("s3a://b/", "s3://b"),
            ("S3://b/p/q/", "s3://b/p/q"),
            ("s3://b/a%20b c", "s3://b/a%20b c"),
            ("gcs://b/p", "gs://b/p"),
            ("az://c/p", "az://c/p"),
            ("abfss://c@acct.dfs.core.windows.net/p", "abfs://c@acct/p"),
            (
                "abfs://c@acct.dfs.core.chinacloudapi.cn/p",
                "abfs://c@acct.blob.core.chinacloudapi.cn/p",
            ),
            (
                "az://c@acct.z26.dfs.storage.azure.net",
                "abfs://c@acct.z26.blob.storage.azure.net",
            ),
            ("/data//x/./y/", "file:///data/x/y"),
            ("file:///a%20b", "file:///a%20b"),
            ("/a b", "file:///a%20b"),
            ("file://localhost/x", "file:///x"),
            ("/", "file:///"),
            ("memory:///n/p", "memory:///n/p"),
            ("hf://", "hf://"),
            ("HF://org/m@v1/dir/", "hf://org/m@v1/dir"),
            ("http://h:80/base/", "http://h/base"),
            ("https://h/a%20b", "https://h/a%20b"),
        ] {
            assert_eq!(canonical(text), expected, "{text}");
        }
    }

    #[test]
    fn wrong_texts_are_refused_without_repeating_secrets() {
        for text in [
            "",
            "data",
            "ftp://x/y",
            "s3://",
            "s3:///key",
            "s3://b/a//b",
            "s3://b/../x",
            "s3://key:hunter2@b/x",
            "https://user:hunter2@h/x",
            "https://h/x?token=hunter2",
            "hf://user:hunter2@org/m",
            "memory://n",
            "memory:///",
            "file://host/x",
            "file://x",
            "/a/../b",
            "az://c/a\\b",
        ] {
            let error = UfsUri::parse(text).expect_err(text);
            assert!(!error.to_string().contains("hunter2"), "{error}");
        }
    }

    proptest! {
        #[test]
        fn canonical_text_parses_to_the_same(path in "[a-zA-Z0-9 %#?é☃._-]{1,12}(/[a-z%# ?]{1,5}){0,3}") {
            for scheme in ["s3://bucket/", "gs://bucket/", "az://c/", "memory:///n/", "/"] {
                if let Ok(uri) = UfsUri::parse(&format!("{scheme}{path}")) {
                    prop_assert_eq!(UfsUri::parse(&uri.to_string()), Ok(uri));
                }
            }
        }
    }
}
