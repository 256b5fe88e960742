//! Headers, tags and digests of local files, which are kept in extended attributes.

use std::fs::File;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::time::SystemTime;

use millpond_proto::{ErrorKind, FileId};
use rustix::fs::{OFlags, Stat, XattrFlags};
use rustix::io::Errno;

use super::failure::change_failure;
use super::leftovers::Note;
use super::name_in_dir::proc_path;
use super::root::Root;
use super::{LocalUfs, attributes, fsync, inode, joining, key_listing, long_headers, names};
use crate::digest::{ContentDigest, DIGEST, etag_of_id};
use crate::error::{UfsError, UfsOp};
use crate::object_call::{
    ObjectAnswer, ObjectCall, ObjectHeaders, ObjectInfo, ObjectTags, STORAGE_CLASS,
    STORE_ENCRYPTION, answer_for_plain_files, not_kept,
};
use crate::ufs::Ufs as _;
use crate::write::Attributes;

/// The extended attribute with headers and tags, as JSON. On a directory, it stands for a marker.
pub(super) const XATTR: &str = "user.millpond-headers";

/// The extended attribute with a file's digest, after the modification time for which it holds.
pub(super) const DIGEST_XATTR: &str = "user.millpond-digest";

/// The state of a file or directory, read through one descriptor.
struct StoredHeaders {
    stat: Stat,
    info: ObjectInfo,
    /// True if it has [`XATTR`].
    has_headers: bool,
    /// The time at which a directory was made, if the file system keeps it.
    created: Option<SystemTime>,
}

/// Answers `call` about the file or directory at `path`.
pub(super) async fn answer(
    ufs: &LocalUfs,
    path: &str,
    call: &ObjectCall,
) -> Result<ObjectAnswer, UfsError> {
    let stored = || ufs.run_checked(UfsOp::GetAttributes, path, read);
    match call {
        ObjectCall::Describe(None) | ObjectCall::DescribeMarker => {
            let StoredHeaders {
                mut info,
                has_headers,
                created,
                ..
            } = stored().await?;
            if *call == ObjectCall::DescribeMarker && !(info.metadata.is_directory() && has_headers)
            {
                let (uri, cause) = (ufs.object_uri(path), "it is no directory with headers");
                return Err(UfsError::new(ErrorKind::NotFound, call.op(), uri, cause));
            }
            // A marker does not change with the objects beside it.
            if *call == ObjectCall::DescribeMarker {
                info.metadata.mtime = created.or(info.metadata.mtime);
            }
            let tags = std::mem::take(&mut info.headers.tags);
            info.headers.set_tag_count(tags.len());
            return Ok(ObjectAnswer::Info(Box::new(info)));
        }
        ObjectCall::Tags(None) => return Ok(ObjectAnswer::Tags(stored().await?.info.headers.tags)),
        ObjectCall::ListKeys(query) => {
            let query = query.clone();
            let list = move |root: &Root, dir: &str| key_listing::list(root, dir, &query);
            return ufs
                .run_checked(call.op(), path, list)
                .await
                .map(ObjectAnswer::Keys);
        }
        ObjectCall::ListHidden => {
            let hidden = ufs.run_checked(call.op(), path, super::listing::list_hidden);
            return hidden.await.map(ObjectAnswer::Keys);
        }
        ObjectCall::SetTags(None, tags) => set_tags(ufs, path, stored().await?, tags).await?,
        ObjectCall::PutMarker(headers) => {
            if !stored().await?.info.metadata.is_directory() {
                return Err(change_failure(
                    Errno::NOTDIR,
                    call.op(),
                    ufs.object_uri(path),
                ));
            }
            match write(ufs, path, Some(to_json(headers)), None).await {
                Err(error) if error.kind() == ErrorKind::Unsupported && is_dispensable(headers) => {
                }
                written => written?,
            }
        }
        ObjectCall::RemoveMarker => {
            let found = stored().await?;
            if found.has_headers && found.info.metadata.is_directory() {
                write(ufs, path, None, None).await?;
            }
        }
        ObjectCall::RemoveIf(version) => {
            let version = version.clone();
            let remove = move |root: &Root, path: &str| names::remove(root, path, Some(&version));
            ufs.run_checked(call.op(), path, remove).await?;
        }
        ObjectCall::PutProbe(id) | ObjectCall::FindProbe(id) => {
            let (op, id) = (call.op(), id.clone());
            let probe =
                move |root: &Root, path: &str| super::unfinished::probe(root, op, path, &id);
            ufs.run_checked(op, path, probe).await?;
        }
        ObjectCall::MovePart(part) => return joining::move_part(ufs, path, part).await,
        ObjectCall::FinishJoin(end) => return joining::finish(ufs, path, end).await,
        call => return answer_for_plain_files(ufs, path, call).await,
    }
    Ok(ObjectAnswer::Done)
}

/// Refuses headers that ask for what a local directory does not have.
pub(super) fn check(root: &Root, attributes: &Attributes) -> Result<(), UfsError> {
    for (name, what) in [
        (STORAGE_CLASS, "storage classes"),
        (STORE_ENCRYPTION, "encryption by request"),
    ] {
        if attributes
            .headers
            .as_ref()
            .is_some_and(|headers| headers.standard.contains_key(name))
        {
            return Err(not_kept(UfsOp::Put, root.uri().to_owned(), what));
        }
    }
    Ok(())
}

/// Reports whether the open file or directory has headers.
pub(super) fn are_on(fd: BorrowedFd<'_>) -> bool {
    rustix::fs::fgetxattr(fd, XATTR, &mut [0_u8; 0]).is_ok()
}

/// Replaces the headers that a new file took over from the old one by `headers`. `stat` has the
/// file's final modification time.
pub(super) fn apply_to_new_file(
    root: &Root,
    (path, fd): (&str, BorrowedFd<'_>),
    stat: &Stat,
    headers: &ObjectHeaders,
) -> Result<Option<Note>, Errno> {
    let mut headers = headers.clone();
    let digest = headers.user.remove(DIGEST);
    let json = (headers != ObjectHeaders::default()).then(|| to_json(&headers));
    // Those of the old file could leave no room for the digest.
    let _ = rustix::fs::fremovexattr(fd, XATTR);
    if let Some(digest) = digest {
        // Without room for it, the file gets an ETag as files of other programs do.
        let _ = rustix::fs::fsetxattr(
            fd,
            DIGEST_XATTR,
            &stamped(stat, &digest),
            XattrFlags::empty(),
        );
    }
    match json.map_or(Ok(None), |json| {
        long_headers::set(root, path, fd, Some(&json))
    }) {
        Err(Errno::OPNOTSUPP) if is_dispensable(&headers) => Ok(None),
        applied => applied,
    }
}

/// Replaces the tags of the file `found`. That gives it a new version, so a file without a digest
/// gets one with the ETag that it has had so far.
async fn set_tags(
    ufs: &LocalUfs,
    path: &str,
    found: StoredHeaders,
    tags: &ObjectTags,
) -> Result<(), UfsError> {
    let (mut headers, size) = (found.info.headers, found.info.metadata.size);
    headers.tags.clone_from(tags);
    let kept_etag = headers.user.remove(DIGEST).is_none().then(|| {
        let id = FileId::derive(&ufs.object_uri(path), &inode::version(&found.stat), size);
        let digest = ContentDigest {
            etag: etag_of_id(id),
            size,
            ..ContentDigest::default()
        };
        stamped(&found.stat, &digest.to_text(0))
    });
    write(ufs, path, Some(to_json(&headers)), kept_etag).await
}

/// Reports whether a file system without extended attributes may drop `headers`.
// Nearly every S3 program sends a Content-Type, and could otherwise not write there at all.
fn is_dispensable(headers: &ObjectHeaders) -> bool {
    let mut names = headers.standard.keys();
    headers.user.is_empty() && headers.tags.is_empty() && names.all(|name| name == "content-type")
}

/// Reads the headers at `path`, with the digest if the file was not modified since.
fn read(root: &Root, path: &str) -> Result<StoredHeaders, UfsError> {
    let op = UfsOp::GetAttributes;
    let fail = |errno| change_failure(errno, op, root.uri_of(path));
    let fd = root.open_below(op, path, OFlags::PATH | OFlags::NOFOLLOW)?;
    let stat = rustix::fs::fstat(&fd).map_err(fail)?;
    let mut info = ObjectInfo::plain(inode::metadata(&stat).ok_or_else(|| fail(Errno::NOENT))?);
    let xattrs = attributes::xattrs(fd.as_fd()).map_err(fail)?;
    let json = xattrs.get(XATTR);
    let long = match json.and_then(|value| long_headers::read(root, value)) {
        // The file was moved here from below another root, or has just been replaced.
        Some(Err(error)) if error.kind() == ErrorKind::NotFound => None,
        long => long.transpose()?,
    };
    info.headers = (long.as_deref().or_else(|| json.map(|json| &json[..])))
        .and_then(|json| serde_json::from_slice(json).ok())
        .unwrap_or_default();
    if let Some(digest) = xattrs
        .get(DIGEST_XATTR)
        .and_then(|value| value.strip_prefix(&*stamped(&stat, "")))
    {
        info.headers.user.insert(
            DIGEST.to_owned(),
            String::from_utf8_lossy(digest).into_owned(),
        );
    }
    let created = info
        .metadata
        .is_directory()
        .then(|| File::from(fd).metadata()?.created());
    let created = created.and_then(Result::ok);
    Ok(StoredHeaders {
        stat,
        info,
        has_headers: json.is_some(),
        created,
    })
}

/// Replaces the headers at `path` by `json`, and its digest if that is given.
async fn write(
    ufs: &LocalUfs,
    path: &str,
    json: Option<Vec<u8>>,
    digest: Option<Vec<u8>>,
) -> Result<(), UfsError> {
    let op = UfsOp::SetAttributes;
    ufs.check_form(op, path)?;
    let written = ufs.root.run(op, path, move |root, path| {
        let fail = |errno| change_failure(errno, op, root.uri_of(path));
        let fd = root.open_below(op, path, OFlags::PATH | OFlags::NOFOLLOW)?;
        if let Some(digest) = digest {
            let at = proc_path(fd.as_fd());
            rustix::fs::setxattr(at, DIGEST_XATTR, &digest, XattrFlags::empty()).map_err(fail)?;
        }
        let old = long_headers::note_own(root, path, fd.as_fd());
        let new = long_headers::set(root, path, fd.as_fd(), json.as_deref()).map_err(fail)?;
        let stat = rustix::fs::fstat(&fd).map_err(fail)?;
        let _ = root.trust_version(&stat, inode::mtime(&stat));
        // Otherwise a power failure could bring back the name of headers that are gone.
        if root.is_durable() {
            fsync::sync_inode(root, path)?;
        }
        for note in old.iter().chain(&new) {
            long_headers::settle(root, note, fd.as_fd(), true);
        }
        Ok(())
    });
    written.await
}

/// Returns the value of [`DIGEST_XATTR`].
fn stamped(stat: &Stat, digest: &str) -> Vec<u8> {
    format!("{} {digest}", inode::mtime(stat)).into_bytes()
}

fn to_json(headers: &ObjectHeaders) -> Vec<u8> {
    serde_json::to_vec(headers).expect("maps of texts are valid JSON")
}
