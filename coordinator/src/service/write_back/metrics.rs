//! The backlog of each write-back mount as Prometheus metrics.

use std::fmt::Error;
use std::sync::Weak;

use millpond_write_log::LogStatus;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType::{self, Counter, Gauge};
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::service::CoordinatorContext;

/// The end of a metric's name, its type, its description, and its value for a mount.
type Column = (
    &'static str,
    MetricType,
    &'static str,
    fn(&LogStatus) -> u64,
);

const COLUMNS: [Column; 8] = [
    ("records", Gauge, "Changes that the store lacks", |it| {
        it.records
    }),
    ("bytes", Gauge, "Bytes of unshipped files", |it| it.bytes),
    (
        "age_seconds",
        Gauge,
        "Age of the first unshipped change",
        |it| it.oldest.as_ref().map_or(0, |oldest| oldest.age_ms / 1000),
    ),
    ("full", Gauge, "1 while writers wait for the log", |it| {
        it.is_full.into()
    }),
    ("blocked", Gauge, "1 while a change fails to ship", |it| {
        it.blocked.is_some().into()
    }),
    (
        "degraded_files",
        Gauge,
        "Unshipped files that lack a shard",
        |it| it.degraded,
    ),
    (
        "unreadable_files",
        Gauge,
        "Unshipped files with too few shards",
        |it| it.unreadable,
    ),
    (
        "conflicts",
        Counter,
        "Changes that met those of another program",
        |it| it.conflicts,
    ),
];

/// Exports the backlogs while this coordinator leads, so that each alert fires once.
#[derive(Debug)]
pub(crate) struct BacklogCollector(pub(crate) Weak<CoordinatorContext>);

impl Collector for BacklogCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let leader = self.0.upgrade().filter(|it| it.consensus.is_leader());
        let backlogs = leader.map(|it| it.backlogs()).unwrap_or_default();
        for (name, kind, help, value) in COLUMNS {
            let name = format!("millpond_coordinator_write_back_{name}");
            let mut family = encoder.encode_descriptor(&name, help, None, kind)?;
            for backlog in &backlogs {
                let labels = [("mount", backlog.mount.as_str())];
                let series = family.encode_family(&labels)?;
                match kind {
                    Counter => ConstCounter::new(value(backlog)).encode(series)?,
                    _ => ConstGauge::new(value(backlog) as i64).encode(series)?,
                }
            }
        }
        Ok(())
    }
}
