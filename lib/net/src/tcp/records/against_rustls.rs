//! Feeds the same stream of right, odd and damaged records to our reader and to rustls.
#![allow(
    clippy::unwrap_used,
    unreachable_pub,
    reason = "only tests and fuzzing run this"
)]

use std::io::Read as _;
use std::sync::{Arc, LazyLock};

use futures::executor::block_on;
use millpond_proto::{ClusterId, NodeId};
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};
use tokio::io::AsyncReadExt as _;

use super::{
    DATA, HANDSHAKE, HEADER_LEN, MAX_DATA, NEW_SESSION_TICKET, OVERHEAD, RecordKey, RecordReader,
    RecordSealer, write_header,
};
use crate::ca::ClusterCa;
use crate::tls::{PeerRole, tcp_client_config, tcp_server_config};

const NODE: PeerRole = PeerRole::Node(NodeId(1));

/// Most steps of a script that count, which keeps a stream below 1 MiB.
const MAX_STEPS: usize = 24;

static CONFIGS: LazyLock<(Arc<ClientConfig>, Arc<ServerConfig>)> = LazyLock::new(|| {
    let ca = ClusterCa::create(&ClusterId([1; 16])).unwrap();
    let client = tcp_client_config(&ca.issue(PeerRole::Client).unwrap());
    let server = tcp_server_config(&ca.issue(NODE).unwrap());
    (Arc::new(client.unwrap()), Arc::new(server.unwrap()))
});

/// The bytes that a node sends.
struct Stream {
    sealer: RecordSealer,
    wire: Vec<u8>,
    /// The data that were sent; `None` once something was sent that a reader may refuse.
    expected: Option<Vec<u8>>,
}

/// Makes a stream from `script`, five bytes for each step, and reads it with both.
///
/// # Panics
/// If our reader returns a byte that rustls does not, or one of them misses a byte of a right stream.
pub fn compare_with_rustls(script: &[u8]) {
    let (client, key) = shake_hands();
    let first_sequence = key.sequence;
    let mut stream = Stream {
        sealer: RecordSealer::new(key),
        wire: Vec::new(),
        expected: Some(Vec::new()),
    };
    let (steps, rest) = script.as_chunks();
    for step in steps.iter().take(MAX_STEPS) {
        stream.play(*step);
    }
    let mut key = stream.sealer.key;
    key.sequence = first_sequence;
    let read_len = [100_000, 1000, MAX_DATA, MAX_DATA + 1, 7777][rest.len()];
    let ours = read_with_ours(key, &stream.wire, read_len);
    let theirs = read_with_rustls(client, &stream.wire);
    assert!(theirs.starts_with(&ours), "we accept more than rustls");
    if let Some(expected) = stream.expected {
        assert!(ours == expected && theirs == expected, "data are lost");
    }
}

impl Stream {
    fn play(&mut self, [kind, a, b, c, d]: [u8; 5]) {
        let number = usize::from(u16::from_le_bytes([a, b]));
        let at = (number << 8 | usize::from(c)) % (self.wire.len() + 1);
        let data = |len: usize| [c, 0, DATA, d, 0].repeat(len / 5 + 1)[..len].to_vec();
        match kind % 10 {
            0 | 1 => return self.send(&data(number % (2 * MAX_DATA))),
            2 => return self.send_padded(&data(usize::from(a) + 1), b.into()),
            // Around the longest record that TLS allows.
            3 => return self.send_padded(&data(MAX_DATA - 128 + usize::from(a)), b.into()),
            // We skip tickets without parsing them.
            4 if a == NEW_SESSION_TICKET && (d == HANDSHAKE || [b, d] == [HANDSHAKE, 0]) => {}
            4 => self.seal(&[a, b, d]),
            5 => self.seal(&vec![0; usize::from(a) + 1]),
            6 if at < self.wire.len() => self.wire[at] ^= d,
            7 => self.wire.truncate(at),
            8 => self.wire.extend([a, 3, 3, 0, b % 3, c, d]),
            _ => {
                let end = self.wire.len().min(at + MAX_DATA + OVERHEAD);
                self.wire.extend_from_within(at..end);
            }
        }
        self.expected = None;
    }

    /// Sends `data` as a node does.
    fn send(&mut self, data: &[u8]) {
        assert!(self.sealer.seal(data).unwrap().is_empty());
        self.wire.extend(self.sealer.sealed());
        self.sealer.clear();
        self.expected.iter_mut().for_each(|all| all.extend(data));
    }

    /// Sends `data` in one record, with `padding` zeros behind its type.
    fn send_padded(&mut self, data: &[u8], padding: usize) {
        self.seal(&[data, &[DATA], &vec![0; padding]].concat());
        self.expected.take_if(|_| data.len() + padding > MAX_DATA);
        self.expected.iter_mut().for_each(|all| all.extend(data));
    }

    /// Sends one record with any `content`: data, their type, and padding.
    fn seal(&mut self, content: &[u8]) {
        let mut record = vec![0; content.len() - 1 + OVERHEAD];
        record[HEADER_LEN..][..content.len()].copy_from_slice(content);
        let (header, body) = write_header(&mut record);
        let key = &mut self.sealer.key;
        let nonce = key.next_nonce();
        key.key.seal_in_place((nonce, header), body).unwrap();
        self.wire.extend(record);
    }
}

/// Returns a client of rustls after its handshake, and the key with which the node sends to it.
fn shake_hands() -> (Connection, RecordKey) {
    let (client, server) = CONFIGS.clone();
    let name = NODE.to_string().try_into().unwrap();
    let mut client = Connection::from(ClientConnection::new(client, name).unwrap());
    let mut server = Connection::from(ServerConnection::new(server).unwrap());
    while client.wants_write() || server.wants_write() {
        pass_records(&mut client, &mut server);
        pass_records(&mut server, &mut client);
    }
    let secrets = server.dangerous_extract_secrets().unwrap();
    (client, RecordKey::new(secrets.tx).unwrap())
}

fn pass_records(from: &mut Connection, to: &mut Connection) {
    let mut records = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut records).unwrap();
    }
    let mut rest = &records[..];
    while !rest.is_empty() {
        to.read_tls(&mut rest).unwrap();
        to.process_new_packets().unwrap();
    }
}

/// Returns the data in `wire` before its end or the first error.
fn read_with_ours(key: RecordKey, wire: &[u8], read_len: usize) -> Vec<u8> {
    let mut reader = RecordReader::new(wire, key);
    let mut all = Vec::new();
    let mut buffer = vec![0; read_len];
    while let Ok(len @ 1..) = block_on(reader.read(&mut buffer)) {
        all.extend(&buffer[..len]);
    }
    all
}

/// Returns the data in `wire` before its end or the first error.
fn read_with_rustls(mut client: Connection, mut wire: &[u8]) -> Vec<u8> {
    let mut all = Vec::new();
    while let Ok(1..) = client.read_tls(&mut wire) {
        let has_failed = client.process_new_packets().is_err();
        // It ends with `WouldBlock`, and keeps what it has read.
        let _ = client.reader().read_to_end(&mut all);
        if has_failed {
            break;
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_record_is_refused_if_data_and_padding_exceed_16_kib() {
        for (data, padding) in [(128, 0), (129, 0), (100, 28), (100, 29)] {
            compare_with_rustls(&[3, data, padding, 1, 1]);
        }
    }

    proptest! {
        #[test]
        fn we_accept_no_more_than_rustls(script in prop::collection::vec(any::<u8>(), 0..40)) {
            compare_with_rustls(&script);
        }
    }
}
