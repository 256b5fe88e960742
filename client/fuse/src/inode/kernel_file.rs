//! Decides which pages, size and attributes of a file the kernel may keep.
//!
//! Handlers report [`Event`]s, and [`files`](crate::kernel_cache::files) carries the [`Actions`]
//! out. Nothing here does I/O or reads a clock. The tests in `kernel_file/model.rs` name what is
//! assumed of the kernel. Two of its habits shape most rules:
//!
//! - It discards an answer with attributes that an invalidation or another answer has overtaken,
//!   and reads on with the size that it had.
//! - It fills a page with zeros where a read ends early, and returns them if its size is larger.

use std::time::{Duration, Instant};

use millpond_proto::FileId;

/// The `getattr` requests after which the kernel has the size. The first may overlap with the
/// invalidation, the second is taken, and the third shows that it was.
const GETATTRS_TO_CONFIRM: u8 = 3;

/// Time within which a truncating thread is taken to have handled its answer. It gives no sign of
/// that while a read holds one of the file's pages.
const TRUNCATION_TIME: Duration = Duration::from_millis(100);

/// Something that has happened to a file. A version of `None` is unknown, or in no store yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Event {
    /// The inode stands for this version from now on. It is new, or another event tells the kernel.
    Assigned(Option<FileId>),
    /// A look-up or a listing is answered with the attributes of this version.
    LookedUp(Option<FileId>),
    /// A `getattr` has arrived.
    AttributesAsked,
    /// A `getattr` or `setattr` is answered with the attributes of this version.
    AttributesAnswered(Option<FileId>),
    /// The attributes have changed in a way that no answer tells the kernel.
    AttributesChanged,
    /// The handles are about to read this version, or a draft over it.
    ContentChosen(Option<FileId>),
    /// A handle is opened on this version.
    Opened(Option<FileId>),
    /// The same, by an answer that also has the attributes.
    Created(Option<FileId>),
    /// A handle of an earlier process is continued.
    Resumed,
    /// A request has come through a handle whose open has dropped the pages.
    OpenHandled,
    /// A handle is closed.
    Released,
    /// The last handle of a draft is closed. The pages are those of this version.
    DraftClosed(Option<FileId>),
    /// Another client announces a change.
    ChangedElsewhere,
    /// The name was found to hold another file, or none.
    NameLost,
    /// Reads return another version than before.
    Switched(NewContent),
    /// The steps before a [`Step::ReportRenewed`] are done.
    PagesRenewed,
    /// The pages may have wrong bytes, as after an append that landed at another offset.
    PagesOutdated,
    /// Bytes that were written through a mapping are needed now.
    MappingNeeded,
    /// A write has failed or bypassed the pages, or they were [filled again](super::page_fills) during it.
    WrittenPastPages { offset: u64, len: u32 },
    /// Such a write is answered although its pages are not dropped yet.
    DropIsLate,
    /// A write has arrived.
    Written,
    /// A lock was granted, and reads return a draft with this [stamp](millpond_client::Draft::stamp).
    Locked(Option<u64>),
    /// The thread `tid`, or an unknown one for 0, asks for another size.
    TruncationAsked { tid: u32 },
    /// The size is set, and the answer is about to be sent.
    Truncated,
    /// The answer was sent by this time.
    TruncationAnswered(Instant),
    /// A read of the thread `tid` ends within the kernel's pages.
    ReadEndsEarly { tid: u32, now: Instant },
}

/// The version that an open file has switched to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NewContent {
    pub(crate) size: u64,
    /// Its last byte, if the kernel's size may be smaller.
    pub(crate) last_byte: Option<u8>,
    /// The position and value of the old version's last byte, if it has that too.
    pub(crate) old_end: Option<(u64, u8)>,
    /// True if it begins with all bytes of the old version.
    pub(crate) continues: bool,
}

/// The things to do after an [`Event`].
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(crate) struct Actions {
    /// The answer to the open lets the kernel keep its pages.
    pub(crate) keep_pages: bool,
    /// The kernel may cache the answer to the `getattr`.
    pub(crate) cache_answer: bool,
    /// The read is not answered while its event returns this number of a truncation.
    pub(crate) hold_reply: Option<u32>,
    /// The attributes are dropped, before the next event of the file.
    pub(crate) drop_attributes: bool,
    /// The kernel looks the name up again.
    pub(crate) expire_name: bool,
    /// Done in this order. They wait for reads in flight.
    pub(crate) steps: Vec<Step>,
}

/// One step in replacing the kernel's pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step {
    /// Drops the attributes, and the pages of `len` bytes at `offset`; with 0, all from there on.
    DropPages { offset: u64, len: u32 },
    /// Lets answers have this size, in place of that of the version that is being left.
    ShowSize(u64),
    /// Extends the file by storing its last byte. Unlike an answer, this is never discarded.
    Extend { offset: u64, byte: u8 },
    /// Reports [`Event::PagesRenewed`].
    ReportRenewed,
}

const DROP_ALL_PAGES: Step = Step::DropPages { offset: 0, len: 0 };

/// The part of a [`KernelFile`] that every inode has.
#[derive(Debug, Default)]
pub(super) struct CachedAttributes {
    /// The version whose attributes the kernel got last.
    version: Option<FileId>,
    /// Number of `getattr` requests after which the kernel has the size.
    unconfirmed_getattrs: u8,
    /// True if the kernel may trust, or yet take, an answer that no reader must rely on.
    is_suspect: bool,
}

/// The part of a [`KernelFile`] that an inode gets when it is first opened.
#[derive(Debug, Default)]
pub(super) struct CachedPages {
    /// The version opened last.
    version: Option<FileId>,
    /// True once the kernel has certainly dropped the pages of earlier versions.
    are_confirmed: bool,
    /// The stamp of the draft when a lock last dropped the pages; `None` if they may have missed a
    /// write since.
    locked_stamp: Option<u64>,
    handles: u32,
    /// Number of [`Event::PagesRenewed`] that are due.
    renewals: u32,
    truncations: u32,
    /// The truncation whose size the kernel may not have yet. It runs one at a time.
    truncation: Option<Truncation>,
}

#[derive(Debug, Clone, Copy)]
struct Truncation {
    tid: u32,
    is_done: bool,
    answered: Option<Instant>,
}

/// Tells whether an inode can get the size of an unrelated version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Sizing {
    /// It can. The kernel tells of all its opens.
    Variable,
    /// It is bound to a version, or no regular file.
    Bound { is_in_use: bool },
}

/// The kernel's cache of one file. Its two parts are stored apart, to keep unopened inodes small.
#[derive(Debug)]
pub(super) struct KernelFile<'a> {
    pub(super) attributes: &'a mut CachedAttributes,
    pub(super) pages: &'a mut CachedPages,
    pub(super) sizing: Sizing,
}

impl CachedAttributes {
    /// Returns the version whose attributes the kernel got last, if that is known.
    pub(super) const fn version(&self) -> Option<FileId> {
        self.version
    }

    /// Reports whether the file is open and the kernel may lack its size. It is not invalidated
    /// for that long, so no answer with its attributes may be cached.
    pub(super) const fn awaits_size(&self, pages: &CachedPages) -> bool {
        pages.handles > 0 && self.unconfirmed_getattrs > 0
    }
}

impl CachedPages {
    /// Returns the version that was opened last.
    pub(super) const fn version(&self) -> Option<FileId> {
        self.version
    }

    /// Returns the number of open handles.
    pub(super) const fn handles(&self) -> u32 {
        self.handles
    }

    /// Reports whether [`Event::Written`] and [`Event::ReadEndsEarly`] can have any effect.
    pub(super) const fn is_truncating(&self) -> bool {
        self.truncation.is_some()
    }
}

impl KernelFile<'_> {
    /// Records `event`, and returns what has to be done about it.
    pub(super) fn on(&mut self, event: Event) -> Actions {
        let mut actions = Actions::default();
        match event {
            Event::Assigned(version) => self.attributes.version = version,
            Event::LookedUp(version) => {
                self.note_answer(version);
                // The kernel caches this answer, and would not hear of changes once it is open.
                self.attributes.is_suspect |= !self.is_open() && self.lacks_size();
            }
            Event::AttributesAsked => {
                if self.lacks_size() && self.pages.renewals == 0 {
                    self.attributes.unconfirmed_getattrs -= 1;
                }
                actions.cache_answer = !self.lacks_size();
            }
            Event::AttributesAnswered(version) => self.note_answer(version),
            Event::AttributesChanged => actions.drop_attributes = true,
            Event::ContentChosen(version) => {
                self.pages.are_confirmed &= version.is_some() && self.pages.version == version;
                self.pages.version = version;
            }
            Event::Opened(version) => {
                let is_other = version.is_none() || self.attributes.version != version;
                if std::mem::take(&mut self.attributes.is_suspect) || is_other {
                    self.doubt_size();
                    actions.drop_attributes = true;
                }
                actions.keep_pages = self.open(version);
            }
            Event::Created(version) => actions.keep_pages = self.open(version),
            Event::Resumed => self.pages.handles += 1,
            Event::OpenHandled => self.pages.are_confirmed |= self.is_open(),
            Event::Released => self.pages.handles = self.pages.handles.saturating_sub(1),
            Event::DraftClosed(version) => {
                self.pages.are_confirmed &= version.is_some();
                self.pages.version = version;
            }
            Event::ChangedElsewhere => {
                self.suspect_if_closed();
                // An invalidation would discard the answer that brings the size.
                actions.drop_attributes = !self.attributes.awaits_size(self.pages);
                // A file in use shows its own version, also under a name that has another.
                actions.expire_name =
                    self.is_open() || self.sizing == Sizing::Bound { is_in_use: true };
            }
            Event::NameLost => actions.expire_name = true,
            Event::Switched(content) => return self.switch(content),
            Event::PagesRenewed => self.pages.renewals = self.pages.renewals.saturating_sub(1),
            // The kernel writes dirty pages before it drops them.
            Event::PagesOutdated | Event::MappingNeeded => actions.steps.push(DROP_ALL_PAGES),
            // The kernel has dropped them before the write, but may have filled them again since.
            Event::WrittenPastPages { offset, len } => {
                actions.steps.push(Step::DropPages { offset, len });
            }
            Event::DropIsLate => self.pages.locked_stamp = None,
            // The kernel sends no write until it has the size.
            Event::Written => {
                self.pages.truncation = self.pages.truncation.filter(|it| !it.is_done)
            }
            Event::Locked(stamp) => {
                let before = std::mem::replace(&mut self.pages.locked_stamp, stamp);
                // The lock that has recorded the stamp may still wait for its pages to go.
                if stamp.is_none() || before != stamp || self.pages.renewals > 0 {
                    actions.steps = vec![DROP_ALL_PAGES, self.begin_renewal()];
                }
            }
            Event::TruncationAsked { tid } => {
                self.pages.truncations = self.pages.truncations.wrapping_add(1);
                self.pages.truncation = Some(Truncation {
                    tid,
                    is_done: false,
                    answered: None,
                });
            }
            Event::Truncated => {
                if let Some(truncation) = &mut self.pages.truncation {
                    truncation.is_done = true;
                }
            }
            Event::TruncationAnswered(now) => {
                if let Some(truncation) = self.pages.truncation.as_mut().filter(|it| it.is_done) {
                    truncation.answered = Some(now);
                }
            }
            Event::ReadEndsEarly { tid, now } => actions.hold_reply = self.truncation_for(tid, now),
        }
        actions
    }

    const fn is_open(&self) -> bool {
        self.pages.handles > 0
    }

    const fn lacks_size(&self) -> bool {
        self.attributes.unconfirmed_getattrs > 0
    }

    const fn doubt_size(&mut self) {
        self.attributes.unconfirmed_getattrs = GETATTRS_TO_CONFIRM;
    }

    /// Doubts the size, and counts no `getattr` until the step that it returns.
    const fn begin_renewal(&mut self) -> Step {
        self.doubt_size();
        self.pages.renewals += 1;
        Step::ReportRenewed
    }

    /// Has the next open drop the attributes. An open file keeps the size of its version.
    fn suspect_if_closed(&mut self) {
        if self.sizing == Sizing::Variable && !self.is_open() {
            self.doubt_size();
            self.attributes.is_suspect = true;
        }
    }

    /// Records an answer with the attributes of `version`. An earlier one may still overtake it.
    fn note_answer(&mut self, version: Option<FileId>) {
        if std::mem::replace(&mut self.attributes.version, version) != version {
            self.suspect_if_closed();
            // The kernel cuts its pages at a smaller size, and their version may come back.
            self.pages.are_confirmed &= self.is_open() || version == self.pages.version;
        }
    }

    /// Counts a handle, and reports whether the kernel may keep its pages.
    const fn open(&mut self, version: Option<FileId>) -> bool {
        self.attributes.version = version;
        self.pages.handles += 1;
        // The kernel drops pages when it handles the answer to an open, and may handle that to a
        // later open first. So every open of a new version drops them, until one was handled.
        self.pages.are_confirmed
    }

    /// Returns the actions that give the kernel the pages and size of `content`.
    fn switch(&mut self, content: NewContent) -> Actions {
        let mut steps = Vec::new();
        // The next step may discard the answer from which a new reader expects the old size.
        if let Some((offset, byte)) = content.old_end.filter(|_| self.lacks_size()) {
            steps.push(Step::Extend { offset, byte });
        }
        // The old last page ends with zeros, so it goes before the kernel learns of a larger size.
        steps.extend([DROP_ALL_PAGES, Step::ShowSize(content.size)]);
        if let Some((offset, byte)) = content.size.checked_sub(1).zip(content.last_byte) {
            steps.push(Step::Extend { offset, byte });
        }
        // This discards the answers with the old size, and the pages that were cut at it.
        steps.push(DROP_ALL_PAGES);
        // Only an answer or a short read makes the size smaller, and an invalidation voids both.
        if !content.continues || self.lacks_size() {
            steps.push(self.begin_renewal());
        }
        Actions {
            drop_attributes: !content.continues,
            steps,
            ..Actions::default()
        }
    }

    /// Returns the truncation for which a short read of the thread `tid` has to wait. During one,
    /// the kernel does not take such a read for the end of the file.
    fn truncation_for(&mut self, tid: u32, now: Instant) -> Option<u32> {
        self.pages.truncation.take_if(|it| {
            // A thread that reads has returned from its own truncation.
            let has_returned = it.is_done && tid != 0 && tid == it.tid;
            has_returned || it.answered.is_some_and(|at| now >= at + TRUNCATION_TIME)
        });
        self.pages.is_truncating().then_some(self.pages.truncations)
    }
}

#[cfg(test)]
mod model;
