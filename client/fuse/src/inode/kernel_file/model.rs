//! A model of the kernel's cache of one file, in which seeded threads read while the file changes.
//!
//! It assumes this of Linux, whose functions are in `fs/fuse`:
//!
//! 1. A thread handles its answer at any later time, so answers overtake each other.
//! 2. Attributes are discarded if the inode's were set or invalidated since the request, or during
//!    a truncation. A new size cuts the pages at it (`fuse_change_attributes`).
//! 3. A read asks for attributes only if it goes beyond the size and they are invalid. It goes on
//!    whether or not they are taken (`fuse_cache_read_iter`).
//! 4. A short read leaves zeros in its page. It lowers the size, except in the cases of 2
//!    (`fuse_read_update_size`).
//! 5. An invalidation first voids the attributes. It then drops one page after the other, and waits
//!    for each that is being read (`fuse_reverse_inval_inode`). An open drops pages likewise.
//! 6. Storing a byte beyond the size always raises it (`fuse_notify_store`).
//! 7. A truncation sets the size, and then drops the pages (`fuse_do_setattr`).
//!
//! Linux does not promise the last three:
//!
//! 8. A truncating thread sets the size within [`TRUNCATION_TIME`] of its answer.
//! 9. While the size is too large, a read beyond the new end does not overtake one of the new end.
//! 10. The `getattr` requests that confirm a size follow each other.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use super::*;

const PAGE: usize = 4;
const PAGES: usize = 4;
const ROUNDS: usize = 5;
const SEEDS: u64 = 1500;

/// The way in which the file changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Change {
    /// Another host replaces an object. Its readers keep their version.
    Replace,
    /// Another host appends to an object.
    Append,
    /// Another host rewrites a file of a volume. Its readers follow.
    Rewrite,
    /// A program on this host shortens the file.
    Truncate,
}

/// A rule or an assumption that is taken out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fault {
    ListingsAreTrusted,
    OpensAreHandledAtOnce,
    EveryChangeInvalidates,
    ShortReadsAreNotHeld,
    SizeComesBeforePages,
    SizeIsOnlyAnswered,
    TruncatingThreadStalls,
    ShortReadsOvertake,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Page {
    #[default]
    Absent,
    Locked,
    Filled([u8; PAGE]),
}

/// A version of the file: `size` times `byte`, which is never 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Version {
    byte: u8,
    size: usize,
}

impl Version {
    fn id(self) -> Option<FileId> {
        let mut id = [self.byte; 16];
        id[0] = self.size as u8;
        Some(FileId(id))
    }
}

#[derive(Default)]
struct Kernel {
    size: Cell<usize>,
    trusts_attributes: Cell<bool>,
    attr_version: Cell<u64>,
    is_truncating: Cell<bool>,
    is_asking: Cell<bool>,
    pages: [Cell<Page>; PAGES],
}

impl Kernel {
    fn overtake_answers(&self) {
        self.attr_version.set(self.attr_version.get() + 1);
    }

    fn invalidate(&self) {
        self.overtake_answers();
        self.trusts_attributes.set(false);
    }

    fn takes_answer(&self, asked_at: u64) -> bool {
        self.attr_version.get() == asked_at && !self.is_truncating.get()
    }

    fn set_size(&self, size: usize) {
        self.overtake_answers();
        self.size.set(size);
    }

    fn take_attributes(&self, asked_at: u64, size: usize, is_cached: bool) {
        if !self.takes_answer(asked_at) {
            return;
        }
        if size != self.size.get() {
            for (index, page) in self.pages.iter().enumerate().skip(size / PAGE) {
                if let Page::Filled(mut bytes) = page.get() {
                    let kept = size.saturating_sub(index * PAGE);
                    bytes[kept..].fill(0);
                    page.set(if kept == 0 {
                        Page::Absent
                    } else {
                        Page::Filled(bytes)
                    });
                }
            }
        }
        self.set_size(size);
        self.trusts_attributes.set(is_cached);
    }
}

/// The kernel, a mount and its store.
struct World {
    change: Change,
    fault: Option<Fault>,
    random: Cell<u64>,
    now: Cell<Instant>,
    /// True while assumption 8 stops the clock.
    is_clock_stopped: Cell<bool>,
    kernel: Kernel,
    state: RefCell<(CachedAttributes, CachedPages)>,
    stored: Cell<Version>,
    /// The version that open handles read.
    served: Cell<Version>,
    /// The size that answers have during a switch.
    switch_size: Cell<Option<usize>>,
}

type Thread<'a> = Pin<Box<dyn Future<Output = Result<(), String>> + 'a>>;

async fn wait_until(mut is_met: impl FnMut() -> bool) {
    std::future::poll_fn(|_| {
        if is_met() {
            Poll::Ready(())
        } else {
            Poll::Pending
        }
    })
    .await;
}

impl World {
    fn below(&self, limit: usize) -> usize {
        let next = self.random.get().wrapping_mul(6_364_136_223_846_793_005);
        self.random
            .set(next.wrapping_add(1_442_695_040_888_963_407));
        (self.random.get() >> 33) as usize % limit
    }

    /// Lets other threads run: mostly for a moment, and sometimes for long.
    async fn pause(&self) {
        let mut turns = 0..self.below([2, 2, 4, 30][self.below(4)]);
        wait_until(|| turns.next().is_none()).await;
    }

    fn has(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }

    fn is_open(&self) -> bool {
        self.state.borrow().1.handles() > 0
    }

    fn awaits_size(&self) -> bool {
        let (attributes, pages) = &*self.state.borrow();
        attributes.awaits_size(pages)
    }

    fn report(&self, event: Event) -> Actions {
        let (attributes, pages) = &mut *self.state.borrow_mut();
        let mut file = KernelFile {
            attributes,
            pages,
            sizing: Sizing::Variable,
        };
        let mut actions = match (self.fault, event) {
            (Some(Fault::ListingsAreTrusted), Event::LookedUp(it)) => file.on(Event::Assigned(it)),
            _ => file.on(event),
        };
        match (self.fault, event) {
            (Some(Fault::OpensAreHandledAtOnce), Event::Opened(_)) => {
                drop(file.on(Event::OpenHandled))
            }
            (Some(Fault::EveryChangeInvalidates), Event::ChangedElsewhere) => {
                actions.drop_attributes = true
            }
            (Some(Fault::ShortReadsAreNotHeld), _) => actions.hold_reply = None,
            (Some(Fault::SizeComesBeforePages), Event::Switched(_)) => actions.steps.swap(0, 1),
            (Some(Fault::SizeIsOnlyAnswered), _) => actions
                .steps
                .retain(|it| !matches!(it, Step::Extend { .. })),
            _ => {}
        }
        if actions.drop_attributes {
            self.kernel.invalidate();
        }
        actions
    }

    async fn drop_pages(&self) {
        for page in &self.kernel.pages {
            wait_until(|| page.get() != Page::Locked).await;
            page.set(Page::Absent);
        }
    }

    /// Lets the open handles follow the store, where they do that.
    async fn catch_up(&self) {
        wait_until(|| self.switch_size.get().is_none()).await;
        let new = self.stored.get();
        if self.change == Change::Replace || !self.is_open() || self.served.get() == new {
            return;
        }
        let old = self.served.replace(new);
        self.switch_size.set(Some(old.size));
        self.report(Event::ContentChosen(new.id()));
        let content = NewContent {
            size: new.size as u64,
            last_byte: (new.size > old.size).then_some(new.byte),
            old_end: (self.change == Change::Append).then(|| (old.size as u64 - 1, old.byte)),
            continues: self.change == Change::Append,
        };
        for step in self.report(Event::Switched(content)).steps {
            self.pause().await;
            match step {
                Step::DropPages { .. } => {
                    self.kernel.invalidate();
                    self.drop_pages().await;
                }
                Step::ShowSize(size) => self.switch_size.set(Some(size as usize)),
                Step::Extend { offset, .. } if offset as usize >= self.kernel.size.get() => {
                    self.kernel.set_size(offset as usize + 1);
                }
                Step::Extend { .. } => {}
                Step::ReportRenewed => drop(self.report(Event::PagesRenewed)),
            }
        }
        self.switch_size.set(None);
        self.report(Event::Assigned(new.id().filter(|_| self.is_open())));
    }

    /// Returns the size for an answer, which is the `event` if the file is closed.
    fn answer(&self, event: fn(Option<FileId>) -> Event) -> usize {
        if self.is_open() {
            return self
                .switch_size
                .get()
                .unwrap_or_else(|| self.served.get().size);
        }
        self.report(event(self.stored.get().id()));
        self.stored.get().size
    }

    async fn getattr(&self) {
        let kernel = &self.kernel;
        wait_until(|| !kernel.is_asking.get()).await;
        if kernel.trusts_attributes.get() {
            return;
        }
        kernel.is_asking.set(true);
        let asked_at = kernel.attr_version.get();
        self.pause().await;
        let is_cached = self.report(Event::AttributesAsked).cache_answer;
        self.catch_up().await;
        let size = self.answer(Event::AttributesAnswered);
        self.pause().await;
        kernel.take_attributes(asked_at, size, is_cached);
        kernel.is_asking.set(false);
    }

    async fn list(&self) -> Result<(), String> {
        for _ in 0..2 * ROUNDS {
            self.pause().await;
            let asked_at = self.kernel.attr_version.get();
            self.pause().await;
            let size = self.answer(Event::LookedUp);
            let is_cached = !self.awaits_size();
            self.pause().await;
            self.kernel.take_attributes(asked_at, size, is_cached);
        }
        Ok(())
    }

    /// Returns a page, and reads it from the mount if the kernel lacks it.
    async fn page(&self, index: usize, tid: u32, has_dropped_pages: bool) -> [u8; PAGE] {
        let page = &self.kernel.pages[index];
        wait_until(|| page.get() != Page::Locked).await;
        if let Page::Filled(bytes) = page.get() {
            return bytes;
        }
        page.set(Page::Locked);
        let asked_at = self.kernel.attr_version.get();
        self.pause().await;
        if has_dropped_pages {
            self.report(Event::OpenHandled);
        }
        let version = self.served.get();
        let len = version.size.saturating_sub(index * PAGE).min(PAGE);
        let hold = || {
            self.report(Event::ReadEndsEarly {
                tid,
                now: self.now.get(),
            })
            .hold_reply
        };
        if len < PAGE
            && let Some(number) = hold()
        {
            wait_until(|| hold() != Some(number)).await;
        }
        self.pause().await;
        let end = index * PAGE + len;
        if len < PAGE && end < self.kernel.size.get() && self.kernel.takes_answer(asked_at) {
            self.kernel.size.set(end);
            if end == version.size || self.has(Fault::ShortReadsOvertake) {
                self.kernel.overtake_answers();
            }
        }
        let mut bytes = [0; PAGE];
        bytes[..len].fill(version.byte);
        page.set(Page::Filled(bytes));
        bytes
    }

    async fn read_to_end(&self, tid: u32, has_dropped_pages: bool) -> Vec<u8> {
        let mut read = Vec::new();
        loop {
            let start = read.len() / PAGE * PAGE;
            if start + PAGE > self.kernel.size.get() {
                self.getattr().await;
            }
            if read.len() >= self.kernel.size.get() {
                return read;
            }
            let bytes = self.page(start / PAGE, tid, has_dropped_pages).await;
            let end = self.kernel.size.get().clamp(read.len(), start + PAGE);
            read.extend_from_slice(&bytes[read.len() - start..end - start]);
            self.pause().await;
        }
    }

    /// Opens and reads the file again and again. Fails unless it has the bytes and end of a version.
    async fn read(&self, tid: u32) -> Result<(), String> {
        for _ in 0..ROUNDS {
            self.pause().await;
            self.getattr().await;
            self.pause().await;
            self.catch_up().await;
            if !self.is_open() {
                self.served.set(self.stored.get());
            } else if self.change == Change::Replace && self.served.get() != self.stored.get() {
                // This open gets another inode.
                continue;
            }
            let opened = self.served.get();
            self.report(Event::ContentChosen(opened.id()));
            let drops_pages = !self.report(Event::Opened(opened.id())).keep_pages;
            self.pause().await;
            if drops_pages {
                self.drop_pages().await;
            }
            let read = self.read_to_end(tid, drops_pages).await;
            let last = self.served.get();
            let sizes = match self.change {
                // The truncating call may not have returned yet.
                Change::Truncate => last.size..=PAGE * PAGES,
                _ => opened.size..=last.size,
            };
            let is_whole = sizes.contains(&read.len()) && read.iter().all(|it| *it == opened.byte);
            // As on a disk, a read that overlaps a rewrite gets no single version.
            if !is_whole && (self.change != Change::Rewrite || last == opened) {
                return Err(format!("read {read:?} of {opened:?}"));
            }
            self.report(Event::Released);
        }
        Ok(())
    }

    async fn truncate(&self, new: Version) {
        self.kernel.is_truncating.set(true);
        self.pause().await;
        self.report(Event::TruncationAsked { tid: 9 });
        self.stored.set(new);
        self.served.set(new);
        self.report(Event::Truncated);
        self.pause().await;
        self.report(Event::TruncationAnswered(self.now.get()));
        self.is_clock_stopped
            .set(!self.has(Fault::TruncatingThreadStalls));
        self.pause().await;
        self.kernel.set_size(new.size);
        self.is_clock_stopped.set(false);
        self.drop_pages().await;
        self.kernel.is_truncating.set(false);
    }

    async fn write(&self) -> Result<(), String> {
        for _ in 0..ROUNDS {
            for _ in 0..self.below(16) {
                self.pause().await;
            }
            let Version { byte, size } = self.stored.get();
            match self.change {
                Change::Truncate => {
                    self.truncate(Version {
                        byte,
                        size: size - 1,
                    })
                    .await
                }
                Change::Append => self.stored.set(Version {
                    byte,
                    size: size + 1 + self.below(2),
                }),
                Change::Replace | Change::Rewrite => {
                    self.stored.set(Version {
                        byte: byte + 1,
                        size: self.below(PAGE * PAGES),
                    });
                }
            }
            // Programs outside the cluster announce nothing.
            for _ in 0..self.below(4) {
                self.report(Event::ChangedElsewhere);
                self.pause().await;
            }
        }
        Ok(())
    }
}

fn run(change: Change, fault: Option<Fault>, seed: u64) -> Result<(), String> {
    let first = Version { byte: 1, size: 6 };
    let world = World {
        change,
        fault,
        random: Cell::new(seed),
        now: Cell::new(Instant::now()),
        is_clock_stopped: Cell::new(false),
        kernel: Kernel::default(),
        state: RefCell::default(),
        stored: Cell::new(first),
        served: Cell::new(first),
        switch_size: Cell::new(None),
    };
    world.kernel.set_size(first.size);
    world.report(Event::Assigned(first.id()));
    let mut threads: Vec<Thread<'_>> = vec![
        Box::pin(world.write()),
        Box::pin(world.list()),
        Box::pin(world.list()),
    ];
    for tid in 0..=world.below(4) as u32 {
        threads.push(Box::pin(world.read(tid)));
    }
    let mut context = Context::from_waker(Waker::noop());
    for _ in 0..1_000_000 {
        if !world.is_clock_stopped.get() {
            world.now.set(world.now.get() + TRUNCATION_TIME / 20);
        }
        let next = world.below(threads.len());
        if let Poll::Ready(ended) = threads[next].as_mut().poll(&mut context) {
            ended.map_err(|wrong| format!("{change:?}, seed {seed}: {wrong}"))?;
            drop(threads.swap_remove(next));
        }
        if threads.is_empty() {
            return Ok(());
        }
    }
    panic!("{change:?}, seed {seed}: the threads wait for each other");
}

#[test]
fn a_read_has_the_bytes_and_the_end_of_one_version() {
    for change in [
        Change::Replace,
        Change::Append,
        Change::Rewrite,
        Change::Truncate,
    ] {
        (0..SEEDS)
            .try_for_each(|seed| run(change, None, seed))
            .unwrap();
    }
}

#[test]
fn a_read_goes_wrong_when_a_rule_or_an_assumption_is_taken_out() {
    for (change, fault) in [
        (Change::Replace, Fault::ListingsAreTrusted),
        (Change::Replace, Fault::OpensAreHandledAtOnce),
        (Change::Replace, Fault::EveryChangeInvalidates),
        (Change::Rewrite, Fault::EveryChangeInvalidates),
        (Change::Truncate, Fault::ShortReadsAreNotHeld),
        (Change::Append, Fault::SizeComesBeforePages),
        (Change::Append, Fault::SizeIsOnlyAnswered),
        (Change::Truncate, Fault::TruncatingThreadStalls),
        (Change::Rewrite, Fault::ShortReadsOvertake),
    ] {
        let fails = |seed| run(change, Some(fault), seed).is_err();
        assert!((0..20 * SEEDS).any(fails), "{change:?} survives {fault:?}");
    }
}

/// Returns the actions for the last of `events` on a new file.
fn after(events: &[Event]) -> Actions {
    let mut file = KernelFile {
        attributes: &mut CachedAttributes::default(),
        pages: &mut CachedPages::default(),
        sizing: Sizing::Variable,
    };
    events
        .iter()
        .fold(Actions::default(), |_, event| file.on(*event))
}

#[test]
fn a_changed_file_costs_one_invalidation_and_is_then_cached_again() {
    let version = Some(FileId([1; 16]));
    let mut events = vec![Event::ChangedElsewhere];
    for round in 1..=GETATTRS_TO_CONFIRM {
        events.push(Event::Opened(version));
        assert_eq!(after(&events).drop_attributes, round == 1);
        events.extend([Event::Released, Event::AttributesAsked]);
        assert_eq!(after(&events).cache_answer, round == GETATTRS_TO_CONFIRM);
    }
}

#[test]
fn no_read_waits_once_the_truncating_program_has_gone_on() {
    let read = |tid| Event::ReadEndsEarly {
        tid,
        now: Instant::now(),
    };
    for (next, waits) in [(Event::Written, false), (read(7), false), (read(8), true)] {
        let events = [
            Event::TruncationAsked { tid: 7 },
            Event::Truncated,
            next,
            read(8),
        ];
        assert_eq!(after(&events).hold_reply.is_some(), waits);
    }
}
