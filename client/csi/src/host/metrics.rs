//! Serves the metrics of all mounts of this host at one address, each with the label `volume`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::routing::get;
use futures::future::join_all;
use millpond_fuse::control::DIRECTORY;
use millpond_process::Exposition;
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::{Host, MountRecord};
use crate::volume::DynamicVolumeId;

/// Longest wait for the metrics of a mount. Prometheus waits 10 s for all.
const READ_TIMEOUT: Duration = Duration::from_secs(3);

/// The description of the one metric that the driver adds.
const UP_DESCRIPTION: &str = "# HELP millpond_csi_volume_up 1 if the volume's mount has given its metrics.\n\
    # TYPE millpond_csi_volume_up gauge";

impl Host {
    /// Answers `GET /metrics` at `listener`.
    pub(crate) async fn serve_metrics(self: Arc<Self>, listener: TcpListener) {
        let router = Router::new()
            .route("/metrics", get(all_metrics))
            .with_state(self);
        if let Err(error) = axum::serve(listener, router).await {
            tracing::error!(%error, "cannot serve metrics");
        }
    }

    /// Returns the metrics of the mount of `record`; `None` if it fails or hangs.
    async fn read_metrics(&self, record: &MountRecord) -> Option<String> {
        let path = record.mount_point.join(DIRECTORY).join("metrics");
        let reading = async {
            // A thread that waits for a mount cannot be stopped, so a mount that hangs gets only one.
            while !self.scraped.lock().insert(path.clone()) {
                tokio::time::sleep(Duration::from_millis(25)).await;
            }
            let scraped = Arc::clone(&self.scraped);
            let read = move || {
                let text = std::fs::read_to_string(&path);
                scraped.lock().remove(&path);
                text.ok()
            };
            tokio::task::spawn_blocking(read).await.ok()?
        };
        timeout(READ_TIMEOUT, reading).await.ok()?
    }
}

/// Answers with the metrics of all mounted volumes.
async fn all_metrics(State(host): State<Arc<Host>>) -> impl IntoResponse {
    let mut records = host.records();
    records.retain(|record| record.is_wanted && record.boot == host.boot);
    let texts = join_all(records.iter().map(|record| host.read_metrics(record))).await;
    let mut families = BTreeMap::new();
    for (record, text) in records.into_iter().zip(texts) {
        let volume = DynamicVolumeId::parse(&record.id).map_or(record.id, |id| id.directory);
        let up = format!(
            "{UP_DESCRIPTION}\nmillpond_csi_volume_up {}",
            u8::from(text.is_some())
        );
        add_families(&mut families, &volume, &up);
        add_families(&mut families, &volume, &text.unwrap_or_default());
    }
    let text = families.into_values().collect::<String>() + "# EOF\n";
    (
        [(CONTENT_TYPE, Exposition::OpenMetrics.content_type())],
        text,
    )
}

/// Adds the samples in `text` to `families`, with the label `volume`. OpenMetrics wants each family
/// described once, and its samples together.
fn add_families(families: &mut BTreeMap<String, String>, volume: &str, text: &str) {
    let volume = volume
        .replace('\\', "\\\\")
        .replace('"', "\\\"")
        .replace('\n', "\\n");
    for family in format!("\n{text}").split("\n# HELP ").skip(1) {
        let mut lines = family.lines().filter(|line| *line != "# EOF");
        let help = lines.next().unwrap_or_default();
        let (comments, samples): (Vec<_>, Vec<_>) = lines.partition(|line| line.starts_with('#'));
        let name = help.split(' ').next().unwrap_or_default();
        let merged = families
            .entry(name.to_owned())
            .or_insert_with(|| format!("# HELP {help}\n{}\n", comments.join("\n")));
        for sample in samples {
            let Some(end) = sample.find(['{', ' ']) else {
                continue;
            };
            let (joint, rest) = match sample[end..].strip_prefix('{') {
                Some(labels) if labels.starts_with('}') => ("", labels),
                Some(labels) => (",", labels),
                None => ("}", &sample[end..]),
            };
            merged.extend([
                &sample[..end],
                "{volume=\"",
                &volume,
                "\"",
                joint,
                rest,
                "\n",
            ]);
        }
    }
}
