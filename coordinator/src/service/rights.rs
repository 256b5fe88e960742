//! Permissions of callers.
//!
//! | caller | permissions |
//! |---|---|
//! | in plain text, from this host | root and the coordinator's own user: everything; with `--only-own-user=false`, all users |
//! | in plain text, from another user or host | see the status without secrets; everything with `--open-join` |
//! | over TLS, as `node-N` | act as `node-N`, get a client certificate for its gateway, watch the view, write back and ship, see the status |
//! | over TLS, as `client` | renew its certificate, watch the view, lock files, write back, see the status |
//! | over TLS, with a token | get the certificate that the token is for; operators: everything; viewers: see everything but credentials; teams: run jobs in their mounts, and mount snapshots of them |
//! | another coordinator | forward calls that it has checked |

use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use millpond_net::control::JoinToken;
use millpond_net::tls::{PeerIdentity, PeerRole};
use millpond_proto::clock::unix_ms;
use millpond_proto::{ErrorKind, NodeId};
use tonic::Request;

use super::ControlService;
use super::audit::{audited, caller_name};
use crate::engine::certificates::client_name;
use crate::engine::tokens::BAD_TOKEN;
use crate::engine::{ClusterOp, TokenRole, tokens};
use crate::failure::Failure;
use crate::group::Caller;
use crate::raft::PublishedState;

/// A permission that a call needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Right {
    /// To join as a node: as the one with this id, or as a new one with a token.
    JoinAsNode(NodeId),
    /// To act as this node.
    ActAsNode(NodeId),
    /// To get a client's certificate.
    Certify,
    /// To watch the view, with the secrets of mounts, and to get the access keys of gateways.
    WatchView,
    /// To lock files.
    Lock,
    /// To list file locks and their clients.
    SeeLocks,
    /// To read write-back logs, and to add records.
    WriteBack,
    /// To report failures and repairs to write-back logs.
    Ship,
    /// To see the backlogs of write-back mounts.
    SeeBacklog,
    /// To see the health of stores.
    SeeHealth,
    /// To list tokens, jobs, usage and the audit.
    Inspect,
    /// To change the cluster.
    Change,
}

/// The permission for a call, and its condition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Grant {
    /// The call is permitted.
    Unconditional,
    /// The call is permitted once the caller's token has been used for this role.
    WithToken(TokenRole),
}

impl ControlService {
    /// Checks that the sender of `request` has `right`.
    ///
    /// # Errors
    /// `Denied`, with the remedy.
    pub(super) fn authorize<T>(
        &self,
        request: &Request<T>,
        right: Right,
    ) -> Result<Grant, Failure> {
        match request.extensions().get::<Caller>() {
            Some(caller) => self.authorize_caller(caller, bearer(request), right),
            None => Err(Failure::internal("a call without a connection")),
        }
    }

    /// Checks that `caller` has `right`, by its connection or by the token in `bearer`.
    fn authorize_caller(
        &self,
        caller: &Caller,
        bearer: Option<&str>,
        right: Right,
    ) -> Result<Grant, Failure> {
        // The coordinator that forwards a call has checked everything but the token.
        if caller.is_coordinator() && bearer.is_none() {
            return Ok(Grant::Unconditional);
        }
        if !caller.uses_tls {
            return self.authorize_without_tls(caller, right);
        }
        let holder = self.unrevoked_holder(caller);
        match (holder.map(|holder| holder.role), right) {
            (Some(PeerRole::Node(own)), Right::JoinAsNode(node) | Right::ActAsNode(node))
                if own == node =>
            {
                return Ok(Grant::Unconditional);
            }
            (Some(PeerRole::Node(_)), Right::WatchView | Right::Certify | Right::Ship)
            | (
                Some(PeerRole::Node(_) | PeerRole::Client),
                Right::WriteBack | Right::SeeBacklog | Right::SeeHealth,
            )
            | (
                Some(PeerRole::Client),
                Right::WatchView | Right::Certify | Right::Lock | Right::SeeLocks,
            ) => return Ok(Grant::Unconditional),
            _ => {}
        }
        let shown = bearer.and_then(JoinToken::from_bearer);
        let stands_for = |role| shown.is_some_and(|(id, secret)| self.admits(id, secret, role));
        match (shown, right) {
            _ if stands_for(TokenRole::Operator) => Ok(Grant::Unconditional),
            (_, Right::Inspect | Right::SeeLocks | Right::SeeBacklog | Right::SeeHealth)
                if stands_for(TokenRole::Viewer) =>
            {
                Ok(Grant::Unconditional)
            }
            (Some(_), Right::JoinAsNode(_)) => Ok(Grant::WithToken(TokenRole::Node)),
            (Some(_), Right::Certify) => Ok(Grant::WithToken(TokenRole::Client)),
            (Some((id, secret)), Right::Change | Right::Inspect) => Err(denied(
                self.explain_refusal(id, secret, TokenRole::Operator),
            )),
            _ => {
                let who = match (&caller.holder, holder) {
                    (None, _) => "the caller".to_owned(),
                    (Some(_), Some(holder)) => holder.to_string(),
                    (Some(revoked), None) => format!("{revoked}, whose certificate was revoked,"),
                };
                let (what, remedy) = (right.name(), right.remedy());
                Err(denied(format!("{who} may not {what}: {remedy}")))
            }
        }
    }

    /// Reports whether the sender of `request` may see jobs and usage, and whether it may change the cluster.
    pub(crate) fn may_inspect_and_change<T>(&self, request: &Request<T>) -> (bool, bool) {
        let may = |right| self.authorize(request, right).is_ok();
        (may(Right::Inspect), may(Right::Change))
    }

    /// Checks the right of a caller without TLS: users of this host who need no token have every right, others only
    /// with `--open-join`.
    fn authorize_without_tls(&self, caller: &Caller, right: Right) -> Result<Grant, Failure> {
        if caller.is_own_host || self.context.config.open_join {
            return Ok(Grant::Unconditional);
        }
        let from_loopback = caller.addr.ip().to_canonical().is_loopback();
        Err(denied(match from_loopback {
            true => format!(
                "on this coordinator's host only root and its own user may {} without a token: run \
                 the command as one of them, or give it a token with --token-file",
                right.name()
            ),
            false => format!(
                "this coordinator serves processes on other machines over TLS only, and {} has neither a \
                 certificate nor a token: give it one with --token-file (millpond token create makes them), or \
                 start the coordinator with --open-join to serve and certify whoever reaches its port",
                caller.addr.ip()
            ),
        }))
    }

    /// Returns the holder of the certificate that the sender of `request` has shown. `None` if it was revoked, or if
    /// there is none.
    pub(super) fn certified_holder<'r, T>(
        &self,
        request: &'r Request<T>,
    ) -> Option<&'r PeerIdentity> {
        self.unrevoked_holder(request.extensions().get()?)
    }

    fn unrevoked_holder<'c>(&self, caller: &'c Caller) -> Option<&'c PeerIdentity> {
        let revoked = is_revoked(&self.context.consensus.state(), caller);
        caller.holder.as_deref().filter(|_| !revoked)
    }

    /// Returns the holder for the client certificate that `request` asks for. A renewal keeps the old holder. With a
    /// token, whose use has been counted, the certificate gets the token's name and limits.
    ///
    /// # Errors
    /// [`BAD_TOKEN`] when the token was removed in the meantime.
    pub(super) fn client_holder<T>(
        &self,
        grant: Grant,
        request: &Request<T>,
    ) -> Result<PeerIdentity, Failure> {
        let new = PeerIdentity::new(PeerRole::Client);
        if grant == Grant::Unconditional {
            // A renewal keeps the name and the limits of the old certificate. The gateway of a node gets the node's
            // name, so that both are revoked together.
            let own = self.certified_holder(request);
            return Ok(match own.filter(|own| own.role != PeerRole::Coordinator) {
                Some(own) => PeerIdentity {
                    role: PeerRole::Client,
                    since: new.since,
                    ..own.clone()
                },
                None => new,
            });
        }
        let shown = shown_token(request);
        let tokens = Arc::clone(&self.context.consensus.state().tokens);
        let token = shown.and_then(|(id, _)| Some((id, tokens.get(id)?)));
        let (id, token) = token.ok_or(BAD_TOKEN)?;
        Ok(PeerIdentity {
            name: client_name(id),
            mounts: (!token.mounts.is_empty()).then(|| token.mounts.clone()),
            nodes_only: token.nodes_only,
            ..new
        })
    }

    /// Counts a use of the token in `request` by the process `by`, if the grant has that condition.
    ///
    /// # Errors
    /// `Denied` if the token does not admit the process, or the reason why the use was not committed.
    pub(super) async fn use_token<T: Sync>(
        &self,
        grant: Grant,
        request: &Request<T>,
        by: &str,
    ) -> Result<(), Failure> {
        let Grant::WithToken(role) = grant else {
            return Ok(());
        };
        let shown = shown_token(request);
        let Some((id, secret)) = shown else {
            return Err(Failure::internal(
                "a token was to be used, and there is none",
            ));
        };
        let show = ClusterOp::UseToken {
            id: id.to_owned(),
            secret_sha256: sha256(secret),
            role,
            by: by.to_owned(),
            now_ms: now_ms(),
        };
        let what = format!("token {id} used to become a {role}");
        let used = self
            .context
            .propose(audited(show, caller_name(request), what));
        match used.await {
            Err(error) if error == BAD_TOKEN => Err(denied(self.explain_refusal(id, secret, role))),
            used => used.map(drop),
        }
    }

    /// Explains why the token `id` does not admit a process as `role`, and names the remedy.
    pub(super) fn explain_refusal(&self, id: &str, secret: &str, role: TokenRole) -> String {
        let tokens = Arc::clone(&self.context.consensus.state().tokens);
        tokens::explain_refusal(&tokens, (id, &sha256(secret)), role, now_ms())
    }

    /// Reports whether `secret` is that of the token `id`, and the token is valid for `role`.
    pub(super) fn admits(&self, id: &str, secret: &str, role: TokenRole) -> bool {
        let tokens = Arc::clone(&self.context.consensus.state().tokens);
        let token = tokens.get(id);
        token.is_some_and(|token| token.admits(&sha256(secret), role, now_ms()))
    }
}

impl Right {
    /// Returns the permission as error messages name it, after "may not".
    const fn name(self) -> &'static str {
        match self {
            Self::JoinAsNode(_) => "join as this node",
            Self::ActAsNode(_) => "act as this node",
            Self::Certify => "get a certificate",
            Self::WatchView => "watch the cluster view",
            Self::Lock => "lock files",
            Self::SeeLocks => "see who locks files",
            Self::WriteBack => "use write-back logs",
            Self::Ship => "act as a cache node",
            Self::SeeBacklog => "see the write-back backlog",
            Self::SeeHealth => "see the health of stores",
            Self::Inspect => "see this",
            Self::Change => "change the cluster",
        }
    }

    /// Returns the remedy for a caller without this permission.
    const fn remedy(self) -> &'static str {
        match self {
            Self::Change => {
                "that takes a token for operators (--token-file), or a command on the \
                 coordinator's own host"
            }
            Self::Inspect => {
                "that takes a token for operators or viewers (--token-file), or a command on the \
                 coordinator's own host"
            }
            _ => "give it a token with --token-file; millpond token create makes them",
        }
    }
}

/// Reports whether the certificate of `caller` was revoked, by its name or with the authority that signed it.
pub(super) fn is_revoked(state: &PublishedState, caller: &Caller) -> bool {
    let Some(holder) = &caller.holder else {
        return false;
    };
    let view = state.view.as_ref();
    let is_replaced = caller.authority.is_some() && caller.authority != state.ca_pem;
    is_replaced || view.is_some_and(|view| view.is_revoked(&holder.name, holder.since))
}

/// Returns the value of the header `authorization`, which carries a token.
pub(super) fn bearer<T>(request: &Request<T>) -> Option<&str> {
    request.metadata().get("authorization")?.to_str().ok()
}

/// Returns the id and the secret of the token that the sender of `request` has shown.
pub(super) fn shown_token<T>(request: &Request<T>) -> Option<(&str, &str)> {
    bearer(request).and_then(JoinToken::from_bearer)
}

/// Returns the error of a call that is not permitted.
pub(super) fn denied(message: String) -> Failure {
    Failure::new(ErrorKind::Denied, message)
}

/// Returns the SHA-256 of a secret, in hexadecimal. A slow hash would add nothing: the secret has 128 random bits.
pub(super) fn sha256(text: &str) -> String {
    hex::encode(digest(&SHA256, text.as_bytes()))
}

/// Returns the Unix time in milliseconds.
pub(super) fn now_ms() -> u64 {
    unix_ms(std::time::SystemTime::now())
}
