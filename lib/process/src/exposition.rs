//! The two text formats for metrics.
//!
//! Prometheus asks for OpenMetrics. All other clients, such as `curl` and `promtool check metrics`, get the text format
//! 0.0.4. Samples are the same in both. In the older format a counter is described under the name of its samples,
//! `x_total`.

use std::fmt;

use prometheus_client::encoding::text::encode;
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
        let mut text = String::new();
        encode(&mut text, registry)?;
        Ok(match self {
            Self::OpenMetrics => text,
            Self::Text => as_text(&text),
        })
    }
}

/// Converts OpenMetrics to the older text format.
fn as_text(open_metrics: &str) -> String {
    // Only the descriptions of counters differ. `# UNIT` and `# EOF` are comments in the older format.
    let mut text = String::with_capacity(open_metrics.len());
    let mut lines = open_metrics.lines().peekable();
    while let Some(line) = lines.next() {
        // HELP stands right before TYPE.
        let describes = lines
            .peek()
            .copied()
            .filter(|_| line.starts_with("# HELP "));
        let counter = counter(describes.unwrap_or(line));
        match counter.and_then(|name| line.split_once(name)) {
            Some((keyword, rest)) => {
                text.extend([keyword, counter.unwrap_or_default(), "_total", rest]);
            }
            None => text.push_str(line),
        }
        text.push('\n');
    }
    text
}

/// Returns the counter's name if `line` is the `# TYPE` line of a counter.
fn counter(line: &str) -> Option<&str> {
    let name = line.strip_prefix("# TYPE ")?.strip_suffix(" counter")?;
    (!name.ends_with("_total")).then_some(name)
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
                        # UNIT sent_bytes bytes\nsent_bytes_total 0\n# EOF\n";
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
