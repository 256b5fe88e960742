//! Exports the metrics of Prometheus registries through observable instruments.
//!
//! Metrics appear while a process runs, and the SDK allows no new instrument during a collection. So a thread of this
//! module sets the pace: it reads the registries, adds the missing instruments, and then has the SDK export.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::time::Duration;

use opentelemetry::metrics::{AsyncInstrument, Meter, MeterProvider as _};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::metrics::exporter::PushMetricExporter;
use opentelemetry_sdk::metrics::{PeriodicReader, SdkMeterProvider};
use parking_lot::Mutex;

use super::samples::{self, SampleSet};
use crate::exposition::Exposition;
use crate::metrics::SharedRegistry;

/// Time between exports, unless `OTEL_METRIC_EXPORT_INTERVAL` sets another.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(60);

/// An interval for the SDK's own timer that never passes.
const NEVER: Duration = Duration::from_secs(100 * 365 * 24 * 3600);

/// The handle of the exporting thread.
#[derive(Debug)]
pub(super) struct MetricBridge {
    /// Ends the thread, which reports its end to the sender that it receives.
    stop: Sender<Sender<()>>,
}

/// The instruments, and the values that they report.
struct Instruments {
    meter: Meter,
    names: BTreeSet<String>,
    latest: Arc<Mutex<BTreeMap<String, SampleSet>>>,
}

impl MetricBridge {
    /// Starts to export the registries that `registries` returns.
    pub(super) fn start(
        exporter: impl PushMetricExporter,
        resource: Resource,
        registries: fn() -> Vec<SharedRegistry>,
    ) -> Self {
        let reader = PeriodicReader::builder(exporter).with_interval(NEVER);
        let provider = SdkMeterProvider::builder()
            .with_resource(resource)
            .with_reader(reader.build())
            .build();
        let (stop, stopped) = mpsc::channel();
        std::thread::spawn(move || export_until_stopped(&provider, registries, &stopped));
        Self { stop }
    }

    /// Asks for a last export, after which `done` receives a message.
    pub(super) fn finish(self, done: Sender<()>) {
        let _ = self.stop.send(done);
    }
}

/// Exports at intervals, and once more at the end. The exporter logs failures.
fn export_until_stopped(
    provider: &SdkMeterProvider,
    registries: fn() -> Vec<SharedRegistry>,
    stopped: &Receiver<Sender<()>>,
) {
    let interval = super::variable("OTEL_METRIC_EXPORT_INTERVAL")
        .and_then(|text| text.parse::<u64>().ok())
        .filter(|ms| *ms > 0)
        .map_or(DEFAULT_INTERVAL, Duration::from_millis);
    let mut instruments = Instruments {
        meter: provider.meter("millpond"),
        names: BTreeSet::new(),
        latest: Arc::default(),
    };
    loop {
        let woken = stopped.recv_timeout(interval);
        instruments.refresh(&registries());
        match woken {
            Err(RecvTimeoutError::Timeout) => drop(provider.force_flush()),
            Err(RecvTimeoutError::Disconnected) => return,
            Ok(done) => {
                let _ = provider.shutdown();
                let _ = done.send(());
                return;
            }
        }
    }
}

impl Instruments {
    /// Reads the present values, and adds an instrument for each new name.
    fn refresh(&mut self, registries: &[SharedRegistry]) {
        let mut sets = BTreeMap::new();
        for registry in registries {
            let text = Exposition::OpenMetrics.write(&registry.lock());
            samples::parse(&text.unwrap_or_default(), &mut sets);
        }
        for (name, set) in &sets {
            if self.names.insert(name.clone()) {
                self.add(name, set);
            }
        }
        *self.latest.lock() = sets;
    }

    /// Adds the instrument `name`. The SDK keeps its callback.
    fn add(&self, name: &str, set: &SampleSet) {
        let (latest, key) = (Arc::clone(&self.latest), name.to_owned());
        let observe = move |observer: &dyn AsyncInstrument<f64>| {
            if let Some(set) = latest.lock().get(&key) {
                for (labels, value) in &set.values {
                    observer.observe(*value, labels);
                }
            }
        };
        let (name, help) = (name.to_owned(), set.help.clone());
        if set.is_counter {
            let counter = self.meter.f64_observable_counter(name);
            let _ = counter
                .with_description(help)
                .with_callback(observe)
                .build();
        } else {
            let gauge = self.meter.f64_observable_gauge(name);
            let _ = gauge.with_description(help).with_callback(observe).build();
        }
    }
}
