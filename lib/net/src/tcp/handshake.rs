//! The TLS handshake of a TCP connection.
//!
//! rustls gets one record at a time, so that it never has bytes that follow the handshake. Then it hands out its keys.

use std::io;
use std::sync::Arc;

use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;

use super::TcpMode;
use super::connection::TcpConnection;
use super::records::{HEADER_LEN, RecordKey, RecordReader, RecordSealer, body_len};
use super::socket::SocketWriter;
use crate::tls::{PeerIdentity, chain_hash, identity_in_chain};

/// Completes the handshake with the node `name`.
///
/// # Errors
/// Fails if the node refuses the client, as far as it says so now. Otherwise the first request fails.
pub(crate) async fn connect(
    mut socket: TcpStream,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
) -> io::Result<TcpConnection> {
    let mut tls = ClientConnection::new(config, name).map_err(invalid)?.into();
    shake_hands(&mut tls, &mut socket).await?;
    let mode = TcpMode::of(tls.alpn_protocol());
    let (mut reader, writer) = encrypted_halves(tls, socket)?;
    if mode != TcpMode::Encrypted {
        reader.accept_raw();
    }
    Ok(TcpConnection::new(reader, writer, mode))
}

/// Completes the handshake with a client. Returns the connection, the identity in the client's certificate, and
/// the hash of that certificate.
///
/// # Errors
/// Fails if the client is gone, or its certificate is not accepted.
pub(crate) async fn accept(
    mut socket: TcpStream,
    config: Arc<ServerConfig>,
) -> io::Result<(TcpConnection, PeerIdentity, u64)> {
    let mut tls = ServerConnection::new(config).map_err(invalid)?.into();
    shake_hands(&mut tls, &mut socket).await?;
    let caller = identity_in_chain(tls.peer_certificates()).map_err(invalid)?;
    let hash = chain_hash(tls.peer_certificates());
    let mode = TcpMode::of(tls.alpn_protocol());
    let (reader, writer) = encrypted_halves(tls, socket)?;
    Ok((TcpConnection::new(reader, writer, mode), caller, hash))
}

/// Passes records between `tls` and `socket` until the handshake is complete.
async fn shake_hands(tls: &mut Connection, socket: &mut TcpStream) -> io::Result<()> {
    send_pending(tls, socket).await?;
    while tls.is_handshaking() {
        let mut header = [0; HEADER_LEN];
        socket.read_exact(&mut header).await?;
        let mut record = header.to_vec();
        record.resize(HEADER_LEN + body_len(header)?, 0);
        socket.read_exact(&mut record[HEADER_LEN..]).await?;
        let mut unread = &record[..];
        while !unread.is_empty() && tls.read_tls(&mut unread)? > 0 {}
        let processed = tls.process_new_packets();
        // After a failure this is the alert that tells the reason.
        let sent = send_pending(tls, socket).await;
        processed.map_err(invalid).and(sent)?;
    }
    Ok(())
}

/// Sends the records that `tls` has made.
async fn send_pending(tls: &mut Connection, socket: &mut TcpStream) -> io::Result<()> {
    let mut records = Vec::new();
    while tls.wants_write() {
        tls.write_tls(&mut records)?;
    }
    socket.write_all(&records).await
}

/// Returns the two directions of `socket`, with the keys of `tls`.
fn encrypted_halves(
    tls: Connection,
    socket: TcpStream,
) -> io::Result<(RecordReader<OwnedReadHalf>, SocketWriter)> {
    let secrets = tls.dangerous_extract_secrets().map_err(invalid)?;
    let (reader, writer) = socket.into_split();
    let reader = RecordReader::new(reader, RecordKey::new(secrets.rx)?);
    let sealer = RecordSealer::new(RecordKey::new(secrets.tx)?);
    Ok((reader, SocketWriter::new(writer, sealer)))
}

/// Returns the error for a failed handshake.
fn invalid(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
