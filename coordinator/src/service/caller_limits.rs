//! Limits of single callers: clients whose token is for some mounts only, and clients that get no credentials of
//! stores.

use std::sync::Arc;

use millpond_net::tls::{PeerIdentity, PeerRole};
use millpond_proto::credentials::CredentialScope;
use millpond_proto::snapshot_mount::SNAPSHOT_OF_OPTION;
use millpond_proto::wire::pb;
use millpond_proto::{ErrorKind, MountPath};
use tonic::Request;

use crate::failure::Failure;
use crate::group::Caller;

/// The mounts and credentials that the sender of a request may see. Most callers have no limits.
#[derive(Debug, Clone)]
pub(super) struct CallerLimits {
    /// The holder of the caller's certificate, which names its mounts. `None` without a certificate.
    holder: Option<Arc<PeerIdentity>>,
    /// The credentials of stores that the caller gets.
    credentials: CredentialScope,
}

impl CallerLimits {
    /// Derives the limits from the certificate of the caller.
    pub(super) fn for_request<T>(request: &Request<T>) -> Self {
        let caller = request.extensions().get::<Caller>();
        let holder = caller.and_then(|caller| caller.holder.clone());
        let credentials = match holder.as_deref() {
            Some(holder) if holder.nodes_only => CredentialScope::None,
            Some(holder) if holder.role == PeerRole::Client => CredentialScope::AsMountsSay,
            _ => CredentialScope::All,
        };
        Self {
            holder,
            credentials,
        }
    }

    /// Limits a caller without a certificate to the `mounts` of its token, unless there are none.
    pub(super) fn with_token_for(mut self, mounts: Vec<MountPath>) -> Self {
        if self.holder.is_none() && !mounts.is_empty() {
            self.holder = Some(Arc::new(PeerIdentity {
                mounts: Some(mounts),
                ..PeerIdentity::new(PeerRole::Client)
            }));
        }
        self
    }

    /// Limits the credentials further, to those that the caller wants. It never gets more than before.
    pub(super) fn with_credentials(mut self, wanted: pb::Credentials) -> Self {
        // The scopes are ordered from the widest to the narrowest.
        self.credentials = self.credentials.max(wanted.into());
        self
    }

    /// Reports whether the caller may use the mount or file at `path`.
    pub(super) fn may_use(&self, path: &str) -> bool {
        let holder = self.holder.as_ref();
        holder.is_none_or(|holder| holder.may_use(path))
    }

    /// Removes the mounts that the caller may not use from `view`, and from the others the credentials that it does not
    /// get.
    pub(super) fn filter_view(&self, view: &mut pb::View) {
        view.mounts.retain(|mount| self.may_use(&mount.path));
        for mount in &mut view.mounts {
            // The credentials of a snapshot are those of its base.
            let credentials = match mount.options.get(SNAPSHOT_OF_OPTION) {
                Some(base) if !self.may_use(base) => CredentialScope::None,
                _ => self.credentials,
            };
            credentials.withhold(&mut mount.options);
        }
    }

    /// Removes the access keys that allow more than the caller may do itself.
    pub(super) fn filter_access_keys(
        &self,
        mut all: pb::ListAccessKeysResponse,
    ) -> pb::ListAccessKeysResponse {
        let is_within = |token: &pb::Token| match token.mounts.as_slice() {
            [] => self.may_use("/"),
            paths => paths.iter().all(|path| self.may_use(path)),
        };
        all.keys
            .retain(|key| key.token.as_ref().is_some_and(is_within));
        all
    }

    /// Removes the locks of files that the caller may not use.
    pub(super) fn filter_locks(&self, locks: &mut Vec<pb::ListedLock>) {
        locks.retain(|listed| {
            let lock = listed.lock.as_ref();
            lock.is_some_and(|lock| self.may_use(&lock.path))
        });
    }

    /// Checks that the caller may use all files that `calls` lock.
    ///
    /// # Errors
    /// `Denied` if it may not use one of them.
    pub(super) fn check_locks(&self, calls: &[pb::LockCall]) -> Result<(), Failure> {
        let mut locks = calls.iter().filter_map(|call| call.lock.as_ref());
        match locks.find(|lock| !self.may_use(&lock.path)) {
            None => Ok(()),
            Some(lock) => {
                let message = format!(
                    "{} may not be locked: the client's token was made for other mounts",
                    lock.path
                );
                Err(Failure::new(ErrorKind::Denied, message))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_has_credentials_only_for_those_who_may_use_its_base() {
        for (path, has_secret) in [("/team", true), ("/team/v1", false)] {
            let options = [
                (SNAPSHOT_OF_OPTION, "/team/train"),
                ("secret_access_key", "hush"),
            ];
            let mut view = pb::View::default();
            view.mounts.push(pb::Mount {
                path: "/team/v1".to_owned(),
                options: options.map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
                ..pb::Mount::default()
            });
            let limits = CallerLimits::for_request(&Request::new(()));
            let limits = limits.with_token_for(vec![MountPath::parse(path).unwrap()]);
            limits.filter_view(&mut view);
            assert_eq!(
                view.mounts[0].options.contains_key("secret_access_key"),
                has_secret
            );
        }
    }
}
