//! The place of a database. No text that is made of it has its password.

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

use percent_encoding::percent_decode_str;
use tokio_postgres::Config;
use tokio_postgres::config::SslMode;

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
    pub(super) config: Config,
    pub(super) trust: Trust,
    /// The certificate authorities, in place of those of the host.
    pub(super) root_file: Option<PathBuf>,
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

    pub(crate) fn has_password(&self) -> bool {
        matches!(&self.0, Place::Server(server) if server.config.get_password().is_some())
    }

    /// Sets the password, unless the URL had one.
    pub(crate) fn or_password(mut self, password: Option<&str>) -> Self {
        if let (false, Some(password), Place::Server(server)) =
            (self.has_password(), password, &mut self.0)
        {
            server.config.password(password);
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
                Ok(Self(Place::Server(parse_url(rest)?.into())))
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

/// Parses what follows the scheme. The driver knows all of it but the checks of certificates.
fn parse_url(text: &str) -> Result<Server, String> {
    let (login, rest) = text.rsplit_once('@').unwrap_or(("", text));
    if login.contains(['/', '?']) {
        return Err("write /, ? and @ in a user name or password as %2F, %3F and %40".into());
    }
    let (user, mut password) = login.split_once(':').unwrap_or((login, ""));
    let (place, query) = rest.split_once('?').unwrap_or((rest, ""));
    let (mut shown, mut passed, mut mode, mut root) = (Vec::new(), Vec::new(), "prefer", None);
    for pair in query.split_terminator('&') {
        match pair.split_once('=') {
            Some(("password", value)) => {
                password = value;
                continue;
            }
            Some(("sslmode", value)) => mode = value,
            Some(("sslrootcert", value)) => {
                root = Some(percent_decode_str(value).decode_utf8_lossy())
            }
            _ => passed.push(pair),
        }
        shown.push(pair);
    }
    let url = |pairs: &[&str]| {
        let (user, at) = (
            user.replace('@', "%40"),
            if user.is_empty() { "" } else { "@" },
        );
        let url = format!("postgres://{user}{at}{place}?{}", pairs.join("&"));
        url.trim_end_matches('?').to_owned()
    };
    let mut config = Config::from_str(&url(&passed))
        .map_err(|error| millpond_proto::error::error_chain(&error))?;
    let (ssl_mode, trust) = match (mode, root.as_deref()) {
        ("disable", _) => (SslMode::Disable, Trust::Nothing),
        ("verify-full", _) | (_, Some("system")) => (SslMode::Require, Trust::IssuerAndName),
        ("allow" | "prefer", None) => (SslMode::Prefer, Trust::Nothing),
        ("require", None) => (SslMode::Require, Trust::Nothing),
        ("allow" | "prefer" | "require" | "verify-ca", Some(_)) => {
            (SslMode::Require, Trust::Issuer)
        }
        ("verify-ca", None) => return Err("sslmode=verify-ca needs sslrootcert=FILE".into()),
        _ => return Err("sslmode is disable, prefer, require, verify-ca or verify-full".into()),
    };
    config.ssl_mode(ssl_mode);
    if !password.is_empty() {
        config.password(percent_decode_str(password).collect::<Vec<_>>());
    }
    let root_file = root
        .filter(|root| root != "system")
        .map(|root| PathBuf::from(&*root));
    Ok(Server {
        url: url(&shown),
        config,
        trust,
        root_file,
    })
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
