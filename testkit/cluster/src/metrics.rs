//! Requests to the admin endpoint of a process.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result};
use millpond_process::SharedRegistry;
use prometheus_client::encoding::text::encode;

const TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a GET request for `path` to the HTTP server at `addr`, and returns status and body of its answer.
///
/// # Errors
/// If nothing answers at `addr`.
pub fn http_get(addr: &str, path: &str) -> Result<(u16, String)> {
    let mut stream = TcpStream::connect(addr).with_context(|| format!("cannot reach {addr}"))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    stream.set_write_timeout(Some(TIMEOUT))?;
    // With HTTP/1.0 the body is not chunked, and the server closes the connection after it.
    write!(stream, "GET {path} HTTP/1.0\r\nhost: {addr}\r\n\r\n")?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply)?;
    let (head, body) = reply.split_once("\r\n\r\n").context("no HTTP reply")?;
    let status = head.split(' ').nth(1).context("no HTTP status")?.parse()?;
    Ok((status, body.to_owned()))
}

/// The metrics of a process at one moment.
#[derive(Debug, Clone)]
pub struct ScrapedMetrics {
    text: String,
}

impl ScrapedMetrics {
    /// Reads the metrics of the process whose admin endpoint is at `addr`.
    ///
    /// # Errors
    /// If nothing answers.
    pub fn scrape(addr: &str) -> Result<Self> {
        Ok(Self {
            text: http_get(addr, "/metrics")?.1,
        })
    }

    /// Returns the metrics of a registry in this process.
    ///
    /// # Errors
    /// If a metric cannot be encoded.
    pub fn of_registry(registry: &SharedRegistry) -> Result<Self> {
        let mut text = String::new();
        encode(&mut text, &registry.lock())?;
        Ok(Self { text })
    }

    /// Sums the metric `name` over all series whose labels contain each of the texts `labels`, like `tier="memory"`.
    /// Returns 0 if there is none.
    pub fn sum(&self, name: &str, labels: &[&str]) -> f64 {
        self.text
            .lines()
            .filter_map(|line| line.strip_prefix(name))
            // The name of another metric may begin with this one.
            .filter(|rest| rest.starts_with(['{', ' ']))
            .filter(|rest| labels.iter().all(|label| rest.contains(label)))
            .filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok())
            .sum()
    }

    /// Returns the names of all metrics, for error messages.
    pub fn names(&self) -> Vec<&str> {
        let mut names: Vec<_> = self
            .text
            .lines()
            .filter(|line| !line.starts_with('#'))
            .filter_map(|line| line.split(['{', ' ']).next())
            .collect();
        names.dedup();
        names
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_narrow_a_sum() {
        let text = "# HELP a_total x.\na_total{tier=\"mem\",ok=\"y\"} 2\na_total{tier=\"disk\"} 3\n\
                    a_total_other 100\nb 7\n# EOF\n";
        let metrics = ScrapedMetrics {
            text: text.to_owned(),
        };
        assert_eq!(metrics.sum("a_total", &[]), 5.0);
        assert_eq!(metrics.sum("a_total", &["tier=\"mem\""]), 2.0);
        assert_eq!(metrics.sum("b", &[]), 7.0);
        assert_eq!(metrics.sum("c", &[]), 0.0);
        assert_eq!(metrics.names(), ["a_total", "a_total_other", "b"]);
    }
}
