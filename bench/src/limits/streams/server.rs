//! The server of all transports, with a thread for each connection.

use std::fs::File;
use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::AsFd;
use std::os::unix::net::UnixListener;
use std::sync::Arc;

use anyhow::{Context, Result};
use millpond_process::announce_ready;

use super::wire::{StreamConnection, StreamTransport};
use super::{SET, StreamChildConfig};
use crate::workload::content::SeededContent;

/// The served bytes, in memory and in a file.
struct StreamServerData {
    memory: Vec<u8>,
    file: File,
}

/// Runs the server in the child process until `stop` completes. Its threads end with the process.
pub(in crate::limits) async fn serve(
    serving: StreamChildConfig,
    stop: impl Future<Output = ()>,
) -> Result<()> {
    let set = Arc::new(StreamServerData {
        memory: SeededContent::new(serving.seed, SET).bytes(0, SET as usize),
        file: File::open(&serving.file).context("cannot open the file to send")?,
    });
    let tcp = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).context("no free port")?;
    let unix = UnixListener::bind(&serving.socket).context("cannot make the socket")?;
    let port = tcp.local_addr()?.port();
    let for_unix = Arc::clone(&set);
    std::thread::spawn(move || {
        for stream in tcp.incoming().map_while(Result::ok) {
            let _ = stream.set_nodelay(true);
            serve_connection(StreamConnection::Tcp(stream), &set);
        }
    });
    std::thread::spawn(move || {
        for stream in unix.incoming().map_while(Result::ok) {
            serve_connection(StreamConnection::Unix(stream), &for_unix);
        }
    });
    announce_ready(&[("port", port.to_string())]);
    stop.await;
    Ok(())
}

/// Answers the requests of a connection on a thread of its own.
fn serve_connection(mut connection: StreamConnection, set: &Arc<StreamServerData>) {
    let set = Arc::clone(set);
    std::thread::spawn(move || {
        // After an error, the connection is closed, which the client notices.
        while let Ok(Some((transport, offset, len))) = connection.receive_request() {
            if set.answer(&mut connection, transport, offset, len).is_err() {
                break;
            }
        }
    });
}

impl StreamServerData {
    /// Sends `len` bytes from `offset` on over `transport`, or a descriptor of the file that contains them.
    fn answer(
        &self,
        to: &mut StreamConnection,
        transport: StreamTransport,
        offset: u64,
        len: u64,
    ) -> io::Result<()> {
        match transport {
            StreamTransport::Tcp | StreamTransport::Unix => {
                let range = offset as usize..(offset + len) as usize;
                let bytes = self.memory.get(range).ok_or(io::ErrorKind::InvalidInput)?;
                to.write_all(bytes)
            }
            StreamTransport::Sendfile => {
                let mut at = offset;
                let end = offset + len;
                while at < end {
                    let left = (end - at) as usize;
                    if rustix::fs::sendfile(&*to, &self.file, Some(&mut at), left)? == 0 {
                        return Err(io::ErrorKind::UnexpectedEof.into());
                    }
                }
                Ok(())
            }
            StreamTransport::Descriptor => to.send_descriptor(self.file.as_fd()),
        }
    }
}
