//! Decides what a write has to do. Nothing here does I/O or takes a lock.
//!
//! The facts about the file come as answers to [`Question`]s, so that a write pays only for those
//! that can change its plan.

use fuser::{OpenFlags, WriteFlags};

/// The way by which the bytes of a write have come from their program.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// The kernel has copied them into its pages, and the program waits for the answer.
    Cached,
    /// They have bypassed the pages.
    Direct,
    /// The kernel writes back the pages of a mapping, and tells of a failure only at `msync`.
    Mapped,
}

impl Route {
    pub(super) const fn of(flags: WriteFlags) -> Self {
        if flags.contains(WriteFlags::FUSE_WRITE_CACHE) {
            Self::Mapped
        } else if flags.contains(WriteFlags::FUSE_WRITE_LOCKOWNER) {
            Self::Direct
        } else {
            Self::Cached
        }
    }
}

/// A write, as far as its flags describe it.
#[derive(Debug, Clone, Copy)]
pub(super) struct WriteKind {
    pub(super) route: Route,
    /// True if the bytes belong at the end of the file, wherever the kernel takes that to be.
    pub(super) appends: bool,
    /// True if the mount has to honour `O_SYNC`, which the kernel does only for cached writes.
    pub(super) syncs: bool,
    /// True if the writer lacks the right to keep set-user-ID and set-group-ID bits.
    loses_setid_bits: bool,
}

/// A fact about the file that is written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Question {
    HasSetidBits,
    /// The quota cannot admit the write at once. Otherwise the answer has admitted it.
    NeedsQuota,
    /// Other hosts have announced appends that the draft lacks.
    LacksAppends,
    /// Another host may have appended to the file without an announcement.
    MayHaveGrown,
}

/// The steps of a write besides storing its bytes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub(super) struct WritePlan {
    /// The thread of the session tries to store the bytes, and no other step is needed. If it
    /// would have to wait for more than a disk, a task stores them.
    pub(super) is_at_once: bool,
    /// First, the draft gets the appends of other hosts.
    pub(super) takes_appends: bool,
    /// Then the quota is measured.
    pub(super) awaits_quota: bool,
    /// After the bytes are stored, the file loses its set-user-ID and set-group-ID bits.
    pub(super) clears_setid_bits: bool,
}

impl WriteKind {
    pub(super) fn new(write_flags: WriteFlags, open_flags: OpenFlags) -> Self {
        let route = Route::of(write_flags);
        Self {
            route,
            // Pages have a fixed position, even if the file was opened with `O_APPEND`.
            appends: open_flags.0 & libc::O_APPEND != 0 && route != Route::Mapped,
            syncs: open_flags.0 & libc::O_DSYNC != 0 && route == Route::Direct,
            loses_setid_bits: write_flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID),
        }
    }

    /// Returns the plan for a file about which `ask` knows the facts.
    pub(super) fn plan(self, mut ask: impl FnMut(Question) -> bool) -> WritePlan {
        let mut plan = WritePlan {
            awaits_quota: ask(Question::NeedsQuota),
            ..WritePlan::default()
        };
        // The last page of a mapping cannot be dropped while it is written. The zeros behind its
        // old end would replace appended bytes.
        if self.route == Route::Mapped {
            return plan;
        }
        plan.clears_setid_bits = self.loses_setid_bits && ask(Question::HasSetidBits);
        plan.takes_appends = !self.appends && ask(Question::LacksAppends);
        // The kernel computes the place of an append from the size that it has cached. If that is
        // outdated, the task finds the real end.
        plan.is_at_once =
            plan == WritePlan::default() && !(self.appends && ask(Question::MayHaveGrown));
        plan
    }
}

#[cfg(test)]
mod tests {
    use libc::{O_APPEND, O_DSYNC};

    use super::Question::{HasSetidBits, LacksAppends, MayHaveGrown, NeedsQuota};
    use super::*;

    const CACHED: WriteFlags = WriteFlags::empty();
    const DIRECT: WriteFlags = WriteFlags::FUSE_WRITE_LOCKOWNER;
    const MAPPED: WriteFlags = WriteFlags::FUSE_WRITE_CACHE;
    const UNPRIVILEGED: WriteFlags = WriteFlags::FUSE_WRITE_KILL_SUIDGID;
    const ALL: &[Question] = &[NeedsQuota, HasSetidBits, LacksAppends, MayHaveGrown];

    #[test]
    fn a_plan_has_the_steps_that_the_file_needs() {
        let table: [(WriteFlags, i32, &[Question], &str); 14] = [
            (CACHED, 0, &[], "at once"),
            (DIRECT, O_APPEND, &[], "at once"),
            (MAPPED, 0, &[], ""),
            (CACHED, 0, &[NeedsQuota], "quota"),
            (CACHED, 0, &[LacksAppends], "appends"),
            (CACHED, O_APPEND, &[LacksAppends], "at once"),
            (CACHED, 0, &[MayHaveGrown], "at once"),
            (CACHED, O_APPEND, &[MayHaveGrown], ""),
            (CACHED, 0, &[HasSetidBits], "at once"),
            (UNPRIVILEGED, 0, &[], "at once"),
            (UNPRIVILEGED, 0, &[HasSetidBits], "setid"),
            (UNPRIVILEGED, 0, ALL, "appends, quota, setid"),
            (UNPRIVILEGED, O_APPEND, ALL, "quota, setid"),
            (MAPPED | UNPRIVILEGED, O_APPEND, ALL, "quota"),
        ];
        for (flags, open, facts, expected) in table {
            let plan = WriteKind::new(flags, OpenFlags(open)).plan(|it| facts.contains(&it));
            let steps = [
                (plan.is_at_once, "at once"),
                (plan.takes_appends, "appends"),
                (plan.awaits_quota, "quota"),
                (plan.clears_setid_bits, "setid"),
            ];
            let steps = Vec::from_iter(steps.iter().filter(|it| it.0).map(|it| it.1));
            assert_eq!(steps.join(", "), expected, "{flags:?} {open} {facts:?}");
        }
    }

    #[test]
    fn an_ordinary_write_asks_only_what_can_change_its_plan() {
        let table: [(WriteFlags, i32, Route, bool, &[Question]); 4] = [
            (CACHED, O_DSYNC, Route::Cached, false, &[LacksAppends]),
            (DIRECT, O_DSYNC, Route::Direct, true, &[LacksAppends]),
            (DIRECT, O_APPEND, Route::Direct, false, &[MayHaveGrown]),
            (MAPPED, O_APPEND | O_DSYNC, Route::Mapped, false, &[]),
        ];
        for (flags, open, route, syncs, questions) in table {
            let kind = WriteKind::new(flags, OpenFlags(open));
            assert_eq!((kind.route, kind.syncs), (route, syncs), "{kind:?}");
            let mut asked = Vec::new();
            kind.plan(|question| {
                asked.push(question);
                false
            });
            assert_eq!(asked, [&[NeedsQuota], questions].concat(), "{kind:?}");
        }
    }
}
