//! The registry of metrics that all parts of a process share.

use std::sync::Arc;

use parking_lot::Mutex;
use prometheus_client::registry::Registry;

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
