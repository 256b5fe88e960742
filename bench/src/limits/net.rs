//! Cases of loopback connections: streams, file descriptors, and plain quinn.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use millpond_process::Size;
use tokio::runtime::Handle;

use super::case_group::{BYTES, LimitBench, LimitCase};
use super::quinn::{QuinnLimit, SET};
use super::streams::{StreamLimit, StreamTransport};
use crate::measure::Sample;
use crate::record::{Figure, FigureProof};

const REQUESTS: Figure = Figure::Ops("requests/s");

/// Streams and descriptors. Names consist of transport, bytes per request, and requests in flight.
pub(super) const STREAMS: &[LimitCase] = &[
    ("tcp/4k-1", REQUESTS),
    ("tcp/128k-4", BYTES),
    ("tcp/1m-1", BYTES),
    ("tcp/1m-4", BYTES),
    ("sendfile/1m-1", BYTES),
    ("sendfile/1m-4", BYTES),
    ("unix/1m-1", BYTES),
    ("unix/1m-4", BYTES),
    ("unix-fd/4k-1", REQUESTS),
    ("unix-fd/1m-1", BYTES),
    ("unix-fd/1m-4", BYTES),
];
/// Plain quinn. Names consist of bytes per request and requests in flight.
pub(super) const QUINN: &[LimitCase] = &[
    ("quinn/4k-1", REQUESTS),
    ("quinn/4k-4", REQUESTS),
    ("quinn/4k-16", REQUESTS),
    ("quinn/128k-1", BYTES),
    ("quinn/128k-4", BYTES),
    ("quinn/128k-16", BYTES),
    ("quinn/1m-1", BYTES),
    ("quinn/1m-4", BYTES),
    ("quinn/1m-16", BYTES),
];

/// A server that sends blocks over TCP and Unix sockets.
pub(super) struct StreamBench(StreamLimit);

impl StreamBench {
    /// Starts the server with its files in `dir`, and verifies all bytes over each transport.
    pub(super) fn new(dir: &Path, seed: u64) -> Result<Self> {
        let limit = StreamLimit::start(dir, seed)?;
        for transport in [
            StreamTransport::Tcp,
            StreamTransport::Sendfile,
            StreamTransport::Unix,
            StreamTransport::Descriptor,
        ] {
            limit
                .verify(transport)
                .with_context(|| format!("{transport:?}"))?;
        }
        Ok(Self(limit))
    }
}

impl LimitBench for StreamBench {
    fn measure(&self, case: &str, duration: Duration) -> Result<Sample> {
        let (transport, shape) = case.split_once('/').context("no transport")?;
        let transport = match transport {
            "tcp" => StreamTransport::Tcp,
            "sendfile" => StreamTransport::Sendfile,
            "unix" => StreamTransport::Unix,
            _ => StreamTransport::Descriptor,
        };
        let (request, in_flight) = parse_requests(shape)?;
        self.0.run(transport, request, in_flight as u64, duration)
    }

    fn proof(&self) -> FigureProof {
        FigureProof::verified(SET)
    }
}

/// A server that sends blocks over plain quinn.
pub(super) struct QuinnBench(QuinnLimit);

impl QuinnBench {
    /// Starts the server, and verifies all bytes.
    pub(super) fn new(runtime: &Handle, seed: u64) -> Result<Self> {
        Ok(Self(QuinnLimit::start(runtime, seed)?))
    }
}

impl LimitBench for QuinnBench {
    fn measure(&self, case: &str, duration: Duration) -> Result<Sample> {
        let shape = case.strip_prefix("quinn/").context("not of quinn")?;
        let (request, in_flight) = parse_requests(shape)?;
        self.0.run(request, in_flight, duration)
    }

    fn proof(&self) -> FigureProof {
        FigureProof::verified(SET)
    }
}

/// Parses bytes per request and requests in flight from a name like `128k-4`.
fn parse_requests(shape: &str) -> Result<(u32, usize)> {
    let (size, in_flight) = shape.split_once('-').context("no such shape")?;
    let size: Size = format!("{size}iB").parse()?;
    Ok((size.bytes().try_into()?, in_flight.parse()?))
}
