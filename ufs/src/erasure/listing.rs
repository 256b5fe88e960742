//! Pages of the keys that have an object.

use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::compiled_once;
use tokio::time::Instant;

use super::ErasureStore;
use super::fault::Fault;
use super::walk::{Entry, Walk};
use crate::object::{ObjectMeta, RawPage};

/// Keys that one call on a disk examines. A hard disk seeks to so many in about a second.
const KEYS_PER_CALL: usize = 64;

/// Common prefixes that are examined at a time.
const PARALLEL_PREFIXES: usize = 8;

impl ErasureStore {
    /// Lists up to `max` entries that begin with `prefix` and are greater than `after`. The token
    /// of the next page is its `after`. On slow disks a page ends early, before its deadline.
    pub(super) async fn list(
        &self,
        prefix: &str,
        after: Option<String>,
        max: usize,
        is_flat: bool,
    ) -> Result<RawPage, Fault> {
        let ends = Instant::now() + self.settings.timeout / 3;
        let mut walk = Walk::new(self, prefix, after, is_flat).await?;
        let (mut page, mut upcoming) = (RawPage::default(), walk.next().await?);
        while upcoming.is_some() {
            let room = (max - page.names() as usize).clamp(1, KEYS_PER_CALL);
            let mut entries = Vec::new();
            while let Some(entry) = upcoming.take_if(|_| entries.len() < room) {
                entries.push(entry);
                upcoming = walk.next().await?;
            }
            page.next = upcoming
                .as_ref()
                .and_then(|_| entries.last())
                .map(|last| last.text().to_owned());
            self.add_existing(&mut page, entries).await?;
            if page.names() >= max as u64 || Instant::now() > ends {
                break;
            }
        }
        Ok(page)
    }

    /// Returns any `most` entries of the directory `dir`, or all if it has fewer. Reads only as
    /// much of the directory as that takes.
    #[compiled_once]
    pub(super) async fn sample(&self, dir: String, most: usize) -> Result<RawPage, Fault> {
        let mut limit = most + 1;
        loop {
            let (mut page, mut names) = (RawPage::default(), self.some_names(&dir, limit).await?);
            let is_complete = names.len() < limit;
            // Keys are cheaper to examine than directories.
            names.sort_by_key(|name| name.ends_with('/'));
            let keys = names.partition_point(|name| !name.ends_with('/'));
            let (keys, dirs) = names.split_at(keys);
            for chunk in keys.chunks(limit.min(KEYS_PER_CALL)).chain(dirs.chunks(1)) {
                let entries = chunk.iter().map(|name| Entry::new(&dir, name)).collect();
                self.add_existing(&mut page, entries).await?;
                if page.names() >= most as u64 {
                    // The next question need not go through the tombstones again.
                    let found = page
                        .objects
                        .first()
                        .map(|it| &it.key)
                        .or_else(|| page.prefixes.first());
                    if let Some(found) = found.filter(|_| limit > most + 1) {
                        self.live_names
                            .lock()
                            .insert(dir.clone(), found[dir.len()..].to_owned());
                    }
                    return Ok(page);
                }
            }
            if is_complete {
                return Ok(page);
            }
            if (most, limit) == (1, 2) {
                // These are tombstones. The marker, or the entry that was found last, may save reading all.
                let last = self.live_names.lock().get(&dir).cloned();
                let likely = std::iter::once(String::new()).chain(last);
                let likely = likely.map(|name| Entry::new(&dir, &name)).collect();
                self.add_existing(&mut page, likely).await?;
                if page.has_keys() {
                    return Ok(page);
                }
            }
            limit *= 8;
        }
    }

    /// Adds the keys of `entries` that have an object, and the prefixes that have such a key.
    async fn add_existing(&self, page: &mut RawPage, entries: Vec<Entry>) -> Result<(), Fault> {
        let (mut keys, mut prefixes) = (Vec::new(), Vec::new());
        for entry in entries {
            match entry {
                Entry::Key(key) => keys.push(key),
                Entry::Prefix(prefix) => prefixes.push(prefix),
            }
        }
        let samples = stream::iter(prefixes.clone()).map(|prefix| self.sample(prefix, 1));
        let samples: Vec<_> = samples.buffered(PARALLEL_PREFIXES).try_collect().await?;
        for (prefix, sample) in prefixes.into_iter().zip(samples) {
            page.prefixes.extend(sample.has_keys().then_some(prefix));
        }
        if keys.is_empty() {
            return Ok(());
        }
        for (mut survey, key) in self
            .survey_all(keys.clone(), false)
            .await?
            .into_iter()
            .zip(keys)
        {
            if !survey.is_settled() {
                survey = self.look_up(&key, false).await?;
            }
            page.objects.extend(match survey.object() {
                Ok(object) => object.map(|record| record.meta()),
                // A lost object must not look deleted. Without a version, callers look it up, and
                // get the error.
                Err(_) => {
                    let size = survey.latest().map_or(0, |record| record.size());
                    Some(ObjectMeta {
                        key,
                        size,
                        version: None,
                        mtime: None,
                    })
                }
            });
        }
        Ok(())
    }
}
