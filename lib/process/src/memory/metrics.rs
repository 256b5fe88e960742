//! Metrics of the process's memory, measured when they are requested.

use std::fmt::Error;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

use super::allocator;
use crate::metrics::export;

/// Measures the memory of the process for each request of the metrics.
#[derive(Debug)]
pub(crate) struct ProcessCollector;

impl Collector for ProcessCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let mut gauge = |name: &str, help: &str, bytes: u64| {
            let gauge = ConstGauge::new(i64::try_from(bytes).unwrap_or(i64::MAX));
            export(&mut encoder, name, help, Some(&Unit::Bytes), &gauge)
        };
        if let Some(resident) = allocator::resident() {
            // Named as by Prometheus' own client libraries.
            gauge(
                "process_resident_memory",
                "Memory of the process, pages of files included",
                resident.all,
            )?;
            gauge(
                "millpond_process_file_pages",
                "Pages of files in the memory of the process, which the kernel takes back when memory is short",
                resident.files,
            )?;
        }
        match allocator::heap() {
            Some(heap) => gauge(
                "millpond_process_allocated",
                "Resident memory that is allocated and not freed",
                heap,
            ),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    #[test]
    fn every_registry_has_the_memory_of_the_process() {
        let mut text = String::new();
        encode(&mut text, &crate::shared_registry().lock()).unwrap();
        let line = text
            .lines()
            .find(|line| line.starts_with("process_resident_memory_bytes "));
        let bytes = line.and_then(|line| line.rsplit(' ').next()?.parse().ok());
        assert!(bytes > Some(1_u64 << 20), "{text}");
    }
}
