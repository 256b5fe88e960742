//! Rules for revoked certificates.

use millpond_proto::Revocation;

use super::command::SecretText;
use super::outcome::{CommandAnswer, Effect};
use super::state::ClusterState;
use crate::failure::Failure;

/// Largest number of certificate holders in the list of revocations. Beyond it, the oldest revocation is dropped.
pub(crate) const MAX_REVOKED_HOLDERS: usize = 10_000;

/// Prefix of a client's certificate name. The id of the token that admitted the client follows.
const TOKEN_CLIENT_PREFIX: &str = "client-";

/// Returns the name in the certificates of clients that the token `id` admitted.
pub(crate) fn client_name(id: &str) -> String {
    format!("{TOKEN_CLIENT_PREFIX}{id}")
}

impl ClusterState {
    /// Revokes the certificates of `name` that were signed before the Unix time `before`, and the token that admitted
    /// it: with the token its holder would get a new certificate at once.
    pub(super) fn revoke_certificates(
        &mut self,
        name: &str,
        before: u64,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        let known = self.revoked.iter().position(|revoked| revoked.name == name);
        let earlier = known.map(|at| self.revoked.remove(at));
        self.revoked.push(Revocation {
            name: name.to_owned(),
            // A second revocation must not make certificates valid that the first one revoked.
            before: before.max(earlier.map_or(0, |earlier| earlier.before)),
        });
        // The list is in the order of the last revocation, so its first entry is the oldest one.
        if self.revoked.len() > MAX_REVOKED_HOLDERS {
            self.revoked.remove(0);
        }
        effects.push(Effect::Settings);
        let token = name.strip_prefix(TOKEN_CLIENT_PREFIX);
        if token.is_some_and(|id| self.tokens.remove(id).is_some()) {
            effects.push(Effect::Tokens);
        }
        Ok(CommandAnswer::Done)
    }

    /// Replaces the cluster's certificate authority, and removes all tokens, which carry the old authority's
    /// fingerprint. The list of revoked certificates stays: running nodes and clients trust the old authority until
    /// they restart.
    pub(super) fn replace_authority(
        &mut self,
        ca_pem: &str,
        key_pem: &SecretText,
        effects: &mut Vec<Effect>,
    ) {
        self.ca_pem = Some(ca_pem.to_owned());
        self.ca_key_pem = Some(key_pem.clone());
        self.tokens.clear();
        effects.extend([Effect::Settings, Effect::Tokens]);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use millpond_proto::{BlockSize, ClusterId};

    use super::*;
    use crate::engine::tokens::TokenRecord;
    use crate::engine::{ClusterCommand, ClusterOp, TokenRole};

    #[test]
    fn a_revocation_covers_earlier_certificates_and_the_token() {
        let mut state = ClusterState::default();
        let bootstrap = ClusterOp::Bootstrap {
            cluster: ClusterId([1; 16]),
            block_size: BlockSize::DEFAULT,
        };
        state.apply(&ClusterCommand::new(bootstrap)).result.unwrap();
        let token = TokenRecord {
            access_key: None,
            secret_sha256: String::new(),
            role: TokenRole::Client,
            expires_ms: u64::MAX,
            uses: None,
            mounts: Vec::new(),
            nodes_only: false,
            used_by: BTreeSet::new(),
        };
        state.tokens.insert("aa".into(), token.clone());
        state.tokens.insert("bb".into(), token);
        for before in [10, 9] {
            let revoke = ClusterOp::RevokeCertificates {
                name: client_name("aa"),
                before,
            };
            state.apply(&ClusterCommand::new(revoke)).result.unwrap();
        }
        let view = state.view().unwrap();
        assert!(view.is_revoked("client-aa", 9));
        assert!(!view.is_revoked("client-aa", 10) && !view.is_revoked("client-bb", 0));
        assert_eq!(state.tokens.keys().collect::<Vec<_>>(), ["bb"]);
        let replace = ClusterOp::ReplaceAuthority {
            ca_pem: "new".into(),
            key_pem: SecretText("key".into()),
        };
        state.apply(&ClusterCommand::new(replace)).result.unwrap();
        assert_eq!(state.ca_pem.as_deref(), Some("new"));
        assert_eq!(state.ca_key_pem, Some(SecretText("key".to_owned())));
        assert!(state.tokens.is_empty());
        // Nodes that are not restarted would accept it again.
        assert!(state.view().unwrap().is_revoked("client-aa", 9));
    }
}
