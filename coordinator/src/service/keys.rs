//! Keys that the coordinators keep for others: access keys for gateways, and disk keys for nodes.

use aws_lc_rs::hmac;
use millpond_proto::NodeId;
use millpond_proto::wire::pb;

use super::ControlService;
use super::rights::now_ms;
use super::tokens::token_info;
use crate::engine::{ClusterOp, SecretText};
use crate::failure::Failure;

impl ControlService {
    /// Returns all access keys that have not expired.
    pub(super) fn valid_access_keys(&self) -> pb::ListAccessKeysResponse {
        let (state, now_ms) = (self.context.consensus.state(), now_ms());
        let valid = state
            .tokens
            .iter()
            .filter(|(_, token)| token.expires_ms > now_ms);
        let keys = valid.filter_map(|(id, token)| {
            let secret = token.access_key.as_ref()?.secret.0.clone();
            Some(pb::AccessKey {
                token: Some(token_info(id, token)),
                secret,
            })
        });
        pb::ListAccessKeysResponse {
            keys: keys.collect(),
            required: state.had_access_key,
        }
    }

    /// Derives the key of the disks of `node`. The first call in a cluster creates the secret behind all such keys.
    pub(super) async fn derive_disk_key(
        &self,
        node: NodeId,
    ) -> Result<pb::DiskKeyResponse, Failure> {
        let recorded = || self.context.consensus.state().disk_secret.clone();
        if recorded().is_none() {
            let secret = SecretText(hex::encode(rand::random::<[u8; 32]>()));
            self.context.propose(ClusterOp::DiskSecret(secret)).await?;
        }
        let secret =
            recorded().ok_or_else(|| Failure::internal("the disk secret was not recorded"))?;
        let secret = hmac::Key::new(hmac::HMAC_SHA256, secret.0.as_bytes());
        let key = hmac::sign(&secret, &node.0.to_be_bytes()).as_ref().to_vec();
        Ok(pb::DiskKeyResponse { key })
    }
}
