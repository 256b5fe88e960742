//! The gRPC object API of `proto/objects.proto`, with health and reflection.

use std::sync::Arc;
use std::time::SystemTime;

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use millpond_client::{Attr, ClientError};
use millpond_proto::error::error_chain;
use millpond_proto::path::join;
use millpond_proto::wire::pb::objects::objects_server::{Objects, ObjectsServer};
use millpond_proto::wire::pb::objects::{self as pb, Entry};
use millpond_proto::wire::status::grpc_status;
use millpond_proto::{ErrorKind, Refusal};
use millpond_ufs::digest::DIGEST;
use millpond_ufs::object_call::ObjectHeaders;
use s3s::dto::{ETag, ETagCondition, Range};
use s3s::{S3Error, S3ErrorCode};
use tonic::service::Routes;
use tonic::{Code, Request, Response, Status, Streaming};

use crate::access::rights::PathUse;
use crate::listing::{ListQuery, ListedItem};
use crate::objects::changes::{NewObject, provide_bucket};
use crate::objects::checksums::BodyChecksums;
use crate::objects::conditions::WriteCondition;
use crate::objects::copy::{CopyChanges, ObjectCopy};
use crate::objects::facts::{ObjectFacts, content_type};
use crate::objects::headers;
use crate::objects::key_path::KeyPath;
use crate::objects::read::{FoundObject, ObjectRead};
use crate::objects::source::ObjectSource;
use crate::served::{RequestScope, ServedFiles};

/// Entries in one message of a listing. With the longest paths, they stay below gRPC's limit of 4 MiB.
const PAGE: usize = 500;

/// Most bytes of data in one message of `Get`. Each is copied, and waits in the connection.
const MESSAGE_LEN: usize = 128 << 10;

/// Bytes that the buffers of a call with data take.
const CALL_MEMORY: usize = 4 * MESSAGE_LEN;

type Reply<T> = Result<Response<T>, Status>;

/// Returns all gRPC services of a gateway.
pub(crate) async fn routes(served: Arc<ServedFiles>) -> Routes {
    let (reporter, health) = tonic_health::server::health_reporter();
    reporter.set_serving::<ObjectsServer<ObjectService>>().await;
    let reflection = || {
        tonic_reflection::server::Builder::configure()
            .register_encoded_file_descriptor_set(pb::DESCRIPTORS)
            .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
    };
    Routes::new(ObjectsServer::new(ObjectService(served)))
        .add_service(health)
        .add_service(
            reflection()
                .build_v1()
                .expect("the descriptors are generated"),
        )
        // Python's library knows only this version.
        .add_service(
            reflection()
                .build_v1alpha()
                .expect("the descriptors are generated"),
        )
        .prepare()
}

struct ObjectService(Arc<ServedFiles>);

/// Returns the path `text`, if `scope` may make this use of it.
fn permitted(scope: &RequestScope<'_>, text: &str, wanted: PathUse) -> Result<String, Status> {
    scope
        .path(text, wanted)
        .map_err(|error| match status(error) {
            denied if denied.code() == Code::PermissionDenied && scope.require_key().is_err() => {
                Status::unauthenticated(denied.message())
            }
            other => other,
        })
}

impl ObjectService {
    /// Returns the rights of the sender of `request`, and its message.
    async fn scope<T>(&self, request: Request<T>) -> Result<(RequestScope<'_>, T), Status> {
        let (metadata, extensions, message) = request.into_parts();
        let scope = self.0.scope_by_token(metadata.as_ref(), &extensions).await;
        Ok((scope.map_err(status)?, message))
    }

    async fn attr(&self, path: &str) -> Result<Attr, Status> {
        self.0.fs.stat(path).await.map_err(client_status)
    }
}

#[tonic::async_trait]
impl Objects for ObjectService {
    async fn stat(&self, request: Request<pb::StatRequest>) -> Reply<Entry> {
        let (scope, request) = self.scope(request).await?;
        let path = permitted(&scope, &request.path, PathUse::Read)?;
        if self.attr(&path).await?.is_dir() {
            return Ok(Response::new(entry(path, None)));
        }
        let found = ObjectRead::of(KeyPath::File(path.clone()))
            .run(&self.0)
            .await;
        Ok(Response::new(full_entry(path, &found.map_err(status)?)))
    }

    type GetStream = BoxStream<'static, Result<pb::GetResponse, Status>>;

    async fn get(&self, request: Request<pb::GetRequest>) -> Reply<Self::GetStream> {
        let (scope, get) = self.scope(request).await?;
        let path = permitted(&scope, &get.path, PathUse::Read)?;
        let mut read = ObjectRead::of(KeyPath::File(path.clone()));
        if !get.if_match.is_empty() {
            read.conditions.if_match = Some(ETagCondition::ETag(ETag::Strong(get.if_match)));
        }
        // HTTP has no empty ranges.
        if get.length != Some(0) && get.offset != self.attr(&path).await?.size {
            let last = get
                .length
                .map(|length| get.offset.saturating_add(length - 1));
            (read.range, read.wants_body) = (
                Some(Range::Int {
                    first: get.offset,
                    last,
                }),
                true,
            );
        }
        let memory = self
            .0
            .memory
            .bodies
            .take(CALL_MEMORY)
            .await
            .map_err(status)?;
        let found = read.run(&self.0).await.map_err(status)?;
        let first = pb::GetResponse {
            entry: Some(full_entry(path, &found)),
            ..Default::default()
        };
        let data = stream::iter(found.body)
            .flatten()
            .map_ok(move |data| {
                let _held_until_the_end = &memory;
                let message = |chunk| {
                    Ok::<_, ClientError>(pb::GetResponse {
                        entry: None,
                        data: data.slice_ref(chunk),
                    })
                };
                stream::iter(data.chunks(MESSAGE_LEN).map(message).collect::<Vec<_>>())
            })
            .try_flatten();
        Ok(Response::new(
            stream::iter([Ok(first)])
                .chain(data.map_err(client_status))
                .boxed(),
        ))
    }

    async fn put(&self, request: Request<Streaming<pb::PutRequest>>) -> Reply<Entry> {
        let (scope, mut messages) = self.scope(request).await?;
        let pb::PutRequest { target, data } = messages.message().await?.unwrap_or_default();
        let target =
            target.ok_or_else(|| Status::invalid_argument("the first message needs a target"))?;
        let path = permitted(&scope, &target.path, PathUse::Change)?;
        let _memory = self
            .0
            .memory
            .bodies
            .take(CALL_MEMORY)
            .await
            .map_err(status)?;
        self.0
            .fs
            .changing()
            .check_writable(&path)
            .await
            .map_err(client_status)?;
        let condition = match (target.if_absent, target.if_match.is_empty()) {
            (false, true) => WriteCondition::None,
            (true, true) => WriteCondition::Absent,
            (false, false) => WriteCondition::Matches(target.if_match),
            (true, false) => {
                return Err(Status::invalid_argument(
                    "if_absent and if_match exclude each other",
                ));
            }
        };
        let mut given = ObjectHeaders {
            user: target.metadata,
            ..ObjectHeaders::default()
        };
        if !target.content_type.is_empty() {
            given
                .standard
                .insert("content-type".to_owned(), target.content_type);
        }
        let given = headers::checked(given).map_err(status)?;
        let body = stream::iter([Ok(data)])
            .chain(messages.map_ok(|message| message.data).err_into())
            .boxed();
        let received =
            self.0
                .space
                .receive(body, target.size, BodyChecksums::default(), None, || None);
        let (object, checksums) = received.await.map_err(status)?;
        let object = NewObject {
            source: ObjectSource::Received(object),
            headers: given,
            digest: checksums.digest(target.size),
            condition,
        };
        let served = Arc::clone(&self.0);
        let stored = self.0.finish(async move {
            provide_bucket(&served, &path).await?;
            let stored = object.store(&served, &KeyPath::File(path.clone())).await?;
            Ok(entry(path, Some(&stored.facts)))
        });
        stored.await.map(Response::new).map_err(status)
    }

    type ListStream = BoxStream<'static, Result<pb::ListResponse, Status>>;

    async fn list(&self, request: Request<pb::ListRequest>) -> Reply<Self::ListStream> {
        let (scope, request) = self.scope(request).await?;
        let path = permitted(&scope, &request.path, PathUse::List)?;
        if !self.attr(&path).await?.is_dir() {
            return Err(client_status(ClientError::NotADirectory { path }));
        }
        let first = Some((
            self.0.listings.clone(),
            ListQuery::of_directory(path, request.recursive),
        ));
        let pages = stream::try_unfold(first, |next| async move {
            let Some((listings, query)) = next else {
                return Ok(None);
            };
            let page = listings
                .page(query.clone(), PAGE)
                .await
                .map_err(client_status)?;
            let entries = page.entries().map(ListedItem::as_entry);
            let entries = entries
                .map(|(name, facts)| entry(join(&query.directory, name), facts))
                .collect();
            let after = page.next_after().map(str::to_owned);
            Ok(Some((
                pb::ListResponse { entries },
                after.map(|after| (listings, ListQuery { after, ..query })),
            )))
        });
        Ok(Response::new(pages.boxed()))
    }

    async fn copy(&self, request: Request<pb::CopyRequest>) -> Reply<Entry> {
        let (scope, request) = self.scope(request).await?;
        let from = permitted(&scope, &request.source, PathUse::Read)?;
        let to = permitted(&scope, &request.target, PathUse::Change)?;
        if from == to {
            return Err(Status::invalid_argument(
                "source and target are the same file",
            ));
        }
        let source = ObjectRead::of(KeyPath::File(from));
        let copy = ObjectCopy {
            source,
            changes: CopyChanges::default(),
            condition: WriteCondition::None,
        };
        let served = Arc::clone(&self.0);
        let copied = self.0.finish(async move {
            provide_bucket(&served, &to).await?;
            let stored = Box::pin(copy.run(&served, &KeyPath::File(to.clone()))).await?;
            Ok(entry(to, Some(&stored.facts)))
        });
        copied.await.map(Response::new).map_err(status)
    }

    async fn delete(&self, request: Request<pb::DeleteRequest>) -> Reply<pb::DeleteResponse> {
        let (scope, request) = self.scope(request).await?;
        let path = permitted(&scope, &request.path, PathUse::Change)?;
        let fs = self.0.fs.clone();
        let removal = self.0.finish(async move {
            Ok(match fs.stat(&path).await {
                Ok(attr) if attr.is_dir() => fs.rmdir(&path).await,
                Ok(_) | Err(_) => fs.changing().remove_object(&path).await,
            })
        });
        match removal.await.map_err(status)? {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(client_status(error)),
            Ok(()) | Err(_) => Ok(Response::new(pb::DeleteResponse {})),
        }
    }
}

/// Returns the entry of the file with `facts` at `path`, or of a directory.
fn entry(path: String, facts: Option<&ObjectFacts>) -> Entry {
    let since = facts.and_then(|facts| facts.modified?.duration_since(SystemTime::UNIX_EPOCH).ok());
    Entry {
        path,
        is_directory: facts.is_none(),
        size: facts.map_or(0, |facts| facts.size),
        etag: facts.map(ObjectFacts::etag_text).unwrap_or_default(),
        modified_ms: since.map(|since| since.as_millis() as u64),
        ..Entry::default()
    }
}

/// Returns the entry of a file with its content type and user metadata.
fn full_entry(path: String, found: &FoundObject) -> Entry {
    let mut headers = found
        .info
        .as_ref()
        .map(|info| info.headers.clone())
        .unwrap_or_default();
    headers.user.remove(DIGEST);
    Entry {
        content_type: headers
            .standard
            .remove("content-type")
            .unwrap_or_else(|| content_type(&path).to_owned()),
        metadata: headers.user,
        ..entry(path, Some(&found.facts))
    }
}

/// Converts an error of the client library.
fn client_status(error: ClientError) -> Status {
    match error.refusal() {
        Some(Refusal::NotEmpty) => Status::failed_precondition(error_chain(&error)),
        _ => grpc_status(error.kind(), error_chain(&error)),
    }
}

/// Converts an error of the code that is shared with S3.
fn status(error: S3Error) -> Status {
    let code = match (
        error.code(),
        error.status_code().map(|status| status.as_u16()),
    ) {
        (S3ErrorCode::InvalidAccessKeyId, _) => Code::Unauthenticated,
        (S3ErrorCode::SlowDown | S3ErrorCode::EntityTooLarge, _) => Code::ResourceExhausted,
        (S3ErrorCode::RequestTimeout, _) => Code::DeadlineExceeded,
        (_, Some(400)) => Code::InvalidArgument,
        (_, Some(403)) => Code::PermissionDenied,
        (_, Some(404)) => Code::NotFound,
        (_, Some(409)) => Code::Aborted,
        (_, Some(412)) => Code::FailedPrecondition,
        (_, Some(416)) => Code::OutOfRange,
        (_, Some(501)) => Code::Unimplemented,
        (_, Some(503)) => Code::Unavailable,
        _ => Code::Internal,
    };
    let message = error
        .message()
        .map(str::to_owned)
        .or_else(|| Some(error.source()?.to_string()));
    Status::new(
        code,
        message.unwrap_or_else(|| error.code().as_str().to_owned()),
    )
}
