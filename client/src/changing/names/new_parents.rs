//! The directories that a file brings along in an object store. Other clients may have cached their
//! absence, and no change of the file itself reaches those.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use millpond_proto::ErrorKind;
use millpond_proto::change::parent;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::changing::ChangeService;
use crate::cluster::target::Target;
use crate::metadata::change_of;

/// Longest time that a write waits to learn whether a directory exists. Afterwards it counts as new.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Time for which a directory that got a file is taken to exist.
const FILLED_FOR: Duration = Duration::from_secs(10);

/// Most directories that are remembered. When there are more, all are forgotten.
const MAX_FILLED: usize = 10_000;

/// The directories into which this client has lately written, with the time. They save a look-up for
/// each file where nothing is cached.
#[derive(Debug, Default)]
pub(crate) struct FilledDirectories(Mutex<HashMap<String, Instant>>);

impl ChangeService {
    /// Runs `write`, which makes the file `target`. Then announces the directories that came with it.
    pub(crate) async fn with_new_parents<T, E>(
        &self,
        target: &Target,
        write: impl Future<Output = Result<T, E>> + Unpin,
    ) -> Result<T, E> {
        if self.cluster.peers.is_none() || target.is_file_system() {
            return write.await;
        }
        let above = std::iter::successors(parent(&target.path), |dir| parent(dir));
        let (mut new, mut is_unknown) = (Vec::new(), false);
        for dir in above.take(target.below.matches('/').count()) {
            let filled = self.filled.0.lock().get(dir).copied();
            if filled.is_some_and(|at| at.elapsed() < FILLED_FOR) {
                break;
            }
            if !is_unknown {
                match timeout(LOOK_UP_TIMEOUT, Box::pin(self.metadata.look_up(dir))).await {
                    Ok(Ok(attr)) if attr.is_dir() => break,
                    Ok(Err(error)) if error.kind() == ErrorKind::NotFound => {}
                    _ => is_unknown = true,
                }
            }
            new.push(dir);
        }
        let written = write.await?;
        for dir in new {
            // Each alone. Beside one of its entries, a change would only say that it has new times.
            Box::pin(self.metadata.announce(&[change_of(dir)])).await;
        }
        let mut filled = self.filled.0.lock();
        if filled.len() >= MAX_FILLED {
            filled.clear();
        }
        filled.extend(parent(&target.path).map(|dir| (dir.to_owned(), Instant::now())));
        Ok(written)
    }
}
