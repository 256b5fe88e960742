//! Rules for tokens, which admit processes that have no certificate yet.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use millpond_proto::{ErrorKind, MountPath};
use serde::{Deserialize, Serialize};

use super::command::{AccessKeyRecord, NewToken, TokenRole};
use super::outcome::{CommandAnswer, Effect};
use super::state::ClusterState;
use crate::failure::Failure;

/// Largest number of valid tokens.
pub(crate) const MAX_TOKENS: usize = 1000;

/// The refusal of a token that does not admit its holder.
pub(crate) const BAD_TOKEN: Failure = Failure::fixed(
    ErrorKind::Denied,
    "the token is not valid for this: it may be expired, used up or revoked, or be for another \
     role; millpond token create makes a new one",
);

/// The name of the role of a client token that may also run jobs in its mounts.
pub(crate) const TEAM_ROLE: &str = "team";

/// The digits that stand before the usual eight in the id of a team's token. Stored tokens have
/// the role of a client, and only the id carries the right.
const TEAM_ID_PREFIX: &str = "7ea3";

/// Returns the id of a team's token, from the `id` of an ordinary one.
pub(crate) fn team_id(id: &str) -> String {
    format!("{TEAM_ID_PREFIX}{id}")
}

/// Reports whether `id` is that of a team's token.
pub(crate) fn is_team_id(id: &str) -> bool {
    id.strip_prefix(TEAM_ID_PREFIX)
        .is_some_and(|rest| rest.len() == 8)
}

/// Returns the role as users name it, if the token `id` has it or is used for it.
pub(crate) fn role_name(id: &str, role: TokenRole) -> &'static str {
    match role {
        TokenRole::Client if is_team_id(id) => TEAM_ROLE,
        role => role.name(),
    }
}

/// Tokens by id.
pub(super) type TokenTable = BTreeMap<String, TokenRecord>;

/// A token. Only an access key has its secret here.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TokenRecord {
    /// The SHA-256 of its secret, in hexadecimal.
    pub secret_sha256: String,
    /// The role that it gives to a process.
    pub role: TokenRole,
    /// The time at which it expires, in Unix milliseconds.
    pub expires_ms: u64,
    /// Largest number of processes that may use it. `None` means any number.
    #[serde(default)]
    pub uses: Option<u32>,
    /// Paths of the mounts that its clients may use. Empty means all mounts.
    #[serde(default)]
    pub mounts: Vec<MountPath>,
    /// `true`: its clients get no credentials of stores.
    #[serde(default)]
    pub nodes_only: bool,
    /// The secret and the limit of a token for the role `s3`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub access_key: Option<AccessKeyRecord>,
    /// Ids of the processes that have used it. Empty if `uses` is `None`.
    #[serde(default)]
    pub used_by: BTreeSet<String>,
}

impl TokenRecord {
    /// Returns how many more processes may use the token. `None` means any number.
    pub(crate) fn uses_left(&self) -> Option<u32> {
        let used = u32::try_from(self.used_by.len()).unwrap_or(u32::MAX);
        self.uses.map(|uses| uses.saturating_sub(used))
    }

    /// Reports whether the token admits a process that shows a secret with this hash and asks for `role`, at `now_ms`.
    /// The limit of uses is not checked.
    pub(crate) fn admits(&self, secret_sha256: &str, role: TokenRole, now_ms: u64) -> bool {
        self.secret_sha256 == secret_sha256 && self.role == role && now_ms < self.expires_ms
    }
}

/// Explains why the token `id`, shown with a secret of this hash, does not admit a process as `role`, and names the
/// remedy.
pub(crate) fn explain_refusal(
    tokens: &BTreeMap<String, TokenRecord>,
    (id, secret_sha256): (&str, &str),
    role: TokenRole,
    now_ms: u64,
) -> String {
    // Only a caller that knows the secret may learn more about the token.
    let known = tokens
        .get(id)
        .filter(|token| token.secret_sha256 == secret_sha256);
    let why = match known {
        None => "is not known: it expired, was revoked, or is of another cluster".to_owned(),
        Some(token) if token.role != role => {
            let own = role_name(id, token.role);
            format!("is for the role {own}, and {role} is needed")
        }
        Some(token) if now_ms >= token.expires_ms => {
            let ago = Duration::from_secs((now_ms - token.expires_ms) / 1000);
            format!("expired {} ago", humantime::format_duration(ago))
        }
        Some(_) => "is used up: it has admitted as many processes as it may".to_owned(),
    };
    let role = role_name(id, role);
    format!("token {id} {why}; `millpond token create --role {role}` makes a new one")
}

impl ClusterState {
    /// Adds a token. Expired ones are removed first, so they do not count against the limit.
    pub(super) fn create_token(
        &mut self,
        new: &NewToken,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        // Expired tokens are removed with the next new one. That needs no command of its own.
        let expired: Vec<_> = self
            .tokens
            .iter()
            .filter(|(_, token)| token.expires_ms <= new.now_ms)
            .map(|(id, _)| id.clone())
            .collect();
        if self.tokens.len() - expired.len() >= MAX_TOKENS {
            let message = format!(
                "there are {MAX_TOKENS} valid tokens, which is the limit; revoke some with \
                 millpond token revoke"
            );
            return Err(Failure::new(ErrorKind::Busy, message));
        }
        for id in expired {
            self.tokens.remove(&id);
        }
        let token = TokenRecord {
            secret_sha256: new.secret_sha256.clone(),
            role: new.role,
            expires_ms: new.expires_ms,
            uses: new.uses,
            mounts: new.mounts.clone(),
            nodes_only: new.nodes_only,
            access_key: new.access_key.clone(),
            used_by: BTreeSet::new(),
        };
        self.had_access_key |= token.access_key.is_some();
        self.tokens.insert(new.id.clone(), token);
        effects.push(Effect::Tokens);
        Ok(CommandAnswer::Done)
    }

    /// Checks the token `id`, and counts a use by the process `by`. A second use by the same process is free, because
    /// it may have missed the first answer.
    pub(super) fn use_token(
        &mut self,
        id: &str,
        secret_sha256: &str,
        role: TokenRole,
        by: &str,
        now_ms: u64,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        let token = self.tokens.get_mut(id).ok_or(BAD_TOKEN)?;
        // The time comes with the command. All coordinators must decide alike, even when they apply the log again after
        // a restart.
        if !token.admits(secret_sha256, role, now_ms) {
            return Err(BAD_TOKEN);
        }
        if token.uses.is_some() && !token.used_by.contains(by) {
            if token.uses_left() == Some(0) {
                return Err(BAD_TOKEN);
            }
            token.used_by.insert(by.to_owned());
            effects.push(Effect::Tokens);
        }
        Ok(CommandAnswer::Done)
    }

    /// Removes the token `id`.
    pub(super) fn revoke_token(
        &mut self,
        id: &str,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        if self.tokens.remove(id).is_none() {
            let message = format!("there is no token {id}; millpond token ls lists the valid ones");
            return Err(Failure::new(ErrorKind::NotFound, message));
        }
        effects.push(Effect::Tokens);
        Ok(CommandAnswer::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{ClusterCommand, ClusterOp};

    /// Returns the command that adds a token for nodes, valid for a second, with the secret "right".
    fn create(id: &str, uses: Option<u32>, now_ms: u64) -> ClusterOp {
        ClusterOp::CreateToken(NewToken {
            id: id.to_owned(),
            secret_sha256: "right".to_owned(),
            role: TokenRole::Node,
            expires_ms: now_ms + 1000,
            uses,
            now_ms,
            mounts: Vec::new(),
            nodes_only: false,
            access_key: None,
        })
    }

    /// Returns the command by which the process `by` uses a token.
    fn use_token(id: &str, secret: &str, role: TokenRole, by: &str, now_ms: u64) -> ClusterOp {
        ClusterOp::UseToken {
            id: id.to_owned(),
            secret_sha256: secret.to_owned(),
            role,
            by: by.to_owned(),
            now_ms,
        }
    }

    /// Applies `op` and returns its result.
    fn apply(state: &mut ClusterState, op: ClusterOp) -> Result<CommandAnswer, Failure> {
        state.apply(&ClusterCommand::new(op)).result
    }

    #[test]
    fn a_token_admits_a_limited_number_of_processes_until_it_expires() {
        let mut state = ClusterState::default();
        apply(&mut state, create("a", Some(2), 0)).unwrap();
        let ok = |state: &mut ClusterState, by, now| {
            apply(state, use_token("a", "right", TokenRole::Node, by, now)).is_ok()
        };
        assert!(ok(&mut state, "x", 1) && ok(&mut state, "x", 2) && ok(&mut state, "y", 3));
        assert!(!ok(&mut state, "z", 4), "used up");
        assert!(ok(&mut state, "y", 999), "y was admitted before");
        assert!(!ok(&mut state, "y", 1000), "expired");
    }

    #[test]
    fn the_refusal_of_a_token_names_the_reason() {
        let mut state = ClusterState::default();
        apply(&mut state, create("a", Some(1), 0)).unwrap();
        apply(&mut state, use_token("a", "right", TokenRole::Node, "x", 1)).unwrap();
        let why = |id, secret, role, now| explain_refusal(&state.tokens, (id, secret), role, now);
        assert!(why("a", "right", TokenRole::Node, 2).contains("used up"));
        assert!(why("a", "right", TokenRole::Node, 61_000).contains("expired 1m ago"));
        assert!(why("a", "right", TokenRole::Client, 2).contains("--role client"));
        for (id, secret) in [("a", "wrong"), ("b", "right")] {
            assert!(why(id, secret, TokenRole::Node, 61_000).contains("not known"));
        }
    }

    #[test]
    fn a_wrong_secret_role_or_id_counts_as_no_use() {
        let mut state = ClusterState::default();
        apply(&mut state, create("a", Some(1), 0)).unwrap();
        for op in [
            use_token("a", "wrong", TokenRole::Node, "x", 1),
            use_token("a", "right", TokenRole::Operator, "x", 1),
            use_token("b", "right", TokenRole::Node, "x", 1),
        ] {
            assert_eq!(apply(&mut state, op), Err(BAD_TOKEN));
        }
        apply(&mut state, use_token("a", "right", TokenRole::Node, "x", 1)).unwrap();
    }

    #[test]
    fn revoked_and_expired_tokens_are_removed() {
        let mut state = ClusterState::default();
        apply(&mut state, create("a", None, 0)).unwrap();
        apply(&mut state, create("b", None, 500)).unwrap();
        apply(&mut state, create("c", None, 1200)).unwrap();
        let names: Vec<_> = state.tokens.keys().cloned().collect();
        assert_eq!(names, ["b", "c"]);
        apply(&mut state, ClusterOp::RevokeToken { id: "b".into() }).unwrap();
        let shown = apply(
            &mut state,
            use_token("b", "right", TokenRole::Node, "x", 600),
        );
        assert_eq!(shown, Err(BAD_TOKEN));
        let again = apply(&mut state, ClusterOp::RevokeToken { id: "b".into() });
        assert_eq!(again.unwrap_err().kind(), ErrorKind::NotFound);
    }
}
