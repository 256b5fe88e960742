//! The body of the `coordinator` process, for its own binary and for programs that start it under another name.

use anyhow::Context;
use millpond_process::config::to_toml;
use millpond_process::ready::address_or_none;
use millpond_process::{UsageError, announce_ready, shutdown, telemetry};
use millpond_proto::compiled_once;
use tokio_util::sync::CancellationToken;

use crate::config::{CoordinatorArgs, CoordinatorConfig};
use crate::coordinator::Coordinator;

/// Loads the configuration, starts logging and runs the coordinator until SIGINT or SIGTERM. With `--print-config` it
/// prints the configuration and returns; with `--recover` it makes this coordinator the only one of its group and
/// returns.
///
/// # Errors
/// [`UsageError`] for wrong input (exit code 2); any other error is passed on as it is.
#[compiled_once]
pub async fn run_command(args: CoordinatorArgs) -> anyhow::Result<()> {
    let settings = args.settings()?;
    let config = settings.validate()?;
    if args.print_config {
        return print(&to_toml(&settings)?);
    }
    telemetry::init(
        &settings.log,
        "millpond-coordinator",
        settings.otlp_endpoint.as_deref(),
    )?;
    if args.recover {
        let id = Coordinator::recover(&config).await?;
        return print(&format!(
            "coordinator {id} is the only member of its group: start it again, without --recover\n"
        ));
    }
    if args.only_own_user == Some(true) && config.open_join {
        let message = "--open-join serves everybody: leave it or --only-own-user out";
        return Err(UsageError::new(message).into());
    }
    serve(config, shutdown::token()).await
}

/// Writes `text` to standard output. Returns an error where `print!` would panic, as on a closed pipe.
#[allow(clippy::print_stdout, reason = "the user asked for it on stdout")]
fn print(text: &str) -> anyhow::Result<()> {
    use std::io::Write;
    let mut out = std::io::stdout().lock();
    out.write_all(text.as_bytes())
        .context("cannot write to standard output")
}

/// Runs a coordinator until `shutdown` is cancelled. Prints the ready line on stdout as soon as it serves: `ready
/// listen=IP:PORT admin=IP:PORT|none cluster=HEX id=NUMBER`.
///
/// # Errors
/// The failure that prevents the start, or that stops the running coordinator.
async fn serve(config: CoordinatorConfig, shutdown: CancellationToken) -> anyhow::Result<()> {
    // Starting can take as long as a majority of the group is missing, so a signal must be able to end it.
    let coordinator = tokio::select! {
        started = Coordinator::start(config) => started?,
        () = shutdown.cancelled() => return Ok(()),
    };
    announce_ready(&[
        ("listen", coordinator.addr().to_string()),
        ("admin", address_or_none(coordinator.admin_addr())),
        ("cluster", coordinator.cluster().to_string()),
        ("id", coordinator.id().to_string()),
    ]);
    let failure = tokio::select! {
        () = shutdown.cancelled() => None,
        reason = coordinator.failed() => Some(reason),
    };
    // Also after a failure, so that the database is closed cleanly.
    coordinator.shutdown().await;
    match failure {
        None => Ok(()),
        Some(reason) => Err(anyhow::anyhow!("the coordinator has failed: {reason}")),
    }
}
