//! Bodies in the encoding `aws-chunked` of requests without a signature. The S3 library decodes only those of signed ones.

use std::io;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures::TryStreamExt as _;
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use parking_lot::Mutex;
use s3s::dto::StreamingBlob;
use tokio_util::codec::{Decoder, FramedRead};
use tokio_util::io::StreamReader;

/// Most bytes of the line before a chunk, and of a trailer.
const LONGEST_LINE: usize = 1024;

/// Most trailers of a body.
const MOST_TRAILERS: usize = 8;

/// Returns the decoded `body`. Its trailers are in `trailers` when it has ended.
pub(crate) fn decode(body: StreamingBlob, trailers: Arc<Mutex<HeaderMap>>) -> StreamingBlob {
    let reader = StreamReader::new(body.map_err(io::Error::other));
    StreamingBlob::wrap(FramedRead::new(
        reader,
        ChunkDecoder {
            left: 0,
            has_ended: false,
            trailers,
        },
    ))
}

struct ChunkDecoder {
    /// Bytes of the present chunk that have not come yet.
    left: usize,
    /// True after the empty chunk that ends the data.
    has_ended: bool,
    trailers: Arc<Mutex<HeaderMap>>,
}

impl ChunkDecoder {
    /// Reads the length of a chunk, or a trailer. Returns `None` if `line` is neither.
    fn read_line(&mut self, line: &[u8]) -> Option<()> {
        let line = std::str::from_utf8(line).ok()?.trim();
        if line.is_empty() {
            return Some(());
        }
        if !self.has_ended {
            self.left = usize::from_str_radix(line.split(';').next()?, 16).ok()?;
            self.has_ended = self.left == 0;
            return Some(());
        }
        let (name, value) = line.split_once(':')?;
        let mut trailers = self.trailers.lock();
        trailers.insert(
            HeaderName::try_from(name).ok()?,
            HeaderValue::try_from(value.trim()).ok()?,
        );
        (trailers.len() <= MOST_TRAILERS).then_some(())
    }
}

impl Decoder for ChunkDecoder {
    type Item = Bytes;
    type Error = io::Error;

    fn decode(&mut self, input: &mut BytesMut) -> io::Result<Option<Bytes>> {
        let malformed = || io::Error::other("the body is not in the encoding aws-chunked");
        while self.left == 0 {
            match input
                .iter()
                .take(LONGEST_LINE)
                .position(|byte| *byte == b'\n')
            {
                Some(end) => self
                    .read_line(&input.split_to(end + 1))
                    .ok_or_else(malformed)?,
                None if input.len() < LONGEST_LINE => return Ok(None),
                None => return Err(malformed()),
            }
        }
        let data = input.split_to(self.left.min(input.len())).freeze();
        self.left -= data.len();
        Ok((!data.is_empty()).then_some(data))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn chunks_and_trailers_are_found_wherever_the_body_is_cut() {
        let body = b"3\r\na\r\n\r\na;ext=1\r\n0123456789\r\n0\r\nx-amz-checksum-crc32:AAAA\r\n\r\n";
        for len in 1..body.len() {
            let pieces = body
                .chunks(len)
                .map(|piece| io::Result::Ok(Bytes::from_static(piece)));
            let trailers = Arc::default();
            let decoded = decode(
                StreamingBlob::wrap(futures::stream::iter(pieces)),
                Arc::clone(&trailers),
            );
            assert_eq!(
                decoded.try_collect::<BytesMut>().await.unwrap(),
                "a\r\n0123456789"
            );
            assert_eq!(trailers.lock()["x-amz-checksum-crc32"], "AAAA");
        }
    }
}
