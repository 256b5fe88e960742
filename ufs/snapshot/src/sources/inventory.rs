//! Reads the current objects of a data set from an S3 Inventory in the format CSV
//! (<https://docs.aws.amazon.com/AmazonS3/latest/userguide/storage-inventory-location.html>).

use std::fs::File;
use std::io::{BufReader, Read as _, Seek as _, Write as _};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures::future::try_join_all;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use md5::{Digest as _, Md5};
use millpond_list::unpack;
use millpond_ufs::object_call::{ObjectCall, ObjectInfo};
use millpond_ufs::ufs::ByteStream;
use millpond_ufs::{Ufs, UfsUri, read_to_bytes};
use percent_encoding::percent_decode_str;
use serde::Deserialize;

use super::Collector;
use super::csv_checks::{EMPTY_ETAG, PARALLEL_CHECKS, Sample};
use super::csv_file::{ListedFile, parse_time};
use crate::data_set::DataSet;
use crate::error::SnapshotError;
use crate::reader::describe;
use crate::row::{Row, bare_etag, hidden_name};

/// Most bytes of a manifest. One takes about 250 for each of its files.
const MAX_MANIFEST_LEN: usize = 64 << 20;

/// Bytes that one request reads of an inventory.
const PIECE_LEN: u64 = 8 << 20;

/// The file `manifest.json`.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Manifest {
    source_bucket: String,
    /// An ARN that ends with the bucket's name.
    destination_bucket: String,
    /// Unix time in milliseconds.
    creation_timestamp: Option<String>,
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

/// The bucket with an inventory. S3 names its objects, also with two slashes in a row.
struct Reports<'a> {
    data_set: &'a DataSet,
    bucket: &'a str,
    /// The prefix that was last read, and its store.
    opened: Option<(String, Arc<dyn Ufs>)>,
}

/// Adds the objects of `data_set` to `rows`, and returns the time at which the inventory was begun.
/// `manifest` is a URI or a local path.
pub(super) async fn read(
    data_set: &DataSet,
    manifest: &str,
    rows: &mut Collector<'_>,
) -> Result<Option<SystemTime>, SnapshotError> {
    let parse_uri = |uri| UfsUri::parse(uri).map_err(|it| SnapshotError::Input(it.to_string()));
    let wrong = |cause: String| SnapshotError::Input(format!("{manifest}: {cause}"));
    let mut text = Vec::new();
    let named_bucket = match manifest.split_once("://") {
        Some((scheme, rest)) => {
            let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
            // The error does not repeat a URI that has credentials.
            parse_uri(&manifest[..scheme.len() + "://".len() + bucket.len()])?;
            let mut pieces = Reports::new(data_set, bucket).read(key).await?;
            while text.len() <= MAX_MANIFEST_LEN
                && let Some(piece) = pieces.try_next().await?
            {
                text.extend_from_slice(&piece);
            }
            Some(bucket)
        }
        None => {
            let file = File::open(manifest).map(|it| it.take(MAX_MANIFEST_LEN as u64 + 1));
            let read = file.and_then(|mut it| it.read_to_end(&mut text));
            read.map_err(|error| wrong(error.to_string()))?;
            None
        }
    };
    if text.len() > MAX_MANIFEST_LEN {
        return Err(wrong(format!(
            "it has more than {} MiB, and so is not the manifest.json of an inventory",
            MAX_MANIFEST_LEN >> 20
        )));
    }
    let text = millpond_proto::text::decode(&text).map_err(|error| wrong(error.to_string()))?;
    let parsed: Manifest = serde_json::from_str(&text).map_err(|error| {
        wrong(format!(
            "it is not the manifest.json of an inventory: {error}"
        ))
    })?;
    let source = parse_uri(data_set.uri())?;
    let columns = parsed.columns(source.authority()).map_err(wrong)?;
    let destination = parsed.destination_bucket.rsplit(':').next();
    let bucket = named_bucket.or(destination).unwrap_or_default();
    let mut reports = Reports::new(data_set, bucket);
    let prefix = match source.root() {
        "" => String::new(),
        root => format!("{root}/"),
    };
    let mut doubtful = Vec::new();
    let mut sample = Sample::default();
    for file in &parsed.files {
        let wrong = |cause| SnapshotError::Input(format!("s3://{bucket}/{}: {cause}", file.key));
        let (local, md5) = download(reports.read(&file.key).await?).await?;
        if !md5.eq_ignore_ascii_case(&file.md5) {
            return Err(wrong(format!(
                "its MD5 is {md5}, but the manifest has {}",
                file.md5
            )));
        }
        let mut builder = csv::ReaderBuilder::new();
        let mut reader = builder
            .has_headers(false)
            .from_reader(unpack(BufReader::new(local))?);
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
                    if !row.is_directory() && hidden_name(&row.path).is_none() {
                        sample.offer(|| ListedFile {
                            line: 0,
                            path: row.path.clone(),
                            size: Some(row.size),
                            etag: Some(row.etag.clone()),
                            mtime: None,
                        });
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
    check_empty(&*data_set.store, doubtful).await?;
    match sample.check(&*data_set.store).await {
        Ok(_) => Ok(parsed.time()),
        Err(SnapshotError::Input(cause)) => Err(wrong(format!(
            "the bucket has changed since this inventory: {cause}; take a later one, or leave out \
             --inventory"
        ))),
        Err(error) => Err(error),
    }
}

/// Fails if the object of one of `rows` has the row's ETag, and is not empty.
async fn check_empty(store: &dyn Ufs, rows: Vec<Row>) -> Result<(), SnapshotError> {
    let check = async |row: Row| {
        if hidden_name(&row.path).is_some() {
            return Ok(());
        }
        let found = describe(store, &row.path).await?;
        match found.and_then(|metadata| Row::of_file(row.path, &metadata)) {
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
    fn time(&self) -> Option<SystemTime> {
        let since = Duration::from_millis(self.creation_timestamp.as_ref()?.parse().ok()?);
        SystemTime::UNIX_EPOCH.checked_add(since)
    }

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

/// Copies `pieces` to a file without a name. Returns that, and its MD5 in hexadecimal.
async fn download(mut pieces: ByteStream) -> Result<(File, String), SnapshotError> {
    let mut file = tempfile::tempfile()?;
    let mut md5 = Md5::new();
    while let Some(piece) = pieces.try_next().await? {
        md5.update(&piece);
        file.write_all(&piece)?;
    }
    file.rewind()?;
    Ok((file, hex::encode(md5.finalize())))
}

impl<'a> Reports<'a> {
    const fn new(data_set: &'a DataSet, bucket: &'a str) -> Self {
        Self {
            data_set,
            bucket,
            opened: None,
        }
    }

    /// Returns the bytes of the object with exactly this `key`.
    async fn read(&mut self, key: &str) -> Result<ByteStream, SnapshotError> {
        let (prefix, name) = key.rsplit_once('/').unwrap_or(("", key));
        let store = match self.opened.take() {
            Some((known, store)) if known == prefix => store,
            _ => self.data_set.open_other(self.bucket, prefix).await?,
        };
        self.opened = Some((prefix.to_owned(), Arc::clone(&store)));
        let answer = store.object_call(name, &ObjectCall::Describe(None)).await?;
        let metadata = ObjectInfo::try_from(answer)?.metadata;
        let version = metadata.version;
        let version = version.ok_or_else(|| super::listing::no_etag(&*store, name))?;
        let (name, size) = (name.to_owned(), metadata.size);
        let read = move |start: u64| {
            let (store, name, version) = (Arc::clone(&store), name.clone(), version.clone());
            let range = start..size.min(start + PIECE_LEN);
            async move { read_to_bytes(&*store, &name, &version, range).await }
        };
        Ok(stream::iter((0..size).step_by(PIECE_LEN as usize))
            .then(read)
            .boxed())
    }
}
