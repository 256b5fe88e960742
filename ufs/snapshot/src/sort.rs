//! Sorts the rows of a snapshot on disk, and adds those of their directories.
//!
//! A record is a line of text that sorts as its key does: directory, name and details, separated by
//! NUL. Each directory also has a record without details under the name that a file would have, so
//! that such a file comes right after it.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashSet};
use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Seek as _, Write as _};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use millpond_proto::path::join;

use crate::row::{Row, key_of};

/// Bytes of the records that are sorted in memory at a time.
pub(crate) const RUN_LEN: usize = 64 << 20;

/// Bytes that a run is compressed with, as a power of two. The merge needs as many for each run.
const WINDOW_LOG: u32 = 16;

/// Most bytes for the directories that are remembered to have their records.
const MAX_KNOWN_LEN: usize = 16 << 20;

/// Bytes that such a directory takes beside its path.
const KNOWN_OVERHEAD: usize = 64;

/// A row, and the line of the user's list that it comes from, or 0.
pub(crate) type NumberedRow = (Row, u64);

/// Collects rows in any order.
pub(crate) struct RowSorter {
    run_len: usize,
    records: String,
    /// The place of each record in `records`, without its line end.
    bounds: Vec<Range<u32>>,
    known_directories: HashSet<String>,
    known_len: usize,
    /// The sorted runs, one after the other. It has no name, so a killed process leaves nothing.
    file: File,
    runs: Vec<Range<u64>>,
}

/// A row as the merge yields it.
#[derive(Debug)]
pub(crate) struct SortedRow {
    pub(crate) row: Row,
    pub(crate) line: u64,
    /// True for a file that has the name of a directory.
    pub(crate) is_shadowed: bool,
}

/// The rows in the order of their keys. Each directory comes once.
pub(crate) struct SortedRows {
    runs: Vec<BufReader<zstd::Decoder<'static, BufReader<Section>>>>,
    /// The next record of each run that has one, with the number of the run.
    heads: BinaryHeap<Reverse<(String, usize)>>,
    previous: String,
}

/// A range of a file that others read too.
struct Section(Arc<File>, Range<u64>);

impl RowSorter {
    /// Creates a sorter that keeps `run_len` bytes of records in memory.
    pub(crate) fn new(run_len: usize) -> io::Result<Self> {
        Ok(Self {
            run_len,
            records: String::new(),
            bounds: Vec::new(),
            known_directories: HashSet::new(),
            known_len: 0,
            file: tempfile::tempfile()?,
            runs: Vec::new(),
        })
    }

    /// Adds a row. Now and then, this blocks the thread while a run is sorted.
    pub(crate) fn push(&mut self, (row, line): &NumberedRow) -> io::Result<()> {
        let (dir, name) = row.key();
        if row.is_directory() {
            self.add_directories(row.path.trim_end_matches('/'));
        } else {
            self.add_directories(dir);
            let since = |time: SystemTime| time.duration_since(SystemTime::UNIX_EPOCH).ok();
            let millis = row.mtime.and_then(since).map_or(0, |it| it.as_millis());
            let (size, etag) = (row.size, &row.etag);
            self.add(format_args!("{dir}\0{name}\0{size},{etag},{millis},{line}"));
        }
        match self.records.len() >= self.run_len {
            true => self.write_run(),
            false => Ok(()),
        }
    }

    /// Adds the directory at `path` and those above it.
    fn add_directories(&mut self, mut path: &str) {
        if self.known_len >= MAX_KNOWN_LEN {
            self.known_len = 0;
            self.known_directories.clear();
        }
        while !path.is_empty() && !self.known_directories.contains(path) {
            self.known_directories.insert(path.to_owned());
            self.known_len += path.len() + KNOWN_OVERHEAD;
            let (dir, name) = key_of(path);
            self.add(format_args!("{dir}\0{name}\0"));
            self.add(format_args!("{dir}\0{name}/\0"));
            path = dir;
        }
    }

    fn add(&mut self, record: std::fmt::Arguments<'_>) {
        let start = self.records.len() as u32;
        let _ = self.records.write_fmt(record);
        self.bounds.push(start..self.records.len() as u32);
    }

    fn write_run(&mut self) -> io::Result<()> {
        let records = self.records.as_bytes();
        let record = |at: &Range<u32>| &records[at.start as usize..at.end as usize];
        self.bounds.sort_unstable_by_key(record);
        let start = self.file.stream_position()?;
        let mut encoder = zstd::Encoder::new(&self.file, 1)?;
        encoder.window_log(WINDOW_LOG)?;
        encoder.include_checksum(true)?;
        let mut output = BufWriter::new(encoder);
        for at in self.bounds.drain(..) {
            output.write_all(record(&at))?;
            output.write_all(b"\n")?;
        }
        output.into_inner()?.finish()?;
        self.records.clear();
        self.runs.push(start..self.file.stream_position()?);
        Ok(())
    }

    pub(crate) fn finish(mut self) -> io::Result<SortedRows> {
        self.write_run()?;
        let file = Arc::new(self.file);
        let open = |run| {
            let section = BufReader::new(Section(Arc::clone(&file), run));
            zstd::Decoder::with_buffer(section).map(BufReader::new)
        };
        let mut sorted = SortedRows {
            runs: self.runs.into_iter().map(open).collect::<io::Result<_>>()?,
            heads: BinaryHeap::new(),
            previous: String::new(),
        };
        for run in 0..sorted.runs.len() {
            sorted.advance(run, String::new())?;
        }
        Ok(sorted)
    }
}

impl SortedRows {
    /// Returns the next row; `None` at the end.
    pub(crate) fn next_row(&mut self) -> io::Result<Option<SortedRow>> {
        while let Some(Reverse((record, run))) = self.heads.pop() {
            let is_directory = record.ends_with("/\0") && record != self.previous;
            let is_file = !record.ends_with('\0');
            let found = (is_directory || is_file).then(|| parse_record(&record, &self.previous));
            let unused = std::mem::replace(&mut self.previous, record);
            self.advance(run, unused)?;
            if let Some(found) = found {
                let damaged = || io::Error::other("it has other bytes than were written");
                return found.map(Some).ok_or_else(damaged);
            }
        }
        Ok(None)
    }

    /// Reads the next record of `run` into `buffer`.
    fn advance(&mut self, run: usize, mut buffer: String) -> io::Result<()> {
        buffer.clear();
        if self.runs[run].read_line(&mut buffer)? > 0 {
            buffer.pop();
            self.heads.push(Reverse((buffer, run)));
        }
        Ok(())
    }
}

/// Returns the row of `record`, which follows the record `previous`.
fn parse_record(record: &str, previous: &str) -> Option<SortedRow> {
    let (dir, rest) = record.split_once('\0')?;
    let (name, details) = rest.split_once('\0')?;
    let mut row = Row::directory(join(dir, name));
    let mut line = 0;
    if !details.is_empty() {
        let mut fields = details.split(',');
        row.size = fields.next()?.parse().ok()?;
        row.etag = fields.next()?.to_owned();
        let since = Duration::from_millis(fields.next()?.parse().ok()?);
        row.mtime = (!since.is_zero()).then(|| SystemTime::UNIX_EPOCH + since);
        line = fields.next()?.parse().ok()?;
    }
    let is_shadowed = record.strip_suffix(details) == Some(previous);
    Some(SortedRow {
        row,
        line,
        is_shadowed,
    })
}

impl Read for Section {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Self(file, rest) = self;
        let len = (buffer.len() as u64).min(rest.end - rest.start) as usize;
        let read = file.read_at(&mut buffer[..len], rest.start)?;
        rest.start += read as u64;
        Ok(read)
    }
}
