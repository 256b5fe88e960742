//! Versions of objects. In a store without versions, each object has the one version `null`, as in S3.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use millpond_client::{Attr, FileSystem};
use millpond_proto::{ErrorKind, MountId};
use millpond_ufs::object_call::{ObjectCall, VersionPage, VersionQuery, Versioning};
use parking_lot::Mutex;
use s3s::S3Result;
use s3s::dto::{
    CommonPrefix, DeleteMarkerEntry, ListObjectVersionsInput, ListObjectVersionsOutput,
    ObjectVersion,
};

use crate::error::{invalid, s3_error};
use crate::listing::{KeyListings, ListQuery, ListedItem};
use crate::objects::changes::object_call;
use crate::objects::facts::ObjectFacts;
use crate::objects::key_path::{KeyPath, is_name};
use crate::s3::acl::owner;
use crate::s3::list_requests::{NameEncoding, page_size};

/// Time for which writes rely on what they know of a store's versioning.
const TRUSTED_FOR: Duration = Duration::from_secs(10);

/// Finds the version ids that the responses to writes name. That costs a request, but only in stores with versions.
#[derive(Debug)]
pub(crate) struct VersionedMounts {
    fs: FileSystem,
    /// For each mount, whether it has versions, and when that was asked.
    known: Mutex<HashMap<MountId, (bool, Instant)>>,
}

impl VersionedMounts {
    pub(crate) fn new(fs: FileSystem) -> Self {
        Self {
            fs,
            known: Mutex::default(),
        }
    }

    /// Returns the version id of the file that was just written at `path`; `None` if it has none, or was replaced since.
    pub(crate) async fn id_of_new(&self, path: &str, attr: &Attr) -> Option<String> {
        self.has_versions(path).await.then_some(())?;
        let info = self.fs.metadata().object_info(path, attr).await.ok()?;
        info.version_id
            .clone()
            .filter(|_| info.metadata.version == attr.version)
    }

    /// Returns the id of the delete marker that is the latest version at `path`, if there is one.
    pub(crate) async fn id_of_delete_marker(&self, path: &str) -> Option<String> {
        self.has_versions(path).await.then_some(())?;
        let (dir, name) = path.split_at(path.rfind('/')? + 1);
        let query = VersionQuery {
            prefix: name.to_owned(),
            most: 1,
            ..VersionQuery::default()
        };
        let mut page: VersionPage = object_call(&self.fs, dir, ObjectCall::ListVersions(query))
            .await
            .ok()?;
        page.versions
            .pop()
            .filter(|latest| latest.is_delete_marker && latest.path == name)
            .map(|marker| marker.id)
    }

    async fn has_versions(&self, path: &str) -> bool {
        let Some(mount) = self
            .fs
            .view()
            .mounts
            .resolve(path)
            .map(|(mount, _)| mount.id)
        else {
            return false;
        };
        let known = self.known.lock().get(&mount).copied();
        if let Some((has_versions, _)) = known.filter(|(_, asked)| asked.elapsed() < TRUSTED_FOR) {
            return has_versions;
        }
        let has_versions = state(&self.fs, path)
            .await
            .is_ok_and(|state| state != Versioning::Off);
        self.known
            .lock()
            .insert(mount, (has_versions, Instant::now()));
        has_versions
    }
}

/// Asks the store of `path` for the state of its versioning.
pub(crate) async fn state(fs: &FileSystem, path: &str) -> S3Result<Versioning> {
    match object_call(fs, path, ObjectCall::Versioning).await {
        // A directory above all mounts has no store.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Versioning::Off),
        state => state.map_err(s3_error),
    }
}

/// Returns the version id of a request as the store of `path` needs it; `None` for the latest version.
///
/// # Errors
/// `InvalidArgument` for any id but `null` in a store without versions.
pub(crate) async fn stored_id(
    fs: &FileSystem,
    path: &str,
    id: Option<&str>,
) -> S3Result<Option<String>> {
    let Some(id) = id.filter(|id| !id.is_empty()) else {
        return Ok(None);
    };
    match state(fs, path).await? {
        Versioning::Off if id == "null" => Ok(None),
        // Such a store may ignore the id, and delete the latest version.
        Versioning::Off => Err(invalid(
            "This bucket has no versions, so the only version id is null.",
        )),
        Versioning::Enabled | Versioning::Suspended => Ok(Some(id.to_owned())),
    }
}

/// Lists the versions in a bucket that shows `directory`.
pub(crate) async fn list(
    fs: &FileSystem,
    listings: &KeyListings,
    directory: String,
    input: ListObjectVersionsInput,
) -> S3Result<ListObjectVersionsOutput> {
    let encoding = NameEncoding::new(input.encoding_type.as_ref())?;
    let most = page_size(input.max_keys)?;
    let marker = input.key_marker.clone().filter(|key| !key.is_empty());
    let query = VersionQuery {
        prefix: input.prefix.clone().unwrap_or_default(),
        delimiter: input.delimiter.clone().filter(|text| !text.is_empty()),
        after: marker.map(|key| (key, input.version_id_marker.clone().unwrap_or_default())),
        most: most as u32,
    };
    let output = ListObjectVersionsOutput {
        name: Some(input.bucket),
        prefix: Some(encoding.encode(input.prefix.unwrap_or_default())),
        delimiter: input.delimiter.map(|text| encoding.encode(text)),
        key_marker: Some(encoding.encode(input.key_marker.unwrap_or_default())),
        version_id_marker: Some(input.version_id_marker.unwrap_or_default()),
        encoding_type: input.encoding_type,
        max_keys: Some(most),
        ..ListObjectVersionsOutput::default()
    };
    let mut response = VersionsResponse { encoding, output };
    if state(fs, &directory).await? == Versioning::Off {
        response.add_objects(listings, directory, query).await?;
    } else {
        response.add_stored(
            object_call(fs, &directory, ObjectCall::ListVersions(query))
                .await
                .map_err(s3_error)?,
        );
    }
    Ok(response.output)
}

/// A response that is being filled.
struct VersionsResponse {
    encoding: NameEncoding,
    output: ListObjectVersionsOutput,
}

impl VersionsResponse {
    /// Adds a page of the store, without the keys that are hidden here.
    fn add_stored(&mut self, page: VersionPage) {
        let is_file = |key: &str| matches!(KeyPath::new("/", key), Some(KeyPath::File(_)));
        for version in page
            .versions
            .into_iter()
            .filter(|version| is_file(&version.path))
        {
            let facts = ObjectFacts::of_stored(&version.metadata);
            if !version.is_delete_marker {
                self.add_version(version.path, version.id, version.is_latest, &facts);
                continue;
            }
            self.output
                .delete_markers
                .get_or_insert_default()
                .push(DeleteMarkerEntry {
                    key: Some(self.encoding.encode(version.path)),
                    version_id: Some(version.id),
                    is_latest: Some(version.is_latest),
                    last_modified: facts.modified(),
                    owner: Some(owner()),
                });
        }
        let prefixes = page.prefixes.into_iter();
        prefixes
            .filter(|prefix| prefix.split_terminator('/').all(is_name))
            .for_each(|prefix| self.add_prefix(prefix));
        self.set_next(page.next);
    }

    /// Adds a page of the objects in a store without versions.
    async fn add_objects(
        &mut self,
        listings: &KeyListings,
        directory: String,
        query: VersionQuery,
    ) -> S3Result<()> {
        let most = query.most as usize;
        let query = ListQuery {
            directory,
            prefix: query.prefix,
            delimiter: query.delimiter,
            after: query.after.unwrap_or_default().0,
        };
        let page = listings.page(query, most).await.map_err(s3_error)?;
        let last = page.next_after().map(str::to_owned);
        self.set_next(last.map(|key| (key, "null".to_owned())));
        for item in page.items {
            match item {
                ListedItem::Object { key, facts } => {
                    self.add_version(key, "null".to_owned(), true, &facts)
                }
                ListedItem::CommonPrefix(prefix) => self.add_prefix(prefix),
            }
        }
        Ok(())
    }

    fn add_version(&mut self, key: String, id: String, is_latest: bool, facts: &ObjectFacts) {
        self.output
            .versions
            .get_or_insert_default()
            .push(ObjectVersion {
                key: Some(self.encoding.encode(key)),
                version_id: Some(id),
                is_latest: Some(is_latest),
                size: Some(facts.length()),
                e_tag: facts.etag(),
                last_modified: Some(facts.modified().unwrap_or_default()),
                storage_class: Some(facts.class()),
                owner: Some(owner()),
                ..ObjectVersion::default()
            });
    }

    fn add_prefix(&mut self, prefix: String) {
        let prefix = Some(self.encoding.encode(prefix));
        self.output
            .common_prefixes
            .get_or_insert_default()
            .push(CommonPrefix { prefix });
    }

    /// Sets the key and version id after which the next page begins.
    fn set_next(&mut self, next: Option<(String, String)>) {
        self.output.is_truncated = Some(next.is_some());
        let next = next.map(|(key, id)| (self.encoding.encode(key), id));
        (
            self.output.next_key_marker,
            self.output.next_version_id_marker,
        ) = next.unzip();
    }
}
