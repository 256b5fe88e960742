//! Parses a user's list of files, as spreadsheets and scripts save it.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::path::Path;
use std::time::SystemTime;

use csv::{ByteRecord, ReaderBuilder};
use millpond_ufs::name::find_fault;

use crate::row::{MAX_PATH_LEN, bare_etag, hidden_name, is_own_name};

/// The separators that are tried.
const SEPARATORS: [u8; 4] = *b",;\t|";

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Bytes at the start of the file in which the header is searched for.
const HEAD_LEN: u64 = 64 << 10;

/// Most bytes of a file in UTF-16, which is decoded in memory.
const MAX_UTF16_LEN: u64 = 256 << 20;

/// Most bytes of a row. A quote that is never closed would otherwise take the rest of the file.
const MAX_ROW_LEN: u64 = 1 << 20;

/// A row as the user wrote it.
#[derive(Debug)]
pub(super) struct ListedFile {
    pub(super) line: u64,
    /// Relative to the data set. That of a directory ends in a slash.
    pub(super) path: String,
    pub(super) size: Option<u64>,
    pub(super) etag: Option<String>,
    pub(super) mtime: Option<SystemTime>,
}

/// The positions of the columns.
#[derive(Debug, Clone, Copy)]
struct Layout {
    separator: u8,
    has_header: bool,
    width: usize,
    path: usize,
    size_and_etag: Option<(usize, usize)>,
    mtime: Option<usize>,
}

/// Reads the rows of a list. Errors are texts for the user.
pub(super) struct CsvFile {
    reader: csv::Reader<io::Take<Box<dyn Read + Send>>>,
    record: ByteRecord,
    layout: Layout,
    /// The URI of the data set with a slash, with which a path may begin.
    prefix: String,
    /// True if rows end at a carriage return, so that the parser has not yet seen their line feed.
    ends_at_return: bool,
}

impl CsvFile {
    /// Opens the list at `path`, of files in the data set with the URI `source`.
    pub(super) fn open(path: &Path, source: &str) -> Result<Self, String> {
        let text = File::open(path).and_then(|file| decode(BufReader::new(file)));
        let mut text = text.map_err(|error| error.to_string())?;
        let mut head = Vec::new();
        let read = text.by_ref().take(HEAD_LEN).read_to_end(&mut head);
        read.map_err(|error| error.to_string())?;
        // A line for Excel, which names the separator. Its end stays, so that lines keep their numbers.
        let start = head.len() - head.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&head).len();
        if let [b's', b'e', b'p', b'=', _, b'\r' | b'\n', ..] = head[start..] {
            head.drain(..start + "sep=;".len());
        }
        let layout = Layout::find(&head)?;
        let ends_at_return = head.contains(&b'\r');
        // The parser would close an open quote at the end of the text. With a line end, the row is refused.
        let line_end: &[u8] = if ends_at_return { b"\r" } else { b"\n" };
        let text: Box<dyn Read + Send> = Box::new(Cursor::new(head).chain(text).chain(line_end));
        let mut file = Self {
            reader: reader_of(text.take(0), layout.separator),
            record: ByteRecord::new(),
            layout,
            prefix: format!("{source}/"),
            ends_at_return,
        };
        if layout.has_header {
            while file.read_record()?.is_some() && is_blank(&file.record) {}
        }
        Ok(file)
    }

    /// Returns the next file or directory; `None` at the end.
    pub(super) fn next_file(&mut self) -> Result<Option<ListedFile>, String> {
        while let Some(line) = self.read_record()? {
            if !is_blank(&self.record) {
                let file = self.parse(line).map(Some);
                return file.map_err(|cause| format!("line {line}: {cause}"));
            }
        }
        Ok(None)
    }

    /// Reads the next record, and returns its line.
    fn read_record(&mut self) -> Result<Option<u64>, String> {
        self.reader.get_mut().set_limit(MAX_ROW_LEN);
        let has_record = self.reader.read_byte_record(&mut self.record);
        let has_record = has_record.map_err(|error| error.to_string())?;
        let text = self.record.as_slice();
        let inner_feeds = text.iter().filter(|byte| **byte == b'\n').count() as u64;
        // The parser counts line feeds, and a record begins with the empty lines before it.
        let begun = self.record.position().map_or(1, csv::Position::line);
        let end = self.reader.position();
        let line = end.line() - inner_feeds - u64::from(!self.ends_at_return);
        let line = line.max(begun).max(end.record());
        // A stray quote would hide the files of the rows that it takes for its text.
        if inner_feeds > 0 || text.contains(&b'\r') || self.reader.get_ref().limit() == 0 {
            return Err(format!(
                "line {line}: a row must be one line of at most 1 MiB; if a field begins with a \
                 quote, put the field in quotes, and double those within it"
            ));
        }
        Ok(has_record.then_some(line))
    }

    fn parse(&self, line: u64) -> Result<ListedFile, String> {
        let layout = &self.layout;
        let field = |column: usize| {
            let text = std::str::from_utf8(self.record.get(column).unwrap_or_default());
            text.map_err(|_| "it is not UTF-8; save the file as UTF-8".to_owned())
        };
        let filled = |column: Option<usize>| {
            let text = column.map(field).transpose()?.map(str::trim);
            Ok::<_, String>(text.filter(|text| !text.is_empty()))
        };
        let mut surplus = self.record.iter().skip(layout.width);
        if surplus.any(|field| !field.trim_ascii().is_empty()) {
            let separator = char::from(layout.separator);
            return Err(format!(
                "it has more than {} fields; put a path with {separator:?} in quotes",
                layout.width
            ));
        }
        let (size, etag) = layout.size_and_etag.unzip();
        Ok(ListedFile {
            line,
            path: relative_path(field(layout.path)?, &self.prefix)?,
            size: filled(size)?.map(parse_size).transpose()?,
            etag: filled(etag)?.map(parse_etag).transpose()?,
            mtime: filled(layout.mtime)?.map(parse_time).transpose()?,
        })
    }
}

impl Layout {
    /// Finds the layout in the `head` of a file.
    fn find(head: &[u8]) -> Result<Self, String> {
        let with_separator = |separator| {
            let records = reader_of(head, separator).into_byte_records();
            let first = records.flatten().find(|record| !is_blank(record))?;
            let plain = Self::without_header(&first, separator);
            plain
                .map(Ok)
                .or_else(|| Self::with_header(&first, separator))
        };
        let found = SEPARATORS.into_iter().find_map(with_separator);
        found.unwrap_or_else(|| {
            Err(match head.trim_ascii().is_empty() {
                true => "it is empty",
                false if head.contains(&0) => "it is no text in UTF-8; save it as CSV in UTF-8",
                false => {
                    "its first line has no column `path`; begin it with the header path,size,etag, or path"
                }
            }
            .to_owned())
        })
    }

    /// Recognises the list of Mountpoint for Amazon S3: `key,etag,size` without a header.
    fn without_header(first: &ByteRecord, separator: u8) -> Option<Self> {
        let text = |column| std::str::from_utf8(first.get(column)?).ok().map(str::trim);
        let is_file = first.len() == 3
            && parse_size(text(2)?).is_ok()
            && parse_etag(text(1)?).is_ok_and(|etag| etag.len() >= 16);
        is_file.then_some(Self {
            separator,
            has_header: false,
            width: 3,
            path: 0,
            size_and_etag: Some((2, 1)),
            mtime: None,
        })
    }

    /// Returns the layout that `header` gives, if it has a column of paths.
    fn with_header(header: &ByteRecord, separator: u8) -> Option<Result<Self, String>> {
        let columns = |names: &[&str]| -> Vec<usize> {
            let is_named = |field: &[u8]| {
                let field = field.trim_ascii();
                names
                    .iter()
                    .any(|it| field.eq_ignore_ascii_case(it.as_bytes()))
            };
            (0..header.len())
                .filter(|at| is_named(&header[*at]))
                .collect()
        };
        const PATH: &[&str] = &["path", "key"];
        columns(PATH).first()?;
        let column = |names: &[&str]| match columns(names)[..] {
            [] => Ok(None),
            [one] => Ok(Some(one)),
            _ => Err(format!("it has several columns {}", names.join(" or "))),
        };
        let layout = || {
            let size_and_etag = match (column(&["size"])?, column(&["etag", "e_tag"])?) {
                (Some(_), None) => return Err(lacks("etag", "size")),
                (None, Some(_)) => return Err(lacks("size", "etag")),
                (size, etag) => size.zip(etag),
            };
            Ok(Self {
                separator,
                has_header: true,
                width: header.len(),
                path: column(PATH)?.unwrap_or_default(),
                size_and_etag,
                mtime: column(&["mtime"])?,
            })
        };
        Some(layout())
    }
}

fn lacks(missing: &str, present: &str) -> String {
    format!(
        "it has no column `{missing}`; add it, or remove the column `{present}` to have both asked \
         of the store"
    )
}

fn reader_of<R: Read>(text: R, separator: u8) -> csv::Reader<R> {
    let mut builder = ReaderBuilder::new();
    builder.has_headers(false).flexible(true);
    builder.delimiter(separator).from_reader(text)
}

fn is_blank(record: &ByteRecord) -> bool {
    record.as_slice().trim_ascii().is_empty()
}

/// Returns the text in `file`, which may be compressed by gzip or zstd, or be in UTF-16.
pub(super) fn decode(mut file: BufReader<File>) -> io::Result<Box<dyn Read + Send>> {
    Ok(match file.fill_buf()? {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(file)),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => Box::new(zstd::Decoder::with_buffer(file)?),
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => {
            let mut bytes = Vec::new();
            if file.take(MAX_UTF16_LEN).read_to_end(&mut bytes)? as u64 == MAX_UTF16_LEN {
                return Err(io::Error::other(
                    "it is too long for UTF-16; save it as UTF-8",
                ));
            }
            Box::new(Cursor::new(millpond_proto::text::decode(&bytes)?))
        }
        _ => Box::new(file),
    })
}

/// Returns the path that `text` has in the data set, whose URIs begin with `prefix`.
fn relative_path(text: &str, prefix: &str) -> Result<String, String> {
    let path = text
        .strip_prefix(prefix)
        .or_else(|| text.strip_prefix("./"));
    let path = path.unwrap_or(text);
    let Some((_, name)) = hidden_name(path) else {
        return Ok(path.to_owned());
    };
    let shown: String = text.chars().take(200).collect();
    let leaves = path.starts_with('/') || path.contains("://") || name == "..";
    Err(match find_fault(name) {
        _ if path.is_empty() => "it has no path".to_owned(),
        _ if leaves => format!("{shown:?} leaves the prefix; write paths relative to {prefix}"),
        _ if is_own_name(name) => format!("{shown:?} is one of Millpond's own objects"),
        Some(fault) => format!("{shown:?} has a name that {fault}"),
        None => format!("{shown:?} is longer than {MAX_PATH_LEN} bytes"),
    })
}

fn parse_size(text: &str) -> Result<u64, String> {
    // pandas writes a column with gaps as floats.
    let size = text.strip_suffix(".0").unwrap_or(text).parse::<i64>().ok();
    size.and_then(|size| size.try_into().ok())
        .ok_or_else(|| format!("the size {text:?} is no number of bytes; write only digits"))
}

fn parse_etag(text: &str) -> Result<String, String> {
    let etag = bare_etag(text).map(str::to_owned);
    etag.ok_or_else(|| format!("{text:?} is no ETag"))
}

pub(super) fn parse_time(text: &str) -> Result<SystemTime, String> {
    // The parser ignores another zone behind a fraction of a second.
    let clock = text.get(10..).unwrap_or_default();
    let is_utc = !clock.trim_end_matches("+00:00").contains(['+', '-']);
    let time = humantime::parse_rfc3339_weak(text).ok();
    time.filter(|_| is_utc).ok_or_else(|| {
        format!("the mtime {text:?} is not like 2026-01-31T12:00:00Z; mend or remove that column")
    })
}
