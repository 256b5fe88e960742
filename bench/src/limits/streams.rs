//! Measures blocks over TCP, `sendfile` and Unix sockets, as bytes or as file descriptors: the cost of moving them
//! without packets and encryption. Client and server use blocking threads, with one connection for each request in
//! flight.

mod server;
mod wire;

use std::fs::File;
use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::child::{self, ChildRole, LimitChild};
use super::quinn;
use crate::measure::Sample;
use crate::workload::content::SeededContent;
use crate::workload::workers::{self, WorkerStep};

pub(super) use server::serve;
use wire::StreamConnection;
pub use wire::StreamTransport;

/// Number of bytes that the server holds, in memory and in a file.
pub const SET: u64 = quinn::SET;

/// A child process that sends blocks over all transports, and its addresses.
#[derive(Debug)]
pub struct StreamLimit {
    child: LimitChild,
    tcp: SocketAddr,
    socket: PathBuf,
    content: SeededContent,
}

impl StreamLimit {
    /// Starts a child process that sends blocks to clients in this process, over each [`StreamTransport`], and waits
    /// until it is ready. `dir` receives its file and its socket. `seed` determines the bytes.
    ///
    /// # Errors
    /// If the child does not start.
    pub fn start(dir: &Path, seed: u64) -> Result<Self> {
        let content = SeededContent::new(seed, SET);
        let (file, socket) = (dir.join("set"), dir.join("socket"));
        content.write(&file, SET)?;
        let serving = StreamChildConfig {
            file: child::path_text(&file)?,
            socket: child::path_text(&socket)?,
            seed,
        };
        let child =
            LimitChild::start(&ChildRole::Streams(serving)).context("cannot start the server")?;
        Ok(Self {
            tcp: (Ipv4Addr::LOCALHOST, child.ready_field("port")?.parse()?).into(),
            child,
            socket,
            content,
        })
    }

    /// Measures requests of `request` bytes over `transport` for `duration`, of which `in_flight` are in flight at any
    /// moment. The sample includes the CPU time of both ends.
    ///
    /// # Errors
    /// If a connection fails, or `request` is 0 or larger than [`SET`].
    pub fn run(
        &self,
        transport: StreamTransport,
        request: u32,
        in_flight: u64,
        duration: Duration,
    ) -> Result<Sample> {
        let len = u64::from(request);
        ensure!(
            (1..=SET).contains(&len),
            "a request of {request} bytes is not in 1..={SET}"
        );
        let places = SET / len;
        let mut steps: Vec<WorkerStep<'static>> = Vec::new();
        for job in 0..in_flight {
            let mut receiver = StreamReceiver::connect(self, transport)?;
            // Not zeros: the kernel provides zeroed memory only when it is first used, which would be measured, too.
            let mut buffer = vec![1; request as usize];
            // Each connection begins at another offset, like the requests of one reader.
            let mut number = places * job / in_flight;
            steps.push(Box::new(move || {
                receiver.receive(number % places * len, &mut buffer)?;
                number += 1;
                Ok(Some(len))
            }));
        }
        workers::run_threads(steps, Some(duration), &[self.child.pid()])?.without_errors()
    }

    /// Reads and verifies all bytes over `transport`. Returns their number.
    ///
    /// # Errors
    /// If a byte is wrong.
    pub fn verify(&self, transport: StreamTransport) -> Result<u64> {
        let mut receiver = StreamReceiver::connect(self, transport)?;
        let mut buffer = vec![0; 1 << 20];
        for offset in (0..SET).step_by(buffer.len()) {
            receiver.receive(offset, &mut buffer)?;
            let wrong = self.content.mismatches(offset, &buffer);
            ensure!(wrong == 0, "{wrong} received bytes are wrong");
        }
        Ok(SET)
    }
}

/// The client end of a connection.
struct StreamReceiver {
    connection: StreamConnection,
    transport: StreamTransport,
}

impl StreamReceiver {
    /// Connects to the server.
    fn connect(limit: &StreamLimit, transport: StreamTransport) -> Result<Self> {
        let connection = match transport {
            StreamTransport::Tcp | StreamTransport::Sendfile => {
                let stream = TcpStream::connect(limit.tcp)?;
                // Nagle's algorithm would delay the small requests.
                stream.set_nodelay(true)?;
                StreamConnection::Tcp(stream)
            }
            StreamTransport::Unix | StreamTransport::Descriptor => {
                StreamConnection::Unix(UnixStream::connect(&limit.socket)?)
            }
        };
        Ok(Self {
            connection,
            transport,
        })
    }

    /// Requests the bytes from `offset` on, and fills `into` with them.
    fn receive(&mut self, offset: u64, into: &mut [u8]) -> Result<()> {
        let len = into.len() as u64;
        self.connection.send_request(self.transport, offset, len)?;
        if self.transport == StreamTransport::Descriptor {
            let file: File = self.connection.receive_descriptor()?.into();
            file.read_exact_at(into, offset)?;
        } else {
            self.connection.read_exact(into)?;
        }
        Ok(())
    }
}

/// Files and seed of the server in a child process.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct StreamChildConfig {
    file: String,
    socket: String,
    seed: u64,
}
