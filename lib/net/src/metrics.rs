//! Metrics of the block client and the block server.

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use millpond_proto::ErrorKind;
use millpond_proto::wire::frame::NodeOp;

use crate::NetError;

/// The process that the metrics belong to. It is part of their names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Component {
    /// A cache node.
    Node,
    /// A client.
    Client,
}

impl Component {
    /// Returns the part of metric names that stands for the process.
    const fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Client => "client",
        }
    }
}

/// Metrics of a [`BlockClient`](crate::block_client::BlockClient).
#[derive(Debug, Default)]
pub struct BlockClientMetrics {
    /// Requests sent to peers, by operation and outcome.
    pub requests: Family<BlockRequestLabels, Counter>,
    /// Open connections to peers.
    pub connections: Gauge,
    /// Attempts to connect, by outcome.
    pub connects: Family<OutcomeLabels, Counter>,
    /// Bytes of block data received.
    pub received_bytes: Counter,
    /// Bytes of block data sent to peers that accepted them.
    pub sent_bytes: Counter,
    /// Page pieces that did not match their checksum.
    pub corrupt_pages: Counter,
    /// Number of times that a peer was paused after a failure.
    pub breaker_opens: Counter,
    /// Bytes of block data received, by transport.
    // Not a label of `received_bytes`: the same name with and without a label would count every byte twice.
    pub read_bytes: Family<TransportLabels, Counter>,
    /// Failures of Unix sockets, after which the network was used instead.
    pub local_failures: Family<LocalFailureLabels, Counter>,
    /// Open descriptors of block files.
    pub descriptors: Gauge,
}

impl BlockClientMetrics {
    /// Creates the metrics and registers them as `millpond_<component>_peer_…`.
    pub fn new(registry: &mut Registry, component: Component) -> Self {
        let m = Self::default();
        let name = |noun: &str| format!("millpond_{}_peer_{noun}", component.name());
        registry.register(
            name("requests"),
            "Requests sent to peers",
            m.requests.clone(),
        );
        registry.register(
            name("connections"),
            "Open connections to peers",
            m.connections.clone(),
        );
        registry.register(name("connects"), "Connection attempts", m.connects.clone());
        registry.register(
            name("received_bytes"),
            "Bytes of block data received from peers",
            m.received_bytes.clone(),
        );
        registry.register(
            name("sent_bytes"),
            "Bytes of block data sent to peers that accepted them",
            m.sent_bytes.clone(),
        );
        registry.register(
            name("corrupt_pages"),
            "Page pieces received that did not match their checksum",
            m.corrupt_pages.clone(),
        );
        registry.register(
            name("breaker_opens"),
            "Number of times that a peer was paused after a failure",
            m.breaker_opens.clone(),
        );
        registry.register(
            name("read_bytes"),
            "Bytes of block data received from peers, by transport",
            m.read_bytes.clone(),
        );
        registry.register(
            name("local_failures"),
            "Failures on sockets of nodes on this host, after which the network was used",
            m.local_failures.clone(),
        );
        registry.register(
            name("descriptors"),
            "Open descriptors of block files of nodes on this host",
            m.descriptors.clone(),
        );
        m
    }

    /// Counts a request to a peer that has ended.
    pub(crate) fn request_ended(&self, op: NodeOp, outcome: CallOutcome) {
        self.requests
            .get_or_create(&BlockRequestLabels {
                op: op.into(),
                outcome,
            })
            .inc();
    }

    /// Counts bytes of block data that arrived from a peer.
    pub(crate) fn received(&self, transport: DataTransport, bytes: u64) {
        self.received_bytes.inc_by(bytes);
        self.read_bytes
            .get_or_create(&TransportLabels { transport })
            .inc_by(bytes);
    }

    /// Counts a failure on the Unix socket of a node.
    pub(crate) fn local_failed(&self, reason: LocalFailure) {
        self.local_failures
            .get_or_create(&LocalFailureLabels { reason })
            .inc();
    }

    /// Counts an attempt to connect to a peer.
    pub(crate) fn connect_ended(&self, succeeded: bool) {
        let outcome = match succeeded {
            true => CallOutcome::Ok,
            false => CallOutcome::Failed(ErrorKind::Unavailable),
        };
        self.connects
            .get_or_create(&OutcomeLabels { outcome })
            .inc();
    }
}

/// Metrics of a [`BlockServer`](crate::block_server::BlockServer).
#[derive(Debug, Default)]
pub struct BlockServerMetrics {
    /// Answered requests, by operation and outcome.
    pub requests: Family<BlockRequestLabels, Counter>,
    /// Open connections.
    pub connections: Gauge,
    /// Requests that are being served.
    pub in_flight: Gauge,
    /// Bytes of responses that are held until the peer acknowledges them.
    pub in_flight_bytes: Gauge,
    /// Requests and connections that were refused before they were served.
    pub rejected: Family<RejectLabels, Counter>,
    /// Bytes of block data passed to the network.
    pub sent_bytes: Counter,
    /// Bytes of blocks received from callers.
    pub received_bytes: Counter,
    /// Open connections to the Unix socket.
    pub local_connections: Gauge,
    /// Answers on the Unix socket, by kind of data.
    pub local_answers: Family<LocalAnswerLabels, Counter>,
}

impl BlockServerMetrics {
    /// Creates the metrics and registers them as `millpond_node_…`.
    pub fn new(registry: &mut Registry) -> Self {
        let m = Self::default();
        registry.register(
            "millpond_node_served_requests",
            "Block requests answered",
            m.requests.clone(),
        );
        registry.register(
            "millpond_node_served_connections",
            "Open connections from clients and peers",
            m.connections.clone(),
        );
        registry.register(
            "millpond_node_served_requests_in_flight",
            "Block requests being served",
            m.in_flight.clone(),
        );
        registry.register(
            "millpond_node_served_in_flight_bytes",
            "Response bytes held until acknowledged",
            m.in_flight_bytes.clone(),
        );
        registry.register(
            "millpond_node_rejected_requests",
            "Requests and connections refused before they were served",
            m.rejected.clone(),
        );
        registry.register(
            "millpond_node_sent_bytes",
            "Bytes of block data passed to the network",
            m.sent_bytes.clone(),
        );
        registry.register(
            "millpond_node_received_bytes",
            "Bytes of blocks received from callers",
            m.received_bytes.clone(),
        );
        registry.register(
            "millpond_node_local_connections",
            "Open connections of clients on this host to the Unix socket",
            m.local_connections.clone(),
        );
        registry.register(
            "millpond_node_local_answers",
            "Answers on the Unix socket, by kind of data",
            m.local_answers.clone(),
        );
        m
    }

    /// Counts a request of a caller that has ended.
    pub(crate) fn request_ended(&self, op: NodeOp, outcome: CallOutcome) {
        self.requests
            .get_or_create(&BlockRequestLabels {
                op: op.into(),
                outcome,
            })
            .inc();
    }

    /// Counts an answer on the Unix socket.
    pub(crate) fn local_answered(&self, answer: LocalAnswer) {
        self.local_answers
            .get_or_create(&LocalAnswerLabels { answer })
            .inc();
    }

    /// Counts a request or connection that was refused before it was served.
    pub(crate) fn count_rejected(&self, reason: RejectReason) {
        self.rejected.get_or_create(&RejectLabels { reason }).inc();
    }
}

/// Labels of a counter of requests.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct BlockRequestLabels {
    /// The operation.
    pub op: OpLabel,
    /// The outcome of the request.
    pub outcome: CallOutcome,
}

/// Labels of a counter with an outcome alone.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct OutcomeLabels {
    /// The outcome.
    pub outcome: CallOutcome,
}

/// Labels of the counter of refused requests.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct RejectLabels {
    /// The reason.
    pub reason: RejectReason,
}

/// Labels of a counter of received bytes.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct TransportLabels {
    /// The transport that carried the bytes.
    pub transport: DataTransport,
}

/// Labels of the counter of failures on Unix sockets.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct LocalFailureLabels {
    /// The failure.
    pub reason: LocalFailure,
}

/// Labels of the counter of answers on the Unix socket.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct LocalAnswerLabels {
    /// The kind of data.
    pub answer: LocalAnswer,
}

/// Defines an enum whose values encode as the given label values.
macro_rules! label_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$value_doc:meta])* $value:ident = $word:literal),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
        pub enum $name {
            $($(#[$value_doc])* $value),*
        }

        impl EncodeLabelValue for $name {
            fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
                let word: &str = match self {
                    $(Self::$value => $word),*
                };
                EncodeLabelValue::encode(&word, encoder)
            }
        }
    };
}

label_enum! {
    /// The reason for which a request or connection was refused.
    RejectReason {
        /// The request could not be decoded, or did not arrive in time.
        Malformed = "malformed",
        /// The limit of requests or bytes in flight was reached.
        Busy = "busy",
        /// The limit of connections was reached.
        Connections = "connections",
        /// The handshake failed, the certificate gives no role, or the request needs an encrypted connection.
        Denied = "denied",
    }
}

label_enum! {
    /// The path on which data arrive from a node.
    DataTransport {
        /// A QUIC connection.
        Quic = "quic",
        /// A TCP connection with encryption.
        Tcp = "tcp",
        /// A TCP connection without encryption.
        TcpClear = "tcp_clear",
        /// The Unix socket of a node on this host.
        Socket = "socket",
        /// A descriptor of a block file of a node on this host.
        Descriptor = "descriptor",
    }
}

label_enum! {
    /// A failure on the Unix socket of a node on this host.
    LocalFailure {
        /// The connection was refused, or the process that listens is not the node.
        Connect = "connect",
        /// The connection broke, or a message could not be decoded.
        Lost = "lost",
        /// The node did not answer in time.
        Timeout = "timeout",
        /// A page in a block file does not match its checksum.
        Corrupt = "corrupt",
        /// A block file cannot be read.
        Io = "io",
    }
}

label_enum! {
    /// The kind of data in an answer on the Unix socket.
    LocalAnswer {
        /// A descriptor of the block's file.
        Descriptor = "descriptor",
        /// The bytes themselves.
        Bytes = "bytes",
        /// No data: the client asks over the network.
        Elsewhere = "elsewhere",
    }
}

label_enum! {
    /// The operation of a request; see [`NodeOp`].
    OpLabel {
        /// A read that fetches missing blocks.
        Read = "read",
        /// A read of cached data only.
        Peek = "peek",
        /// A question whether a block is cached.
        Probe = "probe",
        /// The node's counters.
        Stats = "stats",
        /// Attributes of a path.
        Stat = "stat",
        /// A page of a directory listing.
        List = "list",
        /// A report of changed paths.
        Forget = "forget",
        /// A wait for changed paths.
        Watch = "watch",
        /// A question for the Unix socket.
        Local = "local",
        /// The transfer of a block.
        Put = "put",
        /// A call of a store on behalf of a client.
        Store = "store",
        /// A call that inspects or changes the cache.
        Manage = "manage",
        /// A read of several small files.
        Batch = "batch",
    }
}

impl From<NodeOp> for OpLabel {
    fn from(op: NodeOp) -> Self {
        match op {
            NodeOp::Read => Self::Read,
            NodeOp::Peek => Self::Peek,
            NodeOp::Probe => Self::Probe,
            NodeOp::Stats => Self::Stats,
            NodeOp::Stat => Self::Stat,
            NodeOp::List => Self::List,
            NodeOp::Forget => Self::Forget,
            NodeOp::Watch => Self::Watch,
            NodeOp::Local => Self::Local,
            NodeOp::Put => Self::Put,
            NodeOp::Store => Self::Store,
            NodeOp::Manage => Self::Manage,
            NodeOp::Batch => Self::Batch,
        }
    }
}

/// The result of a request or connection attempt: `ok`, or the kind of its error.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum CallOutcome {
    /// It succeeded.
    Ok,
    /// It failed with an error of this kind.
    Failed(ErrorKind),
}

impl CallOutcome {
    /// Returns the outcome of a request with this result.
    pub(crate) fn of<T>(result: &Result<T, NetError>) -> Self {
        match result {
            Ok(_) => Self::Ok,
            Err(error) => Self::Failed(error.kind()),
        }
    }
}

impl From<ErrorKind> for CallOutcome {
    fn from(kind: ErrorKind) -> Self {
        Self::Failed(kind)
    }
}

impl EncodeLabelValue for CallOutcome {
    fn encode(&self, encoder: &mut LabelValueEncoder<'_>) -> Result<(), std::fmt::Error> {
        let label = match self {
            Self::Ok => "ok",
            Self::Failed(kind) => kind.label(),
        };
        EncodeLabelValue::encode(&label, encoder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_named_after_the_process_and_have_labels() {
        let mut registry = Registry::default();
        let client = BlockClientMetrics::new(&mut registry, Component::Client);
        let server = BlockServerMetrics::new(&mut registry);
        client.request_ended(NodeOp::Read, ErrorKind::NotFound.into());
        client.connect_ended(true);
        server.request_ended(NodeOp::Peek, CallOutcome::Ok);
        server.count_rejected(RejectReason::Busy);
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        for line in [
            "millpond_client_peer_requests_total{op=\"read\",outcome=\"not_found\"} 1",
            "millpond_client_peer_connects_total{outcome=\"ok\"} 1",
            "millpond_client_peer_received_bytes_total 0",
            "millpond_client_peer_connections 0",
            "millpond_node_served_requests_total{op=\"peek\",outcome=\"ok\"} 1",
            "millpond_node_rejected_requests_total{reason=\"busy\"} 1",
            "millpond_node_served_in_flight_bytes 0",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is not in\n{text}");
        }
    }
}
