//! The requests of S3 that list, create and delete buckets.

use std::collections::BTreeMap;
use std::time::SystemTime;

use futures::{StreamExt as _, TryStreamExt as _, stream};
use millpond_proto::Refusal;
use millpond_proto::path::join;
use millpond_ufs::object_call::{ObjectCall, ObjectHeaders};
use s3s::path::check_bucket_name;
use s3s::{S3Error, S3ErrorCode, S3Request, S3Result, dto};

use super::acl::{check_acl, owner};
use super::unsupported::refuse;
use crate::buckets::wrong_name;
use crate::error::{invalid, is_missing, not_implemented, s3_error};
use crate::listing::ListQuery;
use crate::objects::changes::{object_call, put_marker, remove_marker};
use crate::objects::directories::{attr_of, has_directories, tidy};
use crate::objects::facts::ObjectFacts;
use crate::served::ServedFiles;

/// The region of all buckets. S3 calls it by no name in `GetBucketLocation`.
pub(super) const REGION: &str = "us-east-1";

/// Most buckets that a request may ask for, as in S3.
const MAX_BUCKETS: i32 = 10_000;

/// Most empty directories that are removed with their bucket.
const MAX_LEFT_DIRECTORIES: usize = 1000;

/// Markers of buckets that are read at a time.
const PARALLEL_MARKERS: usize = 16;

/// Lists the buckets that the sender may know of.
pub(super) async fn list(
    served: &ServedFiles,
    request: S3Request<dto::ListBucketsInput>,
) -> S3Result<dto::ListBucketsOutput> {
    let (scope, input) = (served.scope(&request), request.input);
    scope.require_key()?;
    let limit = match input.max_buckets {
        None => usize::MAX,
        Some(limit @ 1..=MAX_BUCKETS) => limit as usize,
        Some(_) => return Err(invalid("max-buckets is a number from 1 to 10000.")),
    };
    let prefix = input.prefix.as_deref().unwrap_or_default();
    let after = input.continuation_token.as_deref().unwrap_or_default();
    let mut all = with_times(served).await?;
    all.retain(|name, _| {
        name.starts_with(prefix) && name.as_str() > after && scope.bucket(name).is_ok()
    });
    let scope = &scope;
    let bucket = |(name, changed): (String, Option<SystemTime>)| async move {
        let created = async {
            let dir = scope
                .bucket(&name)
                .ok()
                .filter(|dir| is_created_by_clients(served, dir))?;
            let marker = object_call(&served.fs, &dir, ObjectCall::DescribeMarker).await;
            ObjectFacts::of_stored_marker(&marker.ok()?).modified_second()
        };
        dto::Bucket {
            // Mounts and prefixes without markers have no times, and programs expect one.
            creation_date: Some(
                created
                    .await
                    .or(changed)
                    .map(Into::into)
                    .unwrap_or_default(),
            ),
            name: Some(name),
            bucket_region: Some(REGION.to_owned()),
            bucket_arn: None,
        }
    };
    Ok(dto::ListBucketsOutput {
        continuation_token: all
            .keys()
            .nth(limit - 1)
            .filter(|_| all.len() > limit)
            .cloned(),
        buckets: Some(
            stream::iter(all)
                .take(limit)
                .map(bucket)
                .buffered(PARALLEL_MARKERS)
                .collect()
                .await,
        ),
        prefix: input.prefix,
        owner: Some(owner()),
    })
}

/// Returns the names that may be buckets, each with the time of its directory.
async fn with_times(served: &ServedFiles) -> S3Result<BTreeMap<String, Option<SystemTime>>> {
    let names = served.buckets.names(&served.fs.view().mounts);
    let mut all: BTreeMap<_, _> = names.into_iter().map(|name| (name, None)).collect();
    let Some(parent) = served.buckets.parent() else {
        return Ok(all);
    };
    let mut pages = served.fs.pages(parent);
    loop {
        let page = match pages.try_next().await {
            Ok(Some(page)) => page,
            Err(error) if !is_missing(&error) => return Err(s3_error(error)),
            _ => return Ok(all),
        };
        for entry in page.entries().iter().filter(|entry| entry.attr.is_dir()) {
            all.insert(
                entry.name.to_string(),
                ObjectFacts::of_file(&entry.attr).modified_second(),
            );
        }
    }
}

/// Creates a bucket. As in S3's first region, it is no error if it was created before.
pub(super) async fn create(
    served: &ServedFiles,
    request: S3Request<dto::CreateBucketInput>,
) -> S3Result<dto::CreateBucketOutput> {
    let (scope, input) = (served.scope(&request), request.input);
    check_acl!(input, grant_write)?;
    let has_locks = input.object_lock_enabled_for_bucket == Some(true);
    refuse(has_locks, "object locks")?;
    let output = dto::CreateBucketOutput {
        location: Some(format!("/{}", input.bucket)),
        bucket_arn: None,
    };
    // rclone and others try to create the bucket before they write to it.
    match scope.bucket(&input.bucket) {
        Ok(dir) if !is_created_by_clients(served, &dir) => {
            return Err(S3ErrorCode::BucketAlreadyOwnedByYou.into());
        }
        Ok(dir) => match attr_of(&served.fs, &dir).await? {
            Some(attr) if attr.is_dir() => return Ok(output),
            Some(_) => {
                return Err(S3Error::with_message(
                    S3ErrorCode::BucketAlreadyExists,
                    "The store has a file of this name.",
                ));
            }
            None => {}
        },
        Err(error) if *error.code() != S3ErrorCode::NoSuchBucket => return Err(error),
        Err(_) => {}
    }
    if !check_bucket_name(&input.bucket)
        || input.bucket.contains("-.")
        || input.bucket.contains(".-")
    {
        let message = wrong_name(&input.bucket);
        return Err(S3Error::with_message(
            S3ErrorCode::InvalidBucketName,
            message,
        ));
    }
    if served.buckets.parent().is_none() {
        return Err(not_implemented(
            "new buckets without its option --buckets-in; `millpond mounts add` makes one",
        ));
    }
    put_marker(
        served,
        &scope.own_bucket(&input.bucket)?,
        ObjectHeaders::default(),
    )
    .await?;
    Ok(output)
}

/// Deletes an empty bucket, with its unfinished uploads.
pub(super) async fn delete(
    served: &ServedFiles,
    request: S3Request<dto::DeleteBucketInput>,
) -> S3Result<()> {
    let (fs, dir) = (
        &served.fs,
        served.scope(&request).own_bucket(&request.input.bucket)?,
    );
    let not_empty = |message| Err(S3Error::with_message(S3ErrorCode::BucketNotEmpty, message));
    // A request that is going to be refused must not hold up the writes to the bucket.
    let lock = served.bucket_locks.get(&dir);
    let alone = match has_objects(served, &dir).await? {
        true => None,
        false => Some(lock.write().await),
    };
    if alone.is_none() || has_objects(served, &dir).await? {
        return not_empty("The bucket has objects. Delete them first.");
    }
    if !is_created_by_clients(served, &dir) {
        return Err(not_implemented(
            "deleting buckets that are mounts, or are named by --bucket",
        ));
    }
    // In an object store, `rmdir` would also remove the keys that no listing shows.
    let removed = match has_directories(fs, &dir).await {
        true => fs.rmdir(&dir).await,
        false => remove_marker(fs, &dir).await,
    };
    if let Err(error) = removed
        && error.refusal() != Some(Refusal::NotEmpty)
        && !is_missing(&error)
    {
        return Err(s3_error(error));
    }
    if attr_of(fs, &dir).await?.is_some() {
        return not_empty(
            "The bucket's directory has links or names that are no keys. Remove them in the store.",
        );
    }
    for upload in fs.changing().uploads(&dir).await.map_err(s3_error)? {
        upload.abort().await.map_err(s3_error)?;
    }
    Ok(())
}

/// Reports whether the bucket at `dir` has objects. If it has only empty directories without markers, as a crash leaves them,
/// it removes those.
async fn has_objects(served: &ServedFiles, dir: &str) -> S3Result<bool> {
    let keys = async |limit| {
        let page = served
            .listings
            .page(ListQuery::of_directory(dir.to_owned(), true), limit);
        page.await.map(|page| page.items).map_err(s3_error)
    };
    if is_created_by_clients(served, dir) && has_directories(&served.fs, dir).await {
        let listed = keys(MAX_LEFT_DIRECTORIES).await?;
        let dirs: Option<Vec<_>> = listed
            .iter()
            .map(|key| key.text().strip_suffix('/'))
            .collect();
        for below in dirs.unwrap_or_default() {
            tidy(served, &join(dir, below)).await?;
        }
    }
    Ok(!keys(1).await?.is_empty())
}

fn is_created_by_clients(served: &ServedFiles, dir: &str) -> bool {
    served.buckets.child_with(dir) == Some(dir) && !served.buckets.is_named(dir)
}
