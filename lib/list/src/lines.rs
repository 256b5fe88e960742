//! Lists with one path on each line.

use std::io::{BufRead as _, BufReader};

use crate::{ListError, ListRow, ListText, MAX_ROW_LEN, as_text};

/// Reads lines that end with LF, CRLF or CR, or else names that end with NUL.
pub(crate) struct Lines {
    text: BufReader<ListText>,
    /// True if names end with NUL, and so are exact.
    is_exact: bool,
    line: u64,
    follows_return: bool,
}

impl Lines {
    pub(crate) fn new(text: ListText, is_exact: bool) -> Self {
        Self {
            text: BufReader::new(text),
            is_exact,
            line: 0,
            follows_return: false,
        }
    }

    pub(crate) fn next_row(&mut self) -> Result<Option<ListRow>, ListError> {
        while let Some(bytes) = self.next_line()? {
            let text = as_text(&bytes, self.line)?;
            let path = match self.is_exact {
                true => text.to_owned(),
                false => path_in(text),
            };
            if !path.trim().is_empty() {
                return Ok(Some(ListRow {
                    line: self.line,
                    path,
                    ..ListRow::default()
                }));
            }
        }
        Ok(None)
    }

    /// Returns the next line without its end.
    fn next_line(&mut self) -> Result<Option<Vec<u8>>, ListError> {
        if self.follows_return && self.text.fill_buf()?.starts_with(b"\n") {
            self.text.consume(1);
        }
        self.line += 1;
        let ends: &[u8] = if self.is_exact { b"\0" } else { b"\r\n" };
        let mut line = Vec::new();
        while line.len() as u64 <= MAX_ROW_LEN {
            let buffer = self.text.fill_buf()?;
            if buffer.is_empty() {
                return Ok((!line.is_empty()).then_some(line));
            }
            let end = buffer.iter().position(|byte| ends.contains(byte));
            let len = end.unwrap_or(buffer.len());
            line.extend_from_slice(&buffer[..len]);
            self.follows_return = buffer.get(len) == Some(&b'\r');
            self.text.consume(len + usize::from(end.is_some()));
            if end.is_some() {
                return Ok(Some(line));
            }
        }
        Err(ListError(format!(
            "line {} has over 1 MiB: give a text file with one path on each line",
            self.line
        )))
    }
}

/// Returns `line` without quotes and invisible marks. Blanks stay where they may be part of a name.
fn path_in(line: &str) -> String {
    let line = line.trim_matches(['\u{feff}', '\u{200b}', '\u{1a}']);
    let cell = line.trim_matches(|c: char| c.is_whitespace() || c == ',' || c == ';');
    let between = |quote: char| cell.strip_prefix(quote)?.strip_suffix(quote);
    if cell.is_empty() || cell.starts_with('#') {
        String::new()
    } else if let Some(quoted) = between('"').or_else(|| between('\'')) {
        quoted.replace("\"\"", "\"")
    } else if cell.starts_with('/') || cell.starts_with("./") {
        line.trim_start().to_owned()
    } else {
        line.to_owned()
    }
}
