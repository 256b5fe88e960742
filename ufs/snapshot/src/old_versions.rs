//! Finds a replaced or deleted file among the old versions that its bucket keeps.

use millpond_proto::{ErrorKind, FileVersion};
use millpond_ufs::object_call::{ListedVersion, ObjectCall, VersionPage, VersionQuery};
use millpond_ufs::{Ufs, UfsError};

/// Versions that one request asks for. Those of the file come before those of longer names.
const PAGE_LEN: u32 = 200;

/// The outcome of the search for a version.
#[derive(Debug, Clone)]
pub(crate) enum OldVersion {
    /// It is read by this version id, and has so many bytes.
    Kept(FileVersion, u64),
    Lost,
    /// The credentials may not list versions.
    Hidden,
}

impl OldVersion {
    /// Returns the reason why a file with this outcome cannot be read.
    pub(crate) const fn reason_of_loss(&self) -> &'static str {
        match self {
            Self::Hidden => "to find old versions, allow s3:ListBucketVersions",
            _ => "the bucket does not keep its old version",
        }
    }
}

/// Searches for the version of the file at `path` that had the ETag `wanted`.
pub(crate) async fn find(
    store: &dyn Ufs,
    path: &str,
    wanted: &FileVersion,
) -> Result<OldVersion, UfsError> {
    let (dir, name) = path.rsplit_once('/').unwrap_or(("", path));
    let mut after = None;
    loop {
        let call = ObjectCall::ListVersions(VersionQuery {
            prefix: name.to_owned(),
            delimiter: Some("/".to_owned()),
            after,
            most: PAGE_LEN,
        });
        let page = match store.object_call(dir, &call).await {
            Ok(answer) => VersionPage::try_from(answer)?,
            Err(error) if error.kind().is_transient() => return Err(error),
            Err(error) if error.kind() == ErrorKind::Denied => return Ok(OldVersion::Hidden),
            Err(_) => return Ok(OldVersion::Lost),
        };
        let is_wanted = |it: &&ListedVersion| {
            it.path == name && !it.is_delete_marker && it.metadata.version.as_ref() == Some(wanted)
        };
        if let Some(found) = page.versions.iter().find(is_wanted) {
            let version = FileVersion::of_id(&found.id, Some(wanted));
            return Ok(OldVersion::Kept(version, found.metadata.size));
        }
        // The marker would not tell: MinIO adds a text of its own to the name.
        let has_more = page.versions.last().is_some_and(|it| it.path == name);
        after = page.next.filter(|_| has_more);
        if after.is_none() {
            return Ok(OldVersion::Lost);
        }
    }
}
