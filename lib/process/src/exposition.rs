//! The two text formats for metrics.
//!
//! Prometheus asks for OpenMetrics. All other clients, such as `curl` and `promtool check metrics`, get the text format
//! 0.0.4. Samples are the same in both. In the older format a counter is described under the name of its samples,
//! `x_total`.

use std::fmt;

use prometheus_client::encoding::{prometheus_text, text};
use prometheus_client::registry::Registry;

/// A text format for `/metrics`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exposition {
    /// OpenMetrics 1.0.
    OpenMetrics,
    /// The text format 0.0.4 of Prometheus.
    Text,
}

impl Exposition {
    /// Returns the format for a request with this `Accept` header.
    pub fn accepted(accept: Option<&str>) -> Self {
        match accept.is_some_and(|accept| accept.contains("application/openmetrics-text")) {
            true => Self::OpenMetrics,
            false => Self::Text,
        }
    }

    /// Returns the value of the `Content-Type` header.
    pub const fn content_type(self) -> &'static str {
        match self {
            Self::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
            Self::Text => "text/plain; version=0.0.4; charset=utf-8",
        }
    }

    /// Returns all metrics of `registry` as text.
    ///
    /// # Errors
    /// If a collector fails.
    pub fn write(self, registry: &Registry) -> Result<String, fmt::Error> {
        let mut out = String::new();
        match self {
            Self::OpenMetrics => text::encode(&mut out, registry)?,
            Self::Text => prometheus_text::encode(&mut out, registry)?,
        }
        Ok(out)
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::metrics::counter::Counter;
    use prometheus_client::metrics::gauge::Gauge;
    use prometheus_client::registry::Unit;

    use super::*;

    #[test]
    fn a_counter_is_described_under_the_name_of_its_samples() {
        let mut registry = Registry::default();
        registry.register("reads", "Reads of reads", Counter::<u64>::default());
        registry.register("open", "Open files", Gauge::<i64>::default());
        let sent = Counter::<u64>::default();
        registry.register_with_unit("sent", "Sent", Unit::Bytes, sent);
        let text = Exposition::Text.write(&registry).unwrap();
        let expected = "# HELP reads_total Reads of reads.\n# TYPE reads_total counter\nreads_total 0\n\
                        # HELP open Open files.\n# TYPE open gauge\nopen 0\n\
                        # HELP sent_bytes_total Sent.\n# TYPE sent_bytes_total counter\n\
                        sent_bytes_total 0\n";
        assert_eq!(text, expected);
    }

    #[test]
    fn only_requests_that_accept_open_metrics_get_it() {
        let prometheus =
            "application/openmetrics-text;version=1.0.0;q=0.5,text/plain;version=0.0.4;q=0.2";
        assert_eq!(
            Exposition::accepted(Some(prometheus)),
            Exposition::OpenMetrics
        );
        assert_eq!(Exposition::accepted(Some("*/*")), Exposition::Text);
        assert_eq!(Exposition::accepted(None), Exposition::Text);
    }
}
