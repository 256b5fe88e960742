//! The names in the XML of a listing.

// The store's client fails a whole page because of one key that it cannot represent, and removes
// white space from names. So the names are read here from the same bytes, and elements with such
// keys are removed before the client parses them.

use std::time::UNIX_EPOCH;

use bytes::Bytes;
use millpond_proto::ErrorKind;

use super::backend::ObjectMeta;
use super::client::{etag_version, http_date, xml_time};
use super::pager::is_reserved;
use super::xml;
use crate::error::{UfsError, UfsOp};
use crate::name;

/// The names on a page of a listing, in the order of the document.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ListedNames {
    /// Keys of objects, directory markers included.
    pub(crate) keys: Vec<String>,
    /// Common prefixes, each with a slash at its end.
    pub(crate) prefixes: Vec<String>,
    /// Number of elements that were removed.
    pub(crate) hidden: u64,
    /// Number of those that are Millpond's own.
    pub(crate) reserved: u64,
    /// Keys of Azure's blobs that stand for directories, if the page has metadata.
    pub(crate) folder_blobs: Option<Vec<String>>,
    /// All objects of a flat listing.
    pub(crate) objects: Vec<ObjectMeta>,
    /// True if a flat listing may have directories that look like files, or come out of order.
    pub(crate) has_directories: bool,
}

/// Returns the token of the page after one that has `token` and this `IsTruncated`. It is empty if
/// there is such a page, but the store has not said how to ask for it, or only repeats the token `sent`.
pub(super) fn next_token(
    token: Option<String>,
    is_truncated: Option<bool>,
    sent: Option<&str>,
) -> Option<String> {
    if is_truncated != Some(false) && token.is_some() && token.as_deref() == sent {
        return Some(String::new());
    }
    match is_truncated {
        Some(true) => Some(token.unwrap_or_default()),
        Some(false) => None,
        None => token.filter(|token| !token.is_empty()),
    }
}

/// Returns the error of a listing of `uri` that cannot be continued.
pub(super) fn no_token(uri: String) -> UfsError {
    let cause = "the store says that the listing goes on, but gives no token for its next page";
    UfsError::new(ErrorKind::Corrupt, UfsOp::List, uri, cause)
        .with_hint("report this to the provider of the store")
}

/// Removes all objects from `body`, a listing without a delimiter. Returns the rest, and the objects.
pub(crate) fn take_objects(body: Bytes) -> (Bytes, ListedNames) {
    let mut listed = ListedNames::default();
    let Ok(text) = std::str::from_utf8(&body) else {
        return (body, listed);
    };
    let (mut kept, mut copied) = (String::new(), 0);
    for element in xml::elements(text, &["Contents", "Blob"]) {
        kept.push_str(&text[copied..element.span.start]);
        copied = element.span.end;
        // The first tag is that of S3 and GCS, the second that of Azure.
        let field = |tags: [&'static str; 2]| {
            tags.into_iter()
                .find_map(|tag| xml::text(element.content, tag))
        };
        let size = field(["Size", "Content-Length"]).and_then(|size| size.parse().ok());
        if let (Some(key), Some(size), false) =
            (field(["Key", "Name"]), size, is_directory(element.content))
        {
            let version = field(["ETag", "Etag"]).map(|etag| etag_version(&etag));
            let mtime = xml::text(element.content, "LastModified").and_then(|it| xml_time(&it));
            let mtime = mtime.or_else(|| http_date(&xml::text(element.content, "Last-Modified")?));
            // Only Azure's accounts with a hierarchical namespace name a type.
            listed.has_directories |= element.tag == "Blob"
                && (element.content.contains("<ResourceType>")
                    || (size == 0 && is_folder_blob(element.content) != Some(false)));
            listed.objects.push(ObjectMeta {
                key,
                size,
                version,
                mtime: mtime.filter(|time| *time != UNIX_EPOCH),
            });
        } else {
            listed.hidden += 1;
        }
    }
    kept.push_str(&text[copied..]);
    (kept.into(), listed)
}

/// Reports whether a listed blob is a directory of an Azure account with a hierarchical namespace.
fn is_directory(blob: &str) -> bool {
    // The metadata may have the same name.
    let properties = xml::elements(blob, &["Properties"]).next();
    let kind = properties.and_then(|properties| xml::text(properties.content, "ResourceType"));
    kind.is_some_and(|kind| kind == "directory")
}

/// Reports whether the metadata of a listed blob says that it stands for a directory. Returns `None`
/// if the listing has no metadata.
pub(super) fn is_folder_blob(blob: &str) -> Option<bool> {
    // Names of metadata keep the case that their writer gave them.
    let metadata = xml::elements(blob, &["Metadata"]).next()?;
    let flag = xml::text(&metadata.content.to_ascii_lowercase(), "hdi_isfolder");
    Some(flag.is_some_and(|flag| flag == "true"))
}

/// Removes the elements from `body` that no file can stand for. Returns the rest, and the names in
/// it.
pub(crate) fn filter_listing(body: Bytes, prefix: &str) -> (Bytes, ListedNames) {
    let mut listed = ListedNames::default();
    let Ok(text) = std::str::from_utf8(&body) else {
        return (body, listed);
    };
    let mut kept = String::new();
    let mut directories = Vec::new();
    let mut copied = 0;
    for element in xml::elements(text, &["Contents", "CommonPrefixes", "Blob", "BlobPrefix"]) {
        // The first two are those of S3 and GCS, the others those of Azure.
        let (name_tag, is_prefix) = match element.tag {
            "Contents" => ("Key", false),
            "CommonPrefixes" => ("Prefix", true),
            tag => ("Name", tag == "BlobPrefix"),
        };
        let Some(name) = xml::text(element.content, name_tag) else {
            continue;
        };
        let is_directory = element.tag == "Blob" && is_directory(element.content);
        if element.tag == "Blob"
            && let Some(is_folder) = is_folder_blob(element.content)
        {
            let folders = listed.folder_blobs.get_or_insert_default();
            folders.extend(is_folder.then(|| name.clone()));
        }
        if is_shown(&name, prefix, is_prefix) {
            match is_prefix {
                true => listed.prefixes.push(name),
                false if is_directory && name != prefix => directories.push(name + "/"),
                false => listed.keys.push(name),
            }
        } else {
            listed.hidden += 1;
            listed.reserved += u64::from(is_reserved(&name, prefix));
            kept.push_str(&text[copied..element.span.start]);
            copied = element.span.end;
        }
    }
    // Azure may list a directory as a blob and as a common prefix.
    directories.retain(|directory| !listed.prefixes.contains(directory));
    listed.prefixes.append(&mut directories);
    if listed.hidden == 0 {
        return (body, listed);
    }
    kept.push_str(&text[copied..]);
    (kept.into(), listed)
}

/// Reports whether the client can represent the key, and it stands for a file, a directory or
/// a flag.
fn is_shown(key: &str, prefix: &str, is_prefix: bool) -> bool {
    if !key.starts_with(prefix) {
        return false;
    }
    // The prefix may end in the middle of a name.
    let directory = prefix.rfind('/').map_or(0, |slash| slash + 1);
    let rest = &key[directory..];
    let name = match is_prefix {
        true => rest.strip_suffix('/').unwrap_or(rest),
        false => rest,
    };
    let is_marker = rest.is_empty() && !is_prefix && !prefix.is_empty();
    let is_flag = !is_prefix && name::flagged_directory(name).is_some();
    is_marker || is_flag || name::find_fault(name).is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unrepresentable_names_are_cut_out_and_the_rest_is_untouched() {
        let body = "<?xml?><ListBucketResult><Prefix>d/</Prefix>\
            <Contents><Key>d/</Key><Size>0</Size></Contents>\
            <Contents><Key>d/a &amp;&#x20;b </Key></Contents>\
            <Contents><Key>d/..</Key></Contents>\
            <Contents><Key>d/c&#1;</Key></Contents>\
            <CommonPrefixes><Prefix>d//</Prefix></CommonPrefixes>\
            <CommonPrefixes><Prefix>d/e/</Prefix></CommonPrefixes></ListBucketResult>";
        let (out, listed) = filter_listing(Bytes::from_static(body.as_bytes()), "d/");
        assert_eq!(listed.keys, ["d/", "d/a & b "]);
        assert_eq!(listed.prefixes, ["d/e/"]);
        assert_eq!(listed.hidden, 3);
        assert_eq!(
            out,
            "<?xml?><ListBucketResult><Prefix>d/</Prefix>\
            <Contents><Key>d/</Key><Size>0</Size></Contents>\
            <Contents><Key>d/a &amp;&#x20;b </Key></Contents>\
            <CommonPrefixes><Prefix>d/e/</Prefix></CommonPrefixes></ListBucketResult>"
        );
    }

    #[test]
    fn a_prefix_may_end_within_a_name() {
        let body = "<Contents><Key>d/a</Key></Contents><Contents><Key>d/a.b</Key></Contents>\
            <CommonPrefixes><Prefix>d/a/</Prefix></CommonPrefixes>\
            <CommonPrefixes><Prefix>d/a&#2;/</Prefix></CommonPrefixes>";
        let (_, listed) = filter_listing(Bytes::from_static(body.as_bytes()), "d/a");
        assert_eq!(listed.keys, ["d/a", "d/a.b"]);
        assert_eq!((listed.prefixes, listed.hidden), (vec!["d/a/".into()], 1));
    }

    #[test]
    fn azure_names_are_read_too() {
        let body = "<EnumerationResults><Blobs><Blob><Name>a</Name></Blob>\
            <BlobPrefix><Name>//</Name></BlobPrefix></Blobs></EnumerationResults>";
        let (out, listed) = filter_listing(Bytes::from_static(body.as_bytes()), "");
        assert_eq!((listed.keys, listed.hidden), (vec!["a".into()], 1));
        assert!(!String::from_utf8_lossy(&out).contains("BlobPrefix"));
    }

    #[test]
    fn azures_directories_are_prefixes_however_they_are_listed() {
        let directory = "<Properties><ResourceType>directory</ResourceType></Properties>";
        let file = "<Properties><ResourceType>file</ResourceType></Properties>";
        let body = format!(
            "<Blobs><Blob><Name>d/</Name>{directory}</Blob><Blob><Name>d/a</Name>{directory}</Blob>\
             <Blob><Name>d/b</Name>{directory}</Blob><Blob><Name>d/c</Name>{file}</Blob>\
             <BlobPrefix><Name>d/b/</Name></BlobPrefix></Blobs>"
        );
        let (_, listed) = filter_listing(body.into(), "d/");
        assert_eq!(listed.prefixes, ["d/b/", "d/a/"]);
        assert_eq!(listed.keys, ["d/", "d/c"]);
    }
}
