//! Headers and tags of local files. They are kept as JSON in one extended attribute.

use std::os::fd::BorrowedFd;

use millpond_proto::ErrorKind;
use rustix::fs::XattrFlags;
use rustix::io::Errno;

use crate::error::UfsError;
use crate::object_call::{
    ObjectAnswer, ObjectCall, ObjectHeaders, ObjectInfo, answer_for_plain_files,
};
use crate::ufs::Ufs;
use crate::write::AttributeChange;

/// Name of the extended attribute.
const XATTR: &str = "user.millpond-headers";

/// Answers `call` about the file or directory at `path`.
pub(super) async fn answer(
    ufs: &dyn Ufs,
    path: &str,
    call: &ObjectCall,
) -> Result<ObjectAnswer, UfsError> {
    match call {
        ObjectCall::Describe(None) | ObjectCall::DescribeMarker => {
            let (metadata, headers) = (ufs.stat(path).await?, read(ufs, path).await?);
            let has_marker = metadata.is_directory() && headers.is_some();
            if *call == ObjectCall::DescribeMarker && !has_marker {
                let (uri, cause) = (ufs.object_uri(path), "it is no directory with headers");
                return Err(UfsError::new(ErrorKind::NotFound, call.op(), uri, cause));
            }
            let mut headers = headers.unwrap_or_default();
            headers.tags.clear();
            Ok(ObjectAnswer::Info(Box::new(ObjectInfo {
                metadata,
                headers,
                version_id: None,
            })))
        }
        ObjectCall::Tags(None) => {
            let headers = read(ufs, path).await?.unwrap_or_default();
            Ok(ObjectAnswer::Tags(headers.tags))
        }
        ObjectCall::SetTags(None, tags) => {
            let mut headers = read(ufs, path).await?.unwrap_or_default();
            headers.tags.clone_from(tags);
            write(ufs, path, &headers).await
        }
        ObjectCall::PutMarker(headers) => match write(ufs, path, headers).await {
            Err(error) if error.kind() == ErrorKind::Unsupported && is_dispensable(headers) => {
                Ok(ObjectAnswer::Done)
            }
            written => written,
        },
        call => answer_for_plain_files(ufs, path, call).await,
    }
}

/// Replaces the headers that a new file took over from the old one by `headers`.
pub(super) fn apply_to_new_file(fd: BorrowedFd<'_>, headers: &ObjectHeaders) -> Result<(), Errno> {
    let applied = match *headers == ObjectHeaders::default() {
        true => rustix::fs::fremovexattr(fd, XATTR),
        false => rustix::fs::fsetxattr(fd, XATTR, &to_json(headers), XattrFlags::empty()),
    };
    match applied {
        Err(Errno::NODATA | Errno::OPNOTSUPP) if is_dispensable(headers) => Ok(()),
        applied => applied,
    }
}

/// Reports whether a file system without extended attributes may drop `headers`.
// Nearly every S3 program sends a Content-Type, and could otherwise not write there at all.
fn is_dispensable(headers: &ObjectHeaders) -> bool {
    let mut names = headers.standard.keys();
    headers.user.is_empty() && headers.tags.is_empty() && names.all(|name| name == "content-type")
}

/// Reads the headers at `path`; `None` if there are none.
async fn read(ufs: &dyn Ufs, path: &str) -> Result<Option<ObjectHeaders>, UfsError> {
    let attributes = ufs.attributes(path).await?;
    let json = attributes.xattrs.get(XATTR);
    Ok(json.and_then(|json| serde_json::from_slice(json).ok()))
}

/// Replaces the headers at `path`.
async fn write(
    ufs: &dyn Ufs,
    path: &str,
    headers: &ObjectHeaders,
) -> Result<ObjectAnswer, UfsError> {
    let change = AttributeChange {
        xattrs: [(XATTR.to_owned(), Some(to_json(headers).into()))].into(),
        ..AttributeChange::default()
    };
    ufs.set_attributes(path, &change).await?;
    Ok(ObjectAnswer::Done)
}

fn to_json(headers: &ObjectHeaders) -> Vec<u8> {
    serde_json::to_vec(headers).expect("maps of texts are valid JSON")
}
