//! Pairs the files of a snapshot with those of another one, or of the bucket.
//!
//! Both sides are lines in the order of their keys. Versions of a data set have most lines in
//! common, and these are skipped as bytes, without parsing them.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::sync::Arc;

use futures::TryStreamExt as _;
use millpond_ufs::UfsError;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::error::SnapshotError;
use crate::format::Damage;
use crate::reader::Snapshot;
use crate::row::{key_of, unquoted};
use crate::sort::SortedRows;

/// Frames that are handed over at a time. Each hand-over may wake a thread.
const FRAMES_PER_BATCH: usize = 16;

/// Bytes of the lines that are made of a listing at a time.
const LISTED_LEN: usize = 32 << 10;

/// Bytes that are compared at a time in the search for the first difference.
const STRIDE: usize = 256;

/// A file on one side.
pub(crate) struct FileLine<'a> {
    pub(crate) path: Cow<'a, str>,
    pub(crate) size: u64,
    pub(crate) etag: &'a str,
}

/// The files that the two sides have at one path.
pub(crate) enum Pair<'a> {
    Old(FileLine<'a>),
    New(FileLine<'a>),
    Both(FileLine<'a>, FileLine<'a>),
}

/// The pairs that a caller needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Wanted {
    All,
    /// Pairs of equal lines may be left out.
    Differing,
}

/// One side of a merge.
pub(crate) struct Side {
    source: Source,
    /// Whole lines. Empty at the end.
    text: String,
    /// The beginning of the next line in `text`.
    at: usize,
}

enum Source {
    /// A task fetches and unpacks the frames, so that two snapshots use two cores.
    Stored {
        snapshot: Arc<Snapshot>,
        task: JoinSet<Result<(), UfsError>>,
        batches: mpsc::Receiver<Vec<String>>,
        frames: std::vec::IntoIter<String>,
    },
    Listed(SortedRows),
}

impl Side {
    pub(crate) fn of_snapshot(snapshot: Arc<Snapshot>) -> Self {
        let (sender, batches) = mpsc::channel(2);
        let mut unpacked = snapshot.all_frames().try_chunks(FRAMES_PER_BATCH);
        let mut task = JoinSet::new();
        task.spawn(async move {
            while let Some(batch) = unpacked.try_next().await.map_err(|it| it.1)?
                && sender.send(batch).await.is_ok()
            {}
            Ok(())
        });
        Self::new(Source::Stored {
            snapshot,
            task,
            batches,
            frames: Vec::new().into_iter(),
        })
    }

    pub(crate) fn of_listing(rows: SortedRows) -> Self {
        Self::new(Source::Listed(rows))
    }

    const fn new(source: Source) -> Self {
        Self {
            source,
            text: String::new(),
            at: 0,
        }
    }

    /// Fetches further lines if all were taken.
    async fn fill(&mut self) -> Result<(), SnapshotError> {
        if self.at == self.text.len() {
            self.text = self.source.next_lines().await?;
            self.at = 0;
        }
        Ok(())
    }

    /// Reports whether it has a next line, or has ended.
    fn is_ready(&self) -> bool {
        self.at < self.text.len() || self.text.is_empty()
    }

    fn damaged(&self) -> SnapshotError {
        match &self.source {
            Source::Stored { snapshot, .. } => snapshot.damaged(Damage::Undecodable).into(),
            Source::Listed(_) => std::io::Error::other("a sorted row is malformed").into(),
        }
    }
}

impl Source {
    /// Returns some lines; none at the end.
    async fn next_lines(&mut self) -> Result<String, SnapshotError> {
        match self {
            Self::Stored {
                task,
                batches,
                frames,
                ..
            } => loop {
                if let Some(text) = frames.find(|text| !text.is_empty()) {
                    return Ok(text);
                }
                if let Some(batch) = batches.recv().await {
                    *frames = batch.into_iter();
                    continue;
                }
                // A task that has failed must not pass for the end of the snapshot.
                if let Some(ended) = task.join_next().await {
                    ended.map_err(|error| SnapshotError::Input(error.to_string()))??;
                }
                return Ok(String::new());
            },
            Self::Listed(rows) => {
                tokio::task::yield_now().await;
                let mut text = String::new();
                while text.len() < LISTED_LEN
                    && let Some(sorted) = rows.next_row()?
                {
                    // As in a snapshot, a directory hides the object with its name.
                    if !sorted.is_shadowed {
                        sorted.row.write_line(&mut text);
                    }
                }
                Ok(text)
            }
        }
    }
}

/// Passes the next pairs to `visit`, at most some hundreds. Returns `false` if there are no more.
pub(crate) async fn next_pairs<E: From<SnapshotError>>(
    old: &mut Side,
    new: &mut Side,
    wanted: Wanted,
    mut visit: impl FnMut(Pair<'_>) -> Result<(), E>,
) -> Result<bool, E> {
    old.fill().await?;
    new.fill().await?;
    if old.text.is_empty() && new.text.is_empty() {
        return Ok(false);
    }
    while old.is_ready() && new.is_ready() {
        let (old_rest, new_rest) = (&old.text[old.at..], &new.text[new.at..]);
        let equal = match wanted {
            Wanted::All => 0,
            Wanted::Differing => equal_lines(old_rest.as_bytes(), new_rest.as_bytes()),
        };
        if equal > 0 {
            old.at += equal;
            new.at += equal;
            continue;
        }
        let (old_line, new_line) = (first_line(old_rest), first_line(new_rest));
        let parse = |line, side: &Side| match line {
            "" => Ok(None),
            line => FileLine::parse(line)
                .map(Some)
                .ok_or_else(|| side.damaged()),
        };
        let pair = match (parse(old_line, old)?, parse(new_line, new)?) {
            (Some(before), Some(after)) => match before.order(&after) {
                Ordering::Less => Pair::Old(before),
                Ordering::Equal => Pair::Both(before, after),
                Ordering::Greater => Pair::New(after),
            },
            (Some(before), None) => Pair::Old(before),
            (None, Some(after)) => Pair::New(after),
            (None, None) => break,
        };
        if !matches!(pair, Pair::New(_)) {
            old.at += old_line.len();
        }
        if !matches!(pair, Pair::Old(_)) {
            new.at += new_line.len();
        }
        let (Pair::Old(file) | Pair::New(file) | Pair::Both(file, _)) = &pair;
        if !file.path.ends_with('/') {
            visit(pair)?;
        }
    }
    Ok(true)
}

/// Returns the length of the whole lines with which both texts begin.
fn equal_lines(one: &[u8], other: &[u8]) -> usize {
    let equal_part = |from: usize, stride: usize| {
        let strides = one[from..].chunks_exact(stride);
        let strides = strides.zip(other[from..].chunks_exact(stride));
        from + stride * strides.take_while(|(a, b)| a == b).count()
    };
    let from = equal_part(equal_part(0, STRIDE), 8);
    let rest = one[from..].iter().zip(&other[from..]);
    let equal = &one[..from + rest.take_while(|(a, b)| a == b).count()];
    equal
        .iter()
        .rposition(|byte| *byte == b'\n')
        .map_or(0, |end| end + 1)
}

/// Returns the first line of `text`, with its end.
fn first_line(text: &str) -> &str {
    text.find('\n').map_or(text, |end| &text[..=end])
}

impl<'a> FileLine<'a> {
    /// Parses `path,size,etag,mtime`. A time tells nothing about the bytes, and is left out.
    fn parse(line: &'a str) -> Option<Self> {
        let last_field = |text: &'a str| {
            let comma = text.bytes().rposition(|byte| byte == b',')?;
            Some((&text[..comma], &text[comma + 1..]))
        };
        let (rest, _) = last_field(line)?;
        let (rest, etag) = last_field(rest)?;
        let (path, size) = last_field(rest)?;
        Some(Self {
            path: unquoted(path),
            size: size.parse().ok()?,
            etag,
        })
    }

    fn order(&self, other: &Self) -> Ordering {
        match self.path == other.path {
            true => Ordering::Equal,
            false => key_of(&self.path).cmp(&key_of(&other.path)),
        }
    }
}
