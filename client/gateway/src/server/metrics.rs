//! The metrics of requests.

use std::collections::HashMap;
use std::time::Duration;

use http_body_util::BodyExt as _;
use parking_lot::RwLock;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use s3s::{Body, HttpResponse};

type Labels<const N: usize> = [(&'static str, String); N];

millpond_proto::metrics! {
    /// The metrics of all operations.
    pub(crate) struct RequestMetrics {
        /// Requests by operation and HTTP status
        requests: Family<Labels<2>, Counter> = "millpond_gateway_requests",
        /// Time until the response begins
        // From 0.1 ms to a minute.
        seconds: Family<Labels<1>, Histogram> = "millpond_gateway_request_duration_seconds" =>
            Family::new_with_constructor(|| Histogram::new(exponential_buckets(1e-4, 2.0, 20))),
        /// Bytes in bodies of requests
        received: Family<Labels<1>, Counter> = "millpond_gateway_received_bytes",
        /// Bytes in bodies of responses
        sent: Family<Labels<1>, Counter> = "millpond_gateway_sent_bytes",
        /// The series of each operation, for each status that it had. They save a request its labels.
        known: RwLock<HashMap<String, Vec<Series>>>,
    }
}

/// The series that count requests with one operation and status.
#[derive(Debug)]
struct Series {
    status: u16,
    requests: Counter,
    seconds: Histogram,
    received: Counter,
    sent: Counter,
}

impl RequestMetrics {
    pub(crate) fn new(registry: &mut Registry) -> Self {
        let metrics = Self::register(registry);
        // Rates need a sample from before the first request.
        metrics.add_series("GetObject", 200);
        metrics
    }

    /// Counts a request that had `received` bytes, and the bytes of `response` as they are sent.
    pub(crate) fn count(
        &self,
        operation: &str,
        time: Duration,
        received: u64,
        response: &mut HttpResponse,
    ) {
        let status = response.status().as_u16();
        loop {
            if let Some(all) = self.known.read().get(operation)
                && let Some(series) = all.iter().find(|series| series.status == status)
            {
                return series.count(time, received, response.body_mut());
            }
            self.add_series(operation, status);
        }
    }

    fn add_series(&self, operation: &str, status: u16) {
        let label = || ("operation", operation.to_owned());
        let series = Series {
            status,
            requests: self
                .requests
                .get_or_create_owned(&[label(), ("status", status.to_string())]),
            seconds: self.seconds.get_or_create_owned(&[label()]),
            received: self.received.get_or_create_owned(&[label()]),
            sent: self.sent.get_or_create_owned(&[label()]),
        };
        self.known
            .write()
            .entry(operation.into())
            .or_default()
            .push(series);
    }
}

impl Series {
    fn count(&self, time: Duration, received: u64, body: &mut Body) {
        self.requests.inc();
        self.seconds.observe(time.as_secs_f64());
        if received > 0 {
            self.received.inc_by(received);
        }
        if hyper::body::Body::is_end_stream(body) {
            return;
        }
        if let Some(whole) = body.bytes() {
            self.sent.inc_by(whole.len() as u64);
            return;
        }
        let sent = self.sent.clone();
        *body = Body::http_body_unsync(std::mem::take(body).map_frame(move |frame| {
            sent.inc_by(frame.data_ref().map_or(0, |data| data.len() as u64));
            frame
        }));
    }
}
