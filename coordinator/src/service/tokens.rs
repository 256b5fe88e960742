//! Tokens are created, listed and revoked.

use std::sync::Arc;
use std::time::Duration;

use millpond_net::ca::ClusterCa;
use millpond_net::control::JoinToken;
use millpond_net::tls;
use millpond_proto::wire::pb;

use super::audit::audited;
use super::rights::{now_ms, sha256};
use super::teams::check_team_token;
use super::{ControlService, validation};
use crate::engine::tokens::{TEAM_ROLE, TokenRecord, role_name, team_id};
use crate::engine::{AccessKeyRecord, ClusterOp, NewToken, SecretText, TokenRole};
use crate::failure::Failure;

/// Largest number of mounts of one token. Its clients' certificates carry their names.
const MAX_TOKEN_MOUNTS: usize = 64;

/// Permitted lifetimes of a token.
const TOKEN_TTL: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(366 * 24 * 3600);

impl ControlService {
    /// Replaces the cluster's certificate authority, which makes all its certificates and all tokens invalid. Each
    /// coordinator uses the new one as soon as its state has it.
    pub(super) async fn replace_authority(
        &self,
        by: String,
    ) -> Result<pb::RevokeCertificatesResponse, Failure> {
        let ca = ClusterCa::create(&self.view()?.cluster)?;
        let replace = ClusterOp::ReplaceAuthority {
            ca_pem: ca.cert_pem().to_owned(),
            key_pem: SecretText(ca.key_pem().to_owned()),
        };
        let what = "all certificates and tokens revoked: the cluster has another authority";
        self.context
            .propose(audited(replace, by, what.to_owned()))
            .await?;
        Ok(pb::RevokeCertificatesResponse {})
    }

    /// Creates a token. The replicated state keeps a hash of its secret, or for an access key the secret itself.
    pub(super) async fn issue_token(
        &self,
        request: pb::CreateTokenRequest,
        by: String,
    ) -> Result<pb::CreateTokenResponse, Failure> {
        let is_team = request.role == TEAM_ROLE;
        let role = match is_team {
            true => TokenRole::Client,
            false => (request.role.parse()).map_err(|why: String| Failure::invalid(why))?,
        };
        let mounts = request
            .mounts
            .iter()
            .map(|path| validation::mount_path(path));
        let mounts = mounts.collect::<Result<Vec<_>, _>>()?;
        check_limits(&request, role)?;
        if is_team {
            check_team_token(&request, &mounts, &*self.view()?)?;
        }
        if mounts.len() > MAX_TOKEN_MOUNTS {
            let message = format!("a certificate can name at most {MAX_TOKEN_MOUNTS} mounts");
            return Err(Failure::invalid(message));
        }
        let ttl = Duration::from_millis(request.ttl_ms);
        if !TOKEN_TTL.contains(&ttl) {
            let message = format!(
                "a token can be valid for {:?} to {:?}",
                TOKEN_TTL.start(),
                TOKEN_TTL.end()
            );
            return Err(Failure::invalid(message));
        }
        let (id, secret) = draw_id_and_secret(role);
        let token = JoinToken {
            id: if is_team { team_id(&id) } else { id },
            secret,
            fingerprint: tls::fingerprint(self.authority()?.cert_pem())?,
        };
        let now_ms = now_ms();
        let new = NewToken {
            id: token.id.clone(),
            secret_sha256: sha256(&token.secret),
            role,
            expires_ms: now_ms.saturating_add(request.ttl_ms),
            uses: (request.uses > 0).then_some(request.uses),
            now_ms,
            mounts,
            nodes_only: request.nodes_only,
            access_key: (role == TokenRole::S3).then(|| AccessKeyRecord {
                secret: SecretText(token.secret.clone()),
                read_only: request.read_only,
            }),
        };
        let info = pb::Token {
            id: new.id.clone(),
            role: request.role,
            expires_ms: new.expires_ms,
            uses_left: new.uses,
            mounts: request.mounts,
            read_only: request.read_only,
            nodes_only: request.nodes_only,
        };
        let uses = match new.uses {
            Some(uses) => format!("{uses} uses"),
            None => "any number of uses".to_owned(),
        };
        let limited = match info.mounts.as_slice() {
            [] => String::new(),
            mounts => format!(" of {}", mounts.join(" and ")),
        };
        let limited = match info.nodes_only {
            true => format!("{limited} without credentials"),
            false if info.read_only => format!("{limited}, read-only"),
            false => limited,
        };
        let what = format!(
            "token {} made: {}{limited}, {uses}, good for {ttl:?}",
            token.id, info.role
        );
        let create = audited(ClusterOp::CreateToken(new), by, what);
        self.context.propose(create).await?;
        Ok(pb::CreateTokenResponse {
            token: match role {
                TokenRole::S3 => format!("{}:{}", token.id, token.secret),
                _ => token.text(),
            },
            info: Some(info),
        })
    }

    /// Lists the tokens that are neither expired nor used up.
    pub(super) fn usable_tokens(&self) -> pb::ListTokensResponse {
        let tokens = Arc::clone(&self.context.consensus.state().tokens);
        let now_ms = now_ms();
        let good = tokens
            .iter()
            .filter(|(_, token)| token.expires_ms > now_ms && token.uses_left() != Some(0));
        pb::ListTokensResponse {
            tokens: good.map(|(id, token)| token_info(id, token)).collect(),
        }
    }
}

/// Refuses limits that tokens for `role` cannot have.
fn check_limits(request: &pb::CreateTokenRequest, role: TokenRole) -> Result<(), Failure> {
    let (is_client, is_key) = (role == TokenRole::Client, role == TokenRole::S3);
    let rule = if !request.mounts.is_empty() && !is_client && !is_key {
        "mounts are only for tokens of clients and for the role s3"
    } else if request.nodes_only && !is_client {
        "nodes_only is only for tokens of clients"
    } else if request.read_only && !is_key {
        "read_only is only for the role s3"
    } else if request.uses > 0 && is_key {
        "a number of uses is only for tokens that admit processes"
    } else {
        return Ok(());
    };
    Err(Failure::invalid(format!(
        "{rule}, not for the role {}",
        request.role
    )))
}

/// Draws the id and the secret of a new token.
fn draw_id_and_secret(role: TokenRole) -> (String, String) {
    let (id, secret): ([u8; 9], [u8; 20]) = rand::random();
    match role {
        // The lengths of AWS, 20 and 40 characters, which some programs check.
        TokenRole::S3 => (format!("MP{}", hex::encode_upper(id)), hex::encode(secret)),
        // The id is short, because people type it to revoke the token. Only the secret has to be hard to guess.
        _ => (hex::encode(&id[..4]), hex::encode(&secret[..16])),
    }
}

/// Returns a token as it is listed.
pub(super) fn token_info(id: &str, token: &TokenRecord) -> pb::Token {
    pb::Token {
        id: id.to_owned(),
        role: role_name(id, token.role).to_owned(),
        expires_ms: token.expires_ms,
        uses_left: token.uses_left(),
        mounts: token.mounts.iter().map(ToString::to_string).collect(),
        nodes_only: token.nodes_only,
        read_only: token.access_key.as_ref().is_some_and(|key| key.read_only),
    }
}
