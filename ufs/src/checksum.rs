//! Verification of whole objects against the checksums that stores send.

// Such a checksum covers the object as it is stored, so it can verify a read of the whole object,
// but not of a part. If a store sends several, the cheapest one is used.

use std::sync::atomic::{AtomicBool, Ordering};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest as Crc};
use futures::StreamExt;
use futures::future::BoxFuture;
use md5::{Digest as _, Md5};
use millpond_proto::ErrorKind;
use reqwest::header::HeaderMap;

use crate::error::{UfsError, UfsOp};
use crate::ufs::ByteStream;

/// The checksum of an object's bytes, as its store sent it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StoreChecksum {
    algorithm: ChecksumAlgorithm,
    /// The checksum, most significant byte first.
    value: Vec<u8>,
}

/// The checksum algorithms that stores use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ChecksumAlgorithm {
    Crc32c,
    Crc64Nvme,
    Crc32,
    Md5,
}

impl StoreChecksum {
    /// Returns the checksum of the whole object from the headers of a response.
    ///
    /// | header | sent by |
    /// |---|---|
    /// | `x-amz-checksum-crc32c`, `-crc64nvme`, `-crc32` | S3-compatible stores, unless it combines the checksums of parts |
    /// | `x-goog-hash` | Google, unless the object was decompressed on its way |
    /// | `x-ms-blob-content-md5`, `content-md5` | Azure and web servers |
    // AWS sends its checksums only for a signed request header that the store's client cannot send.
    pub(crate) fn from_headers(head: &HeaderMap) -> Option<Self> {
        let text = |name: &str| head.get(name)?.to_str().ok();
        // S3 combines the checksums of parts unless the type is FULL_OBJECT, and sends the result
        // in the same header.
        let is_composite = text("x-amz-checksum-type").is_some_and(|kind| kind != "FULL_OBJECT");
        // Google sends the checksum of the stored bytes. If it has decompressed them on their way,
        // the encoding of the response is another one, and the checksum does not fit.
        let stored = text("x-goog-stored-content-encoding").filter(|stored| *stored != "identity");
        let is_unpacked = stored.is_some() && stored != text("content-encoding");
        let google = |key: &str| {
            let lists = head.get_all("x-goog-hash").into_iter();
            let texts = lists.filter_map(|list| list.to_str().ok());
            texts.flat_map(|list| list.split(',')).find_map(|pair| {
                let (name, value) = pair.trim().split_once('=')?;
                (name == key && !is_unpacked).then_some(value)
            })
        };
        let amazon = |name: &str| text(name).filter(|_| !is_composite);
        [
            (ChecksumAlgorithm::Crc32c, amazon("x-amz-checksum-crc32c")),
            (ChecksumAlgorithm::Crc32c, google("crc32c")),
            (
                ChecksumAlgorithm::Crc64Nvme,
                amazon("x-amz-checksum-crc64nvme"),
            ),
            (ChecksumAlgorithm::Crc32, amazon("x-amz-checksum-crc32")),
            (ChecksumAlgorithm::Md5, google("md5")),
            (ChecksumAlgorithm::Md5, text("x-ms-blob-content-md5")),
            (ChecksumAlgorithm::Md5, text("content-md5")),
        ]
        .into_iter()
        .find_map(|(algorithm, text)| {
            let value = BASE64_STANDARD.decode(text?).ok()?;
            // A value of another length could never match, so every read of the object would fail
            // as damaged.
            (value.len() == algorithm.len()).then_some(Self { algorithm, value })
        })
    }

    /// Passes the `len` bytes of `stream` on, and ends with an error if their checksum differs. The
    /// last piece is held back until all bytes are verified.
    ///
    /// `reread` is for a checksum that the store keeps but did not compute. If that differs, it
    /// reads the object once more: bytes that come twice were not damaged on their way, so the
    /// checksum is wrong.
    // Azure takes the MD5 of a blob made of blocks from its writer, and keeps it when the blob
    // changes (https://github.com/Azure/azure-storage-azcopy/issues/257).
    pub(crate) fn verify(
        self,
        stream: ByteStream,
        len: u64,
        uri: String,
        reread: Option<Reread>,
    ) -> ByteStream {
        let hasher = Hasher::new(self.algorithm);
        let state = (stream, hasher, 0, self, uri, reread);
        futures::stream::try_unfold(
            state,
            move |(mut stream, mut hasher, mut seen, sum, uri, mut reread)| async move {
                // The hasher sees each piece before the reader does, so the last one can be held
                // back.
                let Some(piece) = stream.next().await else {
                    return Ok(None);
                };
                let piece: Bytes = piece?;
                hasher.update(&piece);
                let before = seen;
                seen += piece.len() as u64;
                // Checked only once: for an empty piece after the end the second read would be used
                // up, and a good object would fail.
                if before < len && seen >= len && hasher.value() != sum.value {
                    let is_repeated = match reread.take() {
                        Some(reread) => {
                            sum.algorithm.compute(reread.await?).await? == hasher.value()
                        }
                        None => false,
                    };
                    if !is_repeated {
                        return Err(sum.mismatch(uri));
                    }
                    sum.warn_outdated(&uri);
                }
                Ok(Some((piece, (stream, hasher, seen, sum, uri, reread))))
            },
        )
        .boxed()
    }

    /// Logs, once for the process, that a store keeps a wrong checksum with an object.
    fn warn_outdated(&self, uri: &str) {
        if !OUTDATED_LOGGED.swap(true, Ordering::Relaxed) {
            let name = self.algorithm.name();
            tracing::warn!(
                uri,
                "the {name} that the store keeps does not match the bytes of the object, \
                 which is read anyway; this is logged only once"
            );
        }
    }

    /// Creates the error of damaged bytes.
    fn mismatch(&self, uri: String) -> UfsError {
        let name = self.algorithm.name();
        let cause = format!("the bytes do not match the {name} that the store sent with them");
        UfsError::new(ErrorKind::Corrupt, UfsOp::Read, uri, cause)
    }
}

impl ChecksumAlgorithm {
    /// Returns the length of the checksum in bytes.
    const fn len(self) -> usize {
        match self {
            Self::Crc32c | Self::Crc32 => 4,
            Self::Crc64Nvme => 8,
            Self::Md5 => 16,
        }
    }

    /// Returns the name of the algorithm for messages.
    const fn name(self) -> &'static str {
        match self {
            Self::Crc32c => "CRC32C",
            Self::Crc64Nvme => "CRC64NVME",
            Self::Crc32 => "CRC32",
            Self::Md5 => "MD5",
        }
    }

    /// Computes the checksum of all bytes of `stream`.
    async fn compute(self, mut stream: ByteStream) -> Result<Vec<u8>, UfsError> {
        let mut hasher = Hasher::new(self);
        while let Some(piece) = stream.next().await {
            hasher.update(&piece?);
        }
        Ok(hasher.value())
    }
}

/// A second read of the same bytes.
pub(crate) type Reread = BoxFuture<'static, Result<ByteStream, UfsError>>;

/// A wrong checksum was logged.
static OUTDATED_LOGGED: AtomicBool = AtomicBool::new(false);

/// The state of a checksum that is being computed.
enum Hasher {
    Crc(Box<Crc>, usize),
    Md5(Box<Md5>),
}

impl Hasher {
    fn new(algorithm: ChecksumAlgorithm) -> Self {
        let crc = |kind| Self::Crc(Box::new(Crc::new(kind)), algorithm.len());
        match algorithm {
            ChecksumAlgorithm::Crc32c => crc(CrcAlgorithm::Crc32Iscsi),
            ChecksumAlgorithm::Crc32 => crc(CrcAlgorithm::Crc32IsoHdlc),
            ChecksumAlgorithm::Crc64Nvme => crc(CrcAlgorithm::Crc64Nvme),
            ChecksumAlgorithm::Md5 => Self::Md5(Box::new(Md5::new())),
        }
    }

    fn update(&mut self, bytes: &[u8]) {
        match self {
            Self::Crc(crc, _) => crc.update(bytes),
            Self::Md5(md5) => md5.update(bytes),
        }
    }

    fn value(&self) -> Vec<u8> {
        match self {
            Self::Crc(crc, len) => crc.finalize().to_be_bytes()[8 - len..].to_vec(),
            Self::Md5(md5) => (**md5).clone().finalize().to_vec(),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::{FutureExt, TryStreamExt};

    use super::*;

    fn head(fields: &[(&'static str, &str)]) -> HeaderMap {
        let mut head = HeaderMap::new();
        for (name, value) in fields {
            head.append(*name, value.parse().expect("a header's value"));
        }
        head
    }

    /// Headers with the checksums of the bytes `123456789`, from the catalogues of these
    /// algorithms.
    const CHECKS: [(&str, &str); 7] = [
        ("x-amz-checksum-crc32c", "4waSgw=="),
        ("x-amz-checksum-crc64nvme", "rosUhgp5mIg="),
        ("x-amz-checksum-crc32", "y/Q5Jg=="),
        (
            "x-goog-hash",
            "crc32c=4waSgw==,md5=AAAAAAAAAAAAAAAAAAAAAA==",
        ),
        ("x-goog-hash", "md5=JfnnlDI7RTiF9RgfG2JNCw=="),
        ("x-ms-blob-content-md5", "JfnnlDI7RTiF9RgfG2JNCw=="),
        ("content-md5", "JfnnlDI7RTiF9RgfG2JNCw=="),
    ];

    async fn verified(sum: StoreChecksum, pieces: &[&'static str]) -> (String, Option<ErrorKind>) {
        let len = pieces.iter().map(|piece| piece.len() as u64).sum();
        let pieces: Vec<_> = pieces
            .iter()
            .map(|piece| Ok(Bytes::from_static(piece.as_bytes())))
            .collect();
        let stream = futures::stream::iter(pieces).boxed();
        let mut stream = sum.verify(stream, len, "u".into(), None);
        let mut out = String::new();
        loop {
            match stream.try_next().await {
                Ok(Some(piece)) => out.push_str(std::str::from_utf8(&piece).expect("text")),
                Ok(None) => return (out, None),
                Err(error) => return (out, Some(error.kind())),
            }
        }
    }

    #[tokio::test]
    async fn the_last_bytes_are_returned_only_if_the_checksum_matches() {
        for check in CHECKS {
            let sum = StoreChecksum::from_headers(&head(&[check])).expect("a sum");
            let right = verified(sum.clone(), &["1234", "", "56789"]).await;
            assert_eq!(right, ("123456789".to_owned(), None), "{check:?}");
            let wrong = verified(sum.clone(), &["1234", "66789"]).await;
            let corrupt = Some(ErrorKind::Corrupt);
            assert_eq!(wrong, ("1234".to_owned(), corrupt), "{check:?}");
            let swapped = verified(sum, &["2134", "56789"]).await;
            assert_eq!(swapped.1, corrupt, "{check:?}");
        }
    }

    #[test]
    fn checksums_of_other_bytes_are_ignored() {
        for fields in [
            &[
                ("x-amz-checksum-type", "COMPOSITE"),
                ("x-amz-checksum-crc32c", "4waSgw=="),
            ][..],
            &[("x-amz-checksum-crc32c", "4waSgw==-3")],
            &[
                ("x-goog-stored-content-encoding", "gzip"),
                ("x-goog-hash", "crc32c=4waSgw=="),
            ],
            &[("content-md5", "4waSgw==")],
            &[("content-md5", "no base64")],
            &[],
        ] {
            assert_eq!(
                StoreChecksum::from_headers(&head(fields)),
                None,
                "{fields:?}"
            );
        }
    }

    #[test]
    fn googles_checksum_counts_if_the_bytes_arrive_as_stored() {
        let packed = head(&[
            ("x-goog-stored-content-encoding", "gzip"),
            ("content-encoding", "gzip"),
            ("x-goog-hash", "crc32c=4waSgw=="),
        ]);
        assert!(StoreChecksum::from_headers(&packed).is_some());
    }

    #[tokio::test]
    async fn a_second_read_tells_an_outdated_checksum_from_damage() {
        let sum =
            StoreChecksum::from_headers(&head(&[("content-md5", "JfnnlDI7RTiF9RgfG2JNCw==")]));
        let sum = sum.expect("a sum");
        let stream = |text: &'static str| {
            let piece = Ok(Bytes::from_static(text.as_bytes()));
            futures::stream::iter([piece]).boxed()
        };
        for (first, second, is_read) in
            [("changed", "changed", true), ("damaged", "changed", false)]
        {
            let reread = async move { Ok(stream(second)) };
            let verified = sum
                .clone()
                .verify(stream(first), 7, "u".into(), Some(reread.boxed()));
            let read: Result<Vec<Bytes>, _> = verified.try_collect().await;
            assert_eq!(read.is_ok(), is_read, "{first} {second}");
        }
    }

    #[test]
    fn google_may_send_one_header_per_checksum() {
        let both = head(&[
            ("x-goog-hash", "md5=JfnnlDI7RTiF9RgfG2JNCw=="),
            ("x-goog-hash", "crc32c=4waSgw=="),
        ]);
        let sum = StoreChecksum::from_headers(&both).expect("two sums");
        assert_eq!(sum.algorithm, ChecksumAlgorithm::Crc32c);
    }
}
