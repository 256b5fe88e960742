//! The operations of S3 that a gateway supports. All others are refused by the S3 library with `NotImplemented`.

use std::sync::Arc;

use async_trait::async_trait;
use futures::future::BoxFuture;
use millpond_ufs::object_call::{ObjectCall, ObjectTags, Versioning};
use s3s::dto::{self, BucketVersioningStatus};
use s3s::{S3, S3ErrorCode, S3Request, S3Response, S3Result};

use super::acl::{self, check_acl};
use super::bucket_requests::{self, REGION};
use super::part_requests::{self, upload_of};
use super::{
    completion, delete_requests, list_requests, part_listings, read_requests, versions,
    write_requests,
};
use crate::access::rights::PathUse;
use crate::error::{read_error, s3_error};
use crate::objects::changes::object_call;
use crate::objects::headers::checked_tags;
use crate::objects::lookup;
use crate::s3::corrections::xml_text;
use crate::served::ServedFiles;
use crate::server::web::WebOptions;

type Answer<T> = S3Result<S3Response<T>>;

/// Answers the requests of S3 with the files of a namespace.
#[derive(Debug)]
pub(crate) struct Gateway {
    pub(crate) served: Arc<ServedFiles>,
    pub(crate) web: WebOptions,
}

impl Gateway {
    /// Returns the store's id of the version whose tags a request names; `None` for the latest.
    async fn tagged_version(&self, path: &str, id: Option<&str>) -> S3Result<Option<String>> {
        let id = versions::stored_id(&self.served.fs, path, id).await?;
        // For the tags of a missing object, SeaweedFS gives an answer that is repeated until the time is up.
        if id.is_none() {
            lookup::describe_file(&self.served.fs, path)
                .await
                .map_err(read_error)?;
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

/// Declares the operations that one function answers, in the form that `async_trait` gives them.
macro_rules! answered_by {
    ($($operation:ident($input:ident) -> $output:ident = $function:path;)*) => {$(
        fn $operation<'a, 'f>(
            &'a self,
            request: S3Request<dto::$input>,
        ) -> BoxFuture<'f, Answer<dto::$output>>
        where
            'a: 'f,
            Self: 'f,
        {
            Box::pin(async move { $function(&self.served, request).await.map(S3Response::new) })
        }
    )*};
}

#[async_trait]
impl S3 for Gateway {
    answered_by! {
        list_buckets(ListBucketsInput) -> ListBucketsOutput = bucket_requests::list;
        create_bucket(CreateBucketInput) -> CreateBucketOutput = bucket_requests::create;
        get_object_attributes(GetObjectAttributesInput) -> GetObjectAttributesOutput
            = read_requests::attributes;
        put_object(PutObjectInput) -> PutObjectOutput = write_requests::put_object;
        copy_object(CopyObjectInput) -> CopyObjectOutput = write_requests::copy_object;
        delete_object(DeleteObjectInput) -> DeleteObjectOutput = delete_requests::delete_object;
        delete_objects(DeleteObjectsInput) -> DeleteObjectsOutput = delete_requests::delete_objects;
        create_multipart_upload(CreateMultipartUploadInput) -> CreateMultipartUploadOutput
            = part_requests::begin;
        upload_part(UploadPartInput) -> UploadPartOutput = part_requests::upload_part;
        upload_part_copy(UploadPartCopyInput) -> UploadPartCopyOutput = part_requests::copy_part;
        complete_multipart_upload(CompleteMultipartUploadInput) -> CompleteMultipartUploadOutput
            = completion::complete;
        list_parts(ListPartsInput) -> ListPartsOutput = part_listings::list_parts;
        list_multipart_uploads(ListMultipartUploadsInput) -> ListMultipartUploadsOutput
            = part_listings::list_uploads;
    }

    async fn delete_bucket(
        &self,
        request: S3Request<dto::DeleteBucketInput>,
    ) -> Answer<dto::DeleteBucketOutput> {
        bucket_requests::delete(&self.served, request).await?;
        Ok(S3Response::new(Default::default()))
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

    async fn get_bucket_policy(
        &self,
        request: S3Request<dto::GetBucketPolicyInput>,
    ) -> Answer<dto::GetBucketPolicyOutput> {
        self.served
            .scope(&request)
            .by_key_alone()
            .bucket(&request.input.bucket)?;
        Err(S3ErrorCode::NoSuchBucketPolicy.into())
    }

    async fn get_bucket_tagging(
        &self,
        request: S3Request<dto::GetBucketTaggingInput>,
    ) -> Answer<dto::GetBucketTaggingOutput> {
        self.served
            .scope(&request)
            .by_key_alone()
            .bucket(&request.input.bucket)?;
        Err(S3ErrorCode::NoSuchTagSet.into())
    }

    async fn get_bucket_acl(
        &self,
        request: S3Request<dto::GetBucketAclInput>,
    ) -> Answer<dto::GetBucketAclOutput> {
        self.served
            .scope(&request)
            .by_key_alone()
            .bucket(&request.input.bucket)?;
        Ok(S3Response::new(dto::GetBucketAclOutput {
            owner: Some(acl::owner()),
            grants: Some(acl::grants()),
        }))
    }

    async fn put_bucket_acl(
        &self,
        request: S3Request<dto::PutBucketAclInput>,
    ) -> Answer<dto::PutBucketAclOutput> {
        self.served
            .scope(&request)
            .own_bucket(&request.input.bucket)?;
        check_acl!(request.input, grant_write)?;
        acl::check_policy(request.input.access_control_policy)?;
        Ok(S3Response::new(Default::default()))
    }

    async fn get_object_acl(
        &self,
        request: S3Request<dto::GetObjectAclInput>,
    ) -> Answer<dto::GetObjectAclOutput> {
        let (scope, input) = (self.served.scope(&request).by_key_alone(), request.input);
        let read = scope.read(&input.bucket, &input.key, input.version_id.as_deref())?;
        read.run(&self.served).await?;
        Ok(S3Response::new(dto::GetObjectAclOutput {
            owner: Some(acl::owner()),
            grants: Some(acl::grants()),
            request_charged: None,
        }))
    }

    async fn put_object_acl(
        &self,
        request: S3Request<dto::PutObjectAclInput>,
    ) -> Answer<dto::PutObjectAclOutput> {
        let (scope, input) = (self.served.scope(&request), request.input);
        scope.object(&input.bucket, &input.key, PathUse::Change)?;
        let read = scope.read(&input.bucket, &input.key, input.version_id.as_deref())?;
        read.run(&self.served).await?;
        check_acl!(input, grant_write)?;
        acl::check_policy(input.access_control_policy)?;
        Ok(S3Response::new(Default::default()))
    }

    async fn head_object(
        &self,
        request: S3Request<dto::HeadObjectInput>,
    ) -> Answer<dto::HeadObjectOutput> {
        read_requests::head(&self.served, request).await
    }

    async fn get_object(
        &self,
        request: S3Request<dto::GetObjectInput>,
    ) -> Answer<dto::GetObjectOutput> {
        read_requests::get(&self.served, request).await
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
            key: Some(xml_text(key)),
            value: Some(xml_text(value)),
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
