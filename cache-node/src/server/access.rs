//! Decides which requests a caller may make.

use millpond_net::tls::PeerIdentity;
use millpond_proto::ErrorKind;
use millpond_proto::wire::frame::{NodeOp, NodeRequest};

use super::{BlockOrigin, NodeService, RequestRefusal};

impl NodeService {
    /// Refuses the request if the caller's certificate was revoked, or if it is limited to mounts other than the
    /// block's.
    ///
    /// Batches, and requests about paths and stores, are checked later, where their paths are known.
    pub(super) async fn authorize(
        &self,
        caller: &PeerIdentity,
        request: &NodeRequest,
    ) -> Result<(), RequestRefusal> {
        let placement = self.view.load();
        // Checked for each request, so that a revocation also ends the use of connections that are already open.
        if placement.view().is_revoked(&caller.name, caller.since) {
            let message = format!("the certificate of {caller} was revoked");
            return Err(RequestRefusal::new(ErrorKind::Denied, message));
        }
        if caller.mounts.is_none() {
            return Ok(());
        }
        match request.op {
            NodeOp::Read | NodeOp::Peek | NodeOp::Probe | NodeOp::Put => {
                // Knowing a block's id is not enough. The caller has to name the source from which the id follows.
                let BlockOrigin { mount, .. } = self.verified_origin(request).await?;
                check_path_access(caller, mount.path.as_str())
            }
            NodeOp::Stats
            | NodeOp::Local
            | NodeOp::Stat
            | NodeOp::List
            | NodeOp::Forget
            | NodeOp::Watch
            | NodeOp::Manage
            | NodeOp::Batch
            | NodeOp::Store => Ok(()),
        }
    }
}

/// Refuses access unless `caller` may use `path` in the namespace.
pub(super) fn check_path_access(caller: &PeerIdentity, path: &str) -> Result<(), RequestRefusal> {
    if caller.may_use(path) {
        return Ok(());
    }
    let message = format!("{caller} may not use {path}: its token was made for other mounts");
    Err(RequestRefusal::new(ErrorKind::Denied, message))
}
