//! Listings of keys and descriptions of objects, for gateways. They come from the store, and are
//! believed for as long as the listing of a directory is.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use millpond_proto::PathChange;
use millpond_proto::change::{is_below, parent};
use millpond_proto::path::join;
use millpond_ufs::name::{find_fault, is_rename_mark};
use millpond_ufs::object_call::{
    KeyBatch, KeyQuery, KeyState, ObjectAnswer, ObjectCall, ObjectInfo, PAGED_TOKEN_LIFETIME,
    is_paged_token,
};
use moka::policy::EvictionPolicy;
use moka::sync::Cache;

use super::MetadataService;
use super::cache::{LookupContext, PathState, remaining};
use crate::attr::Attr;
use crate::cluster::namespace::MountedPath;
use crate::cluster::target::Target;
use crate::coherence::reader::Scope;
use crate::error::ClientError;

/// Bytes that a key takes beside its text.
const KEY_OVERHEAD: usize = 64;

/// Bytes that a description takes beside its headers.
const INFO_OVERHEAD: usize = 320;

/// Bytes that an entry of the cache takes beside its answer.
const ENTRY_OVERHEAD: usize = 1024;

/// A directory with the query for its keys, or the path of an object.
type Question = (String, Option<KeyQuery>);

/// Answers of stores. An entry is checked against later changes when it is used, so that a change
/// need not find all listings that have its key.
pub(crate) struct KeyAnswers(Cache<Question, Arc<(ObjectAnswer, LookupContext)>>);

impl KeyAnswers {
    /// Returns an empty cache of about `capacity` bytes.
    pub(crate) fn new(capacity: u64) -> Self {
        let cache = Cache::builder()
            .max_capacity(capacity)
            .eviction_policy(EvictionPolicy::lru())
            .weigher(|(path, _): &Question, entry: &Arc<(ObjectAnswer, _)>| {
                (ENTRY_OVERHEAD + path.len() + weight(&entry.0)) as u32
            });
        Self(cache.build())
    }
}

impl MetadataService {
    /// Returns a page of the keys below the directory `dir`. If it shows that a rename is still
    /// copying to a directory there, waits for that or fails.
    pub(crate) async fn list_keys(
        self: &Arc<Self>,
        dir: &str,
        query: KeyQuery,
    ) -> Result<KeyBatch, ClientError> {
        let question = (dir.to_owned(), Some(query));
        let mut awaited = BTreeSet::new();
        loop {
            let batch = KeyBatch::try_from(self.answer(question.clone()).await?)?;
            let Some((mark, _)) = batch.keys.iter().find(|(key, _)| is_rename_mark(key)) else {
                return Ok(batch);
            };
            let path = parent(&join(dir, mark)).unwrap_or(dir).to_owned();
            if !awaited.insert(path.clone()) {
                return Err(ClientError::UnfinishedRename { path });
            }
            Box::pin(self.await_rename(&path)).await?;
            self.cache.keys.0.invalidate(&question);
        }
    }

    /// Describes the object at `path`, also if a directory has the same name.
    pub(crate) async fn describe_object(
        &self,
        path: &str,
    ) -> Result<(Attr, ObjectInfo), ClientError> {
        let info = ObjectInfo::try_from(self.answer((path.to_owned(), None)).await?)?;
        let target = self.cluster.mounted_target(path).await?;
        let attr = target.attr(info.metadata.clone());
        Ok((attr, info))
    }

    async fn answer(&self, question: Question) -> Result<ObjectAnswer, ClientError> {
        let (path, query) = &question;
        self.wait_for_first_lease().await;
        let snapshot = self.cluster.snapshot();
        let target = self.cluster.mounted_target(path).await?;
        // Keys are listed with all that is below them.
        self.watch(Scope::Tree(path)).await;
        let now = self.lookup_context(&snapshot, Some(target.mount), Scope::Tree(path));
        let is_current = |asked: &LookupContext| {
            let concerned =
                |change: &PathChange| change.concerns(path) || is_below(&change.path, path);
            let trusted = asked.trust.presence().min(now.trust.presence());
            asked.generation == now.generation
                && !remaining(asked.at, trusted, now.at).is_zero()
                && self.coherence.may_cache(asked.ticket, concerned)
        };
        let cache = &self.cache.keys.0;
        if let Some(known) = cache.get(&question).filter(|known| is_current(&known.1))
            && !(has_paged_token(&known.0) && now.at - known.1.at > PAGED_TOKEN_LIFETIME)
        {
            return Ok(known.0.clone());
        }
        let call = query
            .clone()
            .map_or(ObjectCall::Describe(None), ObjectCall::ListKeys);
        let answer = target.ufs.object_call(&target.below, &call).await?;
        if let ObjectAnswer::Keys(batch) = &answer {
            self.cache_listed(&target, batch, now);
        }
        if is_current(&now) {
            cache.insert(question, Arc::new((answer.clone(), now)));
        }
        Ok(answer)
    }

    /// Caches the attributes of the files in `batch`, so that reading them needs no look-up.
    fn cache_listed(&self, dir: &Target, batch: &KeyBatch, asked: LookupContext) {
        let keys = LazyCell::new(|| {
            batch
                .keys
                .iter()
                .map(|(key, _)| key.as_str())
                .collect::<BTreeSet<_>>()
        });
        let has_more = batch.next.is_some();
        let view = Arc::clone(self.cluster.snapshot().view());
        for (key, state) in &batch.keys {
            let KeyState::Described(info) = state else {
                continue;
            };
            let (path, as_directory) = (
                format!("{}/{key}", dir.path.trim_end_matches('/')),
                format!("{key}/"),
            );
            let following = keys.range(as_directory.as_str()..).next();
            let may_be_directory = following.map_or(has_more, |key| key.starts_with(&as_directory));
            let place = MountedPath::of(&view.mounts, &path);
            if may_be_directory
                || place.is_fixed_directory()
                || key.split('/').any(|name| find_fault(name).is_some())
            {
                continue;
            }
            if let Some((mount, below)) = place.mount.filter(|(mount, _)| *mount == dir.mount) {
                let attr = Attr::from_metadata(info.metadata.clone(), mount, &*dir.ufs, &below);
                self.cache
                    .put(&path, PathState::Present(Arc::new(attr)), asked);
            }
        }
    }
}

fn has_paged_token(answer: &ObjectAnswer) -> bool {
    matches!(answer, ObjectAnswer::Keys(batch) if batch.next.as_deref().is_some_and(is_paged_token))
}

/// Returns the bytes that `answer` takes in memory.
fn weight(answer: &ObjectAnswer) -> usize {
    let of_info = |info: &ObjectInfo| {
        let headers = info.headers.standard.iter().chain(&info.headers.user);
        INFO_OVERHEAD
            + headers
                .map(|(name, value)| INFO_OVERHEAD + name.len() + value.len())
                .sum::<usize>()
    };
    let of_key = |(key, state): &(String, KeyState)| match state {
        KeyState::Described(info) => KEY_OVERHEAD + key.len() + of_info(info),
        _ => KEY_OVERHEAD + key.len(),
    };
    match answer {
        ObjectAnswer::Info(info) => of_info(info),
        ObjectAnswer::Keys(batch) => batch.keys.iter().map(of_key).sum(),
        _ => 0,
    }
}

millpond_proto::debug_fields!(KeyAnswers as it { entries: it.0.entry_count() });
