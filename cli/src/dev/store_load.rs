//! Counts what the nodes and the client ask of the store. Unlike times, the counts hardly depend on the build.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context as _;
use millpond_process::SharedRegistry;
use serde::Serialize;

/// Longest wait for the metrics of a node.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Requests to the store, of all kinds, and the bytes that they have read.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct StoreLoad {
    pub(crate) requests: u64,
    pub(crate) bytes: u64,
}

/// Adds up the counters of all processes.
#[derive(Debug)]
pub(crate) struct StoreMeter {
    http: reqwest::Client,
    client: SharedRegistry,
    /// The last counters of each process. Those of a killed node so stay in the sum.
    last: BTreeMap<String, StoreLoad>,
    /// The sum that [`take`](Self::take) has returned so far.
    taken: StoreLoad,
}

impl StoreMeter {
    pub(crate) fn new(client: SharedRegistry) -> anyhow::Result<Self> {
        let http = reqwest::Client::builder().no_proxy().timeout(TIMEOUT);
        Ok(Self {
            // The endpoints have no TLS, and the host may have no certificates.
            http: http.tls_certs_only([]).build()?,
            client,
            last: BTreeMap::new(),
            taken: StoreLoad::default(),
        })
    }

    /// Reads the counters of the client, and of the processes with these names and `admins` addresses.
    pub(crate) async fn read(&mut self, admins: Vec<(String, String)>) -> anyhow::Result<()> {
        for (name, admin) in admins {
            let request = self.http.get(format!("http://{admin}/metrics"));
            let text = async { request.send().await?.error_for_status()?.text().await };
            let text = text
                .await
                .with_context(|| format!("cannot read the metrics of {name}"))?;
            self.last.insert(name, StoreLoad::in_metrics(&text));
        }
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.client.lock())?;
        self.last
            .insert("client".to_owned(), StoreLoad::in_metrics(&text));
        Ok(())
    }

    /// Reads the counters, and returns their growth since the last call.
    pub(crate) async fn take(
        &mut self,
        admins: Vec<(String, String)>,
    ) -> anyhow::Result<StoreLoad> {
        self.read(admins).await?;
        let sum = StoreLoad {
            requests: self.last.values().map(|load| load.requests).sum(),
            bytes: self.last.values().map(|load| load.bytes).sum(),
        };
        let before = std::mem::replace(&mut self.taken, sum);
        Ok(StoreLoad {
            requests: sum.requests - before.requests,
            bytes: sum.bytes - before.bytes,
        })
    }
}

impl StoreLoad {
    fn in_metrics(text: &str) -> Self {
        let sum = |metric: &str| {
            let samples = text.lines().filter(|line| line.starts_with(metric));
            samples
                .filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok())
                .sum()
        };
        Self {
            requests: sum("millpond_ufs_requests_total"),
            bytes: sum("millpond_ufs_read_bytes_total"),
        }
    }
}
