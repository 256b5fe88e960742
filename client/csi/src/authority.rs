//! Lets in gRPC clients that send the path of the socket as `:authority`.
//!
//! Kubelets before 1.26 do that, and so do the gRPC libraries for C++ and Python. The HTTP/2 server resets such a
//! request before any layer sees it, and has no setting for that. The driver has no use for the value, so it is
//! overwritten in the incoming bytes. No length changes, and so the header tables of both sides stay in step.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;
use tokio_util::codec::{Decoder, Framed};
use tokio_util::io::StreamReader;
use tonic::transport::server::Connected;

/// A connection whose requests have a valid `:authority`.
#[derive(Debug)]
pub(crate) struct AnyAuthority(StreamReader<Framed<UnixStream, FrameDecoder>, BytesMut>);

/// Cuts the bytes of a client into its preface and its frames (RFC 9113, 3.4 and 4.1).
#[derive(Debug, Default)]
struct FrameDecoder {
    is_past_preface: bool,
}

impl AnyAuthority {
    pub(crate) fn new(stream: UnixStream) -> Self {
        Self(StreamReader::new(Framed::new(
            stream,
            FrameDecoder::default(),
        )))
    }

    fn socket(self: Pin<&mut Self>) -> Pin<&mut UnixStream> {
        Pin::new(self.get_mut().0.get_mut().get_mut())
    }
}

impl Decoder for FrameDecoder {
    type Item = BytesMut;
    type Error = io::Error;

    fn decode(&mut self, bytes: &mut BytesMut) -> io::Result<Option<BytesMut>> {
        if !self.is_past_preface {
            self.is_past_preface = bytes.len() >= PREFACE_LEN;
            return Ok(self.is_past_preface.then(|| bytes.split_to(PREFACE_LEN)));
        }
        let [high, middle, low, kind, flags, ..] = bytes[..] else {
            return Ok(None);
        };
        let len = FRAME_HEADER_LEN + u32::from_be_bytes([0, high, middle, low]) as usize;
        if bytes.len() < len {
            return Ok(None);
        }
        let mut frame = bytes.split_to(len);
        if kind == HEADERS {
            let has = |flag: u8| usize::from(flags & flag != 0);
            let fields = FRAME_HEADER_LEN + has(PADDED) + 5 * has(PRIORITY);
            let _ = frame.get_mut(fields..).and_then(overwrite_authority);
        }
        Ok(Some(frame))
    }
}

/// Overwrites the first literal `:authority` in the header `fields` (RFC 7541, 6). `None` if there is none.
fn overwrite_authority(fields: &mut [u8]) -> Option<()> {
    let mut at = 0;
    loop {
        let (prefix_bits, has_value) = match *fields.get(at)? {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let index = read_integer(fields, &mut at, prefix_bits)?;
        if !has_value {
            continue;
        }
        let is_authority = match index {
            0 => read_string(fields, &mut at)? == b":authority",
            index => index == AUTHORITY_INDEX,
        };
        let start = at;
        let value = read_string(fields, &mut at)?;
        if is_authority {
            value.fill(b'x');
            fields[start] &= !HUFFMAN;
            return Some(());
        }
    }
}

/// Reads the string at `at` without decoding it, and moves `at` behind it.
fn read_string<'a>(fields: &'a mut [u8], at: &mut usize) -> Option<&'a mut [u8]> {
    let len = read_integer(fields, at, 7)?;
    *at += len;
    fields.get_mut(*at - len..*at)
}

/// Reads the integer that begins in the low `prefix_bits` of the byte at `at`, and moves `at` behind it.
fn read_integer(fields: &[u8], at: &mut usize, prefix_bits: u32) -> Option<usize> {
    let mut next = || {
        *at += 1;
        fields.get(*at - 1).copied().map(usize::from)
    };
    let full = (1 << prefix_bits) - 1;
    let mut value = next()? & full;
    if value < full {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = next()?;
        value += (byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

impl AsyncRead for AnyAuthority {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, buf)
    }
}

impl AsyncWrite for AnyAuthority {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.socket().poll_write(cx, buf)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket().poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.socket().poll_shutdown(cx)
    }
}

impl Connected for AnyAuthority {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

const PREFACE_LEN: usize = 24;
const FRAME_HEADER_LEN: usize = 9;

/// The type of a frame with header fields, and its flags that put bytes before them.
const HEADERS: u8 = 0x1;
const PADDED: u8 = 0x8;
const PRIORITY: u8 = 0x20;

/// Index of `:authority` in the static table.
const AUTHORITY_INDEX: usize = 1;

/// The bit that marks a string as Huffman-coded.
const HUFFMAN: u8 = 0x80;

#[cfg(test)]
mod tests {
    use super::*;

    /// Passes a preface and one frame with `payload` through a decoder, a byte at a time. Returns the payload.
    fn decoded(kind: u8, payload: &[u8]) -> Vec<u8> {
        let header = [0, 0, payload.len() as u8, kind, 0x4, 0, 0, 0, 1];
        let (mut decoder, mut input) = (FrameDecoder::default(), BytesMut::new());
        let mut output = Vec::new();
        for byte in [&[0; PREFACE_LEN][..], &header, payload].concat() {
            input.extend_from_slice(&[byte]);
            output.extend(decoder.decode(&mut input).unwrap().unwrap_or_default());
        }
        output.split_off(PREFACE_LEN + FRAME_HEADER_LEN)
    }

    #[test]
    fn a_literal_authority_is_overwritten() {
        let sent = b"\x40\x05:path\x02/a\x40\x0a:authority\x05a%2Fb\x83";
        let expected = b"\x40\x05:path\x02/a\x40\x0a:authority\x05xxxxx\x83";
        assert_eq!(decoded(HEADERS, sent), expected);
        assert_eq!(decoded(0, sent), sent);
    }

    /// The request of RFC 7541, C.4.1.
    #[test]
    fn a_huffman_coded_authority_becomes_a_plain_one() {
        let sent = b"\x82\x86\x84\x41\x8c\xf1\xe3\xc2\xe5\xf2\x3a\x6b\xa0\xab\x90\xf4\xff";
        assert_eq!(decoded(HEADERS, sent), b"\x82\x86\x84\x41\x0cxxxxxxxxxxxx");
    }

    #[test]
    fn malformed_fields_are_left_to_the_server() {
        for sent in [&b"\x41\x7f\xff\xff\xff\xff\xff"[..], b"\x41\x09ab", b"\x00"] {
            assert_eq!(decoded(HEADERS, sent), sent);
        }
    }
}
