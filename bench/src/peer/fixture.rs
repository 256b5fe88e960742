//! A node that has a file, and all ways to read the same bytes with and without it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use millpond_client::ClientConfig;
use millpond_net::block_client::Transport;
use millpond_net::tcp::Encryption;
use millpond_process::Size;
use millpond_proto::wire::frame::Tier;

use super::node::{NodeReader, SET};
use crate::cluster::{Cluster, ClusterSpec, log_tail};
use crate::limits::streams::StreamTransport;
use crate::limits::{QuinnLimit, StreamLimit};
use crate::measure::Sample;
use crate::scenario::Context;
use crate::workload::{
    DataSource, FileInfo, ReadPattern, ReadShape, ReadWorkload, RunLength, SeededFiles,
};

/// A way to read blocks. Those that fill the node's disk come first, because they fill its memory as well.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Way {
    /// From the node's disk, through its Unix socket.
    Socket,
    /// From the node's disk, over TCP without encryption.
    ClearTcp,
    /// From the node's memory.
    Tcp,
    /// From the node's memory.
    Quic,
    /// The same with a tenth of the requests in flight. Shows what a tenfold load costs.
    QuicTenth,
    PlainQuinn,
    PlainSendfile,
    /// From the node's files, without the node.
    BlockFiles,
}

impl Way {
    /// Returns the description that rows have for the reads as a limit.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Socket | Self::ClearTcp | Self::Tcp => "the same node",
            Self::Quic => "the same over QUIC",
            Self::QuicTenth => "the same with a tenth of the requests in flight",
            Self::PlainQuinn => "plain quinn, same settings, same requests in flight",
            Self::PlainSendfile => "plain sendfile, same requests in flight",
            Self::BlockFiles => "reading the block's file",
        }
    }

    /// Returns the settings of a client that reads this way, and the tier that must answer it. Returns `None` if the
    /// way needs no client of its own.
    fn client(self) -> Option<(ClientConfig, Tier)> {
        let (transport, encryption, tier) = match self {
            Self::Socket => return Some((ClientConfig::default(), Tier::Disk)),
            Self::ClearTcp => (Transport::Tcp, Encryption::Off, Tier::Disk),
            Self::Tcp => (Transport::Tcp, Encryption::On, Tier::Memory),
            Self::Quic => (Transport::Quic, Encryption::On, Tier::Memory),
            _ => return None,
        };
        let config = ClientConfig {
            // A client of the node's socket would not use the network.
            local_socket: false,
            transport,
            encryption,
            ..ClientConfig::default()
        };
        Some((config, tier))
    }
}

/// A node, its readers, and the servers that it is compared with.
pub(super) struct PeerFixture {
    // Order matters: the readers close their connections before the cluster ends.
    readers: BTreeMap<Way, NodeReader>,
    quinn: Option<QuinnLimit>,
    sendfile: Option<StreamLimit>,
    pub(super) cluster: Cluster,
}

impl PeerFixture {
    /// Starts what `ways` need, and reads the whole file into the node.
    pub(super) fn start(context: &Context, ways: BTreeSet<Way>) -> Result<Self> {
        let data = SeededFiles::write(
            &context.new_dir("peer")?,
            FileInfo::single("file", SET),
            context.seed,
        )?;
        let is_clear = ways.contains(&Way::ClearTcp);
        let has_disk = is_clear || ways.contains(&Way::Socket);
        let spec = ClusterSpec {
            one_host: true,
            encryption: if is_clear { "off" } else { "on" }.to_owned(),
            ..ClusterSpec::measured(1, Size::mib(256)).with_disk(Size::gib(has_disk.into()))
        };
        let cluster = Cluster::start_in(context, spec)?;
        cluster.add_ufs("/data", &data.uri(), &BTreeMap::new())?;
        context.step("filling the node");
        let mut readers = BTreeMap::new();
        let log = || log_tail("node-0", &cluster.dir().join("node-0.log"));
        for (way, (config, tier)) in ways.iter().filter_map(|way| Some((*way, way.client()?))) {
            let reader = NodeReader::connect(
                context,
                &cluster,
                "/data/file",
                data.content(0),
                config,
                tier,
            )
            .with_context(log)?;
            readers.insert(way, reader);
        }
        let quinn = || QuinnLimit::start(&context.runtime, context.seed);
        let sendfile = || StreamLimit::start(&context.new_dir("sendfile")?, context.seed);
        Ok(Self {
            readers,
            quinn: ways.contains(&Way::PlainQuinn).then(quinn).transpose()?,
            sendfile: ways
                .contains(&Way::PlainSendfile)
                .then(sendfile)
                .transpose()?,
            cluster,
        })
    }

    /// Returns the connection to the node that reads in this `way`.
    pub(super) fn reader(&self, way: Way) -> Result<&NodeReader> {
        self.readers.get(&way).context("no such reader")
    }

    /// Measures requests of `len` bytes for `duration`, of which `in_flight` are in flight at any moment.
    pub(super) fn run(
        &self,
        way: Way,
        (len, in_flight): (u32, usize),
        duration: Duration,
    ) -> Result<Sample> {
        match (way, &self.quinn, &self.sendfile) {
            (Way::PlainQuinn, Some(quinn), _) => quinn.run(len, in_flight, duration),
            (Way::PlainSendfile, _, Some(plain)) => {
                plain.run(StreamTransport::Sendfile, len, in_flight as u64, duration)
            }
            (Way::QuicTenth, ..) => self.reader(Way::Quic)?.run(len, in_flight / 10, duration),
            (Way::BlockFiles, ..) => {
                let shape = ReadShape::new(ReadPattern::Sequential, len.into(), in_flight);
                self.read_block_files(shape, duration)
            }
            _ => self.reader(way)?.run(len, in_flight, duration),
        }
    }

    fn read_block_files(&self, shape: ReadShape, duration: Duration) -> Result<Sample> {
        let (node, dir) = (
            self.reader(Way::Socket)?,
            DataSource::Dir(self.cluster.node_dir(0)),
        );
        let (prefix, blocks) = (format!("/{}", node.block_file_prefix()), node.blocks());
        let mut files = dir.files()?.to_vec();
        files.retain(|file| file.path.contains(&prefix));
        ensure!(
            files.len() as u64 == blocks,
            "{} files of {blocks} blocks",
            files.len()
        );
        // Checksums follow the bytes of a block.
        files.iter_mut().for_each(|file| file.size = SET / blocks);
        let reads = ReadWorkload::new(&files.into(), shape, 0);
        reads
            .run(&dir, RunLength::Time(duration), &[])?
            .without_errors()
    }
}
