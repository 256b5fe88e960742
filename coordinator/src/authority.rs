//! The cluster's certificate authority, whose key and certificate are in the replicated state.
//!
//! The key is in the replicated log, so that every leader can sign certificates. The log is sealed on disk and sent
//! only to other coordinators. Earlier releases kept the key in a file of the data directory; the first start of this
//! release moves it into the log.

use std::path::Path;

use millpond_net::NetError;
use millpond_net::ca::ClusterCa;
use millpond_proto::ClusterId;
use millpond_proto::error::error_chain;

use crate::failure::Failure;

/// Restores the authority from the key and certificate in the replicated state.
pub(crate) fn from_recorded(cert_pem: &str, key_pem: &str) -> Result<ClusterCa, Failure> {
    ClusterCa::from_pem(cert_pem.to_owned(), key_pem.to_owned()).map_err(unusable)
}

/// Returns the authority that `cluster` is to record: that of an earlier release's file in `dir`,
/// or a new one. `known` is the certificate that the replicated state already has.
///
/// # Errors
/// `Invalid` when the state has a certificate, and its key is missing in `dir` or differs.
pub(crate) fn load_or_create(
    dir: &Path,
    cluster: &ClusterId,
    known: Option<&str>,
) -> Result<ClusterCa, Failure> {
    let file = dir.join(ClusterCa::FILE);
    let path = file.display();
    match (ClusterCa::load(dir).map_err(unusable)?, known) {
        (Some(ca), Some(known)) if ca.cert_pem().trim() != known.trim() => {
            Err(Failure::invalid(format!(
                "{path} is not the certificate authority that this cluster trusts; restore the \
                 right file from a backup"
            )))
        }
        (Some(ca), _) => Ok(ca),
        (None, Some(_)) => Err(Failure::invalid(format!(
            "the key of the cluster's certificate authority is missing from {path}; restore the \
             file from a backup, or start a new cluster in an empty --data-dir"
        ))),
        (None, None) => ClusterCa::create(cluster).map_err(unusable),
    }
}

/// Removes the key file of an earlier release from `dir`, once the key is in the replicated state.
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

/// Returns the error for a key or certificate that is damaged, or cannot be created.
pub(crate) fn unusable(error: NetError) -> Failure {
    Failure::invalid(format!("certificate authority: {}", error_chain(&error)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId([3; 16]);

    #[test]
    fn a_recorded_authority_is_restored_unchanged() {
        let dir = tempfile::tempdir().unwrap();
        let made = load_or_create(dir.path(), &CLUSTER, None).unwrap();
        let back = from_recorded(made.cert_pem(), made.key_pem()).unwrap();
        assert_eq!(made.cert_pem().trim(), back.cert_pem().trim());
        assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
    }

    #[test]
    fn the_key_file_of_an_earlier_release_is_adopted_only_if_it_matches() {
        let (dir, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let earlier = ClusterCa::create(&CLUSTER).unwrap();
        earlier.save(dir.path()).unwrap();
        let known = earlier.cert_pem();
        let taken = load_or_create(dir.path(), &CLUSTER, Some(known)).unwrap();
        assert_eq!(taken.key_pem().trim(), earlier.key_pem().trim());
        remove_old_file(dir.path());
        remove_old_file(dir.path());
        let lost = load_or_create(dir.path(), &CLUSTER, Some(known)).unwrap_err();
        assert!(lost.to_string().contains("is missing from"), "{lost}");
        ClusterCa::create(&CLUSTER)
            .unwrap()
            .save(other.path())
            .unwrap();
        let exchanged = load_or_create(other.path(), &CLUSTER, Some(known)).unwrap_err();
        assert!(
            exchanged
                .to_string()
                .contains("not the certificate authority"),
            "{exchanged}"
        );
    }
}
