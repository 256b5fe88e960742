//! The line on stdout that reports a process as ready.

use std::io::Write;
use std::net::SocketAddr;

/// Prints one line, `ready key=value key=value`, on stdout. Whoever started the process reads the real addresses from
/// it, so all ports may be configured as 0. Errors are ignored, because a closed stdout means that nobody waits for the
/// line.
pub fn announce_ready(fields: &[(&str, String)]) {
    let mut out = std::io::stdout().lock();
    let _ = out.write_all(line(fields).as_bytes());
    let _ = out.flush();
}

/// Returns the value of a field for a listener that may be switched off.
pub fn address_or_none(addr: Option<SocketAddr>) -> String {
    addr.map_or_else(|| "none".to_owned(), |addr| addr.to_string())
}

/// Returns the value of `key` in a ready line; `None` if the line is another one or lacks the key.
pub fn field<'l>(line: &'l str, key: &str) -> Option<&'l str> {
    let rest = line.trim_end().strip_prefix("ready ")?;
    rest.split(' ')
        .find_map(|field| field.strip_prefix(key)?.strip_prefix('='))
}

/// Returns the ready line. Spaces and newlines in values become `%20` and `%0A`, so that the line can be split.
fn line(fields: &[(&str, String)]) -> String {
    let mut line = "ready".to_owned();
    for (key, value) in fields {
        let value = value.replace(' ', "%20").replace('\n', "%0A");
        line.push_str(&format!(" {key}={value}"));
    }
    line.push('\n');
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_read_from_a_ready_line() {
        let fields = [
            ("listen", "127.0.0.1:1".to_owned()),
            ("mount", "/a b\nc".to_owned()),
        ];
        let line = line(&fields);
        assert_eq!(line, "ready listen=127.0.0.1:1 mount=/a%20b%0Ac\n");
        assert_eq!(field(&line, "listen"), Some("127.0.0.1:1"));
        assert_eq!(field(&line, "mount"), Some("/a%20b%0Ac"));
        assert_eq!(field(&line, "list"), None);
        assert_eq!(field("warning listen=x", "listen"), None);
    }
}
