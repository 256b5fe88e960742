//! The `millpond token` command: tokens that admit processes on other hosts.

use std::time::Duration;

use clap::{Subcommand, ValueEnum};
use millpond_proto::clock::from_unix_ms;
use millpond_proto::wire::pb;
use serde::Serialize;

use crate::connect::ClusterArgs;
use crate::output::{self, PrintArgs};

/// Create, list and revoke tokens for joining the cluster, and S3 access keys for gateways
///
/// A node or client on another host needs a token to get its first certificate. Run the command on
/// a coordinator's host, or with an operator token.
#[derive(Debug, clap::Args)]
pub(crate) struct TokenArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    #[command(subcommand)]
    command: TokenCommand,
}

#[derive(Debug, Subcommand)]
enum TokenCommand {
    Create(TokenCreateArgs),
    /// List the valid tokens
    #[command(after_help = "Example:
  millpond token ls")]
    Ls(PrintArgs),
    Revoke(TokenRevokeArgs),
}

/// Create a token and print it
///
/// The token is shown only this once. Anybody who has it can use it until it expires, so keep it in a file that others
/// cannot read, and limit its uses and lifetime.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond token create --role node >node.token
  millpond token create --role client --ttl 1h --uses 10 >client.token
  millpond token create --role client --mount /team-a >team-a.token
  millpond token create --role client --nodes-only >guest.token
  millpond token create --role team --mount /team-a --ttl 90days >team-a.token
  millpond token create --role s3 --mount /data --read-only >s3.key
  cache-node --join coord:7000 --token-file node.token")]
pub(crate) struct TokenCreateArgs {
    /// Role of the processes that use the token
    #[arg(long, value_enum)]
    role: TokenRoleArg,
    /// Lifetime of the token; for the role s3, the default is 365days
    #[arg(long, value_name = "DURATION", default_value = "1h", default_value_if("role", "s3", "365days"), value_parser = humantime::parse_duration)]
    ttl: Duration,
    /// Number of processes that may use the token [default: unlimited]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    uses: Option<u32>,
    /// Restrict a client token, team token or access key to the cluster mounts at and below PATH; may be
    /// repeated [default: all]
    #[arg(long = "mount", value_name = "PATH")]
    mounts: Vec<String>,
    /// Give clients with this token no store credentials; they access the stores through the cache
    /// nodes
    #[arg(long)]
    nodes_only: bool,
    /// Let an access key (role s3) read and list, but change nothing
    #[arg(long)]
    read_only: bool,
    #[command(flatten)]
    output: PrintArgs,
}

/// The role that a token gives to a process.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum TokenRoleArg {
    /// A cache node
    Node,
    /// A client: a mount, or a command that reads
    Client,
    /// A client that may also load, pin and free the data of its --mount, and see its own jobs
    Team,
    // Operators have no certificates. Each of their commands shows the token, so its uses are not counted.
    /// An operator, who may change mounts, tokens and coordinators; any number of uses
    Operator,
    /// A viewer, who sees the same as an operator and changes nothing; any number of uses
    Viewer,
    /// A program that uses a gateway; the token is ACCESS_KEY:SECRET_KEY
    S3,
}

/// Revoke a token
///
/// Certificates that were issued for it stay valid. `millpond cert revoke` revokes them.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:
  millpond token revoke 1f2e3d4c")]
pub(crate) struct TokenRevokeArgs {
    /// ID of the token, as `millpond token ls` shows it
    ///
    /// It is also the second part of the token, or the ACCESS_KEY of one for the role s3.
    id: String,
}

/// A token, as it is printed.
#[derive(Debug, Serialize)]
struct TokenRow {
    /// The secret token itself. `None` except right after its creation.
    #[serde(skip_serializing_if = "Option::is_none")]
    token: Option<String>,
    id: String,
    role: String,
    expires: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    uses_left: Option<u32>,
    /// Paths that its clients may use. Empty if they may use all.
    mounts: Vec<String>,
    /// True if its clients get no store credentials.
    nodes_only: bool,
    /// True if an access key cannot change anything.
    read_only: bool,
    /// The two halves of a new token for the role s3.
    #[serde(skip_serializing_if = "Option::is_none")]
    access_key_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    secret_access_key: Option<String>,
}

/// Runs `millpond token`.
pub(crate) async fn run(args: TokenArgs) -> anyhow::Result<()> {
    let control = args.cluster.control()?;
    match args.command {
        TokenCommand::Create(args) => {
            let role = match args.role {
                TokenRoleArg::Node => "node",
                TokenRoleArg::Client => "client",
                TokenRoleArg::Team => "team",
                TokenRoleArg::Operator => "operator",
                TokenRoleArg::Viewer => "viewer",
                TokenRoleArg::S3 => "s3",
            };
            let order = pb::CreateTokenRequest {
                role: role.to_owned(),
                ttl_ms: args.ttl.as_millis() as u64,
                uses: args.uses.unwrap_or(0),
                mounts: args.mounts,
                nodes_only: args.nodes_only,
                read_only: args.read_only,
            };
            let (token, info) = control.create_token(order).await?;
            let row = TokenRow::new(info, Some(token.clone()));
            // Without JSON, only the token, so that the output can be redirected to a token file.
            args.output.print(&row, token)
        }
        TokenCommand::Ls(output) => {
            let tokens = control.tokens().await?;
            let rows: Vec<_> = tokens.into_iter().map(|t| TokenRow::new(t, None)).collect();
            let header = ["id", "role", "mounts", "expires", "uses left"];
            output.print_rows(rows, header, |row| {
                let uses = row
                    .uses_left
                    .map_or_else(|| "any".to_owned(), |n| n.to_string());
                let mounts = match row.mounts.as_slice() {
                    [] => "all".to_owned(),
                    some => some.join(" "),
                };
                let mounts = match row.nodes_only {
                    true => format!("{mounts}, through nodes only"),
                    false if row.read_only => format!("{mounts}, read-only"),
                    false => mounts,
                };
                [row.id, row.role, mounts, row.expires, uses]
            })
        }
        TokenCommand::Revoke(args) => {
            control.revoke_token(&args.id).await?;
            Ok(output::line(format!("revoked {}", args.id))?)
        }
    }
}

impl TokenRow {
    /// Converts a token. `token` is its secret text, which only the creation returns.
    fn new(info: pb::Token, token: Option<String>) -> Self {
        let halves = token.as_deref().and_then(|token| token.split_once(':'));
        Self {
            access_key_id: halves.map(|(id, _)| id.to_owned()),
            secret_access_key: halves.map(|(_, secret)| secret.to_owned()),
            read_only: info.read_only,
            token,
            id: info.id,
            role: info.role,
            expires: humantime::format_rfc3339_seconds(from_unix_ms(info.expires_ms)).to_string(),
            uses_left: info.uses_left,
            mounts: info.mounts,
            nodes_only: info.nodes_only,
        }
    }
}
