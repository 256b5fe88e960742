//! One thread that takes requests from its queues and sends the replies.

#![allow(unsafe_code, reason = "io_uring takes addresses")]

use std::collections::HashSet;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::ptr;
use std::sync::Arc;
use std::time::Duration;

use io_uring::squeue::Entry128;
use io_uring::{IoUring, cqueue, opcode, types};

use super::requests;
use super::slots::{Finished, Slots};
use super::structures;
use crate::adapter::Adapter;

/// The state of the thread.
pub(super) struct QueueThread {
    adapter: Adapter,
    ring: IoUring<Entry128>,
    slots: Arc<Slots>,
    /// The queue of each slot.
    queues: Vec<u16>,
    /// Requests that arrived while the slots were registered.
    first: Vec<cqueue::Entry>,
    /// Buffer for the names in a request.
    names: Vec<u8>,
}

impl QueueThread {
    /// Offers the kernel a slot for each number in `queues`, which names the queue. The calling
    /// thread must go on to [`run`](Self::run).
    ///
    /// # Errors
    /// If the kernel refuses the ring or a slot.
    pub(super) fn start(
        adapter: Adapter,
        connection: &OwnedFd,
        queues: Vec<u16>,
    ) -> io::Result<Self> {
        // At most one command for each slot is in flight, and one that waits for the wake-up.
        let ring = new_ring(queues.len() + 1)?;
        ring.submitter().register_files(&[connection.as_raw_fd()])?;
        let mut thread = Self {
            adapter,
            ring,
            slots: Slots::new(queues.len())?,
            queues,
            first: Vec::new(),
            names: Vec::new(),
        };
        thread.register()?;
        Ok(thread)
    }

    /// Registers all slots.
    fn register(&mut self) -> io::Result<()> {
        let count = self.queues.len();
        // The kernel reads these while it handles the commands.
        let buffers: Vec<_> = (0..count).map(|slot| self.slots.buffers(slot)).collect();
        for (slot, buffers) in buffers.iter().enumerate() {
            let command = self.command(REGISTER, slot, 0);
            self.push(with_buffers(command, buffers));
        }
        self.wait_for_wake();
        self.ring.submit()?;
        // A refused slot is reported at once, an accepted one when it has a request.
        let done = self.ring.completion();
        let (first, refused): (Vec<_>, Vec<_>) = done.partition(|done| done.result() >= 0);
        self.first = first;
        // The kernel uses a queue that has any slot, and never gives that up again. So fewer slots
        // than wanted are no reason to end this thread.
        let is_refused = |slot: usize| refused.iter().any(|done| done.user_data() == slot as u64);
        let accepted = (0..count).filter(|slot| !is_refused(*slot));
        let accepted: HashSet<u16> = accepted.map(|slot| self.queues[slot]).collect();
        match refused.first() {
            Some(done) if self.queues.iter().any(|queue| !accepted.contains(queue)) => {
                Err(io::Error::from_raw_os_error(-done.result()))
            }
            _ => Ok(()),
        }
    }

    /// Returns the slots that this thread serves.
    pub(super) const fn slots(&self) -> &Arc<Slots> {
        &self.slots
    }

    /// Serves requests until the slots are stopped.
    pub(super) fn run(mut self) {
        for done in std::mem::take(&mut self.first) {
            self.handle(&done);
            self.send_finished();
        }
        while !self.slots.is_stopped() {
            match self.ring.submit_and_wait(1) {
                Ok(_) => {}
                // The next attempt begins where this one ended. If this thread gave up, its callers
                // would wait forever.
                Err(error) => {
                    tracing::debug!(%error, "waiting for requests failed");
                    std::thread::park_timeout(RETRY_PAUSE);
                    continue;
                }
            }
            loop {
                let Some(done) = self.ring.completion().next() else {
                    break;
                };
                self.handle(&done);
                if self.send_finished() >= SENT_AT_ONCE {
                    // An error is reported again by the next call above.
                    let _ = self.ring.submit();
                }
            }
        }
    }

    /// Handles a command that the kernel has completed.
    fn handle(&mut self, done: &cqueue::Entry) {
        if done.user_data() == WAKE {
            // Another thread has finished an answer. The counter is reset first, so that a later
            // one is not missed.
            let _ = rustix::io::read(self.slots.wake(), &mut [0; 8]);
            self.wait_for_wake();
            return;
        }
        let slot = done.user_data() as usize;
        match -done.result() {
            0 => {
                let (adapter, slots) = (&self.adapter, &self.slots);
                let serve = || requests::serve(adapter, slots, slot, &mut self.names);
                // The caller gets EIO, and the panic is logged where it happened.
                let _ = catch_unwind(AssertUnwindSafe(serve));
            }
            // The mount is gone, and with it the slot.
            libc::ENOTCONN | libc::ECONNABORTED | libc::ECANCELED => {}
            errno => {
                let error = io::Error::from_raw_os_error(errno);
                tracing::warn!(%error, "the kernel refused a reply");
            }
        }
    }

    /// Has the replies that are ready sent with the next submission, and offers their slots again.
    /// Returns the bytes of the largest.
    fn send_finished(&mut self) -> usize {
        let mut largest = 0;
        while let Some(finished) = self.slots.next_finished() {
            let Finished { slot, written, .. } = finished;
            if let Some(bytes) = written {
                let reply = structures::written(bytes);
                self.slots.write_payload(slot, 0, reply.bytes());
            }
            self.slots.write_reply_header(finished);
            let command = self.command(COMMIT_AND_FETCH, slot, self.slots.commit_id(slot));
            self.push(command);
            largest = largest.max(finished.len);
        }
        largest
    }

    /// Asks for a completion when another thread finishes an answer.
    fn wait_for_wake(&mut self) {
        let wake = types::Fd(self.slots.wake().as_raw_fd());
        let poll = opcode::PollAdd::new(wake, libc::POLLIN as u32).build();
        self.push(poll.user_data(WAKE).into());
    }

    /// Makes a command for `slot`: a `fuse_uring_cmd_req`.
    fn command(&self, operation: u32, slot: usize, commit_id: u64) -> Entry128 {
        let mut arguments = [0; 80];
        arguments[8..16].copy_from_slice(&commit_id.to_ne_bytes());
        arguments[16..18].copy_from_slice(&self.queues[slot].to_ne_bytes());
        opcode::UringCmd80::new(CONNECTION, operation)
            .cmd(arguments)
            .build()
            .user_data(slot as u64)
    }

    /// Adds `command` to those that are submitted next.
    fn push(&mut self, command: Entry128) {
        // SAFETY: the buffers of a slot live as long as this thread holds the slots.
        let pushed = unsafe { self.ring.submission().push(&command) };
        // The ring has room for one command of each slot and the wake-up.
        debug_assert!(pushed.is_ok());
    }
}

/// Makes a ring with room for `commands`.
fn new_ring(commands: usize) -> io::Result<IoUring<Entry128>> {
    IoUring::builder()
        .setup_single_issuer()
        .setup_defer_taskrun()
        .setup_submit_all()
        .build(commands.next_power_of_two() as u32)
}

/// Reports whether this process may use io_uring.
///
/// # Errors
/// If not, as in many containers.
pub(super) fn check_right() -> io::Result<()> {
    // A filter of system calls may allow rings and still refuse their use.
    let mut ring = new_ring(1)?;
    // SAFETY: the command has no buffers.
    unsafe { ring.submission().push(&opcode::Nop::new().build().into()) }
        .map_err(io::Error::other)?;
    ring.submit_and_wait(1).map(drop)
}

/// Tells the kernel that the queues of the mount of `connection` will not be served, by offering a
/// slot for a queue that does not exist.
pub(super) fn decline(connection: &OwnedFd) -> io::Result<()> {
    let mut ring = new_ring(1)?;
    let connection = types::Fd(connection.as_raw_fd());
    let mut arguments = [0; 80];
    arguments[16..18].copy_from_slice(&u16::MAX.to_ne_bytes());
    let offer = opcode::UringCmd80::new(connection, REGISTER).cmd(arguments);
    // SAFETY: the command has no buffers.
    unsafe { ring.submission().push(&offer.build()) }.map_err(io::Error::other)?;
    ring.submit_and_wait(1).map(drop)
}

/// Adds the buffers of a slot to `command`.
fn with_buffers(mut command: Entry128, buffers: &[libc::iovec; 2]) -> Entry128 {
    // SAFETY: offsets of `addr` and `len` in `io_uring_sqe` (include/uapi/linux/io_uring.h). The
    // crate sets only the first.
    unsafe {
        let bytes = ptr::from_mut(&mut command).cast::<u8>();
        bytes.add(16).cast::<u64>().write(buffers.as_ptr() as u64);
        bytes.add(24).cast::<u32>().write(buffers.len() as u32);
    }
    command
}

/// The mount's connection among the files that the ring knows.
const CONNECTION: types::Fixed = types::Fixed(0);

/// A reply of this many bytes is sent before the next request is handled, which may take as long as
/// the system call that this costs.
const SENT_AT_ONCE: usize = 64 << 10;

/// Pause after the system failed to send replies and to wait for requests, for example without memory.
const RETRY_PAUSE: Duration = Duration::from_millis(1);

/// Marks the completion that tells of answers from other threads.
const WAKE: u64 = u64::MAX;

/// Command that offers a slot (`FUSE_IO_URING_CMD_REGISTER`).
const REGISTER: u32 = 1;
/// Command that sends a reply and offers its slot again (`FUSE_IO_URING_CMD_COMMIT_AND_FETCH`).
const COMMIT_AND_FETCH: u32 = 2;
