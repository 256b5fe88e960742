//! The memory limit of a mount or gateway: its split, and its reduction while memory is short.

use millpond_client::FileSystem;
use millpond_process::memory::{ShrinkableCache, watch};
use millpond_process::metrics::export;
use millpond_process::{Size, UsageError};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::registry::Unit;

/// Part of the memory limit that is not for data, but for attributes, connections, buffers and the program.
// What the process needs beyond this fits into the 64 MiB by which it may exceed its limit.
pub const BESIDE_DATA: Size = Size::mib(32);

/// Returns the part of the memory limit `limit` that is for data, in bytes.
///
/// # Errors
/// [`UsageError`] that names the smallest possible limit.
pub(crate) fn data_limit(limit: Size) -> Result<u64, UsageError> {
    let least = Size(BESIDE_DATA.bytes() + millpond_client::ClientConfig::MIN_MEMORY);
    if limit < least {
        return Err(UsageError(format!(
            "memory_limit of {limit} is too little: it must be at least {least}"
        )));
    }
    Ok(limit.bytes() - BESIDE_DATA.bytes())
}

/// Returns the most bytes for names under the memory limit `limit`. What exceeds [`BESIDE_DATA`] is borrowed from the
/// data, and only while names need it.
pub(crate) fn names_limit(limit: Size) -> u64 {
    (limit.bytes() / 2).max(BESIDE_DATA.bytes())
}

/// Shrinks the memory cache of `fs` while the host or its control group is short of memory, and lets it grow again
/// afterwards. Never returns.
pub(crate) async fn shrink_under_pressure(fs: &FileSystem) {
    let most = fs.memory().tier_capacity;
    // Streams that are being read need this much, however short memory is.
    let least = (most / 8).max(2 << 20);
    watch(WatchedCache(fs.clone()), least, most).await;
}

/// The memory cache of a client, as the memory watcher sees it.
struct WatchedCache(FileSystem);

impl ShrinkableCache for WatchedCache {
    fn used(&self) -> u64 {
        let memory = self.0.memory();
        memory.cached + memory.promised
    }

    fn limit(&self, bytes: u64) {
        self.0.limit_memory_tier(bytes);
    }

    fn lent(&self) -> u64 {
        self.0.memory().metadata.saturating_sub(BESIDE_DATA.bytes())
    }
}

/// Exports the client's memory use as metrics, read at the time of each scrape.
#[derive(Debug)]
pub(crate) struct MemoryCollector(pub(crate) FileSystem);

impl Collector for MemoryCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let memory = self.0.memory();
        let signed = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
        let uses = Family::<_, Gauge>::default();
        for (name, bytes) in [
            ("cached", memory.cached),
            ("reading", memory.fetching),
            ("to_disk", memory.to_disk),
            ("drafts", memory.drafts),
            ("sending", memory.sending),
            ("metadata", memory.metadata),
        ] {
            uses.get_or_create(&[("use", name)]).set(signed(bytes));
        }
        let bytes = Some(&Unit::Bytes);
        export(
            &mut encoder,
            "millpond_client_memory",
            "Memory by purpose",
            bytes,
            &uses,
        )?;
        let limit = ConstGauge::new(signed(memory.tier_limit));
        export(
            &mut encoder,
            "millpond_client_memory_tier_limit",
            "Present limit of the memory tier, which is lowered while memory is short",
            bytes,
            &limit,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_limit_is_enough() {
        assert!(data_limit(millpond_fuse::settings::default_memory_limit()).is_ok());
    }

    #[test]
    fn data_gets_the_limit_without_the_part_for_the_program() {
        assert_eq!(data_limit(Size::mib(256)).unwrap(), 224 << 20);
        let error = data_limit(Size::mib(39)).unwrap_err().to_string();
        assert!(error.contains("40MiB"), "{error}");
    }
}
