//! Reads one version of an object from its open shards.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use millpond_proto::FileVersion;

use super::ErasureStore;
use super::code::Recovery;
use super::disk::DiskFile;
use super::fault::Fault;
use super::shard::{Extent, PageAddress, Record};

/// Batches that a read has in flight.
const READ_AHEAD: usize = 2;

/// One version of an object. It stays readable when the key is replaced or removed.
#[derive(Clone)]
pub(super) struct Reader {
    pub(super) store: Arc<ErasureStore>,
    pub(super) record: Arc<Record>,
    /// In the order of their places, so data comes before parity.
    pub(super) files: Vec<Arc<DiskFile>>,
}

/// The pages of a batch, by place and stripe. Damaged pages are `None`, and places that were not
/// read have no pages.
pub(super) struct Batch {
    extent: Extent,
    pages: Vec<Vec<Option<Bytes>>>,
}

impl Batch {
    /// Reports whether all pages of `place` were read and are intact.
    pub(super) fn is_intact(&self, place: usize) -> bool {
        !self.pages[place].is_empty() && self.pages[place].iter().all(Option::is_some)
    }

    fn page(&self, place: usize, stripe: usize) -> Option<&Bytes> {
        self.pages[place].get(stripe)?.as_ref()
    }
}

impl Reader {
    /// Opens the object at `key`, which must have `version` if that is given.
    pub(super) async fn open(
        store: &Arc<ErasureStore>,
        key: &str,
        version: Option<&FileVersion>,
    ) -> Result<Self, Fault> {
        let survey = store.look_up(key, true).await?;
        let record = survey.object()?.ok_or(Fault::NotFound)?;
        if version.is_some_and(|version| *version != record.version()) {
            return Err(Fault::Stale);
        }
        let files = survey.files(&record);
        // A disk that is known to lack shards gets a pass of its own.
        if files.len() < survey.answers.len() && store.members().are_all_ok() {
            store.suspect(key);
        }
        Ok(Self {
            store: Arc::clone(store),
            record,
            files,
        })
    }

    /// Returns the bytes `range`, as the pages of one batch after the other.
    pub(super) fn stream(
        self,
        mut range: Range<u64>,
    ) -> Result<BoxStream<'static, Result<Vec<Bytes>, Fault>>, Fault> {
        let (record, geometry) = (Arc::clone(&self.record), self.store.geometry);
        if range.start > range.end || range.end > record.size() {
            return Err(Fault::Invalid(format!(
                "bytes {range:?} are not within its {} bytes",
                record.size()
            )));
        }
        let reader = Arc::new(self);
        let batches = std::iter::from_fn(move || record.next_batch(geometry, &mut range));
        let reads = stream::iter(batches).map(move |(extent, range)| {
            let reader = Arc::clone(&reader);
            async move { reader.read(extent, range).await }
        });
        Ok(reads.buffered(READ_AHEAD).boxed())
    }

    /// Returns the bytes `range` of `extent`. Reads as few shards as possible, and the others only
    /// if one of those fails.
    pub(super) async fn read(
        &self,
        extent: Extent,
        range: Range<usize>,
    ) -> Result<Vec<Bytes>, Fault> {
        let mut batch = self.new_batch(extent);
        let first = self.first_choice(extent, &range);
        let has_spares = self.files.len() > self.store.geometry.data;
        self.fill(&mut batch, &first, if has_spares { 0 } else { first.len() })
            .await;
        if let Some(pieces) = self.assemble(&batch, range.clone()) {
            return Ok(pieces);
        }
        self.store.suspect(&self.record.key);
        // The last round also waits for the disks that seem to hang.
        for need in [0, usize::MAX] {
            let mut unread = self.files.clone();
            unread.retain(|file| batch.pages[file.disk.place].is_empty());
            self.fill(&mut batch, &unread, need).await;
            if let Some(pieces) = self.assemble(&batch, range.clone()) {
                return Ok(pieces);
            }
        }
        self.store.check_readable()?;
        Err(Fault::Lost)
    }

    /// Returns the shards with the bytes `range` of `extent`, or else enough to decode them.
    fn first_choice(&self, extent: Extent, range: &Range<usize>) -> Vec<Arc<DiskFile>> {
        let geometry = self.store.geometry;
        let ready = self
            .files
            .iter()
            .filter(|file| !file.disk.drive.threads.hangs());
        let mut files: Vec<_> = ready.take(geometry.data).cloned().collect();
        if extent.len <= geometry.stripe_len() as u64 {
            let page = geometry.page_len(extent.len as usize);
            let places = range.start / page..range.end.div_ceil(page);
            let is_wanted = |file: &Arc<DiskFile>| places.contains(&file.disk.place);
            if files.iter().filter(|file| is_wanted(file)).count() == places.len() {
                files.retain(is_wanted);
            }
        }
        files
    }

    pub(super) fn new_batch(&self, extent: Extent) -> Batch {
        Batch {
            extent,
            pages: vec![Vec::new(); self.store.geometry.disks()],
        }
    }

    /// Reads and verifies the pages that `files` have of `batch`, and waits for `need` of them.
    pub(super) async fn fill(&self, batch: &mut Batch, files: &[Arc<DiskFile>], need: usize) {
        let (id, position) = (self.record.id, batch.extent.position);
        let len = self.store.geometry.shard_len(batch.extent.len) as usize;
        let read = move |file: &Arc<DiskFile>| {
            let address = PageAddress {
                id,
                place: file.disk.place,
                position,
            };
            Ok(address.verify(&file.read_bytes(position, len)?))
        };
        for (file, pages) in self.store.reading(need).each(files, read).await.done {
            batch.pages[file.disk.place] = pages;
        }
    }

    /// Returns the bytes `range` of `batch`, or `None` if a stripe has too few pages.
    pub(super) fn assemble(&self, batch: &Batch, mut range: Range<usize>) -> Option<Vec<Bytes>> {
        let (geometry, mut pieces) = (self.store.geometry, Vec::new());
        let stripe_len = geometry.stripe_len();
        while !range.is_empty() {
            let (stripe, offset) = (range.start / stripe_len, range.start % stripe_len);
            let page_len = geometry.page_len(batch.extent.len as usize - stripe * stripe_len);
            let (place, skipped) = (offset / page_len, offset % page_len);
            let wanted = skipped..page_len.min(skipped + range.len());
            range.start += wanted.len();
            pieces.push(match batch.page(place, stripe) {
                Some(page) => page.slice(wanted),
                None => self.restore(batch, place, stripe)?.slice(wanted),
            });
        }
        Some(pieces)
    }

    fn restore(&self, batch: &Batch, place: usize, stripe: usize) -> Option<Bytes> {
        let geometry = self.store.geometry;
        let intact =
            (0..geometry.disks()).filter_map(|place| Some((place, batch.page(place, stripe)?)));
        let (sources, pages): (Vec<_>, Vec<_>) = intact.take(geometry.data).unzip();
        (sources.len() == geometry.data).then(|| {
            let solve = || Arc::new(Recovery::new(geometry, &sources));
            let known = self.store.recoveries.lock().get(&sources).cloned();
            let recovery = known.unwrap_or_else(|| {
                let solved = solve();
                (self.store.recoveries.lock()).insert(sources.clone(), Arc::clone(&solved));
                solved
            });
            recovery.restore(place, &pages)
        })
    }
}
