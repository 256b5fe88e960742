//! Runs an S3 gateway in the process of a node. It is an ordinary client of the cluster, and shares nothing with the node.

use std::net::SocketAddr;

use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use millpond_client::ClientConfig;
use millpond_gateway::{Bucket, Buckets, CertificateFiles, GatewayOptions, GatewayServer};
use millpond_process::memory::allow_beyond_limit;
use millpond_process::{Size, UsageError};

use crate::config::{NodeConfig, NodeSettings};
use crate::node::{self, Ready};
use crate::own_client;

/// Subdirectory of the data directory with the gateway's state.
const STATE_DIR: &str = "gateway";

/// Memory that the gateway may use beside the node's `--memory`.
const GATEWAY_MEMORY: Size = Size::mib(416);

/// Returns the checked settings of the gateway; `None` if the node has none.
pub(crate) fn options(settings: &NodeSettings) -> Result<Option<GatewayOptions>, UsageError> {
    let certificate = match (
        settings.s3_tls_certificate.clone(),
        settings.s3_tls_key.clone(),
    ) {
        (Some(certificate), Some(key)) if settings.s3_listen.is_some() => {
            Some(CertificateFiles { certificate, key })
        }
        (None, None) => None,
        _ => {
            return Err(UsageError::new(
                "--s3-tls-certificate and --s3-tls-key need each other and --s3-listen",
            ));
        }
    };
    let Some(listen) = settings.s3_listen else {
        return match settings.s3_bucket.is_empty() {
            true => Ok(None),
            false => Err(UsageError::new("--s3-bucket needs --s3-listen")),
        };
    };
    let buckets: Result<Vec<Bucket>, _> =
        settings.s3_bucket.iter().map(|text| text.parse()).collect();
    let buckets = buckets.and_then(Buckets::new);
    let options = GatewayOptions {
        listen,
        buckets: buckets.map_err(|error| UsageError(format!("--s3-bucket: {error}")))?,
        keys: None,
        certificate,
        insecure_plaintext: settings.insecure_plaintext,
        staging_dir: settings.data_dir.join(STATE_DIR).join("staging"),
        web: millpond_gateway::WebOptions::default(),
    };
    options
        .check()
        .map_err(|error| UsageError(with_node_flags(&error)))?;
    Ok(Some(options))
}

/// Runs a node and its gateway until `stop` is cancelled or one of them fails. Calls `on_ready` when both serve.
pub(crate) async fn run_with_node(
    config: NodeConfig,
    options: GatewayOptions,
    stop: CancellationToken,
    on_ready: impl FnOnce(Ready, SocketAddr),
) -> anyhow::Result<()> {
    let (stop_gateway, stop_node) = (stop.child_token(), CancellationToken::new());
    let (report_ready, ready) = oneshot::channel();
    let node = async {
        let _end_gateway = stop_gateway.drop_guard_ref();
        node::run(config.clone(), stop_node.clone(), |ready| {
            _ = report_ready.send(ready)
        })
        .await
    };
    let gateway = async {
        // The node stops second, because the gateway's last requests read from it.
        let _end_node = stop_node.drop_guard_ref();
        let Some(Ok(ready)) = stop_gateway.run_until_cancelled(ready).await else {
            return Ok(());
        };
        serve(&config, options, &stop_gateway, |addr| {
            on_ready(ready, addr)
        })
        .await
    };
    let (node, gateway) = tokio::join!(node, gateway);
    node.and(gateway)
}

/// Joins the cluster as a client, and serves its files until `stop` is cancelled.
async fn serve(
    node: &NodeConfig,
    options: GatewayOptions,
    stop: &CancellationToken,
    on_ready: impl FnOnce(SocketAddr),
) -> anyhow::Result<()> {
    let config = ClientConfig {
        coordinators: node.coordinators.clone(),
        ..ClientConfig::default()
    };
    allow_beyond_limit(GATEWAY_MEMORY.bytes());
    let fs = own_client::connect(node, STATE_DIR, config).await?;
    let served = async {
        let server =
            GatewayServer::start(fs.clone(), options, millpond_process::shared_registry()).await;
        let server = server.map_err(|error| anyhow::anyhow!(with_node_flags(&*error)))?;
        on_ready(server.addr());
        stop.cancelled().await;
        server.shutdown().await;
        Ok(())
    };
    let served = served.await;
    fs.shutdown().await;
    served
}

/// Returns the message of `error` with the flags of `cache-node` in place of those of `millpond gateway`.
fn with_node_flags(error: &(dyn std::error::Error + 'static)) -> String {
    let message = millpond_proto::error::error_chain(error);
    message
        .replace("--tls-", "--s3-tls-")
        .replace("--listen", "--s3-listen")
        .replace("--staging-dir", "--data-dir")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn named_buckets_are_checked_before_the_node_starts() {
        let buckets = |listen: Option<&str>, bucket: &str| {
            let settings = NodeSettings {
                s3_listen: listen.map(|addr| addr.parse().unwrap()),
                s3_bucket: vec![bucket.to_owned()],
                ..NodeSettings::default()
            };
            options(&settings).map(|options| options.unwrap().buckets)
        };
        let served = buckets(Some("127.0.0.1:0"), "models=/data/m").unwrap();
        let named: Vec<_> = served
            .named()
            .map(|(name, path)| (name, path.as_str()))
            .collect();
        assert_eq!(named, [("models", "/data/m")]);
        assert!(
            buckets(Some("127.0.0.1:0"), "models")
                .unwrap_err()
                .0
                .contains("NAME=/PATH")
        );
        assert!(
            buckets(None, "models=/data/m")
                .unwrap_err()
                .0
                .contains("--s3-listen")
        );
    }
}
