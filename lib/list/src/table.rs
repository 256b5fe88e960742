//! Lists with columns.

use std::io::{self, Read};

use csv::{ByteRecord, ReaderBuilder};

use crate::{ListError, ListRow, ListText, MAX_ROW_LEN, as_text};

/// The separators that a header may have.
const SEPARATORS: [u8; 4] = *b",;\t|";

/// The names of the column with the paths.
const PATH: &[&str] = &["path", "key"];

/// The positions of the columns.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Layout {
    separator: u8,
    has_header: bool,
    width: usize,
    path: usize,
    size: Option<usize>,
    etag: Option<usize>,
    mtime: Option<usize>,
}

/// Reads the rows of a list with columns.
pub(crate) struct Table {
    reader: csv::Reader<io::Take<ListText>>,
    record: ByteRecord,
    layout: Layout,
    /// True if rows end at a carriage return, so that the parser has not yet seen their line feed.
    ends_at_return: bool,
}

impl Table {
    pub(crate) fn new(
        text: ListText,
        layout: Layout,
        ends_at_return: bool,
    ) -> Result<Self, ListError> {
        // The parser would close an open quote at the end of the text. With a line end, the row is refused.
        let line_end: &[u8] = if ends_at_return { b"\r" } else { b"\n" };
        let text: ListText = Box::new(text.chain(line_end));
        let mut table = Self {
            reader: reader_of(text.take(0), layout.separator),
            record: ByteRecord::new(),
            layout,
            ends_at_return,
        };
        if layout.has_header {
            while table.read_record()?.is_some() && is_blank(&table.record) {}
        }
        Ok(table)
    }

    pub(crate) fn next_row(&mut self) -> Result<Option<ListRow>, ListError> {
        while let Some(line) = self.read_record()? {
            if !is_blank(&self.record) {
                return self.parse(line).map(Some);
            }
        }
        Ok(None)
    }

    /// Reads the next record, and returns its line.
    fn read_record(&mut self) -> Result<Option<u64>, ListError> {
        self.reader.get_mut().set_limit(MAX_ROW_LEN);
        let has_record = self.reader.read_byte_record(&mut self.record);
        let has_record = has_record.map_err(|error| ListError(error.to_string()))?;
        let text = self.record.as_slice();
        let inner_feeds = text.iter().filter(|byte| **byte == b'\n').count() as u64;
        // The parser counts line feeds, and a record begins with the empty lines before it.
        let begun = self.record.position().map_or(1, csv::Position::line);
        let end = self.reader.position();
        let line = end.line() - inner_feeds - u64::from(!self.ends_at_return);
        let line = line.max(begun).max(end.record());
        // A stray quote would hide the files of the rows that it takes for its text.
        if inner_feeds > 0 || text.contains(&b'\r') || self.reader.get_ref().limit() == 0 {
            return Err(ListError(format!(
                "line {line}: a row must be one line of at most 1 MiB; if a field begins with a \
                 quote, put the field in quotes, and double those within it"
            )));
        }
        Ok(has_record.then_some(line))
    }

    fn parse(&self, line: u64) -> Result<ListRow, ListError> {
        let layout = &self.layout;
        let field = |column: usize| as_text(self.record.get(column).unwrap_or_default(), line);
        let filled = |column: Option<usize>| {
            let text = column.map(field).transpose()?.map(str::trim);
            Ok::<_, ListError>(text.filter(|text| !text.is_empty()).map(str::to_owned))
        };
        let mut surplus = self.record.iter().skip(layout.width);
        if surplus.any(|field| !field.trim_ascii().is_empty()) {
            let separator = char::from(layout.separator);
            return Err(ListError(format!(
                "line {line}: it has more than {} fields; put a path with {separator:?} in quotes",
                layout.width
            )));
        }
        let path = field(layout.path)?;
        if path.trim().is_empty() {
            return Err(ListError(format!("line {line}: it has no path")));
        }
        Ok(ListRow {
            line,
            path: path.to_owned(),
            size: filled(layout.size)?,
            etag: filled(layout.etag)?,
            mtime: filled(layout.mtime)?,
        })
    }
}

impl Layout {
    /// Finds the layout in the `head` of a list, from which it takes Excel's line `sep=`. Returns
    /// `None` if the list has no columns.
    pub(crate) fn find(head: &mut Vec<u8>) -> Result<Option<Self>, ListError> {
        let mut separators = SEPARATORS.to_vec();
        if let [b's', b'e', b'p', b'=', named, b'\r' | b'\n', ..] = head[..] {
            separators = vec![named];
            // Its end stays, so that lines keep their numbers.
            head.drain(.."sep=;".len());
        }
        let with_separator = |separator| {
            let records = reader_of(head.as_slice(), separator).into_byte_records();
            let first = records.flatten().find(|record| !is_blank(record))?;
            let plain = Self::without_header(&first, separator);
            plain
                .map(Ok)
                .or_else(|| Self::with_header(&first, separator))
        };
        let found = separators.into_iter().filter_map(with_separator);
        let found = found.collect::<Result<Vec<_>, _>>()?;
        let mut wide = found.iter().filter(|it| it.width > 1);
        match (wide.next(), wide.next()) {
            (Some(one), Some(other)) => Err(ListError(format!(
                "its separator may be {:?} or {:?}; name it in a first line such as sep=;",
                char::from(one.separator),
                char::from(other.separator)
            ))),
            (Some(one), None) => Ok(Some(*one)),
            _ if found.is_empty() => check_no_header(head).map(|()| None),
            _ => Ok(found.first().copied()),
        }
    }

    /// Recognises the list of Mountpoint for Amazon S3: `key,etag,size` without a header.
    fn without_header(first: &ByteRecord, separator: u8) -> Option<Self> {
        let etag = first.get(1)?.trim_ascii();
        let size = std::str::from_utf8(first.get(2)?.trim_ascii()).ok()?;
        let is_of_etag = |byte: &u8| byte.is_ascii_alphanumeric() || b"\"-".contains(byte);
        let is_file = first.len() == 3
            && size
                .strip_suffix(".0")
                .unwrap_or(size)
                .parse::<u64>()
                .is_ok()
            && etag.len() >= 16
            && etag.iter().all(is_of_etag);
        is_file.then_some(Self {
            separator,
            has_header: false,
            width: 3,
            path: 0,
            size: Some(2),
            etag: Some(1),
            mtime: None,
        })
    }

    /// Returns the layout that `header` gives, if it has a column of paths.
    fn with_header(header: &ByteRecord, separator: u8) -> Option<Result<Self, ListError>> {
        let columns = |names: &[&str]| -> Vec<usize> {
            let is_named = |at: &usize| is_one_of(&header[*at], names);
            (0..header.len()).filter(is_named).collect()
        };
        columns(PATH).first()?;
        let column = |names: &[&str]| match columns(names)[..] {
            [] => Ok(None),
            [one] => Ok(Some(one)),
            _ => Err(ListError(format!(
                "it has several columns {}",
                names.join(" or ")
            ))),
        };
        let layout = || {
            Ok(Self {
                separator,
                has_header: true,
                width: header.len(),
                path: column(PATH)?.unwrap_or_default(),
                size: column(&["size"])?,
                etag: column(&["etag", "e_tag"])?,
                mtime: column(&["mtime"])?,
            })
        };
        Some(layout())
    }
}

/// Fails if `head` begins with a header whose separator is none of [`SEPARATORS`].
fn check_no_header(head: &[u8]) -> Result<(), ListError> {
    let mut lines = head.trim_ascii_start().split(|it| b"\r\n".contains(it));
    let first = lines.next().unwrap_or_default();
    let is_header_with = |separator: &u8| {
        let has = |names| {
            first
                .split(|it| it == separator)
                .any(|it| is_one_of(it, names))
        };
        !first.starts_with(b"#") && has(PATH) && has(&["size", "etag", "mtime"])
    };
    match b" :^~".iter().find(|it| is_header_with(it)) {
        None => Ok(()),
        Some(separator) => Err(ListError(format!(
            "its header has the separator {:?}, which paths have too; save it with commas, \
             semicolons, tabs or |",
            char::from(*separator)
        ))),
    }
}

fn is_one_of(field: &[u8], names: &[&str]) -> bool {
    let field = field.trim_ascii();
    names
        .iter()
        .any(|it| field.eq_ignore_ascii_case(it.as_bytes()))
}

fn reader_of<R: Read>(text: R, separator: u8) -> csv::Reader<R> {
    let mut builder = ReaderBuilder::new();
    builder.has_headers(false).flexible(true);
    builder.delimiter(separator).from_reader(text)
}

fn is_blank(record: &ByteRecord) -> bool {
    record.as_slice().trim_ascii().is_empty()
}
