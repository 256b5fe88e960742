//! The place of a database. No text that is made of it has its password.

mod url;

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use tokio_postgres::Config;

/// The path of a SQLite file, or a `postgres://` URL. It is displayed without its password.
#[derive(Debug, Clone)]
pub struct DatabaseAddress(pub(super) Place);

#[derive(Debug, Clone)]
pub(super) enum Place {
    File(PathBuf),
    Server(Box<Server>),
}

#[derive(Debug, Clone)]
pub(super) struct Server {
    /// Without the password.
    pub(super) url: String,
    /// The settings of the driver for each host. There is at least one.
    pub(super) hosts: Vec<Config>,
    /// Time after which the next host is tried.
    pub(super) connect_timeout: Duration,
    pub(super) password_file: Option<PathBuf>,
    pub(super) tls: Tls,
}

#[derive(Debug, Clone)]
pub(super) struct Tls {
    pub(super) trust: Trust,
    /// True if the certificate authorities of the host count.
    pub(super) trusts_host: bool,
    /// True if the URL has no `sslrootcert`.
    has_default_root: bool,
    /// Further certificate authorities.
    pub(super) root_file: Option<PathBuf>,
    /// The certificates and the key of the client.
    pub(super) client_files: Option<(PathBuf, PathBuf)>,
    pub(super) needs_tls13: bool,
}

/// The parts of a server's certificate that are verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Trust {
    Nothing,
    Issuer,
    IssuerAndName,
}

impl DatabaseAddress {
    /// Makes a relative path one in `dir`.
    #[must_use]
    pub fn relative_to(mut self, dir: &Path) -> Self {
        if let Place::File(path) = &mut self.0 {
            *path = dir.join(&*path);
        }
        self
    }

    /// Reports whether other hosts can use the database.
    pub fn is_server(&self) -> bool {
        matches!(self.0, Place::Server(_))
    }

    pub(crate) fn file(&self) -> Option<&Path> {
        match &self.0 {
            Place::File(path) => Some(path),
            Place::Server(_) => None,
        }
    }

    pub(crate) fn has_password(&self) -> bool {
        let has_one = |host: &Config| host.get_password().is_some();
        matches!(&self.0, Place::Server(server) if server.hosts.iter().any(has_one))
    }

    /// Sets the password, unless the URL had one.
    pub(crate) fn or_password(mut self, password: Option<&str>) -> Self {
        if let (false, Some(password), Place::Server(server)) =
            (self.has_password(), password, &mut self.0)
        {
            for host in &mut server.hosts {
                host.password(password);
            }
        }
        self
    }

    /// Names the file from which each connection takes the password, unless the URL had one.
    pub(crate) fn or_password_file(mut self, file: &Path) -> Self {
        if let (false, Place::Server(server)) = (self.has_password(), &mut self.0) {
            // The process may change its directory before the next connection.
            server.password_file = Some(std::path::absolute(file).unwrap_or_else(|_| file.into()));
        }
        self
    }

    /// Trusts the certificate authorities that `psql` finds in `home`, unless the URL names others.
    pub(crate) fn or_root_file_in(mut self, home: Option<&Path>) -> Self {
        if let Place::Server(server) = &mut self.0
            && server.tls.has_default_root
            && server.tls.trust != Trust::Nothing
        {
            let file = home.map(|home| home.join(".postgresql/root.crt"));
            server.tls.root_file = file.filter(|file| file.exists());
        }
        self
    }
}

impl From<PathBuf> for DatabaseAddress {
    fn from(path: PathBuf) -> Self {
        Self(Place::File(path))
    }
}

impl FromStr for DatabaseAddress {
    /// The reason, which does not repeat the text.
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_mistyped_url = text.starts_with("postgres") && text.contains(':');
        let has_keywords = ["host=", "dbname=", "password="]
            .iter()
            .any(|key| text.contains(key));
        match text.split_once("://") {
            Some(("postgres" | "postgresql", rest)) => {
                Ok(Self(Place::Server(url::parse(rest)?.into())))
            }
            None if !(text.is_empty() || is_mistyped_url || has_keywords) => {
                Ok(PathBuf::from(text).into())
            }
            _ => Err("expected postgres://USER@HOST/DATABASE, or the path of a SQLite file".into()),
        }
    }
}

impl fmt::Display for DatabaseAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Place::File(path) => write!(f, "{}", path.display()),
            Place::Server(server) => f.write_str(&server.url),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_has_the_password() {
        for (text, shown) in [
            ("postgresql://u:s3cret@db/v", "postgres://u@db/v"),
            ("postgres://u:a@:s3cret@a:1,b:2/v", "postgres://u@a:1,b:2/v"),
            (
                "postgres://db/v?password=s3cret&sslmode=require",
                "postgres://db/v?sslmode=require",
            ),
        ] {
            let address = DatabaseAddress::from_str(text).expect(text);
            assert_eq!(address.to_string(), shown);
            assert!(address.has_password() && !format!("{address:?}").contains("s3cret"));
        }
        for text in [
            "postgres://u:s3cret/x@db/v",
            "postgres://db/v?password=a@s3cret",
            "postgres://u:s3cret@db:port/v",
            "postgres:/u:s3cret@db/v",
            "mysql://u:s3cret@db/v",
            "host=db password=s3cret",
        ] {
            assert!(
                !DatabaseAddress::from_str(text)
                    .expect_err(text)
                    .contains("s3cret")
            );
        }
    }
}
