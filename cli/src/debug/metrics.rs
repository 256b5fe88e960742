//! The metrics in a bundle, from the admin endpoints of nodes and mounts.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use futures::future::join_all;
use millpond_net::address::is_own;
use millpond_proto::{Member, MemberState};
use reqwest::Client;
use reqwest::redirect::Policy;
use tokio::sync::Semaphore;

use super::bundle::Bundle;
use crate::doctor::Examination;

/// Time that an endpoint has to send its metrics.
const PATIENCE: Duration = Duration::from_secs(5);

/// The most bytes of one endpoint.
const MAX_BYTES: usize = 16 << 20;

/// The most endpoints that are asked at a time.
const PARALLEL_REQUESTS: usize = 64;

/// Adds the metrics of the nodes and mounts that were `seen`, and those of the further `admins`.
pub(super) async fn add(bundle: &mut Bundle, seen: &Examination, admins: &[String]) {
    let mut endpoints = Vec::new();
    let statuses = seen
        .cluster
        .iter()
        .filter_map(|cluster| cluster.status.as_ref());
    for member in statuses.flat_map(|status| &status.view.members) {
        let name = format!("metrics/{}.txt", member.id);
        match obstacle(member) {
            Some(why) => bundle.note_missing(&name, why),
            None => endpoints.push((name, member.admin.clone())),
        }
    }
    for (number, mount) in (1..).zip(&seen.mounts) {
        if let Some(addr) = mount.config().and_then(|config| config.admin.as_ref()) {
            endpoints.push((
                format!("mounts/{number}/metrics.txt"),
                format!("http://{addr}"),
            ));
        }
    }
    for (number, addr) in (1..).zip(admins) {
        endpoints.push((
            format!("metrics/admin-{number}.txt"),
            format!("http://{addr}"),
        ));
    }
    let builder = Client::builder().no_proxy().redirect(Policy::none());
    let client = &match builder.tls_certs_only([]).timeout(PATIENCE).build() {
        Ok(client) => client,
        Err(error) => return bundle.note_missing("metrics", error),
    };
    let turns = &Semaphore::new(PARALLEL_REQUESTS);
    let texts = join_all(endpoints.iter().map(|(_, url)| fetch(client, turns, url))).await;
    for ((name, _), text) in endpoints.iter().zip(texts) {
        bundle.add_text_or_note(name, text);
    }
}

/// Returns the reason why a node is not asked for its metrics.
fn obstacle(member: &Member) -> Option<&'static str> {
    let admin = member
        .admin
        .trim_start_matches("http://")
        .parse::<SocketAddr>();
    if matches!(member.state, MemberState::Dead | MemberState::Left) {
        Some("the node does not run")
    } else if member.admin.is_empty() {
        Some("the node has no admin address")
    } else if admin.is_ok_and(|admin| admin.ip().is_loopback())
        && member.addr.parse().is_ok_and(|addr| !is_own(addr))
    {
        // The same port of this host would give the metrics of another node.
        Some("the node serves metrics only on its own host")
    } else {
        None
    }
}

/// Returns the metrics of the admin endpoint at `url`.
async fn fetch(client: &Client, turns: &Semaphore, url: &str) -> anyhow::Result<String> {
    let _turn = turns.acquire().await?;
    let mut response = client
        .get(format!("{url}/metrics"))
        .send()
        .await?
        .error_for_status()?;
    let mut body = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        body.extend_from_slice(&chunk);
        ensure!(body.len() <= MAX_BYTES, "the answer is too long");
    }
    Ok(format!("# {url}\n{}", String::from_utf8_lossy(&body)))
}
