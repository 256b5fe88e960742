//! The life of a draft: decides at each event whether its store gets it. Pure.
//!
//! A draft is sent as a local disk would keep it, with one exception: a file that is known to be
//! unfinished does not replace a stored one. That is so for a [`Change::Replacement`] whose writer
//! was killed, or has had a write fail, and for any file that lacks a page of a mapping.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The reasons for which a file is kept that nobody has finished. They are in the descriptions of
/// unsent files on users' disks.
pub(crate) const WRITER_KILLED: &str = "its writer was killed";
pub(crate) const NOT_CLOSED: &str = "it was not closed";

/// The state that decides whether a draft is sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Life {
    /// Number of open handles that may write.
    handles: usize,
    purpose: Purpose,
    stage: Stage,
}

/// The use that the open handles make of a draft.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Purpose {
    /// A file that all handles of its path share.
    #[default]
    Shared,
    /// A file that no other handle joins.
    Private,
    /// A shared file that is also sent while it is unfinished.
    Log,
}

/// The prospects of a draft.
// The order of the variants, here and in `Purpose` and `Flaw`, is part of the format of the shared records.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
enum Stage {
    /// It is sent when it is synced or closed, or has lost its last handle.
    #[default]
    Sound,
    /// It is a replacement, and one of its writers was killed. It is sent only if another goes on.
    Orphaned,
    /// It lacks a change that its writer wanted. It can be read and written, but not sent.
    Flawed(Flaw),
    /// Its mount ends while it is open. It is sent only if it is still synced or closed.
    LeftOpen { is_reported: bool },
    /// It has lost its name. Its handles go on, and nothing is sent.
    Removed,
    /// It has lost its name because of the flaw. Its handles can only read.
    GivenUp(Flaw),
}

/// The reason why a draft must not be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Flaw {
    FailedWrite,
    /// It could not be cut or extended, or given room. Programs try that and go on, so the next change mends it.
    FailedResize,
    KilledWriter,
    /// It had to be new, and another client has created the file.
    NameTaken,
    /// A page of a mapping could not be written. Its program cannot know that.
    RefusedPage,
}

/// The difference between a draft and the store's version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Change {
    None,
    /// The store has no bytes, or some of them remain.
    Addition,
    /// All of the store's bytes were cut off.
    Replacement,
}

/// The circumstances in which a program with an open handle was killed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WriterDeath {
    /// True if the file may have been changed through this handle.
    pub has_written: bool,
    /// True if a living program has opened the same handle, or written through it.
    pub shares_handle: bool,
}

/// Something that happens to a draft.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    /// A handle that may write was opened.
    Opened,
    BecameLog,
    /// The content was changed.
    Wrote,
    /// The file was cut to no bytes, so its writer begins anew.
    Emptied,
    /// A change of the content has failed.
    Failed(Flaw),
    /// A write was refused because its lock is lost. Other clients may have changed the file.
    LockLost,
    /// A living program wants the store to have the file: it syncs, renames or unlocks it.
    Sync,
    /// A living program closes a handle.
    Close,
    /// The interval of logs has passed, or a log has no room for more.
    LogIsDue,
    /// A program gives up because of an error of its own.
    Aborted,
    Killed(WriterDeath),
    /// A handle was dropped.
    Released,
    /// The turn of the task that [`Action::Settle`] has asked for.
    Settle,
    /// A handle will never be closed, because its mount ends.
    LeftOpen,
    /// The client shuts down.
    ShutDown,
    /// The bytes were put into the staging directory, after [`Action::LeaveInStaging`].
    Staged,
    /// The file was removed or replaced.
    Removed,
    /// The store has refused a new file, because the name exists.
    NameTaken,
}

/// The work that an event causes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use]
pub(crate) enum Action {
    Nothing,
    /// Send the changes, and tell the caller of a failure.
    Send,
    /// Send the changes. Nobody waits for that, so move them to the unsent files after a failure.
    SendOrKeep,
    /// Fail the call.
    Refuse(Flaw),
    /// Take the draft's name away, and fail the call if there is a flaw.
    Discard(Option<Flaw>),
    /// Take the draft's name away, and move its bytes to the unsent files.
    Keep,
    /// Leave the bytes for the next mount.
    LeaveInStaging,
    /// Log where the bytes were left.
    Report,
    /// Raise [`Event::Settle`] in the background.
    Settle,
    /// Free the staged bytes, which the store has.
    Free,
    /// Raise [`Event::LogIsDue`] regularly, for as long as the draft is a log.
    StartTimer,
}

/// The part of a life that the next process of the mount needs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SavedLife(Purpose, Stage);

/// The facts about a changed draft whose client has died, and whose programs with it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Crash {
    /// True if it was being sent.
    pub(crate) was_sending: bool,
    /// True if the host has not been restarted since.
    pub(crate) had_power: bool,
    /// True if no bytes were released.
    pub(crate) has_all_bytes: bool,
    /// True if the store still has the base version, or still no file.
    pub(crate) is_base_current: bool,
}

impl Life {
    /// Returns the life of a draft without handles.
    pub(crate) fn new(purpose: Purpose) -> Self {
        Self {
            purpose,
            ..Self::default()
        }
    }

    /// Applies `event` to a draft with this `change`, and returns what has to be done.
    pub(crate) fn on(&mut self, event: Event, change: Change) -> Action {
        match event {
            Event::Opened => {
                self.handles += 1;
                return Action::Nothing;
            }
            Event::Released => return self.release(change),
            _ => {}
        }
        let (stage, action) = match (self.stage, event) {
            (Stage::GivenUp(flaw), Event::Sync | Event::Close) => {
                (self.stage, Action::Refuse(flaw))
            }
            (Stage::GivenUp(_) | Stage::Removed, _) => (self.stage, Action::Nothing),
            (_, Event::Removed) => (Stage::Removed, Action::Nothing),
            (_, Event::NameTaken) => give_up(Flaw::NameTaken),
            (_, Event::BecameLog) if !self.is_log() => {
                self.purpose = Purpose::Log;
                (self.stage, Action::StartTimer)
            }
            (_, Event::Settle) if self.handles > 0 => (self.stage, Action::Nothing),
            (_, Event::Emptied) => (Stage::Sound, Action::Nothing),
            (_, Event::Failed(flaw @ Flaw::RefusedPage)) => (Stage::Flawed(flaw), Action::Nothing),
            (Stage::Flawed(flaw), _) => self.on_flawed(flaw, event, change),
            _ => self.on_whole(event, change),
        };
        self.stage = stage;
        action
    }

    /// Returns the next stage and the action for a draft that lacks a change.
    fn on_flawed(&self, flaw: Flaw, event: Event, change: Change) -> (Stage, Action) {
        let is_end = match event {
            Event::Close | Event::Aborted | Event::Settle => true,
            Event::Killed(death) => death.has_written || !self.outlives(death),
            _ => false,
        };
        // The kernel has a refused page, and takes it for written, even if the draft has no change.
        let differs = change != Change::None || flaw == Flaw::RefusedPage;
        match event {
            Event::Wrote if flaw == Flaw::FailedResize => (Stage::Sound, Action::Nothing),
            Event::Failed(Flaw::FailedWrite) | Event::LockLost if flaw != Flaw::RefusedPage => {
                (Stage::Flawed(Flaw::FailedWrite), Action::Nothing)
            }
            Event::Sync => (self.stage, Action::Refuse(flaw)),
            Event::Close if !differs => (Stage::Sound, Action::Refuse(flaw)),
            // The bytes are not kept. They have gaps, and the usual cause is a full disk.
            _ if is_end && differs => give_up(flaw),
            Event::ShutDown => (self.stage, Action::LeaveInStaging),
            Event::Staged => (self.stage, Action::Report),
            _ => (self.stage, Action::Nothing),
        }
    }

    /// Returns the next stage and the action for a draft that has every change that its writers wanted.
    fn on_whole(&self, event: Event, change: Change) -> (Stage, Action) {
        let (stage, is_log) = (self.stage, self.is_log());
        let continued = match stage {
            Stage::Orphaned => Stage::Sound,
            stage => stage,
        };
        let left_open = match stage {
            Stage::LeftOpen { .. } => stage,
            _ => Stage::LeftOpen { is_reported: false },
        };
        match event {
            Event::Wrote => (continued, Action::Nothing),
            // The writer of a private file wants all of it or nothing.
            Event::Failed(flaw @ Flaw::FailedWrite) if self.is_private() => {
                (Stage::Flawed(flaw), Action::Nothing)
            }
            Event::Failed(flaw) if change == Change::Replacement => {
                (Stage::Flawed(flaw), Action::Nothing)
            }
            Event::LockLost => (Stage::Flawed(Flaw::FailedWrite), Action::Nothing),
            Event::Sync | Event::Close => (continued, Action::Send),
            Event::LeftOpen if !is_log => (left_open, Action::Nothing),
            Event::Staged if stage == (Stage::LeftOpen { is_reported: false }) => {
                (Stage::LeftOpen { is_reported: true }, Action::Report)
            }
            _ if change == Change::None => (stage, Action::Nothing),
            Event::LogIsDue | Event::Aborted | Event::Killed(_) if is_log => {
                (continued, Action::Send)
            }
            Event::Aborted => (Stage::Removed, Action::Discard(None)),
            Event::Killed(_) if change == Change::Addition => (continued, Action::Send),
            Event::Killed(death) if !self.outlives(death) => hold_back(),
            Event::Killed(death) if death.has_written => (Stage::Orphaned, Action::Nothing),
            Event::ShutDown if is_log => (continued, Action::SendOrKeep),
            Event::ShutDown if self.handles > 0 => (left_open, Action::LeaveInStaging),
            Event::Settle | Event::ShutDown => match stage {
                Stage::Orphaned if change == Change::Replacement => hold_back(),
                Stage::LeftOpen { .. } => (stage, Action::LeaveInStaging),
                _ => (stage, Action::SendOrKeep),
            },
            _ => (stage, Action::Nothing),
        }
    }

    /// Reports whether other programs have the file open for writing.
    const fn outlives(&self, death: WriterDeath) -> bool {
        self.handles > 1 || death.shares_handle
    }

    /// Counts a dropped handle. With the last one, everything ends that concerned only its programs.
    fn release(&mut self, change: Change) -> Action {
        self.handles -= 1;
        if self.handles > 0 {
            return Action::Nothing;
        }
        self.purpose = Purpose::Shared;
        match (self.stage, change) {
            (Stage::Removed | Stage::GivenUp(_), _) => Action::Free,
            (Stage::Flawed(Flaw::RefusedPage), _) => Action::Settle,
            (_, Change::None) => {
                self.stage = Stage::Sound;
                Action::Free
            }
            _ => Action::Settle,
        }
    }

    /// Returns the number of open handles that may write.
    pub(crate) const fn handles(&self) -> usize {
        self.handles
    }

    pub(crate) fn is_log(&self) -> bool {
        self.purpose == Purpose::Log
    }

    pub(crate) fn is_private(&self) -> bool {
        self.purpose == Purpose::Private
    }

    /// Reports whether the draft is given up with its last handle, although no `close` has failed.
    pub(crate) const fn is_unfinished(&self) -> bool {
        matches!(
            self.stage,
            Stage::Orphaned | Stage::Flawed(Flaw::RefusedPage)
        )
    }

    pub(crate) const fn is_left_open(&self) -> bool {
        matches!(self.stage, Stage::LeftOpen { .. })
    }

    /// Returns the reason for which the draft was given up, if it was. It must not be changed then.
    pub(crate) const fn given_up(&self) -> Option<Flaw> {
        match self.stage {
            Stage::GivenUp(flaw) => Some(flaw),
            _ => None,
        }
    }

    /// Returns what the next process needs after a takeover; `None` if that is the default.
    pub(crate) fn save(&self) -> Option<SavedLife> {
        let stage = match self.stage {
            // The next process has the handles, and the draft's own record tells whether it has a name.
            Stage::LeftOpen { .. } | Stage::Removed => Stage::Sound,
            stage => stage,
        };
        Some(SavedLife(self.purpose, stage)).filter(|saved| *saved != SavedLife::default())
    }

    /// Continues a life after a takeover, without handles.
    pub(crate) const fn resume(SavedLife(purpose, stage): SavedLife, has_name: bool) -> Self {
        Self {
            handles: 0,
            purpose,
            stage: if has_name { stage } else { Stage::Removed },
        }
    }
}

/// Returns the stage and the action of a draft that is discarded because of `flaw`.
const fn give_up(flaw: Flaw) -> (Stage, Action) {
    (Stage::GivenUp(flaw), Action::Discard(Some(flaw)))
}

/// Returns the stage and the action of a replacement that no living program can finish.
const fn hold_back() -> (Stage, Action) {
    (Stage::GivenUp(Flaw::KilledWriter), Action::Keep)
}

impl Crash {
    /// Returns why the next client keeps the file for its user; `None` if it sends the file.
    pub(crate) const fn reason_to_keep(self) -> Option<&'static str> {
        if !self.was_sending {
            Some(NOT_CLOSED)
        } else if !self.had_power {
            Some(
                "the machine stopped while it was being closed, and some bytes may not have reached the disk",
            )
        } else if !self.has_all_bytes {
            Some(
                "its beginning was uploaded and removed from the staging directory before it was closed",
            )
        } else if !self.is_base_current {
            Some("its store has got another version since")
        } else {
            None
        }
    }
}

impl fmt::Display for Flaw {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::FailedWrite => "a write to it has failed",
            Self::FailedResize => "a change of its size has failed",
            Self::KilledWriter => WRITER_KILLED,
            Self::RefusedPage => "a page of its mapping could not be written",
            Self::NameTaken => "another client has created or renamed it meanwhile",
        })
    }
}

#[cfg(test)]
mod tests;
