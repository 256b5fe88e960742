//! A minimal S3 client for tests, with one HTTP/1.1 request per connection.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{SystemTime, UNIX_EPOCH};

use s3s::crypto::{Checksum, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// A client of the S3 server at one address. Tests see exactly what the server sent, even if the
/// connection breaks.
#[derive(Debug, Clone)]
pub struct S3Client {
    addr: SocketAddr,
    access_key: String,
    secret_key: String,
}

/// The response of a server.
#[derive(Debug)]
pub struct HttpReply {
    /// The HTTP status.
    pub status: u16,
    headers: Vec<(String, String)>,
    /// The body. Shorter than `content-length` if the connection broke.
    pub body: Vec<u8>,
}

impl HttpReply {
    /// Returns the value of the header `name`, which is in lower case.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers
            .iter()
            .find(|(n, _)| n == name)
            .map(|(_, value)| value.as_str())
    }

    /// Returns the body as text.
    ///
    /// # Panics
    /// If it is not UTF-8.
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.body).expect("a body with text")
    }

    /// Returns the texts of all elements `<name>` of an XML body that have no elements in them.
    pub fn elements(&self, name: &str) -> Vec<&str> {
        let (start, end) = (format!("<{name}>"), format!("</{name}>"));
        let after = self.text().split(start.as_str()).skip(1);
        after
            .filter_map(|rest| Some(rest.split_once(end.as_str())?.0))
            .collect()
    }
}

impl S3Client {
    /// Returns a client that signs with these keys.
    pub fn new(addr: SocketAddr, access_key: &str, secret_key: &str) -> Self {
        Self {
            addr,
            access_key: access_key.to_owned(),
            secret_key: secret_key.to_owned(),
        }
    }

    /// Sends a signed request. `path` and `query` are percent-encoded, and the parameters of `query`
    /// are sorted by name.
    ///
    /// # Panics
    /// If the server cannot be reached or sends no head.
    pub async fn request(
        &self,
        method: &str,
        path: &str,
        query: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> HttpReply {
        let signed = self.sign_with(method, path, query, headers);
        let signed = signed.iter().map(|(n, v)| (*n, v.as_str()));
        let headers: Vec<_> = headers.iter().copied().chain(signed).collect();
        self.send(method, path, query, &headers, body).await
    }

    /// Sends a request as it is, with only Host and Content-Length added.
    ///
    /// # Panics
    /// As [`request`](Self::request) does.
    pub async fn send(
        &self,
        method: &str,
        path: &str,
        query: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> HttpReply {
        let target = match query {
            "" => path.to_owned(),
            query => format!("{path}?{query}"),
        };
        let mut head = format!(
            "{method} {target} HTTP/1.1\r\nhost: {}\r\ncontent-length: {}\r\nconnection: close\r\n",
            self.addr,
            body.len()
        );
        for (name, value) in headers {
            head.push_str(&format!("{name}: {value}\r\n"));
        }
        head.push_str("\r\n");
        let stream = TcpStream::connect(self.addr).await;
        let mut stream = stream.expect("the server listens");
        // A server that refuses a request may close the connection before it has read the body.
        let _ = stream.write_all(head.as_bytes()).await;
        let _ = stream.write_all(body).await;
        let mut raw = Vec::new();
        let _ = stream.read_to_end(&mut raw).await;
        parse(&raw).expect("a whole reply head")
    }

    /// Returns the headers of AWS Signature Version 4. The signature covers neither other headers
    /// nor the body.
    pub fn sign(&self, method: &str, path: &str, query: &str) -> [(&'static str, String); 3] {
        self.sign_with(method, path, query, &[])
    }

    /// Does the same as [`sign`](Self::sign), and covers the `x-amz-` ones of `headers`, as S3 demands.
    fn sign_with(
        &self,
        method: &str,
        path: &str,
        query: &str,
        headers: &[(&str, &str)],
    ) -> [(&'static str, String); 3] {
        const PAYLOAD: &str = "UNSIGNED-PAYLOAD";
        let now = amz_date();
        let day = &now[..8];
        let host = self.addr.to_string();
        let mut covered = BTreeMap::from([
            ("host", host.as_str()),
            ("x-amz-content-sha256", PAYLOAD),
            ("x-amz-date", now.as_str()),
        ]);
        covered.extend(
            headers
                .iter()
                .copied()
                .filter(|(name, _)| name.starts_with("x-amz-")),
        );
        let names = covered.keys().copied().collect::<Vec<_>>().join(";");
        let mut canonical = format!("{method}\n{path}\n{query}\n");
        for (name, value) in covered {
            let words: Vec<_> = value.split_whitespace().collect();
            canonical.extend([name, ":", &words.join(" "), "\n"]);
        }
        canonical.extend(["\n", &names, "\n", PAYLOAD]);
        let scope = format!("{day}/us-east-1/s3/aws4_request");
        let text = format!(
            "AWS4-HMAC-SHA256\n{now}\n{scope}\n{}",
            hex::encode(Sha256::checksum(canonical.as_bytes()))
        );
        let mut key = format!("AWS4{}", self.secret_key).into_bytes();
        for part in [day, "us-east-1", "s3", "aws4_request"] {
            key = hmac(&key, part.as_bytes());
        }
        let signature = hex::encode(hmac(&key, text.as_bytes()));
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={}/{scope}, SignedHeaders={names}, Signature={signature}",
            self.access_key
        );
        [
            ("x-amz-content-sha256", PAYLOAD.to_owned()),
            ("x-amz-date", now),
            ("authorization", authorization),
        ]
    }
}

/// Splits a response into its parts.
fn parse(raw: &[u8]) -> Option<HttpReply> {
    let end = raw.windows(4).position(|w| w == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&raw[..end]).ok()?;
    let mut lines = head.lines();
    let status = lines.next()?.split(' ').nth(1)?.parse().ok()?;
    let headers = lines.filter_map(|line| line.split_once(':'));
    let headers = headers.map(|(name, value)| (name.to_ascii_lowercase(), value.trim().to_owned()));
    Some(HttpReply {
        status,
        headers: headers.collect(),
        body: raw[end + 4..].to_vec(),
    })
}

/// Returns the HMAC-SHA256 of `data` (RFC 2104).
fn hmac(key: &[u8], data: &[u8]) -> Vec<u8> {
    let mut block = [0u8; 64];
    if key.len() > block.len() {
        block[..32].copy_from_slice(&Sha256::checksum(key));
    } else {
        block[..key.len()].copy_from_slice(key);
    }
    let pad = |with: u8| block.map(|byte| byte ^ with);
    let inner = Sha256::checksum(&[&pad(0x36)[..], data].concat());
    Sha256::checksum(&[&pad(0x5c)[..], &inner[..]].concat()).to_vec()
}

/// Returns the current time in the form `20261121T083000Z`.
fn amz_date() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let seconds = now.map_or(0, |now| now.as_secs());
    let (days, rest) = (seconds / 86_400, seconds % 86_400);
    // Howard Hinnant, chrono-compatible low-level date algorithms: civil_from_days.
    let z = days + 719_468;
    let era = z / 146_097;
    let doe = z % 146_097;
    let yoe = (doe - doe / 1460 + doe / 36_524 - doe / 146_096) / 365;
    let doy = doe - (365 * yoe + yoe / 4 - yoe / 100);
    let mp = (5 * doy + 2) / 153;
    let day = doy - (153 * mp + 2) / 5 + 1;
    let month = if mp < 10 { mp + 3 } else { mp - 9 };
    let year = yoe + era * 400 + u64::from(month <= 2);
    format!(
        "{year:04}{month:02}{day:02}T{:02}{:02}{:02}Z",
        rest / 3600,
        rest / 60 % 60,
        rest % 60
    )
}
