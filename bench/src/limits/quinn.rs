//! Blocks over plain quinn with the transport settings of Millpond. No block protocol can be faster. Each request is a
//! stream: 64 bytes to the server, the bytes of the block back.

mod server;

use std::net::SocketAddr;
use std::time::Duration;

use ::quinn::{Connection, Endpoint, VarInt};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use millpond_net::ca::ClusterCa;
use millpond_net::quic;
use millpond_net::tls::{PeerRole, TlsIdentity};
use millpond_process::{announce_ready, init_crypto};
use millpond_proto::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;

use super::child::{ChildRole, LimitChild};
use crate::measure::Sample;
use crate::workload::content::SeededContent;
use crate::workload::workers::{self, Until};

use server::QuinnServer;

/// Number of bytes that the server holds. Requests cycle through all of them.
pub const SET: u64 = 64 << 20;

/// Length of a request in bytes, equal to a block request of Millpond.
const REQUEST: usize = 64;
/// Node id in the server's certificate.
const NODE: NodeId = NodeId(1);
/// Bytes per request during the verification.
const CHECKED: u64 = 1 << 20;
const CONNECTS: Duration = Duration::from_secs(10);

/// A client and a server of plain quinn, connected.
#[derive(Debug)]
pub struct QuinnLimit {
    runtime: Handle,
    connection: Connection,
    endpoint: Endpoint,
    server: LimitChild,
    verified: u64,
}

impl QuinnLimit {
    /// Starts a server in a child process, connects to it, and verifies all of its bytes. Blocks, so it must not run on a
    /// thread of `runtime`.
    ///
    /// # Errors
    /// If the server does not start, or sends wrong bytes.
    pub fn start(runtime: &Handle, seed: u64) -> Result<Self> {
        init_crypto();
        let ca = ClusterCa::create(&ClusterId([7; 16]))?;
        let identity = ca.issue(PeerRole::Node(NODE))?;
        let content = SeededContent::new(seed, SET);
        let serving = QuinnChildConfig {
            ca: identity.ca_pem,
            cert: identity.cert_pem,
            key: identity.key_pem,
            seed,
        };
        let server =
            LimitChild::start(&ChildRole::Quinn(serving)).context("cannot start the server")?;
        let addr = server.ready_field("listen")?.parse()?;
        let client = ca.issue(PeerRole::Client)?;
        let (endpoint, connection) = runtime.block_on(connect(&client, addr))?;
        // This pass also lets quinn find the largest packet size of the path before anything is timed.
        let verified = runtime.block_on(verify(&connection, &content))?;
        Ok(Self {
            runtime: runtime.clone(),
            connection,
            endpoint,
            server,
            verified,
        })
    }

    /// Measures requests of `request` bytes for `duration`, of which `in_flight` are in flight at any moment. The
    /// sample includes the CPU time of both ends. Blocks, so it must not run on a thread of the runtime.
    ///
    /// # Errors
    /// If the connection fails, or `request` is 0 or larger than [`SET`].
    pub fn run(&self, request: u32, in_flight: usize, duration: Duration) -> Result<Sample> {
        let len = u64::from(request);
        ensure!(
            (1..=SET).contains(&len),
            "a request of {request} bytes is not in 1..={SET}"
        );
        let connection = self.connection.clone();
        let places = SET / len;
        let ask = move |number: u64| {
            let connection = connection.clone();
            async move { receive_range(&connection, number % places * len, len).await }
        };
        workers::run_requests(
            &self.runtime,
            in_flight,
            Until::Time(duration),
            &[self.pid()],
            ask,
        )
    }

    /// Returns the id of the server's process.
    pub fn pid(&self) -> u32 {
        self.server.pid()
    }

    /// Returns the number of bytes that were verified at the start.
    pub const fn verified_bytes(&self) -> u64 {
        self.verified
    }
}

impl Drop for QuinnLimit {
    fn drop(&mut self) {
        let done = VarInt::from_u32(0);
        self.connection.close(done, b"done");
        self.endpoint.close(done, b"done");
    }
}

/// Connects to the server at `addr`, with the certificate of `identity`.
async fn connect(identity: &TlsIdentity, addr: SocketAddr) -> Result<(Endpoint, Connection)> {
    // The function that Millpond itself calls, so that both have the same transport settings.
    let endpoint = quic::client_endpoint(identity)?;
    let connecting = endpoint.connect(addr, &NODE.to_string())?;
    let connection = tokio::time::timeout(CONNECTS, connecting)
        .await
        .context("the server does not answer")??;
    Ok((endpoint, connection))
}

/// Requests `len` bytes at `offset` and drops them. Returns their number, and fails if fewer arrive.
async fn receive_range(connection: &Connection, offset: u64, len: u64) -> Result<u64> {
    let mut received = 0;
    each_chunk(connection, offset, len, |chunk| {
        received += chunk.len() as u64
    })
    .await?;
    ensure!(received == len, "{received} of {len} bytes came");
    Ok(received)
}

/// Requests `len` bytes at `offset`, and passes each chunk that arrives to `take`.
async fn each_chunk(
    connection: &Connection,
    offset: u64,
    len: u64,
    mut take: impl FnMut(Bytes),
) -> Result<()> {
    let (mut send, mut recv) = connection.open_bi().await?;
    let mut request = [0; REQUEST];
    request[..8].copy_from_slice(&offset.to_le_bytes());
    request[8..16].copy_from_slice(&len.to_le_bytes());
    send.write_all(&request).await?;
    send.finish()?;
    // The chunks are taken as quinn has them, so that the limit includes no copy.
    while let Some(chunk) = recv.read_chunk(usize::MAX, true).await? {
        take(chunk.bytes);
    }
    Ok(())
}

/// Reads all bytes and compares them with `content`. Returns their number.
async fn verify(connection: &Connection, content: &SeededContent) -> Result<u64> {
    let mut checked = 0;
    while checked < SET {
        let (mut at, mut wrong) = (checked, 0);
        each_chunk(connection, checked, CHECKED, |chunk| {
            wrong += content.mismatches(at, &chunk);
            at += chunk.len() as u64;
        })
        .await?;
        checked += CHECKED;
        ensure!(
            at == checked && wrong == 0,
            "{wrong} received bytes are wrong"
        );
    }
    Ok(checked)
}

/// Certificate and content of the server in a child process.
#[derive(Serialize, Deserialize)]
pub(super) struct QuinnChildConfig {
    ca: String,
    cert: String,
    key: String,
    seed: u64,
}

impl std::fmt::Debug for QuinnChildConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The private key must not appear in logs.
        f.debug_struct("QuinnChildConfig").finish_non_exhaustive()
    }
}

/// Runs the server in the child process until `stop` completes.
pub(super) async fn serve(serving: QuinnChildConfig, stop: impl Future<Output = ()>) -> Result<()> {
    let identity = TlsIdentity::new(serving.ca, serving.cert, serving.key);
    let set = SeededContent::new(serving.seed, SET).bytes(0, SET as usize);
    let server = QuinnServer::start(&identity, set.into())?;
    announce_ready(&[("listen", server.addr()?.to_string())]);
    stop.await;
    server.stop();
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn wrong_bytes_fail_the_verification() {
        init_crypto();
        let ca = ClusterCa::create(&ClusterId([7; 16])).unwrap();
        let (identity, content) = (
            ca.issue(PeerRole::Node(NODE)).unwrap(),
            SeededContent::new(3, SET),
        );
        let server = QuinnServer::start(&identity, content.bytes(0, SET as usize).into()).unwrap();
        let client = ca.issue(PeerRole::Client).unwrap();
        let (_endpoint, connection) = connect(&client, server.addr().unwrap()).await.unwrap();
        let checked = verify(&connection, &SeededContent::new(4, SET)).await;
        assert!(checked.unwrap_err().to_string().contains("wrong"));
    }
}
