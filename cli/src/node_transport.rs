//! The transports between a client and its cache nodes, as `status` and `explain` print them.

use std::fmt;

use millpond_client::FileSystem;
use millpond_fuse::control::Config;
use millpond_net::block_client::TransportChoice;
use serde::Serialize;

/// The most nodes that are named in a line.
const MAX_NAMED: usize = 4;

/// Nodes whose block data take the same transport for the same reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub(crate) struct NodeTransport {
    /// `quic` or `tcp`.
    transport: String,
    because: String,
    nodes: Vec<String>,
}

impl NodeTransport {
    /// Returns the transports to the nodes that a mount is connected to.
    pub(crate) fn of_mount(config: &Config) -> Vec<Self> {
        Self::group(
            config
                .nodes
                .iter()
                .cloned()
                .filter_map(|node| Some((node.node, node.transport?, node.transport_because?))),
        )
    }

    /// Returns the transports to the nodes that `client` is connected to.
    pub(crate) fn of_client(client: &FileSystem) -> Vec<Self> {
        Self::group(client.view().members.iter().filter_map(|member| {
            let (node, choice) = (member.id.to_string(), client.transport_to(member.id)?);
            Some((node, choice.name().to_owned(), choice.to_string()))
        }))
    }

    /// Reports whether these nodes do not answer over the other transport.
    pub(crate) fn is_fallback(&self) -> bool {
        // Mounts report the reason only as text.
        [
            TransportChoice::UdpBlocked,
            TransportChoice::TcpFails("".into()),
        ]
        .iter()
        .any(|choice| self.because.starts_with(&choice.to_string()))
    }

    /// Reports whether the data of these nodes take QUIC, although TCP may work.
    pub(crate) fn could_take_tcp(&self) -> bool {
        self.transport == "quic" && !self.is_fallback()
    }

    /// Groups nodes by their transport and its reason.
    pub(crate) fn group(each: impl Iterator<Item = (String, String, String)>) -> Vec<Self> {
        let mut groups: Vec<Self> = Vec::new();
        for (node, transport, because) in each {
            let is_same = |it: &&mut Self| it.transport == transport && it.because == because;
            match groups.iter_mut().find(is_same) {
                Some(group) => group.nodes.push(node),
                None => groups.push(Self {
                    transport,
                    because,
                    nodes: vec![node],
                }),
            }
        }
        groups
    }
}

impl fmt::Display for NodeTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (named, others) = self.nodes.split_at(self.nodes.len().min(MAX_NAMED));
        write!(f, "{} to {}", self.transport, named.join(", "))?;
        if !others.is_empty() {
            write!(f, " and {} more", others.len())?;
        }
        write!(f, ": {}", self.because)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_with_the_same_reason_share_a_line() {
        let node = |id: u32| {
            let because = if id == 2 { "blocked" } else { "small" };
            (format!("node-{id}"), "tcp".to_owned(), because.to_owned())
        };
        let groups = NodeTransport::group((1..=7).map(node));
        let lines: Vec<String> = groups.iter().map(ToString::to_string).collect();
        let many = "tcp to node-1, node-3, node-4, node-5 and 2 more: small";
        assert_eq!(lines, [many, "tcp to node-2: blocked"]);
    }

    #[test]
    fn only_a_transport_that_stands_in_for_a_failed_one_is_a_fallback() {
        for (choice, expected) in [
            (TransportChoice::UdpBlocked, true),
            (TransportChoice::TcpFails("refused".into()), true),
            (TransportChoice::SmallPackets(1500), false),
            (TransportChoice::LargePackets(9000), false),
            (TransportChoice::Unencrypted, false),
        ] {
            let node = (
                "node-1".to_owned(),
                choice.name().to_owned(),
                choice.to_string(),
            );
            let groups = NodeTransport::group([node].into_iter());
            assert_eq!(groups[0].is_fallback(), expected, "{choice}");
        }
    }
}
