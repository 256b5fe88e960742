//! The `millpond keys` command: the keyset files of encrypted mounts.

use std::path::PathBuf;

use clap::Subcommand;
use millpond_process::UsageError;
use millpond_ufs::keyset::{Keyset, KeysetError};
use serde::Serialize;

use crate::output::{self, PrintArgs};

/// Create and rotate the keys that encrypt the files of a mount
///
/// A mount with --option encryption=FILE encrypts with the primary key of that file, and decrypts with all of its keys.
/// Running mounts and nodes follow changes of the file.
#[derive(Debug, clap::Args)]
pub(crate) struct KeysArgs {
    #[command(subcommand)]
    command: KeysCommand,
}

#[derive(Debug, Subcommand)]
enum KeysCommand {
    /// Create a keyset file with one key
    ///
    /// Keep a copy in a safe place: without the file, nobody can read the data.
    #[command(after_help = "Example:
  millpond keys create keys.json")]
    Create(KeysetArgs),
    /// Add a key, but do not encrypt with it yet
    ///
    /// Use this to rotate keys on several hosts. Copy the file to all hosts, and then run
    /// `millpond keys rotate --to ID`. That way, every host has the new key before any host
    /// encrypts with it.
    #[command(after_help = "Example:
  millpond keys add keys.json")]
    Add(KeysetArgs),
    /// Encrypt new files with another key; old files stay readable
    #[command(after_help = "Examples:
  millpond keys rotate keys.json
  millpond keys rotate keys.json --to 1234567")]
    Rotate {
        #[command(flatten)]
        keyset: KeysetArgs,
        /// ID of the key that encrypts new files from now on [default: a new key]
        #[arg(long, value_name = "ID")]
        to: Option<u32>,
    },
    /// List the keys, without their secrets
    #[command(after_help = "Example:
  millpond keys ls keys.json")]
    Ls(KeysetArgs),
}

#[derive(Debug, clap::Args)]
struct KeysetArgs {
    /// The keyset file
    file: PathBuf,
    #[command(flatten)]
    output: PrintArgs,
}

/// A key, as it is printed.
#[derive(Debug, Serialize)]
struct KeyRow {
    id: u32,
    /// `primary`, `enabled` or `disabled`.
    status: &'static str,
}

/// Runs `millpond keys`. Each command prints the keys that the file has afterwards.
pub(crate) fn run(args: KeysArgs) -> anyhow::Result<()> {
    let keyset = match args.command {
        KeysCommand::Create(keyset) => {
            Keyset::generate()
                .create(&keyset.file)
                .map_err(usage_error)?;
            output::notice(
                "keep a copy of this file in a safe place: without it, nobody can read the data",
            );
            keyset
        }
        KeysCommand::Add(keyset) => {
            Keyset::update(&keyset.file, Keyset::add_key).map_err(usage_error)?;
            keyset
        }
        KeysCommand::Rotate { keyset, to } => {
            let rotate = |keys: &mut Keyset| {
                let id = to.unwrap_or_else(|| keys.add_key());
                let unknown = || {
                    UsageError(format!(
                        "the keyset has no enabled key {id}; `millpond keys ls` lists them"
                    ))
                };
                keys.promote(id).then_some(()).ok_or_else(unknown)
            };
            Keyset::update(&keyset.file, rotate).map_err(usage_error)??;
            keyset
        }
        KeysCommand::Ls(keyset) => keyset,
    };
    print_keys(&keyset)
}

/// Prints the keys in the file, oldest first.
fn print_keys(args: &KeysetArgs) -> anyhow::Result<()> {
    let keyset = Keyset::read(&args.file).map_err(usage_error)?;
    let rows = keyset.keys().iter().map(|key| KeyRow {
        id: key.id,
        status: match key.is_enabled {
            true if key.id == keyset.primary().id => "primary",
            true => "enabled",
            false => "disabled",
        },
    });
    let cells = |row: KeyRow| [row.id.to_string(), row.status.to_owned()];
    args.output
        .print_rows(rows.collect(), ["id", "status"], cells)
}

fn usage_error(error: KeysetError) -> UsageError {
    UsageError(error.to_string())
}
