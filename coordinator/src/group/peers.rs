//! Calls to the other coordinators, and the TLS settings of this coordinator's port.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use futures::TryFutureExt as _;
use millpond_net::NetError;
use millpond_net::ca::ClusterCa;
use millpond_net::tls::{self, PeerRole};
use millpond_proto::ErrorKind;
use millpond_proto::wire::pb::cache_client::CacheClient;
use millpond_proto::wire::pb::control_client::ControlClient;
use millpond_proto::wire::pb::group_client::GroupClient;
use millpond_proto::wire::pb::monitor_client::MonitorClient;
use millpond_proto::wire::{pb, status};
use parking_lot::Mutex;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};

use crate::failure::Failure;
use crate::founding::GroupSearch;
use crate::raft::RaftTransport;
use crate::secret::GroupSecret;

/// Time limit for connecting to another coordinator.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Time limit for the entry into the group, in which the whole log is sent, and for a transfer of the lead.
pub(crate) const ENTER_TIMEOUT: Duration = Duration::from_secs(60);

/// Time limit for another coordinator to say who it is.
const INTRODUCE_TIMEOUT: Duration = Duration::from_secs(2);

/// Name of the certificate authority that is derived from the group's secret.
const AUTHORITY: &str = "millpond coordinators";

/// Largest message between coordinators, in bytes. Snapshots are sent in pieces, log entries in batches.
pub(crate) const MAX_MESSAGE: usize = 64 << 20;

/// Largest number of cached connections, more than any group has members. When it is reached, all are dropped and
/// opened again.
const MAX_CHANNELS: usize = 64;

/// Connections to the other coordinators, and the TLS settings for callers of this one.
pub struct CoordinatorPeers {
    client_tls: ClientTlsConfig,
    /// For callers that are other coordinators.
    group: Arc<ServerTls>,
    /// For nodes and clients. `None` until the cluster has its certificate authority.
    cluster: ArcSwapOption<ServerTls>,
    channels: Mutex<HashMap<String, Channel>>,
    /// The latest format of commands that each coordinator can read, by its id.
    formats: Mutex<HashMap<u64, u32>>,
}

/// The TLS settings for one kind of callers.
pub(super) struct ServerTls {
    pub(super) tls: Arc<rustls::ServerConfig>,
    /// The certificate of the cluster's authority, as PEM. `None` in the settings for coordinators, whose authority is
    /// derived from the group's secret.
    pub(super) authority: Option<Arc<str>>,
}

impl CoordinatorPeers {
    /// Creates a key for this coordinator, and certifies it with the authority that is derived from `secret`. While the
    /// group changes its secret, `old` is the previous one: coordinators that know only one of the two can then still
    /// talk to this one.
    ///
    /// # Errors
    /// Fails when the system gives no random numbers.
    pub fn new(secret: &GroupSecret, old: Option<&GroupSecret>) -> Result<Self, NetError> {
        let authority =
            |secret: &GroupSecret| ClusterCa::from_seed(AUTHORITY, &secret.authority_seed());
        let ca = authority(secret)?;
        let mut own = ca.issue(PeerRole::GroupMember)?;
        if let Some(old) = old {
            let old = authority(old)?;
            // The old authority signs the new one, so coordinators that know only the old secret accept this
            // certificate.
            own.cert_pem.push_str(&old.cross_sign(AUTHORITY, &ca)?);
            // This coordinator accepts theirs, too.
            own.ca_pem.push_str(old.cert_pem());
        }
        let client_tls = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(&own.ca_pem))
            .identity(Identity::from_pem(&own.cert_pem, &own.key_pem))
            // Certificates name a role and no host, so a coordinator may change its address.
            .domain_name(PeerRole::GroupMember.to_string());
        Ok(Self {
            client_tls,
            group: Arc::new(ServerTls {
                tls: Arc::new(tls::grpc_server_config(&own, false)?),
                authority: None,
            }),
            cluster: ArcSwapOption::empty(),
            channels: Mutex::default(),
            formats: Mutex::default(),
        })
    }

    /// Shows nodes and clients the certificate `own` from now on.
    ///
    /// # Errors
    /// Fails when the certificate cannot be used.
    pub(crate) fn serve_cluster(&self, own: &tls::TlsIdentity) -> Result<(), NetError> {
        let server_tls = ServerTls {
            tls: Arc::new(tls::grpc_server_config(own, true)?),
            authority: Some(own.ca_pem.as_str().into()),
        };
        self.cluster.store(Some(Arc::new(server_tls)));
        Ok(())
    }

    /// Returns the certificate of the authority that signed the one that nodes and clients are shown.
    pub(crate) fn served_authority(&self) -> Option<Arc<str>> {
        self.cluster.load().as_ref()?.authority.clone()
    }

    /// Returns the TLS settings for a caller that asked for the server `name`. `None` before the cluster has its
    /// certificate authority.
    pub(super) fn server_tls_for(&self, name: Option<&str>) -> Option<Arc<ServerTls>> {
        match name.and_then(PeerRole::from_name) {
            Some(PeerRole::GroupMember) => Some(Arc::clone(&self.group)),
            _ => self.cluster.load_full(),
        }
    }

    /// Returns a client for the `Control` service of the coordinator at `addr`.
    pub(crate) fn control_client(&self, addr: &str) -> Result<ControlClient<Channel>, Failure> {
        let client = ControlClient::new(self.channel(addr)?);
        Ok(client.max_decoding_message_size(MAX_MESSAGE))
    }

    /// Returns a client for the `Cache` service of the coordinator at `addr`.
    pub(crate) fn cache_client(&self, addr: &str) -> Result<CacheClient<Channel>, Failure> {
        Ok(CacheClient::new(self.channel(addr)?).max_decoding_message_size(MAX_MESSAGE))
    }

    /// Returns a client for the `Monitor` service of the coordinator at `addr`.
    pub(crate) fn monitor_client(&self, addr: &str) -> Result<MonitorClient<Channel>, Failure> {
        Ok(MonitorClient::new(self.channel(addr)?).max_decoding_message_size(MAX_MESSAGE))
    }

    /// Returns a client for the `Group` service of the coordinator at `addr`.
    fn group_client(&self, addr: &str) -> Result<GroupClient<Channel>, Failure> {
        let client = GroupClient::new(self.channel(addr)?);
        Ok(client
            .max_decoding_message_size(MAX_MESSAGE)
            .max_encoding_message_size(MAX_MESSAGE))
    }

    /// Reports whether the coordinator `id` has said that it can read commands of `format`.
    pub(crate) fn understands(&self, id: u64, format: u32) -> bool {
        // A coordinator that has not answered yet counts as too old. An entry that it cannot read would keep it from
        // applying all later ones, and the log cannot take the entry back.
        let formats = self.formats.lock();
        formats.get(&id).is_some_and(|known| *known >= format)
    }

    /// Records the latest formats of commands that coordinators read, by their ids.
    pub(crate) fn record_formats(&self, formats: impl IntoIterator<Item = (u64, u32)>) {
        self.formats.lock().extend(formats);
    }

    /// Asks the coordinator at `addr` to stand for election until it leads.
    ///
    /// # Errors
    /// It does not answer, or did not win.
    pub(crate) async fn request_lead(&self, addr: &str) -> Result<(), Failure> {
        let mut client = self.group_client(addr)?;
        call_within(ENTER_TIMEOUT, addr, client.lead(pb::LeadRequest {})).await?;
        Ok(())
    }

    /// Asks the coordinator at `addr` for files of the usage history beside those called `names`.
    ///
    /// # Errors
    /// It does not answer, or keeps no history.
    pub(crate) async fn copy_usage(
        &self,
        addr: &str,
        names: Vec<String>,
    ) -> Result<BTreeMap<String, Vec<u8>>, Failure> {
        let mut client = self.group_client(addr)?;
        let asked = client.copy_usage(pb::CopyUsageRequest { names });
        Ok(call_within(ENTER_TIMEOUT, addr, asked).await?.files)
    }

    /// Returns the connection to `addr`. It is opened at its first use, and again after a failure.
    fn channel(&self, addr: &str) -> Result<Channel, Failure> {
        if let Some(channel) = self.channels.lock().get(addr) {
            return Ok(channel.clone());
        }
        let invalid_address = |why: String| {
            Failure::invalid(format!(
                "{addr:?} is not the address of a coordinator: {why}"
            ))
        };
        let channel = Endpoint::from_shared(format!("https://{addr}"))
            .map_err(|e| invalid_address(e.to_string()))?
            .tls_config(self.client_tls.clone())
            .map_err(|e| invalid_address(e.to_string()))?
            .connect_timeout(CONNECT_TIMEOUT)
            // The longest limit of any call. Each call also has its own.
            .timeout(ENTER_TIMEOUT)
            .tcp_nodelay(true)
            // A host that loses its power closes no connection. Only the pings show that it is gone.
            .http2_keep_alive_interval(Duration::from_secs(2))
            .keep_alive_timeout(Duration::from_secs(2))
            .keep_alive_while_idle(true)
            // Not connected here: a coordinator that is down must only delay calls to itself.
            .connect_lazy();
        // Two callers may both get here. The later channel stays, and the other one closes after its last call.
        let mut channels = self.channels.lock();
        if channels.len() >= MAX_CHANNELS {
            channels.clear();
        }
        channels.insert(addr.to_owned(), channel.clone());
        Ok(channel)
    }
}

#[tonic::async_trait]
impl RaftTransport for CoordinatorPeers {
    async fn send(
        &self,
        target: u64,
        addr: &str,
        kind: pb::ConsensusKind,
        body: Vec<u8>,
        limit: Duration,
    ) -> Result<Vec<u8>, Failure> {
        // The next leader needs them, and may never hear from a coordinator that has died by then.
        let formats = match kind {
            pb::ConsensusKind::Append => self
                .formats
                .lock()
                .iter()
                .map(|(id, format)| (*id, *format))
                .collect(),
            _ => BTreeMap::new(),
        };
        let request = pb::ConsensusRequest {
            formats,
            target,
            kind: kind.into(),
            body,
        };
        let mut client = self.group_client(addr)?;
        let answer = call_within(limit, addr, client.consensus(request)).await?;
        // The leader proposes only commands that all members can read.
        self.formats.lock().insert(target, answer.format);
        Ok(answer.body)
    }
}

impl GroupSearch for CoordinatorPeers {
    async fn introduce(&self, addr: &str) -> Result<pb::IntroduceResponse, Failure> {
        let mut client = self.group_client(addr)?;
        let asked = client.introduce(pb::IntroduceRequest {});
        call_within(INTRODUCE_TIMEOUT, addr, asked).await
    }

    async fn request_entry(&self, addr: &str, id: u64, own: &str) -> Result<(), Failure> {
        let request = pb::EnterRequest {
            id,
            addr: own.to_owned(),
        };
        let mut client = self.group_client(addr)?;
        call_within(ENTER_TIMEOUT, addr, client.enter(request)).await?;
        Ok(())
    }
}

millpond_proto::debug_fields!(CoordinatorPeers {});

/// Awaits `call`, which was sent to the coordinator at `addr`, and names that in its error.
pub(crate) fn call_within<T>(
    limit: Duration,
    addr: &str,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> impl Future<Output = Result<T, Failure>> {
    let name =
        move |error: Failure| Failure::new(error.kind(), format!("coordinator {addr}: {error}"));
    answer_within(limit, call).map_err(name)
}

/// Returns another coordinator's answer to `call`, or its error, if that arrives within `limit`.
pub(crate) async fn answer_within<T>(
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
) -> Result<T, Failure> {
    let late = |_| Failure::new(ErrorKind::Timeout, format!("no answer within {limit:?}"));
    let answer = tokio::time::timeout(limit, call).await.map_err(late)?;
    answer.map(tonic::Response::into_inner).map_err(|error| {
        // gRPC gives a broken connection the code `Unknown`. Callers must try again, as after a
        // refused one.
        let kind = match std::error::Error::source(&error) {
            Some(_) => ErrorKind::Unavailable,
            None => status::from_grpc(error.code()),
        };
        Failure::new(kind, status::failure_text(&error))
    })
}
