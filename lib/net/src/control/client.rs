//! Calls to the coordinators, each sent to whichever of them answers.

mod cache;
mod certificates;
mod coordinators;
mod locks;
mod membership;
mod mounts;

use std::any::Any;
use std::error::Error as _;
use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use arc_swap::ArcSwap;
use futures::TryFutureExt as _;
use futures::future::BoxFuture;
use millpond_proto::backoff::{Backoff, jittered};
use millpond_proto::credentials::CredentialScope;
use millpond_proto::wire::{pb, status};
use millpond_proto::{ClusterId, ErrorKind};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Response, Status, Streaming};

use super::addresses::CoordinatorAddrs;
use super::channel::{ControlAccess, TokenInterceptor};
use super::view_file;
use crate::NetError;
use crate::tls::TlsIdentity;

/// Pause before the second round of calls; doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(100);

/// Longest pause between two rounds of calls. Short, because a group elects another leader within seconds.
const LONGEST_PAUSE: Duration = Duration::from_millis(400);

/// Pauses between two rounds of calls to a busy coordinator. Long, so that its callers spread out.
const BUSY_PAUSES: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(4));

/// Longest view that is accepted, in bytes. A view of ten thousand mounts and a thousand nodes fits.
const MAX_VIEW_LEN: usize = 64 << 20;

/// The gRPC client of one coordinator.
type Stub = pb::control_client::ControlClient<Connection>;

/// The connection to one coordinator, which all its gRPC services share.
type Connection = InterceptedService<Channel, TokenInterceptor>;

/// Returns the client of the `Control` service on `connection`.
fn control_stub(connection: Connection) -> Stub {
    Stub::new(connection).max_decoding_message_size(MAX_VIEW_LEN)
}

/// A method of a generated client `C` that sends a `Q` and gets an `A`, such as `Stub::join`.
// `AsyncFn` cannot demand that the future is `Send`.
trait Rpc<C, Q, A>: Copy + Send + Sync + 'static {
    type Answer: Future<Output = Result<Response<A>, Status>> + Send;

    fn send(self, stub: C, request: Q) -> Self::Answer;
}

impl<M, C, Q, A, F> Rpc<C, Q, A> for M
where
    M: Fn(C, Q) -> F + Copy + Send + Sync + 'static,
    F: Future<Output = Result<Response<A>, Status>> + Send,
{
    type Answer = F;

    fn send(self, stub: C, request: Q) -> F {
        self(stub, request)
    }
}

/// A call to one coordinator. The type of its answer is erased, so that the rounds of calls are
/// compiled once, and not for each method.
type Attempt<'a> = dyn Fn(Connection) -> BoxFuture<'static, Result<AnyAnswer, Status>> + Sync + 'a;

type AnyAnswer = Box<dyn Any + Send>;

/// Returns `call` as the future of an [`Attempt`].
fn erase<A: Send + 'static>(
    call: impl Future<Output = Result<Response<A>, Status>> + Send + 'static,
) -> BoxFuture<'static, Result<AnyAnswer, Status>> {
    Box::pin(call.map_ok(|response| Box::new(response.into_inner()) as AnyAnswer))
}

/// Returns the answer of a call that was [erased](erase) with the type `A`.
fn restore<A: 'static>(answer: AnyAnswer) -> A {
    *answer.downcast().expect("the caller has erased this type")
}

/// The gRPC clients of all coordinators.
struct Stubs {
    /// The addresses of the clients in `all`.
    addrs: Arc<Vec<String>>,
    all: Vec<(String, Connection)>,
}

/// Timeouts of a [`ControlClient`].
#[derive(Debug, Clone)]
pub struct ControlConfig {
    /// Longest time to establish a connection.
    pub connect_timeout: Duration,
    /// Longest time for one coordinator to answer one call.
    pub call_timeout: Duration,
    /// Time for which a call is repeated while no coordinator answers. Each is tried at least once.
    pub patience: Duration,
}

impl Default for ControlConfig {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(2),
            call_timeout: Duration::from_secs(5),
            patience: Duration::from_secs(3),
        }
    }
}

/// A client of the coordinators. It calls the one that answered last first, then the others. Clones are cheap and share
/// their state.
#[derive(Clone)]
pub struct ControlClient {
    shared: Arc<ControlState>,
    /// The time until which calls are repeated if a coordinator is busy.
    busy_deadline: Option<Instant>,
    /// Time for which calls are repeated if a coordinator answers that the group is unavailable.
    election_wait: Option<Duration>,
}

struct ControlState {
    addresses: Arc<CoordinatorAddrs>,
    coordinators: ArcSwap<Stubs>,
    access: Mutex<ControlAccess>,
    /// Index of the coordinator that answered last.
    // While a coordinator is down, this saves a timeout at each call.
    preferred: AtomicUsize,
    config: ControlConfig,
}

impl ControlClient {
    /// Returns a client of the coordinators at `addrs` (`host:port` each), which connects when it is first used. Needs
    /// a tokio runtime.
    ///
    /// # Errors
    /// `Invalid` if there is no address, or one is malformed.
    pub fn new(addrs: Vec<String>) -> Result<Self, NetError> {
        Self::with_access(addrs, ControlConfig::default(), ControlAccess::default())
    }

    /// Returns a client of the coordinators at `addrs` that shows them the certificate or token in `access`.
    ///
    /// # Errors
    /// Like [`new`](Self::new); also when the certificate cannot be used.
    pub fn with_access(
        addrs: Vec<String>,
        config: ControlConfig,
        access: ControlAccess,
    ) -> Result<Self, NetError> {
        if addrs.is_empty() {
            return Err(NetError::address("", "at least one is needed"));
        }
        Self::with_addresses(Arc::new(CoordinatorAddrs::new(addrs)), config, access)
    }

    /// Returns a client of the coordinators at `addresses`, which it may share with other clients.
    fn with_addresses(
        addresses: Arc<CoordinatorAddrs>,
        config: ControlConfig,
        access: ControlAccess,
    ) -> Result<Self, NetError> {
        let stubs = Stubs::new(addresses.all(), &config, &access)?;
        Ok(Self {
            shared: Arc::new(ControlState {
                addresses,
                coordinators: ArcSwap::from_pointee(stubs),
                access: Mutex::new(access),
                preferred: AtomicUsize::new(0),
                config,
            }),
            busy_deadline: None,
            election_wait: None,
        })
    }

    /// Uses `identity` for all connections from here on.
    ///
    /// # Errors
    /// Fails when the certificate cannot be used.
    pub fn replace_identity(&self, identity: &TlsIdentity) -> Result<(), NetError> {
        let mut access = self.shared.access.lock();
        // New clients would open new connections, for which the same certificate is no reason.
        if access.identity.as_ref() == Some(identity) {
            return Ok(());
        }
        let next = ControlAccess {
            identity: Some(identity.clone()),
            ..access.clone()
        };
        let stubs = Stubs::new(self.shared.addresses.all(), &self.shared.config, &next)?;
        *access = next;
        self.shared.coordinators.store(Arc::new(stubs));
        Ok(())
    }

    /// Replaces the addresses that the coordinators reported earlier by `reported`. This client and all that were
    /// derived from it try them beside the configured ones.
    pub(super) fn update_coordinators(&self, reported: &[String]) {
        self.shared.addresses.update_coordinators(reported);
    }

    /// Adds the addresses of coordinators that a [`ViewWatch`](super::ViewWatch) saved in `file`, if the file exists.
    pub fn add_saved_coordinators(&self, file: &Path) {
        match view_file::coordinators(file) {
            Ok(saved) => self.update_coordinators(&saved),
            // The watch reads the same file and reports the error.
            Err(error) => {
                tracing::debug!(%error, "cannot read the saved addresses of coordinators")
            }
        }
    }

    /// Returns the gRPC clients for the present addresses.
    fn stubs(&self) -> Arc<Stubs> {
        let present = self.shared.coordinators.load_full();
        let addrs = self.shared.addresses.all();
        if Arc::ptr_eq(&present.addrs, &addrs) {
            return present;
        }
        // Held until the clients are stored. Otherwise they could replace those that `replace_identity` has just made
        // with a newer certificate.
        let access = self.shared.access.lock();
        match Stubs::new(addrs, &self.shared.config, &access) {
            Ok(stubs) => {
                let stubs = Arc::new(stubs);
                self.shared.coordinators.store(Arc::clone(&stubs));
                stubs
            }
            Err(error) => {
                tracing::warn!(%error, "the coordinators' new addresses cannot be used");
                present
            }
        }
    }

    /// Returns a client of the same coordinators with the same credentials and other timeouts.
    ///
    /// # Errors
    /// Like [`new`](Self::new).
    pub fn with_patience(&self, config: ControlConfig) -> Result<Self, NetError> {
        let access = self.shared.access.lock().clone();
        let client = Self::with_addresses(Arc::clone(&self.shared.addresses), config, access)?;
        Ok(Self {
            election_wait: self.election_wait,
            ..client
        })
    }

    /// Returns a clone that repeats its calls until `deadline` if a coordinator is busy: its port
    /// accepts connections, but it is late or asks for patience. Other failures end a call as usual.
    #[must_use]
    pub fn waiting_while_busy(&self, deadline: Instant) -> Self {
        Self {
            busy_deadline: Some(deadline),
            ..self.clone()
        }
    }

    /// Returns a client that repeats each call for `limit` while coordinators answer, but have no
    /// leader. A wrong address ends a call as soon as usual.
    #[must_use]
    pub const fn waiting_for_elections(mut self, limit: Duration) -> Self {
        self.election_wait = Some(limit);
        self
    }

    /// Returns the known addresses, the configured ones first.
    pub fn addrs(&self) -> Vec<String> {
        self.shared.addresses.all().to_vec()
    }

    /// Opens the stream of cluster views at the first coordinator that answers. Tries each once.
    // Each coordinator sends views, not only the leader.
    pub(super) async fn watch(
        &self,
        credentials: CredentialScope,
        known: Option<(ClusterId, u64)>,
    ) -> Result<(String, Streaming<pb::View>), NetError> {
        let request = pb::WatchRequest {
            changes: true,
            cluster_id: known
                .map(|(cluster, _)| cluster.0.to_vec())
                .unwrap_or_default(),
            version: known.map_or(0, |(_, version)| version),
            credentials: pb::Credentials::from(credentials).into(),
        };
        let attempt = |connection| {
            let request = request.clone();
            erase(async move { control_stub(connection).watch(request).await })
        };
        match self.try_each("watch the cluster", &attempt).await {
            Ok((addr, views)) => Ok((addr, restore(views))),
            Err(failed) => Err(failed.into_error(self, "watch the cluster", Duration::ZERO)),
        }
    }

    /// Sends `request` by `rpc`, and repeats this until a coordinator answers or `patience` ends.
    // Any coordinator will do: one that does not lead passes the call on to the leader. So clients need not know the
    // leader, which may also be hidden behind a proxy.
    fn call<Q: Clone + Send + Sync + 'static, A: Send + 'static>(
        &self,
        doing: &'static str,
        rpc: impl for<'s> Rpc<&'s mut Stub, Q, A>,
        request: Q,
    ) -> BoxFuture<'_, Result<A, NetError>> {
        let attempt = move |connection| {
            let request = request.clone();
            erase(async move { rpc.send(&mut control_stub(connection), request).await })
        };
        Box::pin(async move { self.repeat(doing, &attempt).await.map(restore) })
    }

    /// Makes rounds of `attempt`, until a coordinator answers or `patience` ends.
    async fn repeat(
        &self,
        doing: &'static str,
        attempt: &Attempt<'_>,
    ) -> Result<AnyAnswer, NetError> {
        let start = Instant::now();
        let mut backoff = Backoff::new(FIRST_PAUSE, LONGEST_PAUSE);
        let (mut until, mut busy_deadline) =
            (start + self.shared.config.patience, self.busy_deadline);
        loop {
            let failed = match self.try_each(doing, attempt).await {
                Ok((_, response)) => return Ok(response),
                Err(failed) => failed,
            };
            if let (Some(deadline), RoundFailure::NobodyAnswered { late, .. }) =
                (busy_deadline, &failed)
                && self.is_any_listening(late).await
            {
                // Not checked again: a coordinator that is busier still accepts no connections.
                (until, busy_deadline, backoff) = (until.max(deadline), None, BUSY_PAUSES);
            }
            if let (
                Some(limit),
                RoundFailure::NobodyAnswered {
                    unavailable: Some(_),
                    ..
                },
            ) = (self.election_wait, &failed)
            {
                until = until.max(start + limit);
            }
            if let RoundFailure::NobodyAnswered {
                unavailable: Some((name, _)),
                ..
            } = &failed
            {
                // That coordinator may be cut off from others of the same name.
                let adding = self.shared.addresses.add_addresses_of(name);
                let _ = timeout(self.shared.config.connect_timeout, adding).await;
            }
            let left = until.saturating_duration_since(Instant::now());
            if failed.is_final() || left.is_zero() {
                return Err(failed.into_error(self, doing, start.elapsed()));
            }
            let pause = jittered(backoff.fail(), rand::random());
            sleep(pause.min(left)).await;
        }
    }

    /// Reports whether one of `addrs` accepts a connection. A wrong address may be silent, too.
    async fn is_any_listening(&self, addrs: &[String]) -> bool {
        let limit = self.shared.config.connect_timeout;
        let probes = addrs
            .iter()
            .map(|addr| timeout(limit, TcpStream::connect(addr)));
        let ended = futures::future::join_all(probes).await;
        ended.iter().any(|probe| matches!(probe, Ok(Ok(_))))
    }

    /// Makes a call to each coordinator in turn, until one answers.
    async fn try_each(
        &self,
        doing: &'static str,
        call: &Attempt<'_>,
    ) -> Result<(String, AnyAnswer), RoundFailure> {
        let stubs = self.stubs();
        let all = &stubs.all;
        let first = self.shared.preferred.load(Ordering::Relaxed);
        let (mut last, mut late) = (String::new(), Vec::new());
        let mut unavailable = None;
        for step in 0..all.len() {
            let index = (first + step) % all.len();
            let (addr, stub) = &all[index];
            let began = Instant::now();
            match timeout(self.shared.config.call_timeout, call(stub.clone())).await {
                Ok(Ok(response)) => {
                    self.shared.preferred.store(index, Ordering::Relaxed);
                    return Ok((addr.clone(), response));
                }
                Ok(Err(status)) => {
                    let kind = status::from_grpc(status.code());
                    // tonic creates a status with a cause when the connection fails; a coordinator's own answer has
                    // none.
                    let answered = status.source().is_none();
                    // A lasting error is the decision of the whole group, which another
                    // coordinator would only repeat.
                    if answered && !kind.is_transient() {
                        return Err(RoundFailure::Answered(NetError::Control {
                            doing,
                            addr: addr.clone(),
                            kind,
                            message: status.message().to_owned(),
                        }));
                    }
                    if answered && kind == ErrorKind::Unavailable {
                        unavailable = Some((addr.clone(), status.message().to_owned()));
                    }
                    if answered || began.elapsed() >= self.shared.config.connect_timeout {
                        late.push(addr.clone());
                    }
                    last = format!("{addr}: {}", status::failure_text(&status));
                }
                Err(_) => {
                    late.push(addr.clone());
                    let limit = self.shared.config.call_timeout;
                    last = format!("{addr}: no answer within {}s", limit.as_secs_f32());
                }
            }
            if began.elapsed() >= self.shared.config.connect_timeout {
                // It may be frozen, so the next calls ask it last, even if nobody answers this one.
                let next = (index + 1) % all.len();
                let preferred = &self.shared.preferred;
                let _ =
                    preferred.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
            }
        }
        Err(RoundFailure::NobodyAnswered {
            last,
            late,
            unavailable,
        })
    }
}

impl fmt::Debug for ControlClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.addrs()).finish()
    }
}

/// The reason for which no coordinator carried out a call.
enum RoundFailure {
    /// A coordinator answered with an error.
    Answered(NetError),
    /// No coordinator answered.
    NobodyAnswered {
        /// The failure at the last one.
        last: String,
        /// The addresses at which the call took too long, or was answered with a request to retry.
        late: Vec<String>,
        /// A coordinator that has answered that it cannot serve the call now, and its reason.
        unavailable: Option<(String, String)>,
    },
}

impl RoundFailure {
    /// Reports whether repeating the call is useless.
    const fn is_final(&self) -> bool {
        matches!(self, Self::Answered(_))
    }

    /// Returns the error of a call that was repeated for the time `after`.
    fn into_error(self, client: &ControlClient, doing: &'static str, after: Duration) -> NetError {
        match self {
            Self::Answered(error) => error,
            Self::NobodyAnswered {
                unavailable: Some((addr, message)),
                ..
            } if client.election_wait.is_some() => NetError::Control {
                doing,
                addr,
                kind: ErrorKind::Unavailable,
                message,
            },
            Self::NobodyAnswered { last, .. } => NetError::NoCoordinator {
                doing,
                tried: client.addrs().join(", "),
                after,
                last,
            },
        }
    }
}

impl Stubs {
    /// Returns clients for all `addrs`. They connect when they are first used.
    fn new(
        addrs: Arc<Vec<String>>,
        config: &ControlConfig,
        access: &ControlAccess,
    ) -> Result<Self, NetError> {
        let stub = |addr: &String| {
            let (channel, bearer) = access.channel(addr, config)?;
            Ok((addr.clone(), InterceptedService::new(channel, bearer)))
        };
        let all = addrs.iter().map(stub).collect::<Result<_, NetError>>()?;
        Ok(Self { addrs, all })
    }
}
