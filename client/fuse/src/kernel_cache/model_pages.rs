//! Fills the page cache ahead of a program that loads a model.
//!
//! Such a program maps its file and takes one fault after the other, so its one thread would add
//! each page itself. Here other threads do that first. They open the file through the mount and
//! read it as any program does, so all rules about versions, writes and takeovers hold for them.
//!
//! The mount does not hear of pages that the program finds. So it fills one [`Stretch`], and the
//! program's first read behind that begins the next.

mod stretch;

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::FileExt as _;
use std::sync::{Arc, Weak};
use std::thread;

use hashlink::LinkedHashMap;
use millpond_client::FileHandle;
use millpond_process::memory::SystemMemory;
use parking_lot::Mutex;
use rustix::fs::{
    Advice, AtFlags, Mode, OFlags, ResolveFlags, StatxFlags, fadvise, openat2, statx,
};

use crate::callers::caller;
use crate::linux::descriptors::close_other_descriptors;
use stretch::Stretch;

/// The most that the kernel reads for one advice: twice its default read-ahead.
const ADVICE_LEN: u64 = 256 << 10;

/// Bytes that one thread has in flight.
const CHUNK_LEN: u64 = 2 << 20;

/// Most threads that fill. Their requests take half of the 64 that the kernel has in flight.
const MAX_THREADS: usize = 4;

/// Most files whose loaders are followed.
const MAX_LOADS: usize = 16;

/// The fills of one mount. It fills one file at a time.
#[derive(Debug, Default)]
pub(crate) struct ModelPages {
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The loads by their inodes, the latest last.
    loads: LinkedHashMap<u64, Load>,
    is_filling: bool,
    /// The IDs of the threads that fill.
    threads: Vec<u32>,
}

#[derive(Debug)]
struct Load {
    /// The program's handle. The load ends with it.
    handle: Weak<FileHandle>,
    stretch: Stretch,
    /// True if a fill has failed. It is not tried again.
    has_failed: bool,
}

/// The place of a file in a [private copy](crate::control::Control::private_copy) of its mount.
#[derive(Debug)]
pub(crate) struct OwnFile {
    pub(crate) mount: Arc<OwnedFd>,
    pub(crate) path: String,
}

impl ModelPages {
    /// Reports whether the thread `tid` is one that fills.
    pub(crate) fn is_filler(&self, tid: u32) -> bool {
        self.state.lock().threads.contains(&tid)
    }

    /// Records that the kernel reads pages of `ino` at `offset` through `handle`, and fills those
    /// that its load has requested beyond them. `find` tells where to open the file.
    pub(crate) fn note_read(
        self: &Arc<Self>,
        ino: u64,
        handle: &Arc<FileHandle>,
        offset: u64,
        find: impl FnOnce() -> Option<OwnFile>,
    ) {
        let tid = caller::current();
        let Some(bytes) = handle.model_bytes_behind(offset) else {
            return;
        };
        let state = &mut *self.state.lock();
        if state.threads.contains(&tid) {
            return;
        }
        let known = state.loads.remove(&ino);
        let mut load = known.filter(Load::goes_on).unwrap_or_else(|| Load {
            handle: Arc::downgrade(handle),
            stretch: Stretch::default(),
            has_failed: false,
        });
        load.stretch.follow(offset, bytes);
        let wants_fill = load.stretch.has_bytes_left() && !load.has_failed;
        state.loads.insert(ino, load);
        if state.loads.len() > MAX_LOADS {
            state.loads.pop_front();
        }
        if wants_fill
            && !state.is_filling
            && let Some(file) = find()
        {
            let task = Arc::clone(self);
            // Not on the runtime, whose end would wait for requests that it has to answer itself.
            let thread = thread::Builder::new().name("fill-pages".to_owned());
            state.is_filling = thread.spawn(move || task.run(ino, &file, tid)).is_ok();
        }
    }

    /// Carries out the fill of `file` for the thread `loader`.
    fn run(&self, ino: u64, file: &OwnFile, loader: u32) {
        let filled = room_for(loader).and_then(|room| {
            let fill = || self.fill_isolated(ino, file, room);
            thread::scope(|scope| join(thread::Builder::new().spawn_scoped(scope, fill)?))
        });
        if let Err(error) = &filled {
            tracing::debug!(%error, path = file.path, "no pages are filled ahead of a model's loader");
        }
        let mut state = self.state.lock();
        if let Some(load) = state.loads.get_mut(&ino) {
            load.has_failed = filled.is_err();
            load.stretch.drop_rest();
        }
        state.threads.clear();
        state.is_filling = false;
    }

    /// Opens `own`, and fills up to `room` bytes of it. The threads get a descriptor table of their
    /// own, for the reason that `control/isolated_open.rs` gives. They must not log.
    #[allow(
        unsafe_code,
        reason = "the thread gives up the descriptors of its process"
    )]
    fn fill_isolated(&self, ino: u64, own: &OwnFile, room: u64) -> io::Result<()> {
        let mount = own.mount.as_raw_fd();
        // SAFETY: this new thread and its children use only this descriptor, and the one below.
        unsafe { close_other_descriptors(mount, mount) }?;
        self.enlist();
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_SYMLINKS;
        let file = openat2(&own.mount, &own.path, flags, Mode::empty(), resolve)?;
        let cached = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        if statx(&file, "", cached, StatxFlags::INO)?.stx_ino != ino {
            return Err(io::Error::other("the name holds another file"));
        }
        fadvise(&file, 0, None, Advice::Sequential)?;
        let file = File::from(file);
        let count = (thread::available_parallelism()?.get() / 2).clamp(2, MAX_THREADS);
        let fill = || {
            self.enlist();
            let chunks = std::iter::from_fn(|| self.take_chunk(ino));
            // After an unmount, only this fill has the copy.
            let chunks = chunks.take_while(|_| Arc::strong_count(&own.mount) > 1);
            let mut chunks = chunks.take((room / CHUNK_LEN) as usize / count);
            chunks.try_for_each(|chunk| fill_chunk(&file, chunk))
        };
        thread::scope(|scope| {
            let threads = (0..count).map(|_| thread::Builder::new().spawn_scoped(scope, fill));
            let threads = threads.collect::<io::Result<Vec<_>>>()?;
            threads.into_iter().try_for_each(join)
        })
    }

    /// Records this thread as one that fills.
    fn enlist(&self) {
        let tid = nix::unistd::gettid().as_raw().cast_unsigned();
        self.state.lock().threads.push(tid);
    }

    fn take_chunk(&self, ino: u64) -> Option<Range<u64>> {
        let mut state = self.state.lock();
        let load = state.loads.get_mut(&ino).filter(|load| load.goes_on())?;
        load.stretch.take(CHUNK_LEN)
    }
}

impl Load {
    fn goes_on(&self) -> bool {
        self.handle.strong_count() > 0
    }
}

/// Returns the most bytes to fill in one stretch for the thread `loader`.
///
/// Pages count for the control group of the thread that adds them. Under a limit of its own, the
/// mount would push out the pages of a loader that has room for them.
fn room_for(loader: u32) -> io::Result<u64> {
    let readings = SystemMemory::detect().readings();
    let is_limited = readings.iter().any(|memory| memory.group.is_some());
    if is_limited && !caller::shares_control_groups(loader) {
        return Err(io::Error::other("the mount has a memory limit of its own"));
    }
    let free = readings.iter().map(|memory| memory.free).min();
    let room = free.map(|free| free / 4);
    room.filter(|room| *room >= CHUNK_LEN * MAX_THREADS as u64)
        .ok_or_else(|| io::Error::other("too little memory is free"))
}

/// Has the kernel add the pages of `chunk` and request them all at once. Waits for the last.
fn fill_chunk(file: &File, chunk: Range<u64>) -> io::Result<()> {
    for at in chunk.clone().step_by(ADVICE_LEN as usize) {
        let len = ADVICE_LEN.min(chunk.end - at);
        fadvise(file, at, len.try_into().ok(), Advice::WillNeed)?;
    }
    file.read_exact_at(&mut [0], chunk.end - 1)
}

fn join(thread: thread::ScopedJoinHandle<'_, io::Result<()>>) -> io::Result<()> {
    let ended = thread.join();
    ended.map_err(|_| io::Error::other("a thread that fills pages panicked"))?
}
