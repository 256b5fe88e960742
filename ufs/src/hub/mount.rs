//! The meaning of the paths in a mount of the hub, for those who pin, load and count its files.

use millpond_proto::path::join;
use millpond_proto::{FileId, FileVersion, StoreKind};

use super::content::HubVersion;
use super::place::{HubPlace, HubRevision};
use super::record::{HeadVersion, RecordFile, Subject, belongs_to};
use crate::error::{UfsError, if_found};
use crate::ufs::Ufs;
use crate::uri::UfsUri;

/// A mount of the hub or of a part of it. All paths are relative to the mount.
#[derive(Debug, Clone)]
pub struct HubMount {
    /// Its path below `hf://`.
    root: String,
}

/// A path in a revision.
#[derive(Debug, Clone)]
pub struct RevisionPath {
    revision: HubRevision,
    /// The path from the revision's directory. For the file of a record, it is only its name.
    inner: String,
    is_record: bool,
}

impl HubMount {
    /// Returns the mount of `uri`; `None` if that is not of the hub.
    pub fn of(uri: &str) -> Option<Self> {
        let parsed = (StoreKind::of(uri) == StoreKind::Hub).then(|| UfsUri::parse(uri))?;
        Some(Self::at(parsed.ok()?.root()))
    }

    pub(super) fn at(root: &str) -> Self {
        Self {
            root: root.to_owned(),
        }
    }

    /// Reports whether `path` is a directory above the repositories. The hub cannot list those.
    pub fn is_above_repositories(&self, path: &str) -> bool {
        self.place(path) == Some(HubPlace::Above)
    }

    /// Returns `path` as a path in its revision; `None` if it is in none.
    pub fn in_revision(&self, path: &str) -> Option<RevisionPath> {
        let (revision, inner, is_record) = match self.place(path)? {
            HubPlace::Tree(revision, inner) => (revision, inner, false),
            HubPlace::Record(revision, file) => (revision, file.name().to_owned(), true),
            HubPlace::Above | HubPlace::Info(_) => return None,
        };
        Some(RevisionPath {
            revision,
            inner,
            is_record,
        })
    }

    /// Returns the directory of the commit in which `version` of the file at `path` was found. In
    /// a mount of one revision, that is the root.
    pub fn commit_directory(&self, path: &str, version: &FileVersion) -> Option<String> {
        let of_file = HubVersion::parse(version).map(|it| it.commit);
        let commit = of_file
            .as_deref()
            .or_else(|| HeadVersion::commit_in(version))?;
        Some(self.directory_of(&self.in_revision(path)?.revision.at(commit)))
    }

    /// Returns the paths of the files that hold the tree and the description of the commit at `dir`:
    /// for each a head, and a rest that may not exist. No listing shows them, and the commit needs
    /// no hub while they are cached.
    pub fn record_paths(dir: &str) -> [[String; 2]; 2] {
        let files = [Subject::Tree, Subject::Description]
            .map(|it| [RecordFile::head(it), RecordFile::rest(it)]);
        files.map(|files| files.map(|file| join(dir, file.name())))
    }

    /// Returns the version in which `path` of this mount, whose store is `ufs`, has the file `id`.
    /// `known` is any version of that file. Returns `None` if another file is there, or none.
    ///
    /// # Errors
    /// The other errors of [`Ufs::stat`].
    pub async fn find(
        &self,
        ufs: &dyn Ufs,
        path: &str,
        id: FileId,
        known: &FileVersion,
    ) -> Result<Option<FileVersion>, UfsError> {
        if let Some((file, dir)) = RecordFile::at(path) {
            // The version of a head is known without its record.
            let head = format!("{dir}{}", RecordFile::head(file.subject).name());
            let head = if_found(ufs.stat(&head).await)?.and_then(|it| it.version);
            let is_there = head.is_some_and(|head| belongs_to(known, &head));
            return Ok(is_there.then(|| known.clone()));
        }
        let Some(found) = if_found(ufs.stat(path).await)? else {
            return Ok(None);
        };
        let id_of = |version: &FileVersion| ufs.file_id(&ufs.object_uri(path), version, found.size);
        Ok(found.version.filter(|version| id_of(version) == id))
    }

    /// Returns the directory of `revision`. In a mount of one revision, that is the root.
    pub(super) fn directory_of(&self, revision: &HubRevision) -> String {
        let dir = revision.directory();
        let below = dir.strip_prefix(&self.root);
        let below = below.filter(|_| self.is_above_repositories(""));
        below.unwrap_or_default().trim_start_matches('/').to_owned()
    }

    fn place(&self, path: &str) -> Option<HubPlace> {
        HubPlace::parse(&join(&self.root, path))
    }
}

impl RevisionPath {
    /// Returns a text that is the same for all revisions of a repository, and only for them.
    pub fn repository(&self) -> String {
        format!("{}/{}", self.revision.kind, self.revision.repository)
    }

    /// Reports whether `version` was found at this very path of a commit, so that it is there for
    /// ever.
    pub fn always_has(&self, version: &FileVersion) -> bool {
        let commit = HubVersion::parse(version).map(|it| it.commit);
        commit.is_some() && commit.as_deref() == self.revision.commit()
    }

    /// Returns the path from this directory or file to the namesake of `file`, which is in another
    /// revision of the repository. Returns `None` if it would lie outside.
    pub fn way_to<'a>(&self, file: &'a Self) -> Option<&'a str> {
        if file.is_record || self.inner.is_empty() {
            return Some(&file.inner);
        }
        match file.inner.strip_prefix(&self.inner)? {
            "" => Some(""),
            rest => rest.strip_prefix('/'),
        }
    }
}

/// Returns the id of a file of the hub, which is the same in all revisions with that content.
pub(crate) fn file_id(object_uri: &str, version: &FileVersion, size: u64) -> Option<FileId> {
    if HeadVersion::commit_in(version).is_some() {
        // Its version names the repository.
        return Some(FileId::derive(super::HUB_URI, version, size));
    }
    let hash = FileVersion::ETag(HubVersion::parse(version)?.hash.into());
    // Files with an `@` in their names may get the same text. Their hashes keep them apart.
    let names = object_uri.split('/');
    let names: Vec<_> = names.filter_map(|name| name.split('@').next()).collect();
    Some(FileId::derive(&names.join("/"), &hash, size))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pin_reaches_the_namesakes_below_it_and_the_records() {
        let hub = HubMount::of("hf://").unwrap();
        let at = |path| hub.in_revision(path).unwrap();
        for (pin, file, way) in [
            ("o/m@v1", "o/m/a/b", Some("a/b")),
            ("o/m@v1/a", "o/m/a/b", Some("b")),
            ("o/m@v1/a/b", "o/m/a/b", Some("")),
            ("o/m@v1/a", "o/m/ab", None),
            ("o/m@v1/a", "o/m/x/.git/tree", Some(".git/tree")),
        ] {
            assert_eq!(at(pin).way_to(&at(file)), way, "{pin} {file}");
        }
        assert!(HubMount::of("s3://bucket").is_none());
    }

    #[test]
    fn the_directory_of_a_commit_is_relative_to_the_mount() {
        let commit = "c".repeat(40);
        let version = FileVersion::ETag(format!("\"{}@{commit}\"", "0".repeat(40)).into());
        for (uri, path, dir) in [
            ("hf://", "datasets/o/d/f", format!("datasets/o/d@{commit}")),
            ("hf://o", "m@v1/a/f", format!("m@{commit}")),
            ("hf://o/m", "f", String::new()),
        ] {
            let mount = HubMount::of(uri).unwrap();
            assert_eq!(mount.commit_directory(path, &version), Some(dir));
        }
    }
}
