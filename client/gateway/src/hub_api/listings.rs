//! The answers that describe a commit and its files, in the hub's JSON.

use bytes::Bytes;
use futures::TryStreamExt as _;
use hyper::header;
use millpond_client::Attr;
use millpond_proto::path::join;
use millpond_ufs::hub::HubVersion;
use s3s::{HttpResponse, S3ErrorCode, S3Result};
use serde_json::{Value, json};
use url::form_urlencoded;

use crate::error::{no_such_key, read_error};
use crate::objects::headers::set_header;
use crate::objects::key_path::is_name;
use crate::served::ServedFiles;
use crate::server::memory::{guarded, no_memory};

/// Returns the description at `path`.
pub(super) async fn description(served: &ServedFiles, path: &str) -> S3Result<Bytes> {
    let file = served
        .fs
        .open_without_prefetch(path)
        .await
        .map_err(read_error)?;
    let json = file.read(0, file.attr().size as u32).await;
    json.map_err(read_error)
}

/// Sends the entries of the directory `path` of the commit at `dir`.
pub(super) async fn tree(
    served: &ServedFiles,
    dir: &str,
    path: String,
    is_recursive: bool,
) -> S3Result<HttpResponse> {
    // The nodes know that a directory is absent. For its listing, the hub would be asked.
    if !served
        .fs
        .stat(&path_in(dir, &path)?)
        .await
        .map_err(read_error)?
        .is_dir()
    {
        return Err(no_such_key());
    }
    let (mut waiting, mut entries) = (vec![path], Vec::new());
    while let Some(path) = waiting.pop() {
        let mut pages = served.fs.pages(&path_in(dir, &path)?);
        while let Some(page) = pages.try_next().await.map_err(read_error)? {
            for listed in page.entries() {
                let path = format!("{path}/{}", listed.name)
                    .trim_start_matches('/')
                    .to_owned();
                entries.push(entry(&path, &listed.attr)?.to_string());
                if is_recursive && listed.attr.is_dir() {
                    waiting.push(path);
                }
            }
        }
    }
    json_response(served, format!("[{}]", entries.join(",")).into())
}

/// Sends the entries that `form` names, and that the commit at `dir` has.
pub(super) async fn paths_info(
    served: &ServedFiles,
    dir: &str,
    form: &[u8],
) -> S3Result<HttpResponse> {
    let fields = form_urlencoded::parse(form).into_owned();
    let fields: Vec<_> = fields.filter(|(name, _)| name == "paths").collect();
    let mut entries = Vec::new();
    for (_, path) in fields {
        let Ok(full) = path_in(dir, &path) else {
            continue;
        };
        match served.fs.stat(&full).await.map_err(read_error) {
            Err(error) if *error.code() == S3ErrorCode::NoSuchKey => {}
            attr => entries.push(entry(&path, &attr?)?),
        }
    }
    json_response(served, Value::Array(entries).to_string().into())
}

/// Describes an entry as the hub does. Without a hash of Xet, clients download by plain HTTP.
fn entry(path: &str, attr: &Attr) -> S3Result<Value> {
    if attr.is_dir() {
        return Ok(json!({ "type": "directory", "path": path, "size": 0, "oid": "0".repeat(40) }));
    }
    let (version, size) = (version_of(attr)?, attr.size);
    let mut entry = json!({ "type": "file", "path": path, "size": size, "oid": version.hash });
    if let Some((blob, len)) = version.lfs_pointer(size) {
        entry["oid"] = blob.into();
        entry["lfs"] = json!({ "oid": version.hash, "size": size, "pointerSize": len });
    }
    Ok(entry)
}

/// Returns `path` of the commit at `dir` in the namespace. It cannot leave that directory.
pub(super) fn path_in(dir: &str, path: &str) -> S3Result<String> {
    match path {
        "" => Ok(dir.to_owned()),
        path if path.split('/').all(is_name) => Ok(join(dir, path)),
        _ => Err(no_such_key()),
    }
}

pub(super) fn version_of(attr: &Attr) -> S3Result<HubVersion> {
    attr.version
        .as_ref()
        .and_then(HubVersion::parse)
        .ok_or_else(no_such_key)
}

pub(super) fn json_response(served: &ServedFiles, json: Bytes) -> S3Result<HttpResponse> {
    let pools = [&served.memory.bodies, &served.memory.pieces];
    let memory = pools.iter().find_map(|pool| pool.try_take(json.len()));
    let mut response = HttpResponse::new(guarded(json, memory.ok_or_else(no_memory)?).into());
    let headers = response.headers_mut();
    set_header(headers, header::CONTENT_TYPE, "application/json");
    Ok(response)
}
