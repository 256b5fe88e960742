//! The `millpond kubernetes bootstrap` command.
//!
//! Each step compares a Secret with the cluster and changes at most that Secret, so the command has no state of its
//! own. A crash between the creation of a token and its Secret leaves a token that nobody knows, which expires.

use std::time::{Duration, SystemTime};

use anyhow::{Context as _, bail};
use millpond_coordinator::group::{GroupAdmin, GroupCallError};
use millpond_coordinator::secret::{GroupSecret, MIN_CHARS};
use millpond_net::address::host_and_port;
use millpond_net::control::JoinToken;
use millpond_proto::clock::from_unix_ms;
use millpond_proto::wire::pb;

use super::api::{ApiArgs, parse_name};
use super::secrets::SecretKey;
use crate::output;

/// The roles that get a token.
const ROLES: [&str; 3] = ["node", "client", "operator"];

/// Shortest and longest lifetime that the coordinators give a token.
const TTLS: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(1)..=Duration::from_secs(366 * 24 * 3600);

/// Create the coordinators' shared secret and the tokens, as Kubernetes Secrets
///
/// The command creates the Secret NAME-group if it is missing. The coordinators need it to start,
/// and the command waits for them. It then stores tokens in NAME-node-token, NAME-client-token and
/// NAME-operator-token.
///
/// NAME-group is never replaced. A token is replaced if it was revoked, or has less than half of
/// --ttl left. A token that is replaced for its age stays valid until it expires. You can run the
/// command any number of times, also concurrently.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  millpond kubernetes bootstrap --coordinator a.coord:7000,b.coord:7000,c.coord:7000")]
pub(super) struct BootstrapArgs {
    /// All coordinators of the cluster
    #[arg(long, value_name = "HOST:PORT,…", env = "MILLPOND_COORDINATOR")]
    #[arg(required = true, value_delimiter = ',', value_parser = parse_address)]
    coordinator: Vec<String>,
    /// Prefix of the names of the Secrets
    #[arg(long, default_value = "millpond", value_parser = parse_name)]
    name: String,
    /// Lifetime of new tokens
    #[arg(long, value_name = "DURATION", default_value = "365days", value_parser = parse_ttl)]
    ttl: Duration,
    #[command(flatten)]
    api: ApiArgs,
}

/// Runs `millpond kubernetes bootstrap`.
pub(super) async fn run(args: BootstrapArgs) -> anyhow::Result<()> {
    let api = args.api.client()?;
    let namespace = api.namespace()?;
    let secret_key = |suffix: &str, key| SecretKey {
        api: &api,
        namespace: &namespace,
        name: format!("{}-{suffix}", args.name),
        key,
    };
    let group = secret_key("group", "group.secret");
    let tokens = ROLES.map(|role| secret_key(&format!("{role}-token"), "token"));

    let secret = ensure_group_secret(&group, &tokens).await?;
    let admin = GroupAdmin::new(&secret, args.coordinator)?;
    let answer = api
        .deadline
        .retry(GroupCallError::is_transient, || admin.tokens());
    answer.await.with_context(|| {
        format!(
            "no leader of the coordinators answers: check that their pods run, and that they were started with \
             the present Secret {}",
            group.name
        )
    })?;
    for (role, token) in ROLES.iter().zip(&tokens) {
        ensure_token(&admin, token, role, args.ttl).await?;
    }
    Ok(())
}

/// Returns the secret in `group`. Creates it first, unless one of the `tokens` shows that there was one before.
async fn ensure_group_secret(
    group: &SecretKey<'_>,
    tokens: &[SecretKey<'_>],
) -> anyhow::Result<GroupSecret> {
    // Tokens are read first. In the other order, a concurrent run could create all Secrets between the two reads.
    let mut existing = Vec::new();
    for token in tokens {
        if token.read().await?.is_some() {
            existing.push(token.name.as_str());
        }
    }
    let SecretKey { name, key, .. } = group;
    let (text, outcome) = match group.read().await? {
        Some(stored) => (stored.value.unwrap_or_default(), "unchanged"),
        None if existing.is_empty() => {
            let new = GroupSecret::generate_text();
            let stored = group.write(None, &new).await?;
            let outcome = if stored == new {
                "created"
            } else {
                "unchanged"
            };
            (stored, outcome)
        }
        None => bail!(
            "the Secret {name} is missing, but the cluster was set up before, and a new secret would not open the \
             coordinators' disks: restore it. For a new cluster, delete their volumes and the Secrets {}",
            existing.join(", ")
        ),
    };
    let secret = GroupSecret::parse(&text).with_context(|| {
        format!(
            "the Secret {name} needs the key {key} with at least {MIN_CHARS} characters: `openssl rand -hex 32` \
             makes them"
        )
    })?;
    output::line(format!("secret/{name} {outcome}"))?;
    Ok(secret)
}

/// Stores a new token for `role` in `secret`, unless that has one which lasts.
async fn ensure_token(
    admin: &GroupAdmin,
    secret: &SecretKey<'_>,
    role: &str,
    ttl: Duration,
) -> anyhow::Result<()> {
    let (name, deadline) = (&secret.name, secret.api.deadline);
    // The list is read after the Secret, so that it includes a token which a concurrent run has just stored there.
    let before = secret.read().await?;
    let valid = deadline.retry(GroupCallError::is_transient, || admin.tokens());
    let valid = valid.await.context("cannot list the tokens")?;
    let text = before.as_ref().and_then(|before| before.value.as_deref());
    if text.is_some_and(|text| is_valid_at(text, role, &valid, SystemTime::now() + ttl / 2)) {
        return Ok(output::line(format!("secret/{name} unchanged"))?);
    }

    let create = || admin.create_token(role, ttl);
    let created = deadline.retry(GroupCallError::is_transient, create).await;
    let (new, info) = created.with_context(|| format!("cannot create a {role} token"))?;
    // After an error the token is not revoked, because the Secret may have been written all the same.
    if secret.write(before.as_ref(), &new).await? != new {
        if let Err(error) = admin.revoke_token(&info.id).await {
            tracing::warn!(%error, id = info.id, "an unused token stays valid until it expires");
        }
        let line = format!("secret/{name} was written by another process");
        return Ok(output::line(line)?);
    }
    let outcome = if before.is_some() {
        "renewed"
    } else {
        "created"
    };
    let expires = humantime::format_rfc3339_seconds(from_unix_ms(info.expires_ms));
    let line = format!(
        "secret/{name} {outcome}: token {}, until {expires}",
        info.id
    );
    Ok(output::line(line)?)
}

/// Reports whether `text` is one of the `valid` tokens, is for `role`, and does not expire before `time`.
fn is_valid_at(text: &str, role: &str, valid: &[pb::Token], time: SystemTime) -> bool {
    text.parse::<JoinToken>().is_ok_and(|token| {
        let mut valid = valid.iter();
        valid.any(|info| {
            info.id == token.id && info.role == role && from_unix_ms(info.expires_ms) > time
        })
    })
}

/// Accepts `HOST:PORT`.
fn parse_address(text: &str) -> Result<String, &'static str> {
    host_and_port(text).ok_or("write HOST:PORT, such as coord:7000")?;
    Ok(text.to_owned())
}

/// Accepts a lifetime that the coordinators accept, so that a wrong one fails before any Secret is written.
fn parse_ttl(text: &str) -> Result<Duration, String> {
    match humantime::parse_duration(text) {
        Ok(ttl) if TTLS.contains(&ttl) => Ok(ttl),
        Ok(_) => Err("a token can be valid for 1s to 366days".to_owned()),
        Err(error) => Err(error.to_string()),
    }
}
