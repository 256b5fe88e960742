//! The cluster's certificate authority, whose key and certificate are in the replicated state.
//!
//! The key is in the replicated log, so that every leader can sign certificates. The log is sealed on disk and sent
//! only to other coordinators. Earlier releases kept the key in a file of the data directory; the first start of this
//! release moves it into the log.

use std::path::{Path, PathBuf};
use std::time::Duration;

use millpond_net::NetError;
use millpond_net::ca::ClusterCa;
use millpond_net::tls::{PeerIdentity, PeerRole, TlsIdentity};
use millpond_proto::{ClusterId, ErrorKind};

/// The authority that signs the certificates of all cluster members.
#[derive(Debug)]
pub(crate) struct Authority {
    ca: ClusterCa,
}

impl Authority {
    /// Restores the authority from the key and certificate in the replicated state.
    ///
    /// # Errors
    /// [`AuthorityError::Ca`] when the key or the certificate is damaged.
    pub(crate) fn from_recorded(cert_pem: &str, key_pem: &str) -> Result<Self, AuthorityError> {
        let ca = ClusterCa::from_pem(cert_pem.to_owned(), key_pem.to_owned())?;
        Ok(Self { ca })
    }

    /// Returns the authority that `cluster` is to record: that of an earlier release's file in `dir`, or a new one.
    /// `known` is the certificate that the replicated state already has.
    ///
    /// # Errors
    /// [`AuthorityError`] when the state has a certificate, and its key is missing in `dir` or differs.
    pub(crate) fn load_or_create(
        dir: &Path,
        cluster: &ClusterId,
        known: Option<&str>,
    ) -> Result<Self, AuthorityError> {
        let path = || dir.join(ClusterCa::FILE);
        let ca = match (ClusterCa::load(dir)?, known) {
            (Some(ca), Some(known)) if ca.cert_pem().trim() != known.trim() => {
                return Err(AuthorityError::WrongFile { path: path() });
            }
            (Some(ca), _) => ca,
            (None, Some(_)) => return Err(AuthorityError::MissingFile { path: path() }),
            (None, None) => ClusterCa::create(cluster)?,
        };
        Ok(Self { ca })
    }

    /// Removes the key file of an earlier release from `dir`. Call it once the key is in the replicated state.
    pub(crate) fn remove_old_file(dir: &Path) {
        let path = dir.join(ClusterCa::FILE);
        match std::fs::remove_file(&path) {
            Ok(()) => {
                tracing::info!(path = %path.display(), "the key of the certificate authority is in the log, so its old file was removed");
            }
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "cannot remove the old key file");
            }
        }
    }

    /// Returns the private key as PEM, for the replicated state.
    pub(crate) fn key_pem(&self) -> &str {
        self.ca.key_pem()
    }

    /// Returns the certificate that every member trusts, as PEM.
    pub(crate) fn cert_pem(&self) -> &str {
        self.ca.cert_pem()
    }

    /// Creates a key for this coordinator, and signs its certificate.
    ///
    /// # Errors
    /// Fails when the system gives no random numbers.
    pub(crate) fn issue_identity(&self) -> Result<TlsIdentity, NetError> {
        self.ca.issue(PeerRole::Coordinator)
    }

    /// Signs a certificate for the key in the request `csr_pem`. It names `holder`, and expires after `lifetime`.
    ///
    /// # Errors
    /// `Invalid` when `csr_pem` is not a certificate request.
    pub(crate) fn certify(
        &self,
        csr_pem: &str,
        holder: &PeerIdentity,
        lifetime: Duration,
    ) -> Result<String, NetError> {
        self.ca.sign_csr(csr_pem, holder, lifetime)
    }
}

/// The reason why the authority cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum AuthorityError {
    /// The key file of an earlier release is missing.
    #[error(
        "the key of the cluster's certificate authority is missing from {}; restore the file \
         from a backup, or start a new cluster in an empty --data-dir",
        path.display()
    )]
    MissingFile {
        /// The expected path of the file.
        path: PathBuf,
    },
    /// The key file is that of another cluster.
    #[error(
        "{} is not the certificate authority that this cluster trusts; restore the right file \
         from a backup",
        path.display()
    )]
    WrongFile {
        /// The file.
        path: PathBuf,
    },
    /// The key or certificate is damaged, or cannot be created.
    #[error("certificate authority: {0}")]
    Ca(#[from] NetError),
}

impl AuthorityError {
    /// Returns the kind of the error, which tells the caller whether to retry.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::MissingFile { .. } => ErrorKind::NotFound,
            Self::WrongFile { .. } => ErrorKind::Invalid,
            Self::Ca(source) => source.kind(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId([3; 16]);

    #[test]
    fn a_recorded_authority_is_restored_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let made = Authority::load_or_create(dir.path(), &CLUSTER, None).unwrap();
        let back = Authority::from_recorded(made.cert_pem(), made.key_pem()).unwrap();
        assert_eq!(made.cert_pem().trim(), back.cert_pem().trim());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn the_key_file_of_an_earlier_release_is_adopted_only_if_it_matches() {
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let earlier = ClusterCa::create(&CLUSTER).unwrap();
        earlier.save(dir.path()).unwrap();
        let known = earlier.cert_pem();
        let taken = Authority::load_or_create(dir.path(), &CLUSTER, Some(known)).unwrap();
        assert_eq!(taken.key_pem().trim(), earlier.key_pem().trim());
        Authority::remove_old_file(dir.path());
        Authority::remove_old_file(dir.path());
        let lost = Authority::load_or_create(dir.path(), &CLUSTER, Some(known)).unwrap_err();
        assert!(matches!(lost, AuthorityError::MissingFile { .. }), "{lost}");
        ClusterCa::create(&CLUSTER)
            .unwrap()
            .save(other.path())
            .unwrap();
        let exchanged = Authority::load_or_create(other.path(), &CLUSTER, Some(known)).unwrap_err();
        assert!(
            matches!(exchanged, AuthorityError::WrongFile { .. }),
            "{exchanged}"
        );
    }
}
