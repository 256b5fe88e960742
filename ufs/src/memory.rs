//! A store in the memory of this process that behaves as an object store, for tests and trials.

mod upload;

use std::collections::{BTreeMap, HashMap};
use std::ops::{Bound, Range};
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::SystemTime;

use async_trait::async_trait;
use bytes::Bytes;
use futures::StreamExt;
use millpond_proto::{ErrorKind, FileVersion, Refusal};
use parking_lot::{Mutex, RwLock};

use crate::error::{UfsError, UfsOp};
use crate::memory::upload::{MemoryUpload, PendingUpload};
use crate::object::{
    BackendTraits, DescribedObject, ExtraHeaders, HeadResult, ObjectBackend, ObjectMeta,
    ObjectWriter, RawPage, RawUploads, TagBackend, tags_from_header, tags_to_header,
};
use crate::object_call::ObjectTags;
use crate::ufs::ByteStream;
use crate::write::{Abilities, Condition, Upload};

/// A set of keys and their bytes. The URI `memory:///name` opens the store of that name, which all
/// mounts of the process share and which lives as long as the process.
///
/// Any text can be a key. Every [`put`](Self::put) creates a new version, even of equal bytes.
/// Versions of different processes differ.
#[derive(Debug)]
pub struct MemoryStore {
    name: String,
    objects: RwLock<MemoryObjects>,
    gate: OnceLock<Arc<dyn RequestGate>>,
}

/// Lets a simulation see, delay and fail the requests of a [`MemoryStore`], apart from those for
/// tags and uploads in parts. Only Millpond's own tests may use it.
#[async_trait]
pub trait RequestGate: std::fmt::Debug + Send + Sync {
    /// Runs before the store acts on a request that reads `len` bytes. An error refuses it.
    async fn before(&self, op: UfsOp, len: u64) -> Result<(), ErrorKind>;

    /// Runs when the store has acted. An error takes the place of its answer.
    async fn after(&self, op: UfsOp) -> Result<(), ErrorKind>;
}

/// The objects and uploads of one store.
#[derive(Debug, Default)]
struct MemoryObjects {
    by_key: BTreeMap<String, MemoryObject>,
    uploads: BTreeMap<String, PendingUpload>,
    /// Number of changes, from which ETags and upload ids are made.
    puts: u64,
}

/// One object in one version.
#[derive(Debug, Clone)]
struct MemoryObject {
    data: Bytes,
    extra: ExtraHeaders,
    e_tag: Arc<str>,
    mtime: SystemTime,
}

impl MemoryStore {
    /// Returns the store called `name`, and creates it empty at the first call.
    pub fn named(name: &str) -> Arc<Self> {
        let mut stores = STORES.lock();
        let store = stores.entry(name.to_owned()).or_insert_with(|| {
            Arc::new(Self {
                name: name.to_owned(),
                objects: RwLock::default(),
                gate: OnceLock::new(),
            })
        });
        Arc::clone(store)
    }

    /// Replaces the object at `key` by `data` and returns the new version.
    pub fn put(&self, key: &str, data: impl Into<Bytes>) -> FileVersion {
        let mut objects = self.objects.write();
        let e_tag = objects
            .insert(key, data.into(), ExtraHeaders::default())
            .e_tag;
        FileVersion::ETag(e_tag)
    }

    /// Returns the bytes of the object at `key`.
    pub fn get(&self, key: &str) -> Option<Bytes> {
        self.object(key).map(|object| object.data)
    }

    /// Returns all keys, sorted.
    pub fn keys(&self) -> Vec<String> {
        self.objects.read().by_key.keys().cloned().collect()
    }

    /// Deletes the object at `key`. Returns `false` if there was none.
    pub fn delete(&self, key: &str) -> bool {
        self.objects.write().by_key.remove(key).is_some()
    }

    /// Deletes all objects.
    pub fn clear(&self) {
        self.objects.write().by_key.clear();
    }

    /// Passes all later requests through `gate`, unless the store has one already.
    pub fn set_gate(&self, gate: Arc<dyn RequestGate>) {
        self.gate.get_or_init(|| gate);
    }

    /// Runs `act` as a request for `key` that reads `len` bytes.
    async fn request<T>(
        &self,
        op: UfsOp,
        key: &str,
        len: u64,
        act: impl FnOnce() -> Result<T, UfsError>,
    ) -> Result<T, UfsError> {
        let Some(gate) = self.gate.get() else {
            return act();
        };
        let uri = || format!("memory:///{}/{key}", self.name);
        let failure = |kind| UfsError::new(kind, op, uri(), "a simulated failure");
        gate.before(op, len).await.map_err(failure)?;
        let answer = act();
        gate.after(op).await.map_err(failure)?;
        answer
    }

    fn object(&self, key: &str) -> Option<MemoryObject> {
        self.objects.read().by_key.get(key).cloned()
    }

    /// Returns the page of a listing that follows `token`, the last item of the page before.
    fn page_after(&self, prefix: &str, token: Option<&str>, max: usize) -> RawPage {
        let objects = self.objects.read();
        let mut page = RawPage::default();
        let mut at: Bound<String> = match token {
            Some(token) => range_after(token),
            None => Bound::Included(prefix.to_owned()),
        };
        let mut last = None;
        while let Some((key, object)) = objects
            .by_key
            .range::<str, _>((at.as_ref().map(String::as_str), Bound::Unbounded))
            .next()
            .filter(|(key, _)| key.starts_with(prefix))
        {
            if page.objects.len() + page.prefixes.len() == max {
                page.next = last;
                break;
            }
            let item = match key[prefix.len()..].split_once('/') {
                Some((name, _)) => {
                    let name = format!("{prefix}{name}");
                    page.prefixes.push(format!("{name}/"));
                    format!("{PREFIX}{name}")
                }
                None => {
                    page.objects.push(object.meta(key));
                    format!("{KEY}{key}")
                }
            };
            at = range_after(&item);
            last = Some(item);
        }
        page
    }
}

/// First character of a listing token that is a key.
// A directory marker ends in a slash as a common prefix does, so tokens have to tell the two apart.
const KEY: char = 'k';
/// First character of a listing token that is a common prefix, without its slash.
const PREFIX: char = 'p';

/// Returns the bound at which a listing goes on after the token `item`. After a common prefix, all
/// keys below it are skipped.
fn range_after(item: &str) -> Bound<String> {
    match item.strip_prefix(PREFIX) {
        // '0' is the character after '/', so this bound comes after all keys below the prefix.
        Some(name) => Bound::Included(format!("{name}0")),
        None => Bound::Excluded(item.strip_prefix(KEY).unwrap_or(item).to_owned()),
    }
}

impl MemoryObjects {
    /// Replaces the object at `key` and gives it a new ETag.
    fn insert(&mut self, key: &str, data: Bytes, extra: ExtraHeaders) -> MemoryObject {
        self.puts += 1;
        let object = MemoryObject {
            data,
            extra,
            e_tag: format!("\"{}-{}\"", *PROCESS, self.puts).into(),
            mtime: SystemTime::now(),
        };
        self.by_key.insert(key.to_owned(), object.clone());
        object
    }

    /// Checks whether `condition` holds at `key`, whose URI is `uri`.
    fn check(
        &self,
        op: UfsOp,
        key: &str,
        uri: &str,
        condition: &Condition,
    ) -> Result<(), UfsError> {
        let there = self.by_key.get(key);
        match condition {
            Condition::Any => Ok(()),
            Condition::Absent if there.is_none() => Ok(()),
            Condition::Absent => Err(UfsError::refused(
                Refusal::Exists,
                op,
                uri,
                "there is an object already",
            )),
            Condition::Version(version)
                if there.is_some_and(|object| object.version() == *version) =>
            {
                Ok(())
            }
            Condition::Version(_) => Err(UfsError::new(
                ErrorKind::Stale,
                op,
                uri,
                "the object was replaced",
            )),
        }
    }
}

impl MemoryObject {
    fn version(&self) -> FileVersion {
        FileVersion::ETag(Arc::clone(&self.e_tag))
    }

    /// Returns the bytes `range`, if the object has them all.
    fn slice(&self, range: &Range<u64>) -> Option<Bytes> {
        let is_within = range.start <= range.end && range.end <= self.data.len() as u64;
        is_within.then(|| self.data.slice(range.start as usize..range.end as usize))
    }

    fn meta(&self, key: &str) -> ObjectMeta {
        ObjectMeta {
            key: key.to_owned(),
            size: self.data.len() as u64,
            version: Some(self.version()),
            mtime: Some(self.mtime),
        }
    }
}

#[async_trait]
impl ObjectBackend for Arc<MemoryStore> {
    fn uri_of(&self, key: &str) -> String {
        format!("memory:///{}/{key}", self.name)
    }

    fn traits(&self) -> BackendTraits {
        BackendTraits::S3
    }

    async fn page(
        &self,
        prefix: &str,
        token: Option<String>,
        max: usize,
    ) -> Result<RawPage, UfsError> {
        let act = || Ok(self.page_after(prefix, token.as_deref(), max));
        self.request(UfsOp::List, prefix, 0, act).await
    }

    async fn sorted_page(
        &self,
        prefix: &str,
        after: Option<String>,
        _: Option<String>,
        max: usize,
    ) -> Result<Option<RawPage>, UfsError> {
        let act = || {
            let all = self.objects.read();
            let start = after.map_or_else(|| Bound::Included(prefix.to_owned()), Bound::Excluded);
            let later = all.by_key.range((start, Bound::Unbounded));
            let mut below = later.take_while(|(key, _)| key.starts_with(prefix));
            let page = below.by_ref().take(max);
            Ok(Some(RawPage {
                objects: page.map(|(key, object)| object.meta(key)).collect(),
                next: below.next().map(|(key, _)| key.clone()),
                ..RawPage::default()
            }))
        };
        self.request(UfsOp::List, prefix, 0, act).await
    }

    async fn flat_page(&self, prefix: &str, _: Option<String>) -> Result<RawPage, UfsError> {
        let act = || {
            let all = self.objects.read();
            let below = all
                .by_key
                .range(prefix.to_owned()..)
                .take_while(|(key, _)| key.starts_with(prefix));
            Ok(RawPage {
                objects: below.map(|(key, object)| object.meta(key)).collect(),
                ..RawPage::default()
            })
        };
        self.request(UfsOp::List, prefix, 0, act).await
    }

    async fn head(&self, key: &str) -> Result<HeadResult, UfsError> {
        let act = || {
            let object = self.object(key).map(|object| object.meta(key));
            Ok(object.map_or(HeadResult::Nothing, HeadResult::Object))
        };
        self.request(UfsOp::Stat, key, 0, act).await
    }

    async fn get(
        &self,
        key: &str,
        version: &FileVersion,
        range: Range<u64>,
        _: bool,
    ) -> Result<(ByteStream, Option<DescribedObject>), UfsError> {
        let act = || {
            let error =
                |kind, cause: &str| UfsError::new(kind, UfsOp::Read, self.uri_of(key), cause);
            let object = self
                .object(key)
                .ok_or_else(|| error(ErrorKind::NotFound, "there is no such object"))?;
            if *version != object.version() {
                return Err(error(ErrorKind::Stale, "the object was replaced"));
            }
            let Some(data) = object.slice(&range) else {
                let len = object.data.len();
                let cause = format!("bytes {range:?} are not within its {len} bytes");
                return Err(error(ErrorKind::Invalid, &cause));
            };
            let found = (object.meta(key), object.extra, None);
            Ok((futures::stream::iter([Ok(data)]).boxed(), Some(found)))
        };
        let len = range.end.saturating_sub(range.start);
        self.request(UfsOp::Read, key, len, act).await
    }

    fn writer(&self) -> &dyn ObjectWriter {
        self
    }
}

#[async_trait]
impl ObjectWriter for Arc<MemoryStore> {
    fn abilities(&self) -> Abilities {
        Abilities::of_own_objects()
    }

    fn tagging(&self) -> Option<&dyn TagBackend> {
        Some(self)
    }

    async fn describe(&self, key: &str) -> Result<Option<(ObjectMeta, ExtraHeaders)>, UfsError> {
        let act = || {
            let object = self.object(key);
            Ok(object.map(|object| (object.meta(key), object.extra)))
        };
        self.request(UfsOp::Stat, key, 0, act).await
    }

    async fn put_object(
        &self,
        op: UfsOp,
        key: &str,
        data: Bytes,
        extra: &ExtraHeaders,
        condition: &Condition,
    ) -> Result<ObjectMeta, UfsError> {
        let act = || {
            let mut objects = self.objects.write();
            objects.check(op, key, &self.uri_of(key), condition)?;
            Ok(objects.insert(key, data, extra.clone()).meta(key))
        };
        self.request(op, key, 0, act).await
    }

    async fn delete(&self, op: UfsOp, key: &str) -> Result<(), UfsError> {
        let act = || {
            MemoryStore::delete(self, key);
            Ok(())
        };
        self.request(op, key, 0, act).await
    }

    async fn delete_if(&self, key: &str, version: &FileVersion) -> Result<bool, UfsError> {
        let act = || {
            let (mut objects, condition) =
                (self.objects.write(), Condition::Version(version.clone()));
            objects.check(UfsOp::Remove, key, &self.uri_of(key), &condition)?;
            objects.by_key.remove(key);
            Ok(true)
        };
        self.request(UfsOp::Remove, key, 0, act).await
    }

    async fn copy(
        &self,
        op: UfsOp,
        from: &ObjectMeta,
        key: &str,
        extra: Option<&ExtraHeaders>,
        condition: &Condition,
    ) -> Result<ObjectMeta, UfsError> {
        let act = || {
            let mut objects = self.objects.write();
            objects.check(op, key, &self.uri_of(key), condition)?;
            let error =
                |kind, cause: &str| Err(UfsError::new(kind, op, self.uri_of(&from.key), cause));
            let Some(object) = objects.by_key.get(&from.key).cloned() else {
                return error(ErrorKind::NotFound, "there is no such object");
            };
            if from.version.is_some() && from.version != Some(object.version()) {
                return error(ErrorKind::Stale, "the object was replaced");
            }
            let extra = extra.cloned().unwrap_or(object.extra);
            Ok(objects.insert(key, object.data, extra).meta(key))
        };
        self.request(op, key, 0, act).await
    }

    async fn upload(&self, key: &str, extra: &ExtraHeaders) -> Result<Box<dyn Upload>, UfsError> {
        Ok(Box::new(MemoryUpload::begin(Self::clone(self), key, extra)))
    }

    async fn uploads(&self, prefix: &str, _: Option<String>) -> Result<RawUploads, UfsError> {
        let objects = self.objects.read();
        let pending = objects.uploads.iter();
        let below = pending.filter(|(_, pending)| pending.key.starts_with(prefix));
        let uploads = below
            .map(|(id, pending)| pending.listing_entry(id))
            .collect();
        Ok(RawUploads {
            uploads,
            next: None,
        })
    }

    async fn abort(&self, key: &str, id: &str) -> Result<(), UfsError> {
        let mut objects = self.objects.write();
        if objects
            .uploads
            .get(id)
            .is_some_and(|pending| pending.key == key)
        {
            objects.uploads.remove(id);
        }
        Ok(())
    }
}

#[async_trait]
impl TagBackend for Arc<MemoryStore> {
    fn tags_header(&self) -> &'static str {
        "tags"
    }

    async fn tags(&self, key: &str, _: Option<&str>) -> Result<ObjectTags, UfsError> {
        let object = self
            .object(key)
            .ok_or_else(|| no_object(UfsOp::GetAttributes, self.uri_of(key)))?;
        let header = object.extra.system.get(self.tags_header());
        Ok(tags_from_header(header.map_or("", String::as_str)))
    }

    async fn set_tags(
        &self,
        key: &str,
        _: Option<&str>,
        tags: &ObjectTags,
    ) -> Result<(), UfsError> {
        let mut objects = self.objects.write();
        let object = objects.by_key.get_mut(key);
        let object = object.ok_or_else(|| no_object(UfsOp::SetAttributes, self.uri_of(key)))?;
        object
            .extra
            .system
            .insert(self.tags_header(), tags_to_header(tags));
        Ok(())
    }
}

/// Returns the error for a key without an object.
fn no_object(op: UfsOp, uri: String) -> UfsError {
    UfsError::new(ErrorKind::NotFound, op, uri, "there is no such object")
}

/// All memory stores of this process, by name.
// The only global state of the package: a test and the code under test have to see the same store.
static STORES: LazyLock<Mutex<HashMap<String, Arc<MemoryStore>>>> = LazyLock::new(Mutex::default);

/// Text that makes the ETags of this process differ from those of all others.
static PROCESS: LazyLock<String> = LazyLock::new(|| {
    let started = SystemTime::now()
        .duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, |since| since.as_nanos());
    format!("{:x}-{started:x}", std::process::id())
});

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_one_join_to_the_whole_listing() {
        let store = MemoryStore::named("pages_of_one");
        for key in ["d/", "d/a", "d/b/1", "d/b/2", "d/b0", "d/c", "e"] {
            store.put(key, "x");
        }
        let (mut keys, mut token) = (Vec::new(), None);
        loop {
            let page = store.page_after("d/", token.as_deref(), 1);
            keys.extend(page.objects.into_iter().map(|object| object.key));
            keys.extend(page.prefixes);
            match page.next {
                Some(next) => token = Some(next),
                None => break,
            }
        }
        assert_eq!(keys, ["d/", "d/a", "d/b/", "d/b0", "d/c"]);
    }
}
