//! An open volume: its database together with its store.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use millpond_proto::ErrorKind;
use millpond_ufs::inodes::VOLUME_PREFIX;
use millpond_ufs::{Ufs, UfsContext, UfsError, UfsOp};

use crate::StoreOptions;
use crate::blocks::{BLOCK, BlockStore};
use crate::database::Database;
use crate::descriptor::{Descriptor, KEY_CHECK, check_format, plain_options, read_short};
use crate::failure::{Failure, Result};
use crate::session::Session;

/// An open volume, for its administration. [`open`](crate::open) gives access to its files.
#[derive(Debug)]
pub struct Volume {
    uri: String,
    pub(crate) descriptor: Descriptor,
    /// The store without encryption and compression, which has the descriptor.
    pub(crate) plain: Arc<dyn Ufs>,
    pub(crate) blocks: BlockStore,
    pub(crate) database: Database,
    pub(crate) session: Arc<Session>,
    pub(crate) lease: Duration,
    pub(crate) retention: Duration,
    pub(crate) is_writable: bool,
    /// Held during a compaction, which limits the memory of all to a few blocks.
    pub(crate) compacting: tokio::sync::Mutex<()>,
    /// Bytes of the windows that reads may assemble from several blocks at a time.
    pub(crate) gathering: tokio::sync::Semaphore,
}

impl Volume {
    /// Opens the volume at `uri`, which may lack the prefix `volume+`. Changes nothing.
    ///
    /// # Errors
    /// `NotFound` if there is no volume; `Unsupported` for a newer format; `Invalid` for wrong
    /// options or the database of another volume; `Denied` for wrong keys; errors of the store.
    pub fn open<'a>(
        uri: &'a str,
        options: &'a StoreOptions,
        context: UfsContext,
    ) -> BoxFuture<'a, Result<Arc<Self>, UfsError>> {
        Box::pin(async move {
            let without_encoding = plain_options(options);
            let plain = millpond_ufs::open(store_uri(uri), &without_encoding, context.clone());
            let plain = plain.await?;
            let uri = format!("{VOLUME_PREFIX}{}", plain.uri());
            let opened = Self::open_in(plain, &uri, options, context).await;
            opened
                .map(Arc::new)
                .map_err(|failure| failure.at(UfsOp::Open, &uri))
        })
    }

    async fn open_in(
        plain: Arc<dyn Ufs>,
        uri: &str,
        options: &StoreOptions,
        context: UfsContext,
    ) -> Result<Self> {
        let descriptor = Descriptor::read(&*plain).await?;
        let options = descriptor.block_options(options)?;
        let encoded = match options == plain_options(&options) {
            true => Arc::clone(&plain),
            false => millpond_ufs::open(plain.uri(), &options, context).await?,
        };
        if descriptor.encrypted {
            check_keys(&*encoded).await?;
        }
        let path = descriptor.database_path(&*plain);
        let unusable = |failure: Failure| {
            let cause = format!(
                "{failure}; volume.json names {}, which must be on this host, and writable",
                path.display()
            );
            Failure::new(failure.kind(), cause)
        };
        let database = Database::open(path.clone()).await.map_err(unusable)?;
        let id = descriptor.id.clone();
        let settings = database.read(move |tx| {
            check_format(
                tx.value("SELECT format FROM volume", ())?
                    .unwrap_or_default(),
            )?;
            let mut rows = tx.tuples("SELECT lease, retention FROM volume WHERE id = ?1", [id])?;
            rows.pop()
                .ok_or_else(|| Failure::invalid("its database belongs to another volume"))
        });
        let (lease, retention): (u64, u64) = settings.await.map_err(unusable)?;
        Ok(Self {
            uri: uri.to_owned(),
            is_writable: plain.abilities().write,
            descriptor,
            plain,
            blocks: BlockStore::new(encoded),
            database,
            session: Arc::new(Session::new()),
            lease: Duration::from_nanos(lease),
            retention: Duration::from_nanos(retention),
            compacting: tokio::sync::Mutex::default(),
            gathering: tokio::sync::Semaphore::new(4 * BLOCK as usize),
        })
    }

    /// Returns the URI by which the volume is mounted.
    pub fn uri(&self) -> &str {
        &self.uri
    }

    pub(crate) fn uri_of(&self, path: &str) -> String {
        match path {
            "" => self.uri.clone(),
            path => format!("{}/{path}", self.uri),
        }
    }

    /// Runs `work` as the operation `op` on `path`, if the path is well formed and the volume
    /// allows the operation.
    pub(crate) async fn call<T>(
        &self,
        op: UfsOp,
        path: &str,
        work: impl Future<Output = Result<T>>,
    ) -> Result<T, UfsError> {
        let result = if op.changes() && !self.is_writable {
            Err(millpond_proto::Refusal::ReadOnly.into())
        } else if let Err(failure) = crate::names::check_form(path) {
            Err(failure)
        } else {
            work.await
        };
        result.map_err(|failure| failure.at(op, &self.uri_of(path)))
    }
}

/// Returns the URI of the store that holds the volume at `uri`.
pub(crate) fn store_uri(uri: &str) -> &str {
    uri.strip_prefix(VOLUME_PREFIX).unwrap_or(uri)
}

async fn check_keys(encoded: &dyn Ufs) -> Result<()> {
    match read_short(encoded, KEY_CHECK).await {
        Err(failure) if !failure.kind().is_transient() => Err(Failure::new(
            ErrorKind::Denied,
            format!("this is not the keyset with which it was formatted ({failure})"),
        )),
        read => read.map(drop),
    }
}
