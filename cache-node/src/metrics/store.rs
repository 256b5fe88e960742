//! Exports the counters of the block store when Prometheus reads the metrics.

use std::fmt::Error;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Unit;

use millpond_process::metrics::export;
use millpond_proto::wire::frame::Tier;
use millpond_store::stats::ScrubStats;
use millpond_store::{BlockStore, BreakerState, DiskAccess, DiskHealth, RefusalReason, TierStats};

/// Exports the counters of one store.
#[derive(Debug)]
pub struct StoreCollector(pub BlockStore);

impl Collector for StoreCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let stats = self.0.stats();
        encode_tiers(&mut encoder, &stats)?;
        encode_losses(&mut encoder, &stats)?;
        encode_disks(&mut encoder, &self.0.disk_health())?;
        export(
            &mut encoder,
            "millpond_node_disks_scanning",
            "Disks whose scan after the start has not ended",
            None,
            &ConstGauge::new(self.0.disks_scanning() as i64),
        )?;
        export(
            &mut encoder,
            "millpond_node_disk_max_blocks",
            "Most blocks on the disks for which the node has memory",
            None,
            &ConstGauge::new(signed(self.0.max_disk_blocks())),
        )?;
        encode_scrub(&mut encoder, &stats.scrub)
    }
}

/// Encodes the used bytes, the capacity, the held bytes and the number of blocks of each tier.
fn encode_tiers(encoder: &mut DescriptorEncoder<'_>, stats: &TierStats) -> Result<(), Error> {
    let mut per_tier = |name: &str, help: &str, unit: Option<&Unit>, memory, disk| {
        let family = Family::<_, Gauge>::default();
        for (tier, value) in [(Tier::Memory, memory), (Tier::Disk, disk)] {
            let labels = [("tier", tier.name())];
            family.get_or_create(&labels).set(signed(value));
        }
        export(encoder, name, help, unit, &family)
    };
    let bytes = Some(&Unit::Bytes);
    per_tier(
        "millpond_node_cached",
        "Bytes of cached blocks",
        bytes,
        stats.memory_used,
        stats.disk_used,
    )?;
    per_tier(
        "millpond_node_tier_capacity",
        "Largest size of the tier in bytes",
        bytes,
        stats.memory_capacity,
        stats.disk_capacity,
    )?;
    per_tier(
        "millpond_node_held",
        "Bytes of held and pinned blocks, which other blocks do not evict",
        bytes,
        stats.memory_held,
        stats.disk_held,
    )?;
    per_tier(
        "millpond_node_cached_blocks",
        "Cached blocks",
        None,
        stats.memory_blocks,
        stats.disk_blocks,
    )
}

/// Encodes the counts of blocks that were refused, evicted, dropped or lost.
fn encode_losses(encoder: &mut DescriptorEncoder<'_>, stats: &TierStats) -> Result<(), Error> {
    let corrupt = ConstGauge::new(signed(stats.corrupt));
    export(
        encoder,
        "millpond_node_corrupt_blocks",
        "Copies dropped since start because a checksum did not match",
        None,
        &corrupt,
    )?;

    let refused = Family::<_, Counter>::default();
    let count = |tier: Tier, why: RefusalReason, blocks| {
        let labels = [("tier", tier.name()), ("reason", why.name())];
        refused.get_or_create(&labels).inc_by(blocks);
    };
    for why in RefusalReason::ALL {
        count(Tier::Disk, why, stats.disk_refused.count(why));
    }
    count(Tier::Memory, RefusalReason::TooLarge, stats.memory_refused);
    export(
        encoder,
        "millpond_node_refused_blocks",
        "Blocks that a tier refused, by reason; out: the disk fails and is bypassed",
        None,
        &refused,
    )?;

    encode_counter(
        encoder,
        "millpond_node_disk_evicted_blocks",
        "Blocks removed from disk to make room",
        stats.disk_evictions + stats.disk_overtaken,
    )?;
    encode_counter(
        encoder,
        "millpond_node_disk_dropped_blocks",
        "Blocks dropped from disk because they were damaged or could not be read",
        stats.disk_dropped,
    )?;
    encode_counter(
        encoder,
        "millpond_node_disk_lost_blocks",
        "Blocks lost with their directory",
        stats.disk_lost,
    )?;
    encode_counter(
        encoder,
        "millpond_node_disk_errors",
        "Failed disk operations",
        stats.disk_errors,
    )?;
    encode_counter(
        encoder,
        "millpond_node_disk_overdue",
        "Disk operations that exceeded their time limit",
        stats.disk_overdue,
    )
}

/// Encodes the state of each directory's breakers.
fn encode_disks(encoder: &mut DescriptorEncoder<'_>, disks: &[DiskHealth]) -> Result<(), Error> {
    let states = Family::<_, Gauge>::default();
    for disk in disks {
        for access in DiskAccess::ALL {
            let now = match access {
                DiskAccess::Read => disk.reads,
                DiskAccess::Write => disk.writes,
            };
            for state in BreakerState::ALL {
                let labels = [
                    ("dir", disk.dir.display().to_string()),
                    ("access", access.to_string()),
                    ("state", state.to_string()),
                ];
                let holds = i64::from(state == now);
                states.get_or_create(&labels).set(holds);
            }
        }
    }
    export(
        encoder,
        "millpond_node_disk_state",
        "1 for the present state of the disk below a directory: normal, or probing or out while it is bypassed",
        None,
        &states,
    )
}

/// Encodes the progress and the results of the scrub.
fn encode_scrub(encoder: &mut DescriptorEncoder<'_>, scrub: &ScrubStats) -> Result<(), Error> {
    let scrubbed = ConstCounter::new(scrub.bytes);
    export(
        encoder,
        "millpond_node_scrubbed",
        "Bytes of blocks on disk that the scrub verified",
        Some(&Unit::Bytes),
        &scrubbed,
    )?;
    encode_counter(
        encoder,
        "millpond_node_scrub_bad_blocks",
        "Blocks that the scrub found damaged, and dropped",
        scrub.bad_blocks,
    )?;
    encode_counter(
        encoder,
        "millpond_node_scrub_passes",
        "Passes of the scrub over all blocks that were completed",
        scrub.passes,
    )?;
    let progress = ConstGauge::new(scrub.permille as f64 / 1000.0);
    export(
        encoder,
        "millpond_node_scrub_progress",
        "How much of this pass of the scrub is done; 0 between passes",
        Some(&Unit::Ratios),
        &progress,
    )
}

/// Encodes one counter without labels.
fn encode_counter(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    value: u64,
) -> Result<(), Error> {
    export(encoder, name, help, None, &ConstCounter::new(value))
}

/// Returns `value` as Prometheus gauges need it, at most `i64::MAX`.
fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use millpond_store::{Block, StoreConfig};
    use prometheus_client::encoding::text::encode;
    use prometheus_client::registry::Registry;

    use super::*;

    #[tokio::test]
    async fn the_state_of_each_directory_and_each_refusal_is_exported() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("blocks");
        let config = StoreConfig::new(0, Some((path.clone(), 1 << 20)), None);
        let store = BlockStore::open(config).await.unwrap();
        let id = millpond_proto::BlockId::new(millpond_proto::FileId([1; 16]), 0);
        let large = Block::new(vec![1; 2 << 20].into());
        store.insert(id, large).await.on_disk().await;
        let mut registry = Registry::default();
        registry.register_collector(Box::new(StoreCollector(store)));
        let mut text = String::new();
        encode(&mut text, &registry).unwrap();
        let state = |state, value| {
            format!(
                "millpond_node_disk_state{{dir=\"{}\",access=\"write\",state=\"{state}\"}} {value}\n",
                path.display()
            )
        };
        for line in [
            state("normal", 1),
            state("probing", 0),
            state("out", 0),
            "millpond_node_refused_blocks_total{tier=\"disk\",reason=\"too_large\"} 1\n".to_owned(),
            "millpond_node_refused_blocks_total{tier=\"disk\",reason=\"out\"} 0\n".to_owned(),
            "millpond_node_disk_errors_total 0\n".to_owned(),
            "millpond_node_disk_overdue_total 0\n".to_owned(),
            "millpond_node_scrub_progress_ratios 0.0\n".to_owned(),
        ] {
            assert!(text.contains(&line), "no {line} in\n{text}");
        }
    }
}
