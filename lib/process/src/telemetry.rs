//! Exports traces and metrics to an OpenTelemetry collector.
//!
//! Nothing here runs unless the process has an OTLP endpoint. Exports happen on threads of their own and from bounded
//! queues, so a slow or absent collector delays no request.

mod bridge;
mod destination;
mod exporters;
mod samples;
mod span_filter;

use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::{EnvResourceDetector, TelemetryResourceDetector};
use opentelemetry_sdk::trace::SdkTracerProvider;
use parking_lot::Mutex;
use tracing_subscriber::{Layer, Registry};

use crate::error::UsageError;
use crate::logging::{self, LogConfig};
use crate::metrics::SharedRegistry;
use bridge::MetricBridge;
use destination::{Destination, Signal};
use span_filter::SpanFilter;

/// Longest time for which the last export may delay the end of the process.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The exports of this process; `None` if there are none.
static EXPORTS: Mutex<Option<Exports>> = Mutex::new(None);

/// The registries whose metrics are exported.
static REGISTRIES: Mutex<Vec<SharedRegistry>> = Mutex::new(Vec::new());

/// The running exports of a process.
struct Exports {
    endpoint: String,
    traces: Option<SdkTracerProvider>,
    metrics: Option<MetricBridge>,
}

/// Starts the log as [`logging::init`] does. With an `endpoint`, also starts to export traces and metrics under the
/// name `service`. Must be called within the process's runtime.
///
/// # Errors
/// [`UsageError`] for an invalid log level, endpoint or `OTEL_*` variable.
pub fn init(log: &LogConfig, service: &str, endpoint: Option<&str>) -> Result<(), UsageError> {
    let is_disabled = variable("OTEL_SDK_DISABLED").is_some_and(|v| v.eq_ignore_ascii_case("true"));
    let Some(endpoint) = endpoint.filter(|text| !text.is_empty() && !is_disabled) else {
        return logging::init(log);
    };
    let resource = resource(service);
    let traces = match Destination::resolve(endpoint, Signal::Traces, &variable)? {
        Some(destination) => {
            let builder = SdkTracerProvider::builder().with_resource(resource.clone());
            Some(
                builder
                    .with_batch_exporter(exporters::for_spans(&destination)?)
                    .build(),
            )
        }
        None => None,
    };
    let metrics = match Destination::resolve(endpoint, Signal::Metrics, &variable)? {
        Some(destination) => Some(MetricBridge::start(
            exporters::for_metrics(&destination)?,
            resource,
            || REGISTRIES.lock().clone(),
        )),
        None => None,
    };
    logging::init_with(log, traces.as_ref().map(span_layer))?;
    *EXPORTS.lock() = Some(Exports {
        endpoint: endpoint.to_owned(),
        traces,
        metrics,
    });
    Ok(())
}

/// Exports the metrics of `registry`, also those that are registered later. Does nothing without an endpoint.
pub fn export_metrics(registry: &SharedRegistry) {
    if EXPORTS.lock().is_some() {
        REGISTRIES.lock().push(Arc::clone(registry));
    }
}

/// Returns the endpoint that this process exports to, for processes that it starts.
pub fn endpoint() -> Option<String> {
    let exports = EXPORTS.lock();
    exports.as_ref().map(|exports| exports.endpoint.clone())
}

/// Sends the remaining spans and the last metrics, and ends the exports. Returns after [`FLUSH_TIMEOUT`] at the latest.
pub(crate) fn flush() {
    let Some(exports) = EXPORTS.lock().take() else {
        return;
    };
    let deadline = Instant::now() + FLUSH_TIMEOUT;
    let (done, finished) = mpsc::channel();
    if let Some(metrics) = exports.metrics {
        metrics.finish(done);
    } else {
        drop(done);
    }
    if let Some(traces) = exports.traces {
        // The exporter has logged a failure, and nobody could act on it any more.
        let _ = traces.shutdown_with_timeout(FLUSH_TIMEOUT);
    }
    let _ = finished.recv_timeout(deadline.saturating_duration_since(Instant::now()));
}

/// Returns the layer that turns spans of `tracing` into those of OpenTelemetry.
fn span_layer(provider: &SdkTracerProvider) -> Box<dyn Layer<Registry> + Send + Sync> {
    // A sampler that the user names must see every span.
    let filter = SpanFilter::new(variable("OTEL_TRACES_SAMPLER").is_none());
    tracing_opentelemetry::layer()
        .with_tracer(provider.tracer("millpond"))
        .with_location(false)
        .with_threads(false)
        .with_filter(filter)
        .boxed()
}

/// Describes this process. The standard variables override the defaults.
fn resource(service: &str) -> Resource {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let host = host.trim();
    let named = variable("OTEL_SERVICE_NAME").map(|name| KeyValue::new("service.name", name));
    Resource::builder_empty()
        .with_attributes([
            KeyValue::new("service.name", service.to_owned()),
            KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
            // Without it, a collector would mix the counters of all nodes.
            KeyValue::new(
                "service.instance.id",
                format!("{host}:{}", std::process::id()),
            ),
            KeyValue::new("host.name", host.to_owned()),
        ])
        .with_detector(Box::new(TelemetryResourceDetector))
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(named)
        .build()
}

/// Returns the value of an environment variable; `None` if it is empty, as OpenTelemetry specifies.
fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name)?.into_string().ok();
    value.filter(|value| !value.is_empty())
}
