//! Attributes, look-ups and listings by inode, and opening files.
//!
//! In a cluster, the caches answer as long as the path still leads to the inode. All other answers
//! come from the database.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use millpond_net::clock;
use millpond_proto::path::join;
use millpond_proto::{ErrorKind, MetadataMode, compiled_once};
use millpond_ufs::inodes::split_inode_path;
use millpond_ufs::{Attributes, UfsEntry};

use super::FileRef;
use crate::attr::{Attr, DirEntry};
use crate::changing::write::{Draft, Purpose, Writer};
use crate::cluster::namespace;
use crate::data::fetch::OpenFile;
use crate::error::ClientError;
use crate::metadata::listing::ListingPage;
use crate::metadata::lookup::LookupAnswer;
use crate::reading::file::FileHandle;

/// Longest time for which a row that the database has sent answers a `stat`. The kernel asks for
/// the attributes of a directory after each change in it.
const MAX_ROW_AGE: Duration = Duration::from_millis(100);

impl FileRef {
    /// Returns the stored attributes, as old as the metadata mode allows, and how long they may be
    /// believed.
    #[compiled_once]
    pub async fn stat(&self) -> Result<(Arc<Attr>, Duration), ClientError> {
        if let Some(cached) = self.cached().await? {
            return Ok(cached);
        }
        let (place, valid) = (self.place().await?, self.validity());
        let (volume, age) = (place.volume()?, (valid / 10).min(MAX_ROW_AGE));
        let since = clock::now().checked_sub(age).filter(|_| !age.is_zero());
        let found = match since.and_then(|since| volume.seen_since(&place.address, since)) {
            Some(recent) => recent,
            None => self.ask(place.target.ufs.stat(&place.address)).await?,
        };
        Ok((place.attr(found), valid - age))
    }

    /// Returns the stored attributes with all changes that other clients have completed. Only those
    /// of hosts outside this client's cluster may be missing.
    #[compiled_once]
    pub async fn stat_current(&self) -> Result<Arc<Attr>, ClientError> {
        match self.cached().await? {
            Some((attr, _)) => Ok(attr),
            None => self.stat_fresh().await,
        }
    }

    /// Returns the attributes that the database has now.
    #[compiled_once]
    pub async fn stat_fresh(&self) -> Result<Arc<Attr>, ClientError> {
        let place = self.place().await?;
        Ok(place.attr(self.ask(place.target.ufs.stat(&place.address)).await?))
    }

    /// Does the same for all `files`, with one question to each of their volumes. A file that is
    /// gone, or whose volume is, gets `None`.
    ///
    /// # Errors
    /// The errors of a volume.
    pub async fn stat_all_fresh(files: &[Self]) -> Result<Vec<Option<Arc<Attr>>>, ClientError> {
        let mut by_volume = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (index, file) in files.iter().enumerate() {
            if let (Some((mount, number)), Ok(place)) = (file.inode, file.place().await) {
                let places = by_volume.entry(mount).or_default();
                places.insert(number, (index, place));
            }
        }
        let mut attrs = vec![None; files.len()];
        for places in by_volume.values() {
            let Some((first, place)) = places.values().next() else {
                continue;
            };
            let numbers: Vec<_> = places.keys().copied().collect();
            let asking = place.volume()?.stat_inodes(&numbers);
            for metadata in files[*first].ask(asking).await? {
                let inode = metadata.version.as_ref().and_then(|it| it.inode());
                if let Some((index, place)) = inode.and_then(|(number, _)| places.get(&number)) {
                    attrs[*index] = Some(place.attr(metadata));
                }
            }
        }
        Ok(attrs)
    }

    /// Looks up `name` in this directory.
    #[compiled_once]
    pub async fn look_up(&self, name: &str) -> Result<LookupAnswer, ClientError> {
        let began = clock::now();
        let found = self.find_entry(name).await;
        self.service.cluster.accounts.count_look_up(began, &found);
        found
    }

    async fn find_entry(&self, name: &str) -> Result<LookupAnswer, ClientError> {
        let metadata = &self.service.metadata;
        let seq = metadata.coherence.seq();
        if self.cached().await?.is_some() {
            let path = join(&self.path, name);
            let found = metadata.find_for_reader(namespace::normalize(&path)?);
            let found = LookupAnswer::from(found.await?);
            // The path may have led to another directory meanwhile.
            if !metadata
                .coherence
                .changed_since(seq, |change| change.concerns(&self.path))
                && !found.attr.as_deref().is_some_and(is_linked)
            {
                return Ok(found);
            }
        }
        let place = self.place().await?.child(name)?;
        let attr = match self.ask(place.target.ufs.stat(&place.address)).await {
            Ok(found) => Some(place.attr(found)),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        Ok(self.answer(attr))
    }

    /// Looks up the relative path `names` below this directory in the database. Also returns the
    /// number of each name's inode, as far as they exist. A cache node does not pass this call on.
    #[compiled_once]
    pub async fn walk(&self, names: &str) -> Result<(Vec<u64>, LookupAnswer), ClientError> {
        let count = |path: &str| split_inode_path(path).1.split_terminator('/').count();
        let start = self.place().await?;
        let end = start.child(names)?;
        let mut found = self.ask(end.volume()?.walk(&end.address)).await?;
        let steps = found.iter().skip(count(&start.address));
        let numbers = steps.filter_map(|step| Some(step.version.as_ref()?.inode()?.0));
        let numbers: Vec<_> = numbers.collect();
        let last = found.pop().filter(|_| numbers.len() == count(names));
        Ok((numbers, self.answer(last.map(|last| end.attr(last)))))
    }

    /// Lists this directory, as [`FileSystem::pages`](crate::FileSystem::pages) does.
    pub fn pages(&self) -> BoxStream<'static, Result<ListingPage, ClientError>> {
        let dir = self.clone();
        let pages = async move {
            let service = &dir.service;
            service.reading.note_listing(&dir.path);
            // Only a listing by path shows the mounts below a directory.
            let may_have_mounts = dir.inode.is_none() && service.cluster.peers.is_some();
            if may_have_mounts || dir.cached().await?.is_some() {
                return Ok::<_, ClientError>(service.pages(&dir.path, None));
            }
            let (place, asked_at, valid) = (dir.place().await?, clock::now(), dir.validity());
            let (listed, target) = (place.target.ufs.list(&place.address), place.target);
            let page = move |entries: Vec<UfsEntry>| {
                let entry =
                    |it| DirEntry::from_listed(it, target.mount, &*target.ufs, &target.below);
                ListingPage::new(entries.into_iter().map(entry).collect(), asked_at, valid)
            };
            let listed = listed.try_filter(|entries| std::future::ready(!entries.is_empty()));
            Ok(listed.map_ok(page).map_err(ClientError::from).boxed())
        };
        stream::once(pages).try_flatten().boxed()
    }

    /// Returns the target of this symbolic link.
    #[compiled_once]
    pub async fn read_link(&self) -> Result<String, ClientError> {
        let place = self.place().await?;
        self.ask(place.target.ufs.read_link(&place.address)).await
    }

    /// Returns all stored attributes, extended ones included.
    #[compiled_once]
    pub async fn attributes(&self) -> Result<Attributes, ClientError> {
        let place = self.place().await?;
        self.ask(place.target.ufs.attributes(&place.address, None))
            .await
    }

    /// Returns the first position at or after `offset` that has stored bytes, or with `to_hole` has
    /// none; `None` if the file has no such position. Its end counts as a hole.
    #[compiled_once]
    pub async fn seek(&self, offset: u64, to_hole: bool) -> Result<Option<u64>, ClientError> {
        let place = self.place().await?;
        self.ask(place.volume()?.seek(self.number()?, offset, to_hole))
            .await
    }

    /// Opens the version `attr` of this file for a program that reads it.
    #[compiled_once]
    pub async fn open(&self, attr: Arc<Attr>) -> Result<Arc<FileHandle>, ClientError> {
        let file = self.open_version(attr).await?;
        let OpenFile { size, record, .. } = &**file.source();
        self.service.reading.note_open(&self.path, *size, record);
        Ok(Arc::new(file))
    }

    /// Opens the one draft of this file for writing, over the version `attr` or a later one.
    #[compiled_once]
    pub async fn open_for_writing(&self, attr: Arc<Attr>) -> Result<Writer, ClientError> {
        let target = self
            .service
            .cluster
            .writable_target("write", &self.path)
            .await?;
        let place = self.place_in(Some(target))?;
        self.service
            .open_existing(
                &place.target,
                attr,
                Purpose::Shared,
                self.service.open_start(),
            )
            .await
    }

    /// Does the same for a reader, also on a read-only mount.
    #[compiled_once]
    pub async fn follow(&self, attr: Arc<Attr>) -> Result<Arc<Draft>, ClientError> {
        let place = self.place().await?;
        let writer = self.service.open_existing(
            &place.target,
            attr,
            Purpose::Shared,
            self.service.open_start(),
        );
        Ok(Arc::clone(writer.await?.draft()))
    }

    /// Returns the draft of this file, if it has changes that the volume does not have.
    pub fn draft(&self) -> Option<Arc<Draft>> {
        self.service.drafts.changed_inode(self.inode?)
    }

    /// Opens the version `attr` of this file.
    pub(crate) async fn open_version(&self, attr: Arc<Attr>) -> Result<FileHandle, ClientError> {
        let place = self.place().await?;
        self.service.reading.open_target(&place.target, attr)
    }

    /// Returns the attributes at the path with their validity, if the cluster tells this client of
    /// all changes there, and the path is the only one of this file.
    async fn cached(&self) -> Result<Option<(Arc<Attr>, Duration)>, ClientError> {
        let metadata = &self.service.metadata;
        if self.service.cluster.peers.is_none()
            || metadata.present_trust(&self.path).mode == MetadataMode::Strict
            || metadata.is_pending(&self.path)
        {
            return Ok(None);
        }
        let LookupAnswer { attr, valid } = metadata.find_for_reader(&self.path).await?.into();
        let is_its = |attr: &Arc<Attr>| self.inode.is_none() || attr.inode_id() == self.inode;
        let attr = attr.filter(|attr| is_its(attr) && !is_linked(attr));
        Ok(attr.map(|attr| (attr, valid)))
    }

    /// Returns how long an answer of the database may be believed. A cluster promises that changes
    /// show at once, and announces them only by path.
    fn validity(&self) -> Duration {
        match self.service.cluster.peers {
            Some(_) => Duration::ZERO,
            None => self.service.metadata.trust_of(&self.path).presence(),
        }
    }

    /// Returns the answer to a look-up for which the database has `attr`.
    fn answer(&self, attr: Option<Arc<Attr>>) -> LookupAnswer {
        let valid = match attr.as_deref().is_none_or(is_linked) {
            true => Duration::ZERO,
            false => self.validity(),
        };
        LookupAnswer { attr, valid }
    }
}

/// Reports whether the file has several names. Its changes are announced under only one.
fn is_linked(attr: &Attr) -> bool {
    !attr.is_dir() && attr.nlink > Some(1)
}
