//! The transports between a client and its cache nodes, as `status` and `explain` print them.

use std::fmt;

use millpond_client::FileSystem;
use millpond_fuse::control::Config;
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

    /// Groups nodes by their transport and its reason.
    fn group(each: impl Iterator<Item = (String, String, String)>) -> Vec<Self> {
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
}
