//! A connection to the Unix socket of a node on this host.

use std::io;
use std::os::fd::OwnedFd;

use millpond_proto::Epoch;
use millpond_proto::wire::frame::Tier;
use millpond_proto::wire::local::{
    CHALLENGE_LEN, Challenge, Hello, LocalOffer, LocalPayload, LocalRequest, LocalResponse,
    RESPONSE_LEN,
};
use tokio::net::UnixStream;
use tokio::time::Instant;

use super::file::BlockFile;
use crate::assembly::{VerifiedData, assemble, decode_checksums};
use crate::local::{SocketEnd, SocketSecret, receive_all, send};
use crate::seal::{PageChecks, Seal};

/// A connection whose other end has proved to be the node. Between two calls nothing is in flight on it. One that
/// failed, or whose call was dropped, must not be used again.
#[derive(Debug)]
pub(super) struct SocketChannel {
    stream: UnixStream,
    /// Time of the last complete call.
    pub(super) last_used: Instant,
}

/// The answer to a request on the socket.
#[derive(Debug)]
pub(super) enum SocketAnswer {
    /// The file that holds the block.
    File(BlockFile),
    /// The requested range, verified.
    Bytes(VerifiedData, Tier, Epoch),
    /// The requested range does not match its checksums.
    Corrupt,
    /// The client has to ask over the network.
    Elsewhere,
}

impl SocketChannel {
    /// Connects to the socket of `offer`. Both ends prove that they know the secret.
    ///
    /// # Errors
    /// `PermissionDenied` if another process listens at the name; otherwise the error of the system.
    pub(super) async fn open(offer: &LocalOffer) -> io::Result<Self> {
        // A leading zero byte stands for the abstract namespace.
        let stream = UnixStream::connect(format!("\0{}", offer.name)).await?;
        let secret = SocketSecret(offer.secret);
        let hello = Hello {
            client: offer.client,
            nonce: rand::random(),
        };
        send(&stream, &hello.encode(), None).await?;
        let mut bytes = [0; CHALLENGE_LEN];
        receive_all(&stream, &mut bytes, &mut None).await?;
        let challenge = Challenge::decode(&bytes).map_err(malformed)?;
        // The node proves itself first: another process may listen at the name after the node has died.
        let expected = secret.proof(SocketEnd::Node, &hello.nonce, &challenge.nonce);
        if expected != challenge.proof {
            let why = "another process listens at the node's name";
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        let proof = secret.proof(SocketEnd::Client, &hello.nonce, &challenge.nonce);
        send(&stream, proof.as_bytes(), None).await?;
        Ok(Self {
            stream,
            last_used: Instant::now(),
        })
    }

    /// Requests a range of a block.
    ///
    /// # Errors
    /// Fails when the connection broke, or the answer does not fit the request.
    pub(super) async fn ask(&mut self, request: &LocalRequest) -> io::Result<SocketAnswer> {
        send(&self.stream, &request.encode(), None).await?;
        let (mut head, mut descriptor) = ([0; RESPONSE_LEN], None);
        receive_all(&self.stream, &mut head, &mut descriptor).await?;
        let response = LocalResponse::decode(&head, request).map_err(malformed)?;
        let mut checks = vec![0; response.checksums_len()];
        receive_all(&self.stream, &mut checks, &mut descriptor).await?;
        let (tier, epoch) = (response.tier, response.epoch);
        let answer = match response.payload {
            LocalPayload::Elsewhere => SocketAnswer::Elsewhere,
            LocalPayload::File {
                start,
                len,
                is_sealed,
            } => {
                let checks = match is_sealed {
                    true => PageChecks::Sealed(
                        Seal::decode(&checks, 0).ok_or_else(|| malformed("the key is missing"))?,
                    ),
                    false => PageChecks::Checksums(decode_checksums(&checks)),
                };
                let file: OwnedFd =
                    descriptor.ok_or_else(|| malformed("the descriptor is missing"))?;
                SocketAnswer::File(BlockFile::new(file, start, len, checks, tier, epoch)?)
            }
            LocalPayload::Bytes { .. } => {
                let mut assembly = assemble(request.offset, request.len);
                assembly.read_data_from(&mut self.stream).await?;
                match assembly.verify(decode_checksums(&checks)) {
                    Ok(data) => SocketAnswer::Bytes(data, tier, epoch),
                    Err(_) => SocketAnswer::Corrupt,
                }
            }
        };
        self.last_used = Instant::now();
        Ok(answer)
    }
}

/// Returns the error for a message that cannot be decoded.
fn malformed(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use millpond_proto::checksum::{crc32c, page_checksums};
    use millpond_proto::wire::local::{HELLO_LEN, REQUEST_LEN};
    use millpond_proto::{BlockId, FileId};
    use tokio::net::UnixListener;

    use super::*;
    use crate::assembly::encode_checksums;

    const LEN: u32 = 100_000;

    fn content() -> Bytes {
        (0..LEN).map(|i| ((i * 13) >> 3) as u8).collect()
    }

    fn request(offset: u32, len: u32) -> LocalRequest {
        LocalRequest {
            block: BlockId::new(FileId([1; 16]), 0),
            offset,
            len,
            damaged: false,
            opens_seals: true,
        }
    }

    /// Listens at a new name. Returns the offer that leads there.
    fn offer() -> (UnixListener, LocalOffer) {
        let name = format!("millpond-test/{:032x}", rand::random::<u128>());
        let listener = UnixListener::bind(format!("\0{name}")).unwrap();
        let offer = LocalOffer {
            name,
            client: [1; 16],
            secret: [2; 32],
        };
        (listener, offer)
    }

    /// Accepts a connection and proves that this end knows `secret`, as a node does.
    async fn greet(listener: &UnixListener, secret: [u8; 32]) -> UnixStream {
        let (stream, _) = listener.accept().await.unwrap();
        let mut bytes = [0; HELLO_LEN];
        receive_all(&stream, &mut bytes, &mut None).await.unwrap();
        let hello = Hello::decode(&bytes).unwrap();
        let nonce = [5; 32];
        let proof = SocketSecret(secret).proof(SocketEnd::Node, &hello.nonce, &nonce);
        let proof = *proof.as_bytes();
        send(&stream, &Challenge { proof, nonce }.encode(), None)
            .await
            .unwrap();
        stream
    }

    /// Sends `request` to a peer that answers with `bytes`, and with the descriptor of `file` if there is one. Returns
    /// the answer as the client decodes it.
    async fn answered(
        request: &LocalRequest,
        bytes: &[u8],
        file: Option<&std::fs::File>,
    ) -> io::Result<SocketAnswer> {
        let (a, b) = UnixStream::pair().unwrap();
        let mut channel = SocketChannel {
            stream: a,
            last_used: Instant::now(),
        };
        let node = async {
            let mut asked = [0; REQUEST_LEN];
            receive_all(&b, &mut asked, &mut None).await.unwrap();
            let _ = send(&b, bytes, file.map(std::os::fd::AsFd::as_fd)).await;
            drop(b);
        };
        let (got, ()) = tokio::join!(channel.ask(request), node);
        got
    }

    /// Encodes a whole answer: head, checksums and data.
    fn frame(payload: LocalPayload, sums: &[u32], data: &[u8]) -> Vec<u8> {
        let response = LocalResponse {
            tier: Tier::Disk,
            epoch: Epoch(1),
            payload,
        };
        let mut out = response.encode().to_vec();
        out.extend(encode_checksums(sums));
        out.extend_from_slice(data);
        out
    }

    #[tokio::test]
    async fn another_process_at_the_nodes_name_is_refused() {
        let (listener, offer) = offer();
        let (opened, _stream) =
            tokio::join!(SocketChannel::open(&offer), greet(&listener, [3; 32]));
        assert_eq!(opened.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        let (opened, stream) = tokio::join!(SocketChannel::open(&offer), greet(&listener, [2; 32]));
        opened.unwrap();
        receive_all(&stream, &mut [0; 32], &mut None).await.unwrap();
        drop(listener);
        let refused = SocketChannel::open(&offer).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::ConnectionRefused);
    }

    #[tokio::test]
    async fn every_kind_of_answer_is_decoded() {
        let content = content();
        let mut file = tempfile::tempfile().unwrap();
        io::Write::write_all(&mut file, &content).unwrap();
        let sums = page_checksums(&content);
        let whole = frame(
            LocalPayload::File {
                start: 0,
                len: LEN,
                is_sealed: false,
            },
            &sums,
            &[],
        );
        let got = answered(&request(10, 20), &whole, Some(&file))
            .await
            .unwrap();
        assert!(matches!(got, SocketAnswer::File(_)));
        let (len, pieces) = (20, 1);
        let part = &content[10..30];
        let bytes = frame(LocalPayload::Bytes { len, pieces }, &[crc32c(part)], part);
        match answered(&request(10, 20), &bytes, None).await.unwrap() {
            SocketAnswer::Bytes(data, Tier::Disk, Epoch(1)) => assert_eq!(data.bytes, part),
            other => unreachable!("{other:?}"),
        }
        let wrong = frame(
            LocalPayload::Bytes { len, pieces },
            &[crc32c(part) ^ 1],
            part,
        );
        let got = answered(&request(10, 20), &wrong, None).await.unwrap();
        assert!(matches!(got, SocketAnswer::Corrupt));
        let none = frame(LocalPayload::Elsewhere, &[], &[]);
        let got = answered(&request(10, 20), &none, None).await.unwrap();
        assert!(matches!(got, SocketAnswer::Elsewhere));
    }

    #[tokio::test]
    async fn malformed_answers_are_errors() {
        let sums = page_checksums(&content());
        let empty = tempfile::tempfile().unwrap();
        let payload = LocalPayload::File {
            start: 0,
            len: LEN,
            is_sealed: false,
        };
        let file = frame(payload, &sums, &[]);
        let (len, pieces) = (20, 1);
        let bytes = frame(LocalPayload::Bytes { len, pieces }, &[1], &[0; 20]);
        let cases: [(&[u8], bool); 6] = [
            (b"", false),
            // No descriptor; one of a file that is too short; checksums that are cut short.
            (&file, false),
            (&file, true),
            (&file[..file.len() - 1], true),
            (&bytes[..bytes.len() - 1], false),
            (&[7; 300], false),
        ];
        for (bytes, with) in cases {
            let got = answered(&request(0, 20), bytes, with.then_some(&empty)).await;
            assert!(got.is_err(), "{} bytes: {got:?}", bytes.len());
        }
    }
}
