use millpond_proto::PathChange;

use super::NameFate::{Changing, Kept, Moved, Unsure};
use super::UnlinkOutcome::{Failed, Removed, Renamed, Replaced, TreeRemoved, Unknown};
use super::*;

const GONE: NameFate = NameFate::Removed;
const OLD: Option<FileId> = Some(FileId([1; 16]));
const NEW: Option<FileId> = Some(FileId([2; 16]));
/// The version of a file that was emptied when it was opened.
const BLANK: Option<FileId> = Some(FileId([3; 16]));
const PENDING: Duration = Duration::from_secs(10);

/// A log whose times are seconds since its start.
struct Timeline {
    log: UnlinkLog,
    start: Instant,
}

impl Timeline {
    fn new() -> Self {
        Self {
            log: UnlinkLog::default(),
            start: Instant::now(),
        }
    }

    fn at(&self, second: u32) -> Instant {
        self.start + Duration::from_secs(second.into())
    }

    fn hear(&mut self, note: UnlinkNote<'_>, second: u32) {
        self.log.hear(note, self.at(second), PENDING);
    }

    /// Hears all notes of a call that begins at `second`, and ends two seconds later.
    fn call(&mut self, path: &str, second: u32, outcome: UnlinkOutcome) {
        let first = note(path, second);
        self.hear(first, second);
        for time_left in [PENDING, Duration::ZERO] {
            for note in [first.with_outcome(outcome), first] {
                self.log.hear(note, self.at(second + 2), time_left);
            }
        }
    }

    /// Returns the fate at the second `now` of the file that was looked up during `seconds`.
    fn fate(&self, path: &str, version: Option<FileId>, seconds: [u32; 2], now: u32) -> NameFate {
        let [asked, answered] = seconds.map(|second| self.at(second));
        let seen = Sighting {
            asked,
            answered,
            version,
            is_blank: version == BLANK,
        };
        self.log.fate(path, seen, self.at(now), |_| true)
    }
}

fn note(path: &str, number: u32) -> UnlinkNote<'_> {
    UnlinkNote {
        path,
        id: UnlinkId::new(7, number),
        outcome: None,
    }
}

#[test]
fn a_note_is_read_as_it_was_written() {
    let first = note("/a-b/unlink", 1);
    let outcomes = [
        Removed,
        TreeRemoved,
        Replaced(None),
        Replaced(NEW),
        Renamed,
        Failed,
        Unknown,
    ];
    for note in outcomes
        .map(|it| first.with_outcome(it))
        .into_iter()
        .chain([first])
    {
        assert_eq!(UnlinkNote::parse(&note.to_change()), Some(note));
    }
    let plain = PathChange {
        path: "/a/unlink/1".to_owned(),
        recursive: false,
    };
    assert_eq!(UnlinkNote::parse(&plain), None);
    assert!(UnlinkId::new(u64::MAX, 1).is_of(u64::MAX) && !first.id.is_of(8));
}

#[test]
fn a_call_concerns_the_files_that_had_the_name_before_it() {
    // Look-ups before the call, during it, across its end, and after it.
    let look_ups = [[0, 0], [2, 2], [2, 4], [4, 4]];
    for (outcome, path, version, fates) in [
        (Removed, "/d", OLD, [GONE, GONE, Unsure, Kept]),
        (Removed, "/d", None, [Unsure, Kept, Kept, Kept]),
        (Removed, "/d/below", OLD, [Kept; 4]),
        (TreeRemoved, "/d/below", OLD, [GONE, GONE, Unsure, Kept]),
        (Removed, "/dd", OLD, [Kept; 4]),
        (Replaced(NEW), "/d", OLD, [GONE, GONE, Unsure, Kept]),
        (Replaced(NEW), "/d", NEW, [GONE, Kept, Kept, Kept]),
        (Replaced(None), "/d", NEW, [GONE, Unsure, Unsure, Kept]),
        (Renamed, "/d", OLD, [Moved, Moved, Unsure, Kept]),
        (Renamed, "/d", None, [Kept; 4]),
        (Renamed, "/d", BLANK, [Moved, Kept, Kept, Kept]),
        (Removed, "/d", BLANK, [GONE, Kept, Kept, Kept]),
        (Renamed, "/d/below", None, [Moved, Moved, Moved, Kept]),
        (Failed, "/d", OLD, [Kept; 4]),
        (Unknown, "/d", OLD, [Unsure, Unsure, Unsure, Kept]),
    ] {
        let mut heard = Timeline::new();
        heard.call("/d", 1, outcome);
        let found = look_ups.map(|seconds| heard.fate(path, version, seconds, 5));
        assert_eq!(found, fates, "{outcome:?}, {path}, {version:?}");
    }
}

#[test]
fn an_outcome_that_is_missing_late_or_alone_proves_nothing() {
    let mut heard = Timeline::new();
    heard.hear(note("/late", 1), 1);
    assert_eq!(heard.fate("/late", OLD, [0, 0], 5), Changing);
    assert_eq!(heard.fate("/late", OLD, [0, 0], 12), Unsure);
    for path in ["/late", "/alone"] {
        heard.hear(note(path, 1).with_outcome(Removed), 20);
        heard.hear(note(path, 1), 20);
        assert_eq!(heard.fate(path, OLD, [15, 15], 21), Unsure, "{path}");
    }
}

#[test]
fn the_first_call_decides_and_a_moved_file_never_counts_as_removed() {
    for (first, later, fate) in [
        (Removed, Renamed, GONE),
        (Renamed, Removed, Moved),
        (Failed, Removed, GONE),
        (Unknown, Removed, Moved),
        (Removed, Failed, GONE),
    ] {
        let mut heard = Timeline::new();
        heard.call("/f", 1, first);
        heard.call("/f", 4, later);
        assert_eq!(heard.fate("/f", OLD, [0, 0], 1000), fate, "{first:?}");
        (2..100).for_each(|call| heard.call("/f", 1 + 3 * call, later));
        let merged = heard.fate("/f", OLD, [0, 0], 1000);
        assert!(merged == fate || merged == Moved, "{first:?}: {merged:?}");
        assert_eq!(heard.fate("/f", NEW, [400, 400], 1000), Kept);
    }
}

#[test]
fn a_removal_that_may_have_missed_a_new_file_leaves_the_decision_to_the_next_call() {
    let mut heard = Timeline::new();
    heard.call("/f", 1, Removed);
    assert_eq!(heard.fate("/f", None, [0, 0], 10), Unsure);
    heard.call("/f", 11, Replaced(NEW));
    assert_eq!(heard.fate("/f", None, [0, 0], 20), GONE);
}

#[test]
fn a_full_log_knows_that_it_is_incomplete() {
    let mut heard = Timeline::new();
    let count = (MAX_BYTES / CALL_BYTES) as u32;
    (0..count).for_each(|call| heard.call("/journal", 1 + 3 * call, Removed));
    assert!(heard.log.is_complete_since(heard.at(0)));
    let end = 3 * count;
    (0..count).for_each(|name| heard.call(&format!("/{name}"), end, Removed));
    assert!(!heard.log.is_complete_since(heard.at(0)));
    assert!(heard.log.is_complete_since(heard.at(end + 3)));
}
