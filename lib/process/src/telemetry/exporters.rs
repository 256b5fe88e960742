//! The OTLP exporters, wrapped so that an absent collector costs one warning and not one for each attempt.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use opentelemetry_otlp::tonic_types::transport::ClientTlsConfig;
use opentelemetry_otlp::{
    ExporterBuildError, MetricExporter, Protocol, SpanExporter, WithExportConfig as _,
    WithTonicConfig as _,
};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::metrics::Temporality;
use opentelemetry_sdk::metrics::data::ResourceMetrics;
use opentelemetry_sdk::metrics::exporter::PushMetricExporter;
use opentelemetry_sdk::trace::{self, SpanData};

use super::destination::Destination;
use crate::error::UsageError;

/// An exporter that logs when its exports begin to fail, and when they work again.
#[derive(Debug)]
pub(super) struct QuietExporter<E> {
    inner: E,
    url: String,
    is_failing: AtomicBool,
}

/// Builds an exporter for a destination. The builders of the two signals share no trait.
macro_rules! build {
    ($builder:expr, $to:expr) => {
        match ($to.is_grpc, $to.url.starts_with("https:")) {
            (true, false) => $builder.with_tonic().with_endpoint(&$to.url).build(),
            (true, true) => {
                let tls = ClientTlsConfig::new().with_native_roots();
                let builder = $builder.with_tonic().with_tls_config(tls);
                builder.with_endpoint(&$to.url).build()
            }
            (false, _) => {
                let builder = $builder.with_http().with_protocol(Protocol::HttpBinary);
                builder.with_endpoint(&$to.url).build()
            }
        }
    };
}

/// Returns the exporter of spans.
pub(super) fn for_spans(to: &Destination) -> Result<QuietExporter<SpanExporter>, UsageError> {
    QuietExporter::new(build!(SpanExporter::builder(), to), to)
}

/// Returns the exporter of metrics.
pub(super) fn for_metrics(to: &Destination) -> Result<QuietExporter<MetricExporter>, UsageError> {
    QuietExporter::new(build!(MetricExporter::builder(), to), to)
}

impl<E> QuietExporter<E> {
    /// Wraps an exporter, or explains why it could not be built.
    fn new(built: Result<E, ExporterBuildError>, to: &Destination) -> Result<Self, UsageError> {
        Ok(Self {
            inner: built.map_err(|error| UsageError(format!("--otlp-endpoint: {error}")))?,
            url: to.url.clone(),
            is_failing: AtomicBool::new(false),
        })
    }

    /// Logs the `result` of an export of `signal` if the one before ended otherwise.
    fn log_change(&self, signal: &str, result: OTelSdkResult) {
        let was_failing = self.is_failing.swap(result.is_err(), Ordering::Relaxed);
        let url = &self.url;
        match result {
            Err(error) if !was_failing => {
                tracing::warn!(signal, url, %error, "the OpenTelemetry collector does not take exports; they are dropped until it does");
            }
            Ok(()) if was_failing => {
                tracing::info!(
                    signal,
                    url,
                    "the OpenTelemetry collector takes exports again"
                );
            }
            _ => {}
        }
    }
}

impl trace::SpanExporter for QuietExporter<SpanExporter> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.log_change("traces", self.inner.export(batch).await);
        Ok(())
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.inner.set_resource(resource);
    }
}

impl PushMetricExporter for QuietExporter<MetricExporter> {
    async fn export(&self, metrics: &ResourceMetrics) -> OTelSdkResult {
        self.log_change("metrics", self.inner.export(metrics).await);
        Ok(())
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.inner.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.inner.shutdown_with_timeout(timeout)
    }

    fn temporality(&self) -> Temporality {
        self.inner.temporality()
    }
}
