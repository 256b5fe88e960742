//! Metrics of the block client and the block server.

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue, LabelValueEncoder};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use millpond_proto::ErrorKind;
use millpond_proto::wire::frame::NodeOp;

use crate::NetError;

millpond_proto::named_enum! {
    /// The process that the metrics belong to. It is part of their names.
    pub enum Component {
        /// A cache node.
        Node = "node",
        /// A client.
        Client = "client",
    }
}

millpond_proto::metrics! {
    /// Metrics of a [`BlockClient`](crate::block_client::BlockClient).
    #[derive(Default)]
    pub struct BlockClientMetrics {
        /// Requests sent to peers
        pub requests: Family<BlockRequestLabels, Counter> = "requests",
        /// Open connections to peers
        pub connections: Gauge = "connections",
        /// Connection attempts
        pub connects: Family<Label<CallOutcome>, Counter> = "connects",
        /// Bytes of block data received from peers
        pub received_bytes: Counter = "received_bytes",
        /// Bytes of block data sent to peers that accepted them
        pub sent_bytes: Counter = "sent_bytes",
        /// Page pieces received that did not match their checksum
        pub corrupt_pages: Counter = "corrupt_pages",
        /// Number of times that a peer was paused after a failure
        pub breaker_opens: Counter = "breaker_opens",
        /// Bytes of block data received from peers, by transport
        // Not a label of `received_bytes`: the same name with and without a label would count every byte twice.
        pub read_bytes: Family<Label<DataTransport>, Counter> = "read_bytes",
        /// Failures on sockets of nodes on this host, after which the network was used
        pub local_failures: Family<Label<LocalFailure>, Counter> = "local_failures",
        /// Open descriptors of block files of nodes on this host
        pub descriptors: Gauge = "descriptors",
    }
}

impl BlockClientMetrics {
    /// Creates the metrics and registers them as `millpond_<component>_peer_…`.
    pub fn new(registry: &mut Registry, component: Component) -> Self {
        let prefix = format!("millpond_{}_peer", component.name());
        Self::register(registry.sub_registry_with_prefix(prefix))
    }

    /// Counts a request to a peer that has ended.
    pub(crate) fn request_ended(&self, op: NodeOp, outcome: CallOutcome) {
        self.requests
            .get_or_create(&BlockRequestLabels {
                op: op_name(op),
                outcome,
            })
            .inc();
    }

    /// Counts bytes of block data that arrived from a peer.
    pub(crate) fn received(&self, transport: DataTransport, bytes: u64) {
        self.received_bytes.inc_by(bytes);
        self.read_bytes
            .get_or_create(&[("transport", transport)])
            .inc_by(bytes);
    }

    /// Returns the bytes that came from nodes on this host, and so took no transport of the network.
    pub(crate) fn bytes_from_own_host(&self) -> u64 {
        let bytes = |transport| Some(self.read_bytes.get(&[("transport", transport)])?.get());
        let own = [DataTransport::Socket, DataTransport::Descriptor];
        own.into_iter().filter_map(bytes).sum()
    }

    /// Counts a failure on the Unix socket of a node.
    pub(crate) fn local_failed(&self, reason: LocalFailure) {
        self.local_failures
            .get_or_create(&[("reason", reason)])
            .inc();
    }

    /// Counts an attempt to connect to a peer.
    pub(crate) fn connect_ended(&self, succeeded: bool) {
        let outcome = match succeeded {
            true => CallOutcome::Ok,
            false => CallOutcome::Failed(ErrorKind::Unavailable),
        };
        self.connects.get_or_create(&[("outcome", outcome)]).inc();
    }
}

millpond_proto::metrics! {
    /// Metrics of a [`BlockServer`](crate::block_server::BlockServer).
    #[derive(Default)]
    pub struct BlockServerMetrics {
        /// Block requests answered
        pub requests: Family<BlockRequestLabels, Counter> = "served_requests",
        /// Open connections from clients and peers
        pub connections: Gauge = "served_connections",
        /// Block requests being served
        pub in_flight: Gauge = "served_requests_in_flight",
        /// Response bytes held until acknowledged
        pub in_flight_bytes: Gauge = "served_in_flight_bytes",
        /// Requests and connections refused before they were served
        pub rejected: Family<Label<RejectReason>, Counter> = "rejected_requests",
        /// Bytes of block data passed to the network
        pub sent_bytes: Counter = "sent_bytes",
        /// Bytes of blocks received from callers
        pub received_bytes: Counter = "received_bytes",
        /// Open connections of clients on this host to the Unix socket
        pub local_connections: Gauge = "local_connections",
        /// Answers on the Unix socket, by kind of data
        pub local_answers: Family<Label<LocalAnswer>, Counter> = "local_answers",
    }
}

impl BlockServerMetrics {
    /// Creates the metrics and registers them as `millpond_node_…`.
    pub fn new(registry: &mut Registry) -> Self {
        Self::register(registry.sub_registry_with_prefix("millpond_node"))
    }

    /// Counts a request of a caller that has ended.
    pub(crate) fn request_ended(&self, op: NodeOp, outcome: CallOutcome) {
        self.requests
            .get_or_create(&BlockRequestLabels {
                op: op_name(op),
                outcome,
            })
            .inc();
    }

    /// Counts an answer on the Unix socket.
    pub(crate) fn local_answered(&self, answer: LocalAnswer) {
        self.local_answers
            .get_or_create(&[("answer", answer)])
            .inc();
    }

    /// Counts a request or connection that was refused before it was served.
    pub(crate) fn count_rejected(&self, reason: RejectReason) {
        self.rejected.get_or_create(&[("reason", reason)]).inc();
    }
}

/// The only label of a counter: its name and its value.
pub type Label<T> = [(&'static str, T); 1];

/// Labels of a counter of requests.
#[derive(Debug, Clone, PartialEq, Eq, Hash, EncodeLabelSet)]
pub struct BlockRequestLabels {
    /// Name of the operation.
    pub op: &'static str,
    /// The outcome of the request.
    pub outcome: CallOutcome,
}

millpond_proto::label_enum! {
    /// The reason for which a request or connection was refused.
    pub enum RejectReason {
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

millpond_proto::label_enum! {
    /// The path on which data arrive from a node.
    pub enum DataTransport {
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

millpond_proto::label_enum! {
    /// A failure on the Unix socket of a node on this host.
    pub enum LocalFailure {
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

millpond_proto::label_enum! {
    /// The kind of data in an answer on the Unix socket.
    pub enum LocalAnswer {
        /// A descriptor of the block's file.
        Descriptor = "descriptor",
        /// The bytes themselves.
        Bytes = "bytes",
        /// No data: the client asks over the network.
        Elsewhere = "elsewhere",
    }
}

/// Returns the name of an operation in labels. Queries select by it, so it must not change.
const fn op_name(op: NodeOp) -> &'static str {
    match op {
        NodeOp::Read => "read",
        NodeOp::Peek => "peek",
        NodeOp::Probe => "probe",
        NodeOp::Stats => "stats",
        NodeOp::Stat => "stat",
        NodeOp::List => "list",
        NodeOp::Forget => "forget",
        NodeOp::Watch => "watch",
        NodeOp::Local => "local",
        NodeOp::Put => "put",
        NodeOp::Store => "store",
        NodeOp::Manage => "manage",
        NodeOp::Batch => "batch",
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
            Self::Failed(kind) => kind.name(),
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
