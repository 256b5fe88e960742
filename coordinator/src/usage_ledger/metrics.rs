//! The usage by mount and by client as Prometheus metrics.

use std::fmt::Error;
use std::sync::Arc;
use std::time::Instant;

use millpond_proto::health::StoreState;
use millpond_proto::usage::UsageRow;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric as _};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use super::UsageLedger;

/// The end of a metric's name, its description, and its value for a row.
type Column = (&'static str, &'static str, fn(&UsageRow) -> Option<f64>);

const COLUMNS: [Column; 6] = [
    ("read_bytes", "Bytes that readers got", |row| {
        Some(row.total.read_bytes as f64)
    }),
    (
        "missed_bytes",
        "Bytes that readers got and no cache had",
        |row| Some(row.total.missed_bytes as f64),
    ),
    ("wait_seconds", "Time that readers waited for data", |row| {
        Some(row.total.wait_us as f64 / 1e6)
    }),
    ("store_requests", "Requests to stores", |row| {
        Some(row.total.store_requests() as f64)
    }),
    ("store_read_bytes", "Bytes read from stores", |row| {
        Some(row.total.store_read_bytes as f64)
    }),
    ("cost", "Price of the requests and bytes of stores", |row| {
        row.cost
    }),
];

/// Exports a ledger. Only the leader's has rows.
#[derive(Debug)]
pub(crate) struct UsageCollector(pub Arc<Mutex<UsageLedger>>);

impl Collector for UsageCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let counts: Vec<_> = self.0.lock().reachability.counts().collect();
        let mut family = encoder.encode_descriptor(
            "millpond_coordinator_node_unreachable_from",
            "Nodes and clients that cannot reach a running node",
            None,
            MetricType::Gauge,
        )?;
        for (node, count) in counts {
            ConstGauge::new(count as i64)
                .encode(family.encode_family(&[("node", node.to_string())])?)?;
        }
        let stores: Vec<_> = self.0.lock().stores.all().cloned().collect();
        let mut family = encoder.encode_descriptor(
            "millpond_coordinator_store_trouble",
            "1 while the store of a mount is in this state",
            None,
            MetricType::Gauge,
        )?;
        for store in stores {
            for fault in StoreState::FAULTS {
                let labels = [("mount", store.mount.as_str()), ("state", fault.name())];
                ConstGauge::new(i64::from(store.state == fault))
                    .encode(family.encode_family(&labels)?)?;
            }
        }
        let tables = self.0.lock().tables(Instant::now());
        for (label, rows) in [("mount", &tables.mounts), ("client", &tables.clients)] {
            for (name, help, value) in COLUMNS {
                let name = format!("millpond_usage_{label}_{name}");
                let mut family =
                    encoder.encode_descriptor(&name, help, None, MetricType::Counter)?;
                for (row, value) in rows.iter().filter_map(|row| Some((row, value(row)?))) {
                    let labels = [(label, row.name.as_str())];
                    ConstCounter::new(value).encode(family.encode_family(&labels)?)?;
                }
            }
        }
        Ok(())
    }
}
