//! Directories that go with their last file (`directories=implicit`), as the client sees them that
//! has emptied them.
//!
//! Programs expect such a directory to be there still: `rm -r` removes it next, and others write a
//! new file into it. So that client finds it a little longer, and while it writes a file or makes a
//! name there.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use millpond_proto::change::is_below;
use millpond_ufs::Metadata;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::attr::Attr;
use crate::changing::ChangeService;
use crate::cluster::target::Target;

/// Time for which an emptied directory stays.
const STAYS_FOR: Duration = Duration::from_secs(2);

/// The directories that stay.
#[derive(Debug, Default)]
pub(crate) struct EmptiedDirectories {
    /// Their attributes, and the time at which they were emptied.
    by_path: Mutex<BTreeMap<String, (Arc<Attr>, Instant)>>,
    /// The names that running calls make.
    coming: Mutex<Vec<Weak<str>>>,
}

impl EmptiedDirectories {
    /// Lets the directories above the new name `path` stay until the result is dropped.
    pub(super) fn keep_above(&self, path: &str) -> Arc<str> {
        let path = Arc::from(path);
        let mut coming = self.coming.lock();
        coming.retain(|it| it.strong_count() > 0);
        coming.push(Arc::downgrade(&path));
        path
    }

    fn expects_name_below(&self, dir: &str) -> bool {
        let coming = self.coming.lock();
        (coming.iter().filter_map(Weak::upgrade)).any(|path| is_below(&path, dir))
    }

    /// Returns the attributes of `path` if it stays.
    pub(crate) fn get(&self, path: &str) -> Option<Arc<Attr>> {
        Some(Arc::clone(&self.by_path.lock().get(path)?.0))
    }

    /// Ends the stay of `path` and of the directories below it. Reports whether `path` had one.
    pub(super) fn remove(&self, path: &str) -> bool {
        let mut emptied = self.by_path.lock();
        // `0` is the character after `/`.
        let below = format!("{path}/")..format!("{path}0");
        emptied.extract_if(below, |_, _| true).for_each(drop);
        emptied.remove(path).is_some()
    }
}

impl ChangeService {
    /// Announces the directories that have gone with `removed`: to other clients at once, and to
    /// this client's kernel at the end of their stay.
    pub(super) async fn announce_emptied_parents(self: &Arc<Self>, removed: &Target) {
        let attr = Arc::new(removed.attr(Metadata::directory()));
        for change in self.announce_parents(removed, true).await {
            let since = Instant::now();
            self.emptied
                .by_path
                .lock()
                .insert(change.path.clone(), (Arc::clone(&attr), since));
            let service = Arc::clone(self);
            self.cluster.tasks.start(async move {
                sleep(STAYS_FOR).await;
                while service.has_draft_below(&change.path)
                    || service.emptied.expects_name_below(&change.path)
                {
                    sleep(STAYS_FOR).await;
                }
                let mut emptied = service.emptied.by_path.lock();
                if emptied
                    .get(&change.path)
                    .is_some_and(|(_, at)| *at == since)
                {
                    emptied.remove(&change.path);
                    service.metadata.publish(change);
                }
            });
        }
    }
}
