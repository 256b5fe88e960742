//! Reads lists of files as editors, spreadsheets and `find` save them.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! | module | reads |
//! |---|---|
//! | `table` | CSV with a column `path`, and the list of Mountpoint for Amazon S3 |
//! | `lines` | all other text: one path on each line |

mod lines;
mod table;
#[cfg(test)]
mod tests;

use std::io::{self, BufRead, Cursor, Read};

use self::lines::Lines;
use self::table::{Layout, Table};

/// Bytes at the start of a list that show its kind.
const HEAD_LEN: u64 = 64 << 10;

/// Most bytes of a list in UTF-16, which is decoded in memory.
const MAX_UTF16_LEN: u64 = 256 << 20;

/// Most bytes of a row. A quote that is never closed would otherwise take the rest of the list.
const MAX_ROW_LEN: u64 = 1 << 20;

/// The unpacked bytes of a list.
pub type ListText = Box<dyn Read + Send>;

/// The reason why a list cannot be read, with its line and the remedy.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ListError(String);

/// A row as the user wrote it. The fields beside the path are trimmed, and `None` if empty.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct ListRow {
    /// Its line, from 1.
    pub line: u64,
    /// The path, with all blanks that may be part of a name.
    pub path: String,
    /// The column `size`.
    pub size: Option<String>,
    /// The column `etag`.
    pub etag: Option<String>,
    /// The column `mtime`.
    pub mtime: Option<String>,
}

/// Reads the rows of a list one by one.
#[expect(missing_debug_implementations, reason = "it holds only a stream")]
pub struct ListReader(Rows);

enum Rows {
    Table(Box<Table>),
    Lines(Lines),
}

/// Returns the text in `input`, which may be compressed by gzip or zstd, or be in UTF-16 with a
/// byte order mark.
///
/// # Errors
/// `input` cannot be read, or its UTF-16 is damaged or too long.
pub fn unpack(mut input: impl BufRead + Send + 'static) -> io::Result<ListText> {
    Ok(match input.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(input)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Box::new(zstd::Decoder::with_buffer(input)?),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
            let mut bytes = Vec::new();
            if input.take(MAX_UTF16_LEN).read_to_end(&mut bytes)? as u64 == MAX_UTF16_LEN {
                let cause = "it is too long for UTF-16; save it as UTF-8";
                return Err(io::Error::other(cause));
            }
            Box::new(Cursor::new(millpond_proto::text::decode(&bytes)?))
        }
        _ => Box::new(input),
    })
}

impl ListReader {
    /// Begins to read `text`, which is [unpacked](unpack).
    ///
    /// # Errors
    /// It is no text in UTF-8, or its header is ambiguous.
    pub fn new(mut text: ListText) -> Result<Self, ListError> {
        let mut head = Vec::new();
        text.by_ref().take(HEAD_LEN).read_to_end(&mut head)?;
        if head.starts_with("\u{feff}".as_bytes()) {
            head.drain(.."\u{feff}".len());
        }
        // Names from `find -print0` end with a NUL. In UTF-16, half the bytes are NUL.
        let nuls = head.iter().filter(|byte| **byte == 0).count();
        if nuls * 5 > head.len() * 2 || (nuls > 0 && head.iter().any(|it| (1..8).contains(it))) {
            return Err(ListError(
                "it is no text in UTF-8, but perhaps a workbook, or UTF-16 without a byte order \
                 mark; save the file as UTF-8 text or CSV"
                    .to_owned(),
            ));
        }
        let layout = match nuls {
            0 => Layout::find(&mut head)?,
            _ => None,
        };
        let ends_at_return = head.contains(&b'\r');
        let text = Box::new(Cursor::new(head).chain(text));
        Ok(Self(match layout {
            Some(layout) => Rows::Table(Box::new(Table::new(text, layout, ends_at_return)?)),
            None => Rows::Lines(Lines::new(text, nuls > 0)),
        }))
    }

    /// Returns the next row that has a path; `None` at the end.
    ///
    /// # Errors
    /// The row is malformed or not in UTF-8, or the list cannot be read.
    pub fn next_row(&mut self) -> Result<Option<ListRow>, ListError> {
        match &mut self.0 {
            Rows::Table(table) => table.next_row(),
            Rows::Lines(lines) => lines.next_row(),
        }
    }
}

impl From<io::Error> for ListError {
    fn from(error: io::Error) -> Self {
        Self(error.to_string())
    }
}

/// Returns `bytes` of the row in `line` as text.
// Each byte is a letter in dozens of code pages, and the wrong one may name another file.
fn as_text(bytes: &[u8], line: u64) -> Result<&str, ListError> {
    std::str::from_utf8(bytes).map_err(|error| {
        ListError(format!(
            "line {line} is not UTF-8, and its byte {:#04X} does not tell the encoding, which may be \
             Windows-1252 or Latin-1; save the file as UTF-8 (\"CSV UTF-8\" in Excel), or convert it \
             with `iconv -f WINDOWS-1252 -t UTF-8`",
            bytes[error.valid_up_to()]
        ))
    })
}
