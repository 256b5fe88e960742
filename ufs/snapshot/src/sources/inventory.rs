//! Reads the current objects of a data set from an S3 Inventory in the format CSV
//! (<https://docs.aws.amazon.com/AmazonS3/latest/userguide/storage-inventory-location.html>).

use std::fs::File;
use std::io::{BufReader, Seek as _, Write as _};

use futures::TryStreamExt as _;
use futures::future::try_join_all;
use md5::{Digest as _, Md5};
use millpond_ufs::error::if_found;
use millpond_ufs::object_call::{ObjectCall, ObjectInfo};
use millpond_ufs::ufs::ByteStream;
use millpond_ufs::{Ufs, UfsUri};
use percent_encoding::percent_decode_str;
use serde::Deserialize;

use super::Collector;
use super::csv_checks::{EMPTY_ETAG, PARALLEL_CHECKS};
use super::csv_file::{decode, parse_time};
use crate::data_set::DataSet;
use crate::error::SnapshotError;
use crate::row::{Row, bare_etag, hidden_name};

/// Most bytes of a manifest. One takes about 250 for each of its files.
const MAX_MANIFEST_LEN: usize = 64 << 20;

/// The file `manifest.json`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Manifest {
    source_bucket: String,
    /// An ARN that ends with the bucket's name.
    destination_bucket: String,
    file_format: String,
    /// The names of the columns, separated by commas.
    file_schema: String,
    files: Vec<DataFile>,
}

#[derive(Debug, Deserialize)]
struct DataFile {
    key: String,
    #[serde(rename = "MD5checksum")]
    md5: String,
}

/// The positions of the columns.
struct Columns {
    key: usize,
    size: usize,
    etag: usize,
    mtime: Option<usize>,
    is_latest: Option<usize>,
    is_delete_marker: Option<usize>,
}

/// Adds the objects of `data_set` to `rows`. `manifest` is a URI or a local path.
pub(super) async fn read(
    data_set: &DataSet,
    manifest: &str,
    rows: &mut Collector<'_>,
) -> Result<(), SnapshotError> {
    let parse_uri = |uri| UfsUri::parse(uri).map_err(|it| SnapshotError::Input(it.to_string()));
    let uri = manifest.contains("://").then(|| parse_uri(manifest));
    let wrong = |cause: String| SnapshotError::Input(format!("{manifest}: {cause}"));
    let uri = uri.transpose()?;
    let text = match &uri {
        Some(uri) => {
            let bucket = data_set.open_bucket(uri.authority()).await?;
            download_manifest(&*bucket, uri.root()).await?
        }
        None => std::fs::read(manifest).map_err(|error| wrong(error.to_string()))?,
    };
    let text = millpond_proto::text::decode(&text).map_err(|error| wrong(error.to_string()))?;
    let parsed: Manifest = serde_json::from_str(&text).map_err(|error| {
        wrong(format!(
            "it is not the manifest.json of an inventory: {error}"
        ))
    })?;
    let source = parse_uri(data_set.uri())?;
    let columns = parsed.columns(source.authority()).map_err(wrong)?;
    let destination = parsed.destination_bucket.rsplit(':').next();
    let bucket = uri.as_ref().map(UfsUri::authority).or(destination);
    let bucket = data_set.open_bucket(bucket.unwrap_or_default()).await?;
    let prefix = match source.root() {
        "" => String::new(),
        root => format!("{root}/"),
    };
    let mut doubtful = Vec::new();
    for file in &parsed.files {
        let wrong =
            |cause| SnapshotError::Input(format!("{}: {cause}", bucket.object_uri(&file.key)));
        let (local, md5) = download(&*bucket, &file.key).await?;
        if !md5.eq_ignore_ascii_case(&file.md5) {
            return Err(wrong(format!(
                "its MD5 is {md5}, but the manifest has {}",
                file.md5
            )));
        }
        let mut builder = csv::ReaderBuilder::new();
        let mut reader = builder
            .has_headers(false)
            .from_reader(decode(BufReader::new(local))?);
        let mut record = csv::StringRecord::new();
        while reader
            .read_record(&mut record)
            .map_err(|it| wrong(it.to_string()))?
        {
            match columns.current_object(&record, &prefix) {
                Ok(Some(row)) => {
                    // An empty file is never read, so nothing else would notice a wrong size.
                    if row.size == 0 && !row.is_directory() && row.etag != EMPTY_ETAG {
                        doubtful.push(row.clone());
                    }
                    if doubtful.len() == PARALLEL_CHECKS {
                        check_empty(&*data_set.store, std::mem::take(&mut doubtful)).await?;
                    }
                    rows.push_key(row).await?;
                }
                Ok(None) => tokio::task::coop::consume_budget().await,
                Err(cause) => {
                    let line = record.position().map_or(0, csv::Position::line);
                    return Err(wrong(format!("line {line}: {cause}")));
                }
            }
        }
    }
    check_empty(&*data_set.store, doubtful).await
}

/// Fails if the object of one of `rows` has the row's ETag, and is not empty.
async fn check_empty(store: &dyn Ufs, rows: Vec<Row>) -> Result<(), SnapshotError> {
    let check = async |row: Row| {
        if hidden_name(&row.path).is_some() {
            return Ok(());
        }
        let call = ObjectCall::Describe(None);
        let answer = if_found(store.object_call(&row.path, &call).await)?;
        let info = answer.map(ObjectInfo::try_from).transpose()?;
        match info.and_then(|info| Row::of_file(row.path, &info.metadata)) {
            Some(Row {
                path, size, etag, ..
            }) if etag == row.etag && size > 0 => Err(SnapshotError::Input(format!(
                "{path:?} has {size} bytes, and not the size 0 that the inventory gives it"
            ))),
            _ => Ok(()),
        }
    };
    try_join_all(rows.into_iter().map(check)).await.map(drop)
}

impl Manifest {
    /// Returns the columns, if the inventory is of `bucket` and has all that a snapshot needs.
    fn columns(&self, bucket: &str) -> Result<Columns, String> {
        if self.source_bucket != bucket {
            let other = &self.source_bucket;
            return Err(format!("it lists the bucket {other}, and not {bucket}"));
        }
        if !self.file_format.eq_ignore_ascii_case("csv") {
            let format = &self.file_format;
            return Err(format!(
                "its format is {format}; have the inventory made as CSV"
            ));
        }
        let find = |name: &str| {
            let mut names = self.file_schema.split(',');
            names.position(|it| it.trim().eq_ignore_ascii_case(name))
        };
        let need = |name| {
            find(name)
                .ok_or_else(|| format!("it has no column {name}; add that field to the inventory"))
        };
        Ok(Columns {
            key: need("Key")?,
            size: need("Size")?,
            etag: need("ETag")?,
            mtime: find("LastModifiedDate"),
            is_latest: find("IsLatest"),
            is_delete_marker: find("IsDeleteMarker"),
        })
    }
}

impl Columns {
    /// Returns the row of `record`, unless that is an old version or a key outside `prefix`.
    fn current_object(
        &self,
        record: &csv::StringRecord,
        prefix: &str,
    ) -> Result<Option<Row>, String> {
        let field = |column: usize| record.get(column).ok_or("it has too few fields");
        let is = |column: Option<usize>, value: &str| {
            let text = column.and_then(|column| record.get(column));
            text.is_some_and(|text| text.eq_ignore_ascii_case(value))
        };
        if is(self.is_latest, "false") || is(self.is_delete_marker, "true") {
            return Ok(None);
        }
        let key = field(self.key)?.replace('+', " ");
        let key = percent_decode_str(&key).decode_utf8();
        let key = key.map_err(|_| "its key is not UTF-8")?;
        let Some(path) = key.strip_prefix(prefix).map(str::to_owned) else {
            return Ok(None);
        };
        if path.is_empty() || path.ends_with('/') {
            return Ok(Some(Row::directory(path)).filter(|row| row.is_directory()));
        }
        let etag = bare_etag(field(self.etag)?).ok_or("it has no ETag")?;
        let mtime = self.mtime.map(field).transpose()?;
        Ok(Some(Row {
            path,
            size: field(self.size)?.parse().map_err(|_| "it has no size")?,
            etag: etag.to_owned(),
            mtime: mtime.and_then(|text| parse_time(text).ok()),
        }))
    }
}

async fn download_manifest(bucket: &dyn Ufs, key: &str) -> Result<Vec<u8>, SnapshotError> {
    let mut pieces = read_whole(bucket, key).await?;
    let mut bytes = Vec::new();
    // What is cut off here fails as JSON.
    while let Some(piece) = pieces.try_next().await?
        && bytes.len() < MAX_MANIFEST_LEN
    {
        bytes.extend_from_slice(&piece);
    }
    Ok(bytes)
}

/// Copies the object `key` to a file without a name. Returns that, and its MD5 in hexadecimal.
async fn download(bucket: &dyn Ufs, key: &str) -> Result<(File, String), SnapshotError> {
    let mut pieces = read_whole(bucket, key).await?;
    let mut file = tempfile::tempfile()?;
    let mut md5 = Md5::new();
    while let Some(piece) = pieces.try_next().await? {
        md5.update(&piece);
        file.write_all(&piece)?;
    }
    file.rewind()?;
    Ok((file, hex::encode(md5.finalize())))
}

async fn read_whole(bucket: &dyn Ufs, key: &str) -> Result<ByteStream, SnapshotError> {
    let answer = bucket.object_call(key, &ObjectCall::Describe(None)).await?;
    let metadata = ObjectInfo::try_from(answer)?.metadata;
    let version = metadata.version;
    let version = version.ok_or_else(|| super::listing::no_etag(bucket, key))?;
    Ok(bucket.read(key, &version, 0..metadata.size).await?)
}
