//! The operations of S3 that a gateway supports. All others are refused by the S3 library with `NotImplemented`.

use std::sync::Arc;

use async_trait::async_trait;
use hyper::{HeaderMap, StatusCode};
use millpond_ufs::object_call::{ObjectCall, ObjectTags, STANDARD_HEADERS, Versioning};
use s3s::dto::{self, BucketVersioningStatus};
use s3s::{S3, S3Error, S3ErrorCode, S3Request, S3Response, S3Result};

use crate::access::rights::PathUse;
use crate::error::{invalid, no_such_key, not_implemented, read_error, s3_error};
use crate::objects::body::ObjectBody;
use crate::objects::changes::object_call;
use crate::objects::conditions::ReadConditions;
use crate::objects::headers::{checked_tags, http_date};
use crate::objects::read::ObjectRead;
use crate::s3::delete_requests;
use crate::s3::list_requests;
use crate::s3::part_listings;
use crate::s3::part_requests;
use crate::s3::part_requests::upload_of;
use crate::s3::unsupported::refuse;
use crate::s3::versions;
use crate::s3::write_requests;
use crate::served::ServedFiles;
use crate::server::web::WebOptions;

/// The region of all buckets. S3 calls it by no name in `GetBucketLocation`.
const REGION: &str = "us-east-1";

type Answer<T> = S3Result<S3Response<T>>;

/// Answers the requests of S3 with the files of a namespace.
#[derive(Debug)]
pub(crate) struct Gateway {
    pub(crate) served: Arc<ServedFiles>,
    pub(crate) web: WebOptions,
}

/// Answers a GET or HEAD, whose inputs have the same fields. Returns the headers and the body.
macro_rules! read {
    ($gateway:ident, $request:ident, $wants_body:expr) => {{
        let (scope, input) = ($gateway.served.scope(&$request), $request.input);
        let mut read = scope.read(&input.bucket, &input.key, input.version_id.as_deref())?;
        refuse(&[(
            input.sse_customer_key.is_some(),
            "keys for encrypted objects",
        )])?;
        (read.range, read.wants_body) = (input.range, $wants_body);
        read.conditions = ReadConditions {
            if_match: input.if_match,
            if_none_match: input.if_none_match,
            if_modified_since: input.if_modified_since,
            if_unmodified_since: input.if_unmodified_since,
        };
        let overrides = [
            input.response_cache_control,
            input.response_content_disposition,
            input.response_content_encoding,
            input.response_content_language,
            input.response_content_type,
            input.response_expires.as_ref().and_then(http_date),
        ];
        if overrides.iter().any(Option::is_some) {
            // A link could otherwise make a browser run any public file as a web page.
            scope.require_key()?;
        }
        $gateway.read(read, input.part_number, overrides).await?
    }};
}

impl Gateway {
    /// Runs `read`, or reads its `part`. `overrides` has the values of [`STANDARD_HEADERS`] that the request wants.
    async fn read(
        &self,
        mut read: ObjectRead,
        part: Option<i32>,
        overrides: [Option<String>; 6],
    ) -> S3Result<(HeaderMap, Option<ObjectBody>)> {
        if part.is_some_and(|number| number != 1 || read.range.is_some()) {
            let message = "Every object has one part here, which cannot be combined with a range.";
            let mut error =
                S3Error::with_message(S3ErrorCode::Custom("InvalidPartNumber".into()), message);
            error.set_status_code(StatusCode::RANGE_NOT_SATISFIABLE);
            return Err(error);
        }
        let found = read.run(&self.served.fs).await?;
        if part.is_some() && found.facts.size > 0 {
            read.range = Some(dto::Range::Int {
                first: 0,
                last: None,
            });
        }
        let (_, mut headers) = read.response_head(&found);
        for (name, value) in STANDARD_HEADERS.into_iter().zip(overrides) {
            if let Some(value) = value {
                headers.insert(
                    name,
                    value
                        .try_into()
                        .map_err(|_| invalid("A header of the response cannot have this value."))?,
                );
            }
        }
        Ok((headers, found.body))
    }

    /// Returns the store's id of the version whose tags a request names; `None` for the latest.
    async fn tagged_version(&self, path: &str, id: Option<&str>) -> S3Result<Option<String>> {
        let id = versions::stored_id(&self.served.fs, path, id).await?;
        // For the tags of a missing object, SeaweedFS gives an answer that is repeated until the time is up.
        if id.is_none()
            && !self
                .served
                .fs
                .stat(path)
                .await
                .map_err(read_error)?
                .is_file()
        {
            return Err(no_such_key());
        }
        Ok(id)
    }

    /// Replaces the tags of the version `id` of the file at `path`, or of its latest.
    async fn set_tags(&self, path: &str, id: Option<&str>, tags: ObjectTags) -> S3Result<()> {
        let call = ObjectCall::SetTags(self.tagged_version(path, id).await?, tags);
        object_call(&self.served.fs, path, call)
            .await
            .map_err(read_error)
    }
}

#[async_trait]
impl S3 for Gateway {
    async fn list_buckets(
        &self,
        request: S3Request<dto::ListBucketsInput>,
    ) -> Answer<dto::ListBucketsOutput> {
        let (scope, input) = (self.served.scope(&request), request.input);
        scope.require_key()?;
        let prefix = input.prefix.as_deref().unwrap_or_default();
        let after = input.continuation_token.as_deref().unwrap_or_default();
        let mut names = self.served.buckets.names(&self.served.fs.view().mounts);
        names.retain(|name| {
            name.starts_with(prefix) && name.as_str() > after && scope.bucket(name).is_ok()
        });
        let most = input.max_buckets.map(|most| most.max(1) as usize);
        let mut next = None;
        if let Some(most) = most.filter(|most| names.len() > *most) {
            names.truncate(most);
            next = names.last().cloned();
        }
        let bucket = |name| dto::Bucket {
            name: Some(name),
            bucket_region: Some(REGION.to_owned()),
            // The mount table has no times, and programs expect one.
            creation_date: Some(dto::Timestamp::default()),
        };
        Ok(S3Response::new(dto::ListBucketsOutput {
            buckets: Some(names.into_iter().map(bucket).collect()),
            continuation_token: next,
            prefix: input.prefix,
            owner: Some(list_requests::owner()),
        }))
    }

    // rclone and others try to create the bucket before they write to it.
    async fn create_bucket(
        &self,
        request: S3Request<dto::CreateBucketInput>,
    ) -> Answer<dto::CreateBucketOutput> {
        Err(
            match self.served.scope(&request).bucket(&request.input.bucket) {
                Ok(_) => S3ErrorCode::BucketAlreadyOwnedByYou.into(),
                Err(error) if *error.code() == S3ErrorCode::NoSuchBucket => {
                    not_implemented("new buckets; `millpond mounts add` makes one")
                }
                Err(error) => error,
            },
        )
    }

    async fn head_bucket(
        &self,
        request: S3Request<dto::HeadBucketInput>,
    ) -> Answer<dto::HeadBucketOutput> {
        self.served.scope(&request).bucket(&request.input.bucket)?;
        Ok(S3Response::new(dto::HeadBucketOutput {
            bucket_region: Some(REGION.to_owned()),
            ..Default::default()
        }))
    }

    async fn get_bucket_location(
        &self,
        request: S3Request<dto::GetBucketLocationInput>,
    ) -> Answer<dto::GetBucketLocationOutput> {
        self.served.scope(&request).bucket(&request.input.bucket)?;
        Ok(S3Response::new(Default::default()))
    }

    async fn get_bucket_cors(
        &self,
        request: S3Request<dto::GetBucketCorsInput>,
    ) -> Answer<dto::GetBucketCorsOutput> {
        self.served.scope(&request).bucket(&request.input.bucket)?;
        let rule = self
            .web
            .cors_rule()
            .ok_or(S3ErrorCode::NoSuchCORSConfiguration)?;
        Ok(S3Response::new(dto::GetBucketCorsOutput {
            cors_rules: Some(vec![rule]),
        }))
    }

    async fn get_bucket_versioning(
        &self,
        request: S3Request<dto::GetBucketVersioningInput>,
    ) -> Answer<dto::GetBucketVersioningOutput> {
        let (scope, input) = (self.served.scope(&request).by_key_alone(), request.input);
        let status = match versions::state(&self.served.fs, &scope.bucket(&input.bucket)?).await? {
            Versioning::Off => None,
            Versioning::Enabled => Some(BucketVersioningStatus::ENABLED),
            Versioning::Suspended => Some(BucketVersioningStatus::SUSPENDED),
        };
        Ok(S3Response::new(dto::GetBucketVersioningOutput {
            status: status.map(BucketVersioningStatus::from_static),
            mfa_delete: None,
        }))
    }

    async fn head_object(
        &self,
        request: S3Request<dto::HeadObjectInput>,
    ) -> Answer<dto::HeadObjectOutput> {
        let (headers, _) = read!(self, request, false);
        Ok(S3Response::with_headers(Default::default(), headers))
    }

    async fn get_object(
        &self,
        request: S3Request<dto::GetObjectInput>,
    ) -> Answer<dto::GetObjectOutput> {
        let (headers, body) = read!(self, request, true);
        let output = dto::GetObjectOutput {
            body: body.map(Into::into),
            ..Default::default()
        };
        Ok(S3Response::with_headers(output, headers))
    }

    async fn get_object_tagging(
        &self,
        request: S3Request<dto::GetObjectTaggingInput>,
    ) -> Answer<dto::GetObjectTaggingOutput> {
        let (scope, input) = (self.served.scope(&request).by_key_alone(), request.input);
        let (fs, path) = (
            &self.served.fs,
            scope.file(&input.bucket, &input.key, PathUse::Read)?,
        );
        let call = ObjectCall::Tags(
            self.tagged_version(&path, input.version_id.as_deref())
                .await?,
        );
        let tags: ObjectTags = object_call(fs, &path, call).await.map_err(read_error)?;
        let tag = |(key, value)| dto::Tag {
            key: Some(key),
            value: Some(value),
        };
        Ok(S3Response::new(dto::GetObjectTaggingOutput {
            tag_set: tags.into_iter().map(tag).collect(),
            version_id: input.version_id,
        }))
    }

    async fn put_object_tagging(
        &self,
        request: S3Request<dto::PutObjectTaggingInput>,
    ) -> Answer<dto::PutObjectTaggingOutput> {
        let (scope, input) = (self.served.scope(&request), request.input);
        let path = scope.file(&input.bucket, &input.key, PathUse::Change)?;
        let pair = |tag: dto::Tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default());
        let tags = checked_tags(input.tagging.tag_set.into_iter().map(pair))?;
        self.set_tags(&path, input.version_id.as_deref(), tags)
            .await?;
        Ok(S3Response::new(Default::default()))
    }

    async fn delete_object_tagging(
        &self,
        request: S3Request<dto::DeleteObjectTaggingInput>,
    ) -> Answer<dto::DeleteObjectTaggingOutput> {
        let (scope, input) = (self.served.scope(&request), request.input);
        let path = scope.file(&input.bucket, &input.key, PathUse::Change)?;
        self.set_tags(&path, input.version_id.as_deref(), ObjectTags::new())
            .await?;
        Ok(S3Response::new(Default::default()))
    }

    async fn list_objects(
        &self,
        request: S3Request<dto::ListObjectsInput>,
    ) -> Answer<dto::ListObjectsOutput> {
        let (scope, input) = (self.served.scope(&request), request.input);
        let directory = scope.listed(&input.bucket, input.prefix.as_deref())?;
        let listed = list_requests::version_1(&self.served.listings, directory, input);
        listed.await.map(S3Response::new)
    }

    async fn list_objects_v2(
        &self,
        request: S3Request<dto::ListObjectsV2Input>,
    ) -> Answer<dto::ListObjectsV2Output> {
        let (scope, input) = (self.served.scope(&request), request.input);
        let directory = scope.listed(&input.bucket, input.prefix.as_deref())?;
        let listed = list_requests::version_2(&self.served.listings, directory, input);
        listed.await.map(S3Response::new)
    }

    async fn list_object_versions(
        &self,
        request: S3Request<dto::ListObjectVersionsInput>,
    ) -> Answer<dto::ListObjectVersionsOutput> {
        let (scope, input) = (self.served.scope(&request).by_key_alone(), request.input);
        let directory = scope.listed(&input.bucket, input.prefix.as_deref())?;
        let listed = versions::list(&self.served.fs, &self.served.listings, directory, input);
        listed.await.map(S3Response::new)
    }

    async fn put_object(
        &self,
        request: S3Request<dto::PutObjectInput>,
    ) -> Answer<dto::PutObjectOutput> {
        write_requests::put_object(&self.served, request)
            .await
            .map(S3Response::new)
    }

    async fn copy_object(
        &self,
        request: S3Request<dto::CopyObjectInput>,
    ) -> Answer<dto::CopyObjectOutput> {
        write_requests::copy_object(&self.served, request)
            .await
            .map(S3Response::new)
    }

    async fn delete_object(
        &self,
        request: S3Request<dto::DeleteObjectInput>,
    ) -> Answer<dto::DeleteObjectOutput> {
        delete_requests::delete_object(&self.served, request)
            .await
            .map(S3Response::new)
    }

    async fn delete_objects(
        &self,
        request: S3Request<dto::DeleteObjectsInput>,
    ) -> Answer<dto::DeleteObjectsOutput> {
        delete_requests::delete_objects(&self.served, request)
            .await
            .map(S3Response::new)
    }

    async fn create_multipart_upload(
        &self,
        request: S3Request<dto::CreateMultipartUploadInput>,
    ) -> Answer<dto::CreateMultipartUploadOutput> {
        part_requests::begin(&self.served, request)
            .await
            .map(S3Response::new)
    }

    async fn upload_part(
        &self,
        request: S3Request<dto::UploadPartInput>,
    ) -> Answer<dto::UploadPartOutput> {
        part_requests::upload_part(&self.served, request)
            .await
            .map(S3Response::new)
    }

    async fn upload_part_copy(
        &self,
        request: S3Request<dto::UploadPartCopyInput>,
    ) -> Answer<dto::UploadPartCopyOutput> {
        part_requests::copy_part(&self.served, request)
            .await
            .map(S3Response::new)
    }

    async fn complete_multipart_upload(
        &self,
        request: S3Request<dto::CompleteMultipartUploadInput>,
    ) -> Answer<dto::CompleteMultipartUploadOutput> {
        part_requests::complete(&self.served, request)
            .await
            .map(S3Response::new)
    }

    async fn list_parts(
        &self,
        request: S3Request<dto::ListPartsInput>,
    ) -> Answer<dto::ListPartsOutput> {
        part_listings::list_parts(&self.served, request)
            .await
            .map(S3Response::new)
    }

    async fn list_multipart_uploads(
        &self,
        request: S3Request<dto::ListMultipartUploadsInput>,
    ) -> Answer<dto::ListMultipartUploadsOutput> {
        part_listings::list_uploads(&self.served, request)
            .await
            .map(S3Response::new)
    }

    async fn abort_multipart_upload(
        &self,
        request: S3Request<dto::AbortMultipartUploadInput>,
    ) -> Answer<dto::AbortMultipartUploadOutput> {
        let upload = upload_of!(&self.served, request);
        self.served
            .finish(async move { upload.abort().await.map_err(s3_error) })
            .await?;
        Ok(S3Response::new(Default::default()))
    }
}
