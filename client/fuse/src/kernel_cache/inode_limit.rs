//! Counts the inodes against the memory limit, and asks the kernel to forget some near it.
//!
//! The kernel would not do so itself: its entries count for the control group of the program that
//! looked them up, so a lack of memory in the group of the mount frees none.

use std::ffi::OsStr;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use fuser::INodeNo;

use super::KernelCache;

/// The inodes may take this part of the memory tier.
const TIER_DIVISOR: u64 = 2;

/// Memory for inodes that does not come from the tier, in bytes.
const BESIDE_TIER: u64 = 2 << 20;

/// Time for the kernel's `forget` requests to arrive, before the inodes are counted again.
const FORGET_DELAY: Duration = Duration::from_millis(20);

impl KernelCache {
    /// Keeps the inodes within their share of the memory.
    pub(crate) async fn limit_inodes(self: Arc<Self>) {
        let resized = self.inodes.lock().resized();
        let mut reserved = self.fs.reserve_memory();
        loop {
            resized.notified().await;
            let share = self.fs.memory().tier_limit / TIER_DIVISOR;
            let bytes = self.inodes.lock().bytes();
            reserved.resize(bytes.saturating_sub(BESIDE_TIER).min(share));
            let limit = BESIDE_TIER + share;
            if bytes > limit {
                let task = Arc::clone(&self);
                // Well below the limit, because each round looks at all inodes.
                let shrunk = self
                    .tasks
                    .spawn_blocking(move || task.shrink_to(limit / 8 * 7));
                if let Ok(Err(error)) = shrunk.await {
                    tracing::debug!(%error, "the kernel did not forget names");
                }
                tokio::time::sleep(FORGET_DELAY).await;
            }
        }
    }

    /// Asks the kernel to forget so many inodes that the rest takes `bytes`. Blocks the thread.
    fn shrink_to(&self, bytes: u64) -> io::Result<()> {
        let Some(notifier) = self.notifier.get() else {
            return Ok(());
        };
        let (idle, excess) = {
            let inodes = self.inodes.lock();
            let each = inodes.bytes() / inodes.len() as u64;
            (
                inodes.idle(),
                inodes.len().saturating_sub((bytes / each) as usize),
            )
        };
        // So a walk does not cost a training its cached pages.
        let of_read = excess.saturating_sub(idle.unread.len());
        let victims: Vec<_> = sample(idle.unread, excess)
            .chain(sample(idle.read, of_read))
            .collect();
        if notifier.prune(&victims).is_ok() {
            return Ok(());
        }
        let names: Vec<_> = {
            let inodes = self.inodes.lock();
            victims
                .iter()
                .filter_map(|ino| inodes.droppable_name(*ino))
                .collect()
        };
        notifier.send(|to| {
            for (parent, name) in &names {
                // An error means that the kernel has forgotten the name already.
                let _ = to.inval_entry(INodeNo(*parent), OsStr::new(&**name));
            }
            Ok(())
        })
    }
}

/// Returns about `count` of `inodes`, at random: the order of use is known only to the kernel, and
/// the ones that it has refused to forget must not be chosen every time.
fn sample(inodes: Vec<u64>, count: usize) -> impl Iterator<Item = u64> {
    let (random, all) = (RandomState::new(), inodes.len());
    inodes
        .into_iter()
        .filter(move |ino| random.hash_one(ino) as usize % all < count)
}
