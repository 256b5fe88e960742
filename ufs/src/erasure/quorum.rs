//! One call on several disks at once, which does not wait long for those that it can do without.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use tokio::time::{Instant, timeout_at};

use super::disk::Drive;
use super::fault::Fault;

/// Something that is on one drive.
pub(super) trait OnDrive: Send + Sync + 'static {
    fn drive(&self) -> &Drive;
}

/// The number of disks that a call needs, and the time that they have.
#[derive(Debug, Clone, Copy)]
pub(super) struct Quorum {
    need: usize,
    /// Time for the other disks, once enough have succeeded.
    grace: Duration,
    /// Time for the whole call. It ends before the mount's deadline, whose error names no disk.
    limit: Duration,
}

/// The results of a call, in the order of its items.
pub(super) struct Answers<I, T> {
    need: usize,
    pub(super) done: Vec<(Arc<I>, T)>,
    pub(super) failed: Vec<(Arc<I>, io::Error)>,
}

impl Quorum {
    /// Returns the quorum for reading on a mount with the option `timeout`.
    pub(super) fn reading(need: usize, timeout: Duration) -> Self {
        Self {
            need,
            grace: timeout / 5,
            limit: timeout / 10 * 7,
        }
    }

    /// Returns the quorum for writing. It waits longer, since a disk that is left out needs repair.
    pub(super) fn writing(need: usize, timeout: Duration) -> Self {
        Self {
            need,
            grace: timeout,
            limit: timeout / 2 * 5,
        }
    }

    /// Starts `job` for each of `items`, on its drive. Drives that hang are only asked if the
    /// others are too few.
    pub(super) fn each<I: OnDrive, T: Send + 'static>(
        self,
        items: &[Arc<I>],
        job: impl Fn(&Arc<I>) -> io::Result<T> + Send + Sync + 'static,
    ) -> BoxFuture<'static, Answers<I, T>> {
        let hangs = |item: &Arc<I>| item.drive().threads.hangs();
        let needs_all = items.iter().filter(|item| !hangs(item)).count() < self.need;
        let (job, mut running) = (Arc::new(job), FuturesUnordered::new());
        let mut calls = Vec::with_capacity(items.len());
        for (index, item) in items.iter().enumerate() {
            let ticket = (needs_all || !hangs(item)).then(|| {
                let (job, own) = (Arc::clone(&job), Arc::clone(item));
                let (ticket, answer) = item.drive().threads.call(move || job(&own));
                running.push(async move { (index, answer.await.ok()) });
                ticket
            });
            calls.push((Arc::clone(item), ticket, None));
        }
        Box::pin(async move {
            let (mut deadline, mut successes) = (Instant::now() + self.limit, 0);
            loop {
                if successes >= self.need {
                    deadline = deadline.min(Instant::now() + self.grace);
                }
                let Ok(Some((index, result))) = timeout_at(deadline, running.next()).await else {
                    break;
                };
                successes += usize::from(matches!(result, Some(Ok(_))));
                calls[index].2 = result;
            }
            let mut answers = Answers {
                need: self.need,
                done: Vec::new(),
                failed: Vec::new(),
            };
            for (item, ticket, result) in calls {
                match result {
                    Some(Ok(value)) => answers.done.push((item, value)),
                    Some(Err(error)) => answers.failed.push((item, error)),
                    None => {
                        if let Some(ticket) = ticket {
                            ticket.give_up();
                        }
                        answers.failed.push((item, io::ErrorKind::TimedOut.into()));
                    }
                }
            }
            answers
        })
    }
}

impl<I: OnDrive, T> Answers<I, T> {
    /// Returns the values of the calls that succeeded.
    pub(super) fn values(self) -> Vec<T> {
        self.done.into_iter().map(|(_, value)| value).collect()
    }

    /// Fails if fewer calls succeeded than were needed.
    pub(super) fn enough(self) -> Result<Self, Fault> {
        if self.done.len() >= self.need {
            return Ok(self);
        }
        let named = |(item, error): (Arc<I>, _)| (PathBuf::clone(&item.drive().path), error);
        let failures = self.failed.into_iter().map(named).collect();
        Err(Fault::TooFewDisks {
            have: self.done.len(),
            need: self.need,
            failures,
        })
    }
}
