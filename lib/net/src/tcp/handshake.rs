//! The TLS handshake of a TCP connection.
//!
//! rustls gets one record at a time, so that it never has bytes that follow the handshake. Then it hands out its keys.
//!
//! A connection without encryption leaves TLS at a byte that both ends know. Once the node has accepted the client's
//! certificate, it sends one last encrypted byte, and the client sends nothing before it has read that. So neither end
//! takes plain bytes for a record, and a client whose certificate is refused learns the reason.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::TcpMode;
use super::connection::TcpConnection;
use super::records::{HEADER_LEN, RecordKey, RecordReader, RecordSealer, body_len};
use super::socket::{SocketReader, SocketWriter};
use crate::tls::{PeerIdentity, chain_hash, identity_in_chain};

/// The last encrypted byte of a connection that leaves TLS.
const READY: u8 = 1;

/// Completes the handshake with the node `name`.
///
/// # Errors
/// Fails if the node refuses the client, as far as it says so now. On an encrypted connection the first request fails
/// instead.
pub(crate) async fn connect(
    mut socket: TcpStream,
    config: Arc<ClientConfig>,
    name: ServerName<'static>,
) -> io::Result<TcpConnection> {
    let mut tls = ClientConnection::new(config, name).map_err(invalid)?.into();
    shake_hands(&mut tls, &mut socket).await?;
    let mode = TcpMode::of(tls.alpn_protocol());
    let (reader, writer) = encrypted_halves(tls, socket)?;
    match mode {
        TcpMode::Clear => leave_tls_after_node(reader, writer).await,
        TcpMode::Encrypted => Ok(TcpConnection::new(reader, writer, mode)),
    }
}

/// Waits for the node's last encrypted byte, and returns the connection without encryption.
async fn leave_tls_after_node(
    mut reader: SocketReader,
    writer: SocketWriter,
) -> io::Result<TcpConnection> {
    match reader.read_u8().await {
        Ok(READY) => leave_tls(reader, writer),
        Ok(_) => Err(invalid("the node did not leave TLS as expected")),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(io::Error::new(
            error.kind(),
            "the node refused the connection",
        )),
        Err(error) => Err(error),
    }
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
    let (reader, mut writer) = encrypted_halves(tls, socket)?;
    if mode != TcpMode::Clear {
        return Ok((TcpConnection::new(reader, writer, mode), caller, hash));
    }
    writer.send(&mut BytesMut::new(), &[READY], false).await?;
    Ok((leave_tls(reader, writer)?, caller, hash))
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
) -> io::Result<(SocketReader, SocketWriter)> {
    let secrets = tls.dangerous_extract_secrets().map_err(invalid)?;
    let (reader, writer) = socket.into_split();
    let reader = RecordReader::new(reader, RecordKey::new(secrets.rx)?);
    let sealer = RecordSealer::new(RecordKey::new(secrets.tx)?);
    Ok((SocketReader::Tls(reader), SocketWriter::new(writer, sealer)))
}

/// Returns the connection without encryption.
fn leave_tls(reader: SocketReader, writer: SocketWriter) -> io::Result<TcpConnection> {
    let early = || invalid("the peer sent bytes before it left TLS");
    let reader = reader.into_clear().ok_or_else(early)?;
    Ok(TcpConnection::new(
        reader,
        writer.into_clear(),
        TcpMode::Clear,
    ))
}

/// Returns the error for a failed handshake.
fn invalid(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}
