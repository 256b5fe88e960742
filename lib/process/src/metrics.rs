//! The registry of metrics that all parts of a process share.

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::registry::{Registry, Unit};

use crate::memory::metrics::ProcessCollector;

/// A registry that components add their metrics to at start, and that `/metrics` prints.
pub type SharedRegistry = Arc<Mutex<Registry>>;

/// Returns a new registry with the metrics of the process's memory. Each component locks it once, when it creates its
/// metrics.
pub fn shared_registry() -> SharedRegistry {
    let mut registry = Registry::default();
    registry.register_collector(Box::new(ProcessCollector));
    Arc::new(Mutex::new(registry))
}

/// Writes a metric that a collector has measured, with its description.
///
/// # Errors
/// If the encoder cannot write.
pub fn export(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    unit: Option<&Unit>,
    metric: &impl EncodeMetric,
) -> std::fmt::Result {
    metric.encode(encoder.encode_descriptor(name, help, unit, metric.metric_type())?)
}
