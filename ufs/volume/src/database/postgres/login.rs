//! Finds the primary among the hosts of a URL, logs in, and sets the session up.

use std::path::Path;

use futures::stream::FuturesUnordered;
use futures::{StreamExt as _, TryFutureExt as _};
use millpond_proto::ErrorKind;
use tokio::runtime::Handle;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, Config, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;

use super::connection::{ANSWER_TIMEOUT, within};
use super::errors::shared_session;
use super::tls;
use crate::database::address::Server;
use crate::database::interrupted;
use crate::failure::{Failure, Result};

/// The settings of each connection. Its first row tells whether the session had another client.
///
/// A commit is on the server's disk when it is answered. A frozen client loses its locks before
/// others give up. And all plans use indexes, because one that was made for a new volume is kept
/// while the tables grow.
const SETTINGS: &str = "SELECT current_setting('millpond.is_used', TRUE);
    SET millpond.is_used = 'yes'; SET search_path = millpond; SET client_min_messages = error;
    SELECT set_config('synchronous_commit',
        replace(current_setting('synchronous_commit'), 'off', 'on'), FALSE);
    SET default_transaction_isolation = 'read committed';
    SET idle_in_transaction_session_timeout = '5s'; SET tcp_user_timeout = '30s';
    SET tcp_keepalives_idle = '30s'; SET plan_cache_mode = force_generic_plan; SET jit = off;
    SET enable_seqscan = off; SET enable_bitmapscan = off; SET enable_hashjoin = off;
    SET enable_mergejoin = off; SET enable_material = off; SET random_page_cost = 1";

/// Returns the first of `hosts` that is a primary and answers, with its client. Each one begins
/// when the one before has failed or had its `connect_timeout`, and a slow one may still win.
pub(super) async fn to_primary(server: &Server, hosts: &[usize]) -> Result<(usize, Client)> {
    let tls = tls::connector(&server.tls)?;
    let password = server.password_file.as_deref().map(read_password);
    let (password, limit) = (
        password.transpose()?,
        ANSWER_TIMEOUT.max(server.connect_timeout),
    );
    let (mut hosts, mut running, mut last) = (hosts.iter(), FuturesUnordered::new(), interrupted());
    loop {
        if let Some(&host) = hosts.next() {
            let mut config = server.hosts[host].clone();
            if let Some(password) = &password {
                config.password(password);
            }
            let client = within(limit, Box::pin(log_in(config, tls.clone())));
            running.push(client.map_ok(move |client| (host, client)));
        }
        match tokio::time::timeout(server.connect_timeout, running.next()).await {
            Ok(Some(Err(failure))) if failure.kind() == ErrorKind::Unavailable => last = failure,
            Ok(Some(ended)) => return ended,
            Ok(None) => return Err(last),
            Err(_) => {}
        }
    }
}

/// Reads the file anew for each connection, so that a running mount follows a rotation.
fn read_password(path: &Path) -> Result<String> {
    let text = std::fs::read_to_string(path).map_err(|error| {
        let cause = format!("cannot read {}: {error}", path.display());
        Failure::new(ErrorKind::Denied, cause)
    })?;
    let line = text.trim_start_matches('\u{feff}').lines().next();
    Ok(line.unwrap_or_default().to_owned())
}

async fn log_in(mut config: Config, tls: MakeRustlsConnect) -> Result<Client> {
    let (client, connection) = match Box::pin(config.connect(tls.clone())).await {
        Err(error) if config.get_ssl_mode() == SslMode::Prefer && may_work_without_tls(&error) => {
            let plain = Box::pin(config.ssl_mode(SslMode::Disable).connect(tls)).await;
            plain.map_err(|later| match may_work_without_tls(&later) {
                true => error,
                false => later,
            })?
        }
        connected => connected?,
    };
    // The task ends with the client or the runtime. Its error also ends the calls of the client.
    Handle::current().spawn(connection);
    let answers = client.simple_query(SETTINGS).await?;
    let is_used = answers.iter().find_map(|answer| match answer {
        SimpleQueryMessage::Row(row) => Some(row.get(0) == Some("yes")),
        _ => None,
    });
    match is_used {
        Some(true) => Err(shared_session()),
        _ => Ok(client),
    }
}

/// Reports whether the handshake has failed, or `pg_hba.conf` has no line for this connection.
fn may_work_without_tls(error: &tokio_postgres::Error) -> bool {
    error.code() == Some(&SqlState::INVALID_AUTHORIZATION_SPECIFICATION)
        || error.to_string().contains("TLS handshake")
}
