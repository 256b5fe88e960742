//! The backend of real object stores, over the clients of `object_store`.

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_trait::async_trait;
use futures::FutureExt;
use millpond_proto::FileVersion;
use object_store::GetOptions;
use object_store::list::{PaginatedListOptions, PaginatedListResult};

use crate::error::{UfsError, UfsOp};
use crate::object::backend::{
    BackendTraits, Backslash, DescribedObject, HeadResult, ObjectBackend, ObjectMeta, ObjectWriter,
    RawPage,
};
use crate::object::bucket_reader::{
    BucketClient, BucketReader, ReadResponse, is_directory, is_stub, modified_version, to_meta,
};
use crate::object::call_log::{CallLog, Listing};
use crate::object::client::{SignedClient, StoreAnswer};
use crate::object::failure::{S3_KEYS, is_missing_object};
use crate::object::listing_xml::{next_token, no_token};
use crate::object::retry::RetryBackoff;
use crate::ufs::ByteStream;

/// A bucket or container. Debug output leaves out the client, which holds credentials.
pub(crate) struct StoreBackend {
    bucket: Arc<BucketReader>,
    service: StoreService,
    /// A response came from SeaweedFS, which treats a backslash in a key as a slash, and keeps empty prefixes.
    is_seaweed: AtomicBool,
    pub(super) sorts_keys: bool,
    /// The provider documents that a listing can begin at any key.
    pub(super) lists_from_any_key: bool,
    writer: Box<dyn ObjectWriter>,
}

/// The provider of a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreService {
    Amazon,
    Google,
    Azure,
    /// Any other store that speaks S3's protocol.
    Compatible,
}

impl StoreService {
    /// Returns the options with the provider's keys, for messages.
    pub(super) const fn key_options(self) -> &'static str {
        match self {
            Self::Amazon | Self::Compatible => S3_KEYS,
            Self::Google => "service_account_file or service_account_key",
            Self::Azure => "access_key, sas_token or client_secret",
        }
    }

    /// Returns the pauses between attempts that the provider advises.
    pub(super) const fn backoff(self) -> RetryBackoff {
        match self {
            Self::Amazon | Self::Compatible => RetryBackoff::AMAZON,
            Self::Google => RetryBackoff::GOOGLE,
            Self::Azure => RetryBackoff::AZURE,
        }
    }
}

impl StoreBackend {
    /// Joins `store`, which reads and lists, with the writer that `make_writer` builds over `client`.
    pub(super) fn new<W: ObjectWriter>(
        store: impl BucketClient,
        service: StoreService,
        client: SignedClient,
        make_writer: impl FnOnce(SignedClient) -> W,
    ) -> Self {
        Self {
            bucket: Arc::new(BucketReader {
                store: Box::new(store),
                identity: client.identity.clone(),
                failures: Arc::clone(&client.failures),
            }),
            service,
            is_seaweed: AtomicBool::new(false),
            sorts_keys: true,
            lists_from_any_key: service == StoreService::Azure,
            writer: Box::new(make_writer(client)),
        }
    }

    /// Returns the bytes of the `response` to a read of `range`, which are compared with the store's
    /// checksum if it has one.
    fn verified(
        &self,
        response: ReadResponse,
        key: &str,
        version: &FileVersion,
        range: Range<u64>,
    ) -> ByteStream {
        let ReadResponse { stream, sum, .. } = response;
        let Some(sum) = sum else {
            return stream;
        };
        let (uri, len) = (self.uri_of(key), range.end);
        if self.service != StoreService::Azure {
            return sum.verify(stream, len, uri, None);
        }
        let (bucket, key, version) = (Arc::clone(&self.bucket), key.to_owned(), version.clone());
        let reread = async move {
            let response = bucket.get(&key, &version, range, CallLog::new(None));
            Ok(response.await?.stream)
        };
        sum.verify(stream, len, uri, Some(reread.boxed()))
    }

    /// Requests a page of the keys that begin with `prefix`. `log` gets their exact names.
    async fn list(
        &self,
        prefix: &str,
        mut options: PaginatedListOptions,
        log: &Arc<CallLog>,
    ) -> Result<PaginatedListResult, UfsError> {
        // Only now, so that a look-up which needs no further page works in such a store.
        if options.page_token.as_deref() == Some("") {
            return Err(no_token(self.bucket.uri_of(prefix)));
        }
        let sent = options.page_token.clone();
        options.extensions.insert(Arc::clone(log));
        let BucketReader {
            store, failures, ..
        } = &*self.bucket;
        let page = store.list_paginated(Some(prefix).filter(|prefix| !prefix.is_empty()), options);
        let failed = |error| failures.explain(UfsOp::List, self.bucket.uri_of(prefix), log, &error);
        let mut page = page.await.map_err(failed)?;
        page.page_token = next_token(page.page_token, log.is_truncated(), sent.as_deref());
        Ok(page)
    }
}

#[async_trait]
impl ObjectBackend for StoreBackend {
    fn uri_of(&self, key: &str) -> String {
        self.bucket.uri_of(key)
    }

    fn traits(&self) -> BackendTraits {
        let is_azure = self.service == StoreService::Azure;
        let is_seaweed = self.is_seaweed.load(Ordering::Relaxed);
        BackendTraits {
            // Azure's client takes every prefix for a directory, and drops the blob of that name as
            // the directory's marker.
            pages_show_their_prefix: !is_azure,
            has_folder_blobs: is_azure,
            keeps_empty_prefixes: is_seaweed,
            sorts_keys: self.sorts_keys,
            lists_from_any_key: self.lists_from_any_key,
            backslash: match self.service {
                StoreService::Amazon | StoreService::Google => Backslash::Kept,
                StoreService::Azure => Backslash::Slash,
                StoreService::Compatible if is_seaweed => Backslash::Slash,
                StoreService::Compatible => Backslash::Unknown,
            },
            ..BackendTraits::S3
        }
    }

    async fn sorted_page(
        &self,
        prefix: &str,
        after: Option<String>,
        token: Option<String>,
        max: usize,
    ) -> Result<Option<RawPage>, UfsError> {
        // SeaweedFS has real directories, and sorts each by itself.
        if self.is_seaweed.load(Ordering::Relaxed) || !self.sorts_keys {
            return Ok(None);
        }
        let log = CallLog::new(Some(Listing::Flat));
        let offset = after.filter(|_| token.is_none());
        let options = PaginatedListOptions {
            offset: offset.clone(),
            max_keys: Some(max),
            page_token: token,
            ..PaginatedListOptions::default()
        };
        let next = self.list(prefix, options, &log).await?.page_token;
        let state = log.state();
        // An object that was left out would count as absent.
        let listed = state
            .listed
            .filter(|it| it.hidden == 0 && !it.has_directories && !state.is_seaweed);
        let Some(mut objects) = listed.map(|listed| listed.objects) else {
            return Ok(None);
        };
        if let Some(offset) = offset.filter(|_| self.service == StoreService::Azure) {
            // Its emulator ignores the key at which to begin. Azure itself includes that key.
            if objects.first().is_some_and(|first| first.key < offset) {
                return Ok(None);
            }
            objects.retain(|object| object.key != offset);
        }
        Ok(Some(RawPage {
            objects,
            next,
            ..RawPage::default()
        }))
    }

    async fn flat_page(&self, prefix: &str, token: Option<String>) -> Result<RawPage, UfsError> {
        let log = CallLog::new(Some(Listing::Flat));
        let options = PaginatedListOptions {
            page_token: token,
            ..PaginatedListOptions::default()
        };
        let next = self.list(prefix, options, &log).await?.page_token;
        let objects = log.state().listed.unwrap_or_default().objects;
        Ok(RawPage {
            objects,
            next,
            ..RawPage::default()
        })
    }

    async fn page(
        &self,
        prefix: &str,
        token: Option<String>,
        max: usize,
    ) -> Result<RawPage, UfsError> {
        let log = CallLog::new(Some(Listing::Names(prefix.to_owned())));
        let options = PaginatedListOptions {
            delimiter: Some("/".into()),
            max_keys: Some(max),
            page_token: token,
            ..PaginatedListOptions::default()
        };
        let page = self.list(prefix, options, &log).await?;
        let state = log.state();
        if state.is_seaweed {
            self.is_seaweed.store(true, Ordering::Relaxed);
        }
        let mut listed = state.listed.unwrap_or_default();
        let seen = listed.keys.len() + listed.prefixes.len();
        let mut raw = RawPage {
            prefixes: listed.prefixes,
            hidden: listed.hidden,
            reserved: listed.reserved,
            folder_blobs: listed.folder_blobs,
            next: page.page_token,
            ..RawPage::default()
        };
        raw.objects = page.result.objects.into_iter().map(to_meta).collect();
        if self.service == StoreService::Azure {
            // Azure's client drops directory markers.
            let marker = prefix.len();
            listed.keys.retain(|key| key.len() > marker);
        }
        // The client removes white space from names. Those in the same document are complete.
        if raw.objects.len() == listed.keys.len() {
            for (object, key) in raw.objects.iter_mut().zip(listed.keys) {
                object.key = key;
            }
        }
        raw.has_marker = seen > raw.objects.len() + raw.prefixes.len();
        Ok(raw)
    }

    async fn head(&self, key: &str) -> Result<HeadResult, UfsError> {
        let log = CallLog::new(None);
        let mut options = GetOptions {
            head: true,
            ..GetOptions::default()
        };
        options.extensions.insert(Arc::clone(&log));
        let path = self.bucket.path(UfsOp::Stat, key)?;
        match self.bucket.store.get_opts(&path, options).await {
            Ok(result) if self.service == StoreService::Azure && is_stub(&result) => {
                Ok(HeadResult::Directory)
            }
            Ok(result) => {
                let mut object = to_meta(result.meta);
                object.version = object
                    .version
                    .or_else(|| object.mtime.map(modified_version));
                key.clone_into(&mut object.key);
                Ok(HeadResult::Object(object))
            }
            Err(_) if is_missing_object(&log.state()) => Ok(HeadResult::Nothing),
            Err(error) if is_directory(&log.state(), &error) => Ok(HeadResult::Directory),
            Err(error) => {
                let failures = &self.bucket.failures;
                Err(failures.explain(UfsOp::Stat, self.uri_of(key), &log, &error))
            }
        }
    }

    async fn get(
        &self,
        key: &str,
        version: &FileVersion,
        range: Range<u64>,
        describes: bool,
    ) -> Result<(ByteStream, Option<DescribedObject>), UfsError> {
        // The client of `object_store` cannot name such a key, which only an exact prefix has.
        if key.split('/').any(str::is_empty) {
            let object = ObjectMeta {
                key: key.to_owned(),
                size: range.end,
                version: Some(version.clone()),
                mtime: None,
            };
            if let Some(bytes) = self.writer.read_any_key(&object, range.clone()).await? {
                return Ok((Box::pin(futures::stream::iter([Ok(bytes)])), None));
            }
        }
        let log = match describes {
            true => CallLog::with_headers(),
            false => CallLog::new(None),
        };
        let mut response = self.bucket.get(key, version, range.clone(), log).await?;
        let headers = response.headers.take();
        let headers = headers.filter(|it| !StoreAnswer::is_from_cache(it));
        let found = headers.and_then(|it| self.writer.parse_description(key, it));
        Ok((self.verified(response, key, version, range), found))
    }

    fn writer(&self) -> &dyn ObjectWriter {
        &*self.writer
    }
}

millpond_proto::debug_fields!(StoreBackend as it {
    identity: it.bucket.identity,
    failures: it.bucket.failures
});
