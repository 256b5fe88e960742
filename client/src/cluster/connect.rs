//! Joins a cluster: gets a certificate, and follows the views.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use millpond_net::block_client::{BlockClient, BlockClientConfig};
use millpond_net::control::{
    ControlAccess, ControlClient, ControlConfig, Routing, ViewWatch, WatchConfig,
};
use millpond_net::metrics::{BlockClientMetrics as PeerMetrics, Component};
use millpond_net::quic;
use millpond_net::tls::{KeyRequest, TlsIdentity};
use millpond_proto::credentials::CredentialScope;
use millpond_proto::store_kind::is_snapshot;
use millpond_proto::{ErrorKind, MetadataOptions, MountId};
use millpond_ufs::{UfsContext, UfsMetrics, UfsUri};
use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::cluster::ClusterService;
use crate::cluster::peers::Peers;
use crate::cluster::snapshot::Snapshot;
use crate::cluster::usage_reports;
use crate::config::ClientConfig;
use crate::error::ClientError;
use crate::metrics::ClientMetrics;

/// Name of the file in the state directory that holds the last view.
const VIEW_FILE: &str = "view.json";

/// Longest wait for a coordinator, before the client starts with the last view on disk.
const PATIENCE: Duration = Duration::from_secs(3);

/// Time after which a client that cannot start from its disk stops calling a busy coordinator.
const BUSY_COORDINATOR_TIMEOUT: Duration = Duration::from_secs(25);

/// Bounds of the pause after a failed renewal of the certificate.
// The pause is a hundredth of the time that the certificate is still valid.
const RETRY: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(600);

/// A client starts with at most one endpoint for so many bytes of its memory.
// The CPUs of a large host are not one process's own: it may be one of dozens of loaders.
const MEMORY_PER_BUSY_ENDPOINT: u64 = 128 << 20;

/// Joins the cluster of `config.coordinators`: gets a certificate and the first view.
pub(crate) async fn connect(
    config: ClientConfig,
    registry: &Mutex<Registry>,
) -> Result<Arc<ClusterService>, ClientError> {
    config.validate()?;
    if config.coordinators.is_empty() {
        return Err(ClientError::Config {
            setting: "coordinator",
            why: "at least one HOST:PORT is needed".to_owned(),
        });
    }
    make_private_dir(&config.state_dir)?;
    let saved = saved_identity(&config.state_dir);
    let is_new = saved.is_none();
    let access = ControlAccess::from_saved(config.token_file.as_deref(), saved)?;
    let coordinators = config.coordinators.clone();
    let control = ControlClient::with_access(coordinators, ControlConfig::default(), access)?;
    let view_file = config.state_dir.join(VIEW_FILE);
    // The configured coordinators may have been replaced since.
    control.add_saved_coordinators(&view_file);
    let credentials = match config.nodes_only {
        true => CredentialScope::None,
        false => CredentialScope::AsMountsSay,
    };
    let deadline = Instant::now() + BUSY_COORDINATOR_TIMEOUT;
    let patient = control.waiting_while_busy(deadline);
    let identity = obtain_identity(if is_new { &patient } else { &control }, &config.state_dir);
    let watch = follow_views(control.clone(), view_file, credentials, deadline);
    let (identity, watch) = match is_new {
        // A token alone does not allow to follow the views, and each refusal would be logged.
        true => (Ok(identity.await?), watch.await),
        false => tokio::join!(identity, watch),
    };
    // Both fail when no coordinator answers; only this error names the addresses that were tried.
    let (identity, watch) = (identity?, watch?);
    let dir = config.state_dir.clone();
    let service = start(config, &identity, watch, registry).await?;
    let renewal = renew_certificate(Arc::downgrade(&service), control, dir, identity);
    service.tasks.start(renewal);
    service
        .tasks
        .start(usage_reports::report_at_intervals(Arc::downgrade(&service)));
    Ok(service)
}

/// Renews the client's certificate for as long as the client exists. New connections to nodes use the new one.
async fn renew_certificate(
    service: Weak<ClusterService>,
    control: ControlClient,
    dir: PathBuf,
    mut identity: TlsIdentity,
) {
    loop {
        let due = identity.renew_at().unwrap_or_else(|_| SystemTime::now());
        sleep(time_until(due)).await;
        let fresh = certify(&control).await.and_then(|fresh| {
            save_identity(&fresh, &dir)?;
            control.replace_identity(&fresh)?;
            Ok(fresh)
        });
        let Some(service) = service.upgrade() else {
            return;
        };
        let shown = fresh.and_then(|fresh| match &service.peers {
            Some(peers) => Ok(peers.client.replace_identity(&fresh).map(|()| fresh)?),
            None => Ok(fresh),
        });
        // The pauses are long, and must not keep a client alive that nobody uses any more.
        drop(service);
        match shown {
            Ok(fresh) => identity = fresh,
            Err(error) => {
                let left = identity.expires_at().map_or(Duration::ZERO, time_until);
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    ends_in_seconds = left.as_secs(),
                    "the certificate cannot be renewed yet"
                );
                sleep((left / 100).clamp(*RETRY.start(), *RETRY.end())).await;
            }
        }
    }
}

/// Returns the time from now until `time`; zero if that has passed.
fn time_until(time: SystemTime) -> Duration {
    time.duration_since(SystemTime::now()).unwrap_or_default()
}

/// Starts the cluster service of a client that follows the views of `watch`. Waits for no view: `watch` must have one.
pub(crate) async fn start(
    config: ClientConfig,
    identity: &TlsIdentity,
    watch: ViewWatch,
    registry: &Mutex<Registry>,
) -> Result<Arc<ClusterService>, ClientError> {
    let affordable = (config.memory / MEMORY_PER_BUSY_ENDPOINT) as usize;
    // Receiving takes more CPU time than sending, so one endpoint would limit even a small host.
    let count = quic::endpoint_count().min(affordable).max(2);
    let endpoint = quic::QuicEndpoint::client(identity)?.spread(count)?;
    start_on(config, endpoint, watch, registry).await
}

/// Does the same as [`start`] on the given `endpoint`.
pub(crate) async fn start_on(
    config: ClientConfig,
    endpoint: quic::QuicEndpoint,
    watch: ViewWatch,
    registry: &Mutex<Registry>,
) -> Result<Arc<ClusterService>, ClientError> {
    let first = watch.wait_for_view(Duration::ZERO).await?;
    let (metrics, peer_metrics, ufs_metrics) = {
        let mut registry = registry.lock();
        (
            ClientMetrics::new(&mut registry),
            PeerMetrics::new(&mut registry, Component::Client),
            UfsMetrics::new(&mut registry),
        )
    };
    let settings = BlockClientConfig {
        silence_timeout: config.silence,
        connect_timeout: 3 * config.silence,
        local: config.local_socket,
        transport: config.transport,
        encryption: config.encryption,
        ..BlockClientConfig::default()
    };
    let client = BlockClient::with_timeouts(
        endpoint,
        settings,
        Arc::new(peer_metrics),
        first.view.cluster.timeouts(),
    );
    let views = watch.subscribe();
    let service = ClusterService::new(
        config,
        metrics,
        UfsContext::new(Arc::new(ufs_metrics)),
        Some(Peers::new(client, watch)),
        Snapshot::first(first),
    );
    let follower = apply_views(Arc::downgrade(&service), views);
    service.tasks.start(follower);
    Ok(service)
}

/// Follows the coordinators' views. Returns when there is a first one, from a coordinator or from `file`.
/// Without one on disk, waits for a busy coordinator until `deadline`.
async fn follow_views(
    control: ControlClient,
    file: PathBuf,
    credentials: CredentialScope,
    deadline: Instant,
) -> Result<ViewWatch, ClientError> {
    let config = WatchConfig {
        file: Some(file),
        credentials,
        ..WatchConfig::default()
    };
    let watch = ViewWatch::start(control, config).await?;
    if watch.wait_for_view(PATIENCE).await.is_err() {
        // The watch tries for ever. Only a call tells a busy coordinator from a wrong address.
        let patient = watch.control().waiting_while_busy(deadline);
        let left = deadline.saturating_duration_since(Instant::now());
        tokio::select! {
            view = watch.wait_for_view(left) => drop(view?),
            Err(error) = patient.coordinators() => return Err(error.into()),
        }
    }
    Ok(watch)
}

/// Gets a new certificate from a coordinator and saves it in `dir`. If no coordinator answers, returns the saved one.
async fn obtain_identity(control: &ControlClient, dir: &Path) -> Result<TlsIdentity, ClientError> {
    let fresh = certify(control).await;
    match (fresh, saved_identity(dir)) {
        (Ok(identity), _) => {
            save_identity(&identity, dir)?;
            control.replace_identity(&identity)?;
            Ok(identity)
        }
        // It is renewed as soon as a coordinator answers.
        (Err(_), Some(kept)) => Ok(kept),
        (Err(error), None) => Err(error),
    }
}

/// Saves `identity` for the next client. A full disk does not keep this one from using it.
fn save_identity(identity: &TlsIdentity, dir: &Path) -> Result<(), ClientError> {
    let Err(error) = identity.save(dir) else {
        return Ok(());
    };
    let cause = std::error::Error::source(&error).and_then(|cause| cause.downcast_ref());
    if !cause.is_some_and(millpond_disk::is_full) {
        return Err(error.into());
    }
    tracing::warn!(%error, "the disk is full, so the new certificate is kept in memory only");
    Ok(())
}

/// Returns the certificate that an earlier client saved in `dir`, if there is one.
fn saved_identity(dir: &Path) -> Option<TlsIdentity> {
    TlsIdentity::load(dir).unwrap_or_else(|error| {
        tracing::warn!(
            error = &error as &dyn std::error::Error,
            "certificate ignored"
        );
        None
    })
}

/// Generates a key, and has a coordinator sign a certificate for it.
async fn certify(control: &ControlClient) -> Result<TlsIdentity, ClientError> {
    let request = KeyRequest::generate()?;
    let certified = control.certify(&request.csr_pem).await?;
    Ok(request.certified(certified.ca_pem, certified.cert_pem))
}

/// Applies every later view to the client, for as long as the client exists.
async fn apply_views(
    service: Weak<ClusterService>,
    mut views: watch::Receiver<Option<Arc<Routing>>>,
) {
    // A later view may have come since the client took its first one, so the present one is applied in any case.
    views.mark_changed();
    while views.changed().await.is_ok() {
        let latest = views.borrow_and_update().as_ref().map(Arc::clone);
        let Some(service) = service.upgrade() else {
            return;
        };
        let Some(routing) = latest else { continue };
        let present = service.snapshot();
        if routing.view.block_size != present.view().block_size
            || routing.view.cluster != present.view().cluster
        {
            // Handles and caches are laid out in the old block size.
            tracing::error!(
                cluster = %routing.view.cluster,
                "the coordinator serves another cluster now: restart this client"
            );
            continue;
        }
        if let Some(peers) = &service.peers {
            peers
                .client
                .limit_flows(service.config.memory, routing.view.serving().count());
        }
        service.advance(routing);
    }
}

/// Starts the cluster service of a client that has the one store `uri`, mounted at `/`, and no cluster. The credentials must
/// be allowed to list its root, or else to look up `used`. Without `used`, the store is not tried.
pub(crate) async fn standalone(
    uri: &str,
    used: Option<&str>,
    mut options: BTreeMap<String, String>,
    config: ClientConfig,
    registry: &Mutex<Registry>,
) -> Result<Arc<ClusterService>, ClientError> {
    config.validate()?;
    let (metrics, ufs_metrics) = {
        let mut registry = registry.lock();
        (
            ClientMetrics::new(&mut registry),
            UfsMetrics::new(&mut registry),
        )
    };
    let uri = &millpond_snapshot::expand_option(uri, &mut options)?;
    MetadataOptions::from_options(&options).map_err(|error| ClientError::Config {
        setting: "option",
        why: error.to_string(),
    })?;
    let snapshot = Snapshot::standalone(uri, options, config.block_size);
    let ufs_context = UfsContext::new(Arc::new(ufs_metrics));
    let service = ClusterService::new(config, metrics, ufs_context, None, snapshot);
    let ufs = service.open_store(&service.snapshot(), MountId(0)).await?;
    let Some(used) = used else {
        return Ok(service);
    };
    if is_snapshot(uri) {
        // Opening it shows all that a listing would, and fetches no rows.
        ufs.stat("").await?;
        return Ok(service);
    }
    let has_files = match millpond_ufs::probe(&*ufs).await {
        Err(error) if error.kind() == ErrorKind::Denied && used != "/" => {
            millpond_ufs::error::if_found(ufs.stat(used.trim_matches('/')).await)?;
            true
        }
        probed => probed?,
    };
    let parsed = UfsUri::parse(uri).ok().filter(|_| !has_files);
    if let Some(empty) = parsed.and_then(|uri| uri.empty_prefix()) {
        tracing::warn!("{empty}");
    }
    Ok(service)
}

/// Makes the directory `dir`, accessible to this user only.
// It will hold a private key.
fn make_private_dir(dir: &Path) -> Result<(), ClientError> {
    millpond_disk::make_private_dir(dir).map_err(|source| ClientError::State {
        action: "make the state directory",
        path: dir.display().to_string(),
        source: Arc::new(source),
    })
}
