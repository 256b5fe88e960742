//! The advice: one sentence that says what to change, and one about the price of lookups.

use millpond_proto::reachability::UNREACHABLE_REMEDY;
use millpond_proto::usage::UsageTables;
use millpond_proto::{MountPath, MountTable};

use super::observation::{Hop, Observation};
use crate::look_up_cost::LookUpCost;
use crate::output::human;

/// Reads below this size pay more for their way through the kernel than for their bytes.
const SMALL_READ: u64 = 64 << 10;

/// No hop is at fault while reads take less than so many seconds each, beside their bytes at [`QUICK_RATE`].
const QUICK_READ: f64 = 0.002;
/// Bytes per second that one reader gets from a healthy cache.
const QUICK_RATE: f64 = 500e6;

/// A client that wants so many processors is limited by them: the task of its QUIC connection never rests.
const BUSY_CPUS: f64 = 1.0;

/// The lookups of the mount that was read.
#[derive(Debug)]
pub(super) enum LookUps {
    /// No cluster has told its options.
    Unknown,
    /// Its attributes last.
    Lasting,
    /// Its attributes expire soon. The texts are those of [`LookUpCost`].
    Brief {
        measured: Option<String>,
        forecast: Option<String>,
        remedy: String,
    },
}

impl LookUps {
    /// Judges the mount of `path`.
    pub(super) fn at(path: &MountPath, mounts: &MountTable, usage: &UsageTables) -> Self {
        let Some((mount, _)) = mounts.resolve(path.as_str()) else {
            return Self::Unknown;
        };
        LookUpCost::of(mount).map_or(Self::Lasting, |cost| Self::Brief {
            measured: cost.measured(usage, mounts),
            forecast: cost.forecast(),
            remedy: cost.remedy(),
        })
    }
}

/// Returns the advice for reads whose slowest hop is `hop`.
pub(super) fn text(observed: &Observation, hop: Hop, look_ups: &LookUps) -> String {
    let is_slow = hop == Hop::Store && observed.store_metadata > observed.at(hop) / 2.0;
    let sentence = sentence(observed, hop, is_slow.then_some(look_ups));
    let LookUps::Brief {
        measured,
        forecast,
        remedy,
    } = look_ups
    else {
        return sentence;
    };
    match (is_slow, measured, forecast) {
        (true, Some(price), _) | (true, None, Some(price)) => format!("{sentence} {price}."),
        (false, Some(price), _) => format!("{sentence} {price}: {remedy}."),
        (_, None, _) => sentence,
    }
}

/// Says what to change at `hop`. `slow_look_ups` is given if these take most of its time.
fn sentence(observed: &Observation, hop: Hop, slow_look_ups: Option<&LookUps>) -> String {
    let is_most = |part: f64| part > observed.at(hop) / 2.0;
    let node = observed.slowest_node(hop);
    let mean_read = observed.bytes / observed.reads.max(1);
    let or_cordon = |node| match observed.has_other_nodes {
        true => {
            format!(", or move its blocks to the other nodes with `millpond node cordon {node}`")
        }
        false => String::new(),
    };
    let (place, change) = match (hop, node) {
        (Hop::Kernel, _) if observed.reads > 0 && mean_read < SMALL_READ => (
            format!("in the kernel, for reads of {} each", human(mean_read)),
            "read 1 MiB at a time and without O_DIRECT, or pack small files into shards".to_owned(),
        ),
        (Hop::Kernel, _) => ("in the kernel, which copies the data".to_owned(), "Millpond keeps up, so read with more threads or processes".to_owned()),
        (Hop::Mount, _) if is_most(observed.mount_disk) => ("in the mount's disk cache".to_owned(), "put --cache-dir on a faster disk, or mount without it".to_owned()),
        (Hop::Mount, _) if is_most(observed.mount_memory) => ("in the mount, waiting for memory".to_owned(), "raise its --memory-limit".to_owned()),
        (Hop::Mount, _) => ("in the mount".to_owned(), "give its process more processor time, by a higher CPU limit or fewer busy programs on this host".to_owned()),
        (Hop::Network, _) if observed.uses_own_node && !observed.has_other_nodes => ("on the way from the cache node on this host".to_owned(), "give this host more processor time".to_owned()),
        (Hop::Network, Some(node)) => (format!("on the network to {node}"), format!("check that link with `millpond doctor`{}", or_cordon(node))),
        (Hop::Network, None) => ("on the network to the cache nodes".to_owned(), "run `millpond doctor`, and mount with a --cache-dir".to_owned()),
        (Hop::NodeMemory, Some(node)) => (format!("in the node memory and processor of {node}"), format!("give it more processor time{}", or_cordon(node))),
        (Hop::NodeMemory, None) => ("in node memory and on the nodes' processors".to_owned(), "give the nodes more processor time, or add nodes".to_owned()),
        (Hop::NodeDisk, Some(node)) if observed.nodes_with_all_in_memory.contains(&node) => (
            format!("on the cache files of {node}, which are read through the page cache although its memory has the data too"),
            "give that host more processor time or free memory".to_owned(),
        ),
        (Hop::NodeDisk, Some(node)) => (format!("on the node disk of {node}"), format!("check that disk{}", or_cordon(node))),
        (Hop::NodeDisk, None) => ("on node disks".to_owned(), "give the nodes faster or more disks, or more --memory".to_owned()),
        (Hop::Store, _) if slow_look_ups.is_some() => (
            "at the store, for lookups and listings".to_owned(),
            match slow_look_ups {
                Some(LookUps::Brief { remedy, .. }) => remedy.clone(),
                Some(LookUps::Lasting) => "run `millpond load` on the data, or with --metadata-only on its names, before it is read".to_owned(),
                _ => "set the mount's option metadata_ttl=1h, or cache_profile=dataset if its files do not change".to_owned(),
            },
        ),
        (Hop::Store, _) if observed.is_standalone => ("at the store".to_owned(), "mount with a --cache-dir that holds the data, and fill it with `millpond fs prefetch`".to_owned()),
        (Hop::Store, _) => ("at the store, for data that is not cached".to_owned(), "run `millpond load` on the data before it is read".to_owned()),
        (Hop::RateLimits, _) => (
            "waiting for Millpond's own rate limits".to_owned(),
            "raise the mount's option ufs_bandwidth, ufs_requests or concurrency, whichever is set".to_owned(),
        ),
    };
    let is_quick =
        observed.total() < QUICK_READ * observed.reads as f64 + observed.bytes as f64 / QUICK_RATE;
    let lacks_cpu = match hop {
        Hop::Mount => !is_most(observed.mount_disk) && !is_most(observed.mount_memory),
        // If one node is slower than the others, the transport is not the cause.
        Hop::NodeMemory => node.is_none() || observed.wanted_cpus >= BUSY_CPUS,
        // Both ends handle packets while the data seem to be on their way.
        Hop::Network | Hop::NodeDisk => observed.wanted_cpus >= BUSY_CPUS,
        Hop::Kernel | Hop::Store | Hop::RateLimits => false,
    };
    let takes_quic =
        !observed.uses_own_node && observed.transports.iter().any(|it| it.could_take_tcp());
    let change = match hop {
        _ if lacks_cpu && takes_quic && mean_read >= SMALL_READ && !observed.is_local() => {
            "processor time limits them, so mount with `--transport tcp`, which takes less of it than QUIC".to_owned()
        }
        Hop::Network | Hop::NodeMemory | Hop::NodeDisk if is_quick && mean_read < SMALL_READ => {
            format!(
                "each is quick, but has only {}, so pack the files into shards or read with more threads",
                human(mean_read)
            )
        }
        Hop::Network | Hop::NodeMemory | Hop::NodeDisk if is_quick => {
            "they are not slow, so read with more threads or processes".to_owned()
        }
        _ => change,
    };
    let spent = format!(
        "Reads spend {:.0} % of their time {place}",
        100.0 * observed.shares()[&hop]
    );
    let mut unreachable = observed.unreachable.iter();
    let cause =
        unreachable.find(|it| hop == Hop::Network && node.is_none_or(|node| node == it.node));
    match (cause, observed.unreachable.first()) {
        (Some(node), _) => {
            format!("{spent}, because this host cannot reach {node}: {UNREACHABLE_REMEDY}.")
        }
        (None, Some(node)) => {
            format!("{spent}: {change}. This host cannot reach {node}: {UNREACHABLE_REMEDY}.")
        }
        (None, None) => match observed.transports.iter().find(|it| it.is_fallback()) {
            Some(fallback) => format!(
                "{spent}: {change}. Open the nodes' port for UDP and TCP, since this host has only {fallback}."
            ),
            None => format!("{spent}: {change}."),
        },
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use millpond_client::ClientStats;
    use millpond_net::block_client::TransportChoice;
    use millpond_proto::NodeId;

    use super::*;
    use crate::node_transport::NodeTransport;

    #[test]
    fn tcp_is_named_only_where_processor_time_limits_quic() {
        let mut after = ClientStats::default();
        after.read_bytes.peer = 100 << 20;
        after.times.waited_us = 1_000_000;
        after.times.data.network_us = 1_000_000;
        let mut observed =
            Observation::of_client(&ClientStats::default(), &after, Duration::from_secs(1));
        observed.reads = 100;
        for (choice, wanted_cpus, names_tcp) in [
            (TransportChoice::LargePackets(9000), 1.2, true),
            (TransportChoice::LargePackets(9000), 0.7, false),
            (TransportChoice::SmallPackets(1500), 1.2, false),
            (TransportChoice::TcpFails("refused".into()), 1.2, false),
        ] {
            let node = ("node-1".into(), choice.name().into(), choice.to_string());
            observed.transports = NodeTransport::group([node].into_iter());
            observed.wanted_cpus = wanted_cpus;
            let advice = sentence(&observed, Hop::Network, None);
            assert_eq!(advice.contains("--transport tcp"), names_tcp, "{advice}");
        }
    }

    #[test]
    fn the_only_node_on_this_host_needs_no_other_transport_and_no_cordon() {
        let mut after = ClientStats::default();
        (after.read_bytes.peer, after.peer_bytes) = (100 << 20, 100 << 20);
        let times = &mut after.times;
        (times.waited_us, times.data.network_us) = (3_000_000, 1_000_000);
        (times.data.node_memory_us, times.data.node_disk_us) = (1_000_000, 1_000_000);
        times.nodes.insert(NodeId(1), times.data);
        let mut observed =
            Observation::of_client(&ClientStats::default(), &after, Duration::from_secs(3));
        (observed.reads, observed.wanted_cpus) = (100, 1.2);
        let node = ("node-1".into(), "quic".into(), String::new());
        observed.transports = NodeTransport::group([node].into_iter());
        for (own_mib, names_tcp) in [(88, false), (12, true)] {
            observed.note_own_host(own_mib << 20);
            for hop in [Hop::Network, Hop::NodeMemory, Hop::NodeDisk] {
                let advice = sentence(&observed, hop, None);
                assert_eq!(advice.contains("--transport tcp"), names_tcp, "{advice}");
                assert!(
                    !advice.contains("cordon") && !advice.contains("link"),
                    "{advice}"
                );
            }
        }
    }

    #[test]
    fn a_node_with_all_blocks_in_memory_is_not_to_be_cordoned_for_its_disk() {
        let mut after = ClientStats::default();
        after.times.waited_us = 1_000_000;
        after.times.data.node_disk_us = 1_000_000;
        after.times.nodes.insert(NodeId(1), after.times.data);
        let mut observed =
            Observation::of_client(&ClientStats::default(), &after, Duration::from_secs(1));
        observed.has_other_nodes = true;
        assert!(sentence(&observed, Hop::NodeDisk, None).contains("cordon node-1"));
        observed.nodes_with_all_in_memory.push(NodeId(1));
        let advice = sentence(&observed, Hop::NodeDisk, None);
        assert!(
            advice.contains("processor time") && !advice.contains("cordon"),
            "{advice}"
        );
    }
}
