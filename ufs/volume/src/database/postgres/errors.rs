//! The errors of PostgreSQL and its driver, with their kinds and remedies.

use millpond_proto::error::error_chain;
use millpond_proto::{ErrorKind, Refusal};

use crate::failure::Failure;

/// Returns the failure behind a pooler that gives one session of the server to several clients.
pub(super) fn shared_session() -> Failure {
    Failure::invalid(
        "its database is behind a pooler in transaction mode; use session mode, or the address of \
         the server itself",
    )
}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Self {
        const PASSWORD_HINT: &str = "give the password as the option database_password or database_password_file, or in PGPASSWORD";
        let Some(answer) = error.as_db_error() else {
            // The driver tells its own errors apart only by their text.
            return match error_chain(&error) {
                cause if cause.contains("password missing") => {
                    Self::new(ErrorKind::Denied, "its database needs a password")
                        .with_hint(PASSWORD_HINT)
                }
                cause if cause.contains("certificate") || cause.contains("support TLS") => {
                    Self::new(
                        ErrorKind::Denied,
                        format!("its database is not trusted: {cause}"),
                    )
                    .with_hint("check sslmode and sslrootcert in its URL")
                }
                cause => Self::new(
                    ErrorKind::Unavailable,
                    format!("its database cannot be reached: {cause}"),
                ),
            };
        };
        let cause = format!("its database reports: {}", answer.message());
        // The codes are in appendix A of the manual of PostgreSQL.
        let kind = match answer.code().code() {
            "28P01" => return Self::new(ErrorKind::Denied, cause).with_hint(PASSWORD_HINT),
            "53100" => return Self::Refused(Refusal::NoSpace, cause),
            "42P06" => return Self::Refused(Refusal::Exists, cause),
            "28000" => ErrorKind::Denied,
            "42501" => {
                return Self::new(ErrorKind::Denied, cause)
                    .with_hint("GRANT this role the one that owns the schema millpond");
            }
            "3D000" => return Self::Lost(ErrorKind::Invalid, cause).with_hint("create it first"),
            // A connection begins with a qualified name, which tells a missing right from this.
            "3F000" | "42P01" | "42883" => {
                return Self::Lost(ErrorKind::Corrupt, "its database has no volume".into())
                    .with_hint("`millpond volume restore` loads the last backup");
            }
            "MP001" => return Self::replaced(),
            // A prepared statement is missing, or that of another client is there.
            "26000" | "42P05" => return shared_session(),
            "22021" => ErrorKind::Invalid,
            // Another transaction has come in between.
            "40001" | "40P01" | "23503" | "23505" => ErrorKind::Busy,
            // The server is a standby now, has ended the connection, or lacks resources.
            code if ["08", "25", "53", "57", "58"]
                .iter()
                .any(|class| code.starts_with(class)) =>
            {
                ErrorKind::Unavailable
            }
            _ => ErrorKind::Internal,
        };
        Self::new(kind, cause)
    }
}
