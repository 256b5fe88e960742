//! Keeps the readers of a draft with their file when its appends go to another one.
//!
//! Appends follow their path. If another client has rotated or replaced the file there, the draft
//! hands its content to a nameless one, the *former file*, and shows that from then on. Appends go
//! to both. Handles that are opened later get a draft of their own.

use bytes::Bytes;
use millpond_proto::ErrorKind;

use crate::error::ClientError;
use crate::metadata::append_note::AppendNote;
use crate::reading::file::FileHandle;

use super::content::io::ContentIo;
use super::content::{COPIED_UP, steps};

/// Bytes at the end of a long base version that are compared, beside the announcements.
const COMPARED_END: u64 = 4096;

/// The result of comparing the store's version with the base version.
#[derive(Debug)]
pub(super) struct Comparison {
    /// True unless it is known to begin with the base version.
    pub(super) is_other_file: bool,
    /// All its bytes, or none. They are staged for the next comparison.
    pub(super) bytes: Bytes,
}

/// The appends that were announced for a path.
pub(super) struct AnnouncedAppends<'a> {
    pub(super) path: &'a str,
    /// The number of the last change in the cluster that the base version has.
    pub(super) since: u64,
    /// The append of the draft itself. It is announced too, and was not stored.
    pub(super) own: Option<AppendNote>,
}

/// Compares `stored` with the base version. Reads the store, for a large file only its end.
pub(super) async fn compare(
    io: ContentIo<'_>,
    stored: Option<&FileHandle>,
    appends: AnnouncedAppends<'_>,
) -> Result<Comparison, ClientError> {
    let old_size = io.content().base();
    let Some(stored) = stored.filter(|stored| stored.attr().size >= old_size) else {
        return Ok(Comparison {
            is_other_file: old_size > 0,
            bytes: Bytes::new(),
        });
    };
    let size = stored.attr().size;
    let is_short = size <= COPIED_UP;
    let from = if old_size <= COPIED_UP {
        0
    } else {
        old_size - COMPARED_END
    };
    let mut bytes = Vec::new();
    for step in steps(from..if is_short { size } else { old_size }) {
        bytes.extend_from_slice(
            &stored
                .read(step.start, (step.end - step.start) as u32)
                .await?,
        );
    }
    let earlier = io.content().base_version().cloned();
    let is_announced = match earlier {
        // A change of attributes is no append, but the nodes know of it.
        Some(earlier) if size == old_size => stored.has_content_of(&earlier).await,
        _ => appends.lead_to(io, size),
    };
    let continues = match io.read_range(from..old_size).await {
        Err(error) if error.kind() == ErrorKind::Stale => is_announced,
        old => bytes.starts_with(&old?) && (from == 0 || is_announced),
    };
    Ok(Comparison {
        is_other_file: !continues,
        bytes: if continues && is_short {
            bytes.into()
        } else {
            Bytes::new()
        },
    })
}

impl AnnouncedAppends<'_> {
    /// Reports whether they lead from the base version to one of `size` bytes.
    fn lead_to(&self, io: ContentIo<'_>, size: u64) -> bool {
        let base = io.content().base_id();
        let reader = io.service.metadata.coherence.reader();
        let logged = reader.changes_since(self.since).into_iter().flatten();
        let notes = logged.filter_map(|change| AppendNote::parse(change, self.path));
        let mut own_entries = usize::from(reader.is_changing(self.path));
        let mut ends = Vec::new();
        for note in notes {
            if own_entries > 0 && self.own.as_ref() == Some(&note) {
                own_entries -= 1;
            } else if Some(note.base) == base || ends.contains(&note.bytes.start) {
                ends.push(note.bytes.end);
            }
        }
        ends.contains(&size)
    }
}
