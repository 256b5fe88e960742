//! Finds the address that the node gives to the cluster.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;

use millpond_net::address::{connect_to_any, source_address};

use crate::error::NodeError;

/// Longest time for finding out which of a coordinator's addresses answers.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);

/// Returns the address at which clients and other nodes reach this node, in this order: `advertise`; `listen`, unless
/// it is unspecified; the address from which this host reaches a coordinator, among those that `listen` includes.
/// `listen` has the real port.
///
/// # Errors
/// Fails when no coordinator has such an address, or a route to it.
pub(super) async fn advertised_address(
    advertise: Option<&str>,
    listen: SocketAddr,
    coordinators: &[String],
) -> Result<String, NodeError> {
    if let Some(advertise) = advertise {
        return Ok(advertise.to_owned());
    }
    if !listen.ip().is_unspecified() {
        return Ok(listen.to_string());
    }
    let mut failure = NodeError::Unusable(format!(
        "this node listens at {listen}, which is IPv4 alone, but reaches the coordinators only \
         over IPv6; use --listen [::]:{port}, or name its address of IPv4 with --advertise \
         HOST:{port}",
        port = listen.port()
    ));
    for coordinator in coordinators {
        match own_address_towards(coordinator, listen).await {
            Ok(Some(ip)) => return Ok(SocketAddr::new(ip, listen.port()).to_string()),
            Ok(None) => {}
            Err(source) => failure = NodeError::NoAddress { source },
        }
    }
    Err(failure)
}

/// Returns the URL of the admin endpoint at `admin`. If that listens on all addresses, the URL has the host of
/// `advertised`, the node's own address. Returns an empty string if there is no endpoint.
pub(super) fn admin_url(admin: Option<SocketAddr>, advertised: &str) -> String {
    let Some(admin) = admin else {
        return String::new();
    };
    if !admin.ip().is_unspecified() {
        return format!("http://{admin}");
    }
    // Split at the last colon, because an IPv6 address has others.
    let host = advertised
        .rsplit_once(':')
        .map_or(advertised, |(host, _)| host);
    // `0.0.0.0` includes no address of IPv6.
    if admin.is_ipv4() && host.starts_with('[') {
        return format!("http://{}:{}", Ipv4Addr::LOCALHOST, admin.port());
    }
    format!("http://{host}:{}", admin.port())
}

/// Returns the address from which this host reaches `coordinator`. `None` if that has only addresses of IPv6, and the
/// node listens at `0.0.0.0`.
async fn own_address_towards(coordinator: &str, listen: SocketAddr) -> io::Result<Option<IpAddr>> {
    let found = lookup_host(coordinator).await?;
    let mut targets: Vec<_> = found
        .filter(|target| target.is_ipv4() || listen.is_ipv6())
        .collect();
    // Where both work, more clients have IPv4.
    targets.sort_by_key(SocketAddr::is_ipv6);
    if targets.len() > 1
        && let probe = connect_to_any(targets.clone(), TcpStream::connect)
        && let Ok(Ok((answered, _))) = timeout(PROBE_TIMEOUT, probe).await
    {
        targets = vec![answered];
    }
    let sources = targets.into_iter().map(source_address);
    sources.reduce(Result::or).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_unspecified_address_is_replaced_by_that_of_the_route_to_the_coordinator() {
        let coordinators = ["127.0.0.1:7000".to_owned()];
        let any: SocketAddr = "0.0.0.0:7100".parse().unwrap();
        let derived = advertised_address(None, any, &coordinators).await.unwrap();
        assert_eq!(derived, "127.0.0.1:7100");
        let own: SocketAddr = "127.0.0.9:7100".parse().unwrap();
        assert_eq!(
            advertised_address(None, own, &coordinators).await.unwrap(),
            "127.0.0.9:7100"
        );
        let configured = advertised_address(Some("node.example:9"), any, &coordinators)
            .await
            .unwrap();
        assert_eq!(configured, "node.example:9");
    }

    #[tokio::test]
    async fn a_node_that_listens_at_ipv4_alone_names_no_address_of_ipv6() {
        let any: SocketAddr = "0.0.0.0:7100".parse().unwrap();
        let coordinators = ["[::1]:7000".to_owned(), "127.0.0.1:7000".to_owned()];
        let derived = advertised_address(None, any, &coordinators).await.unwrap();
        assert_eq!(derived, "127.0.0.1:7100");
        let refused = advertised_address(None, any, &coordinators[..1]).await;
        let refusal = refused.unwrap_err().to_string();
        assert!(refusal.contains("--listen [::]:7100"), "{refusal}");
    }

    #[test]
    fn the_admin_url_has_an_address_that_others_reach() {
        let url = |addr: &str| admin_url(Some(addr.parse().unwrap()), "10.0.0.7:7100");
        assert_eq!(url("127.0.0.1:7101"), "http://127.0.0.1:7101");
        assert_eq!(url("0.0.0.0:7101"), "http://10.0.0.7:7101");
        let of_ipv6 = |addr: &str| admin_url(Some(addr.parse().unwrap()), "[fd00::7]:7100");
        assert_eq!(of_ipv6("[::]:7101"), "http://[fd00::7]:7101");
        assert_eq!(of_ipv6("0.0.0.0:7101"), "http://127.0.0.1:7101");
        assert_eq!(admin_url(None, "10.0.0.7:7100"), "");
    }
}
