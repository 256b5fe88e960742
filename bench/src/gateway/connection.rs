//! A persistent HTTP/1.1 connection that sends prepared requests. It costs little, so that the server is what is measured.

use std::io::{BufRead as _, BufReader, IoSlice, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

pub(super) struct HttpConnection {
    stream: BufReader<TcpStream>,
    line: String,
    /// The body of the latest response.
    pub(super) body: Vec<u8>,
}

impl HttpConnection {
    pub(super) fn open(addr: SocketAddr) -> Result<Self> {
        let stream = TcpStream::connect(addr)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_secs(30)))?;
        Ok(Self {
            stream: BufReader::new(stream),
            line: String::new(),
            body: Vec::new(),
        })
    }

    /// Sends `request` and reads the response, which must have a body. Returns the time to the body's first byte.
    pub(super) fn get(&mut self, request: &str) -> Result<Duration> {
        let begun = Instant::now();
        self.stream.get_mut().write_all(request.as_bytes())?;
        let status = self.next_line()?;
        ensure!(
            status.starts_with("HTTP/1.1 200"),
            "the server answers {status:?}"
        );
        let mut length = None;
        while let Some((name, value)) = self.next_line()?.split_once(':') {
            if name.eq_ignore_ascii_case("content-length") {
                length = value.trim().parse().ok();
            }
        }
        self.stream.fill_buf()?;
        let first_byte = begun.elapsed();
        self.body
            .resize(length.context("the response has no length")?, 0);
        self.stream.read_exact(&mut self.body)?;
        Ok(first_byte)
    }

    /// Sends the request `head` with `body`, and reads the response, which must have no body.
    pub(super) fn put(&mut self, head: &str, body: &[u8]) -> Result<()> {
        let mut rest = &mut [IoSlice::new(head.as_bytes()), IoSlice::new(body)][..];
        while !rest.is_empty() {
            let written = self.stream.get_mut().write_vectored(rest)?;
            IoSlice::advance_slices(&mut rest, written);
        }
        let status = self.next_line()?;
        ensure!(
            status.starts_with("HTTP/1.1 200"),
            "the server answers {status:?}"
        );
        while self.next_line()?.contains(':') {}
        Ok(())
    }

    fn next_line(&mut self) -> Result<&str> {
        self.line.clear();
        self.stream.read_line(&mut self.line)?;
        Ok(&self.line)
    }
}
