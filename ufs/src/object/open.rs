//! Creation of the file tree for an object store over the network.

use std::sync::Arc;

use millpond_proto::ErrorKind;

use crate::context::UfsContext;
use crate::error::{UfsError, UfsOp};
use crate::layer::RequestLimiter;
use crate::object::changes::DirectoryMode;
use crate::object::headers::ContentTypes;
use crate::object::posix::PosixAttributes;
use crate::object::{ObjectBackend, ObjectUfs, azure, gcs, s3};
use crate::options::{OptionSet, RetryPolicy};
use crate::ufs::Ufs;
use crate::uri::{Scheme, UfsUri};

/// Creates the store that `uri` names.
pub(crate) fn open(
    uri: &UfsUri,
    options: &OptionSet<'_>,
    policy: RetryPolicy,
    context: &UfsContext,
    limiter: &Arc<RequestLimiter>,
) -> Result<Arc<dyn Ufs>, UfsError> {
    install_crypto();
    match uri.scheme() {
        Scheme::S3 => tree(
            s3::open(uri, options, policy, context, limiter)?,
            uri,
            options,
            context,
        ),
        Scheme::Gcs => tree(
            gcs::open(uri, options, policy, context, limiter)?,
            uri,
            options,
            context,
        ),
        Scheme::Azure => tree(
            azure::open(uri, options, policy, context, limiter)?,
            uri,
            options,
            context,
        ),
        Scheme::File | Scheme::Erasure | Scheme::Memory | Scheme::Http | Scheme::Hub => {
            Err(UfsError::new(
                ErrorKind::Internal,
                UfsOp::Open,
                options.uri(),
                "not an object store over the network",
            ))
        }
    }
}

/// The rules by which keys become a file tree.
#[derive(Debug, Clone, Copy)]
pub(crate) struct TreeRules {
    /// Names that one request of a listing asks for.
    pub(crate) page_size: usize,
    pub(crate) directories: DirectoryMode,
    pub(crate) attributes: PosixAttributes,
    pub(crate) content_types: ContentTypes,
}

impl TreeRules {
    /// Reads the options that these rules follow from.
    pub(crate) fn from_options(options: &OptionSet<'_>) -> Result<Self, UfsError> {
        Ok(Self {
            page_size: options.number("page_size", MAX_PAGE, 1, MAX_PAGE)?,
            directories: DirectoryMode::from_options(options)?,
            attributes: PosixAttributes::from_options(options)?,
            content_types: ContentTypes::from_options(options)?,
        })
    }
}

impl Default for TreeRules {
    fn default() -> Self {
        Self {
            page_size: MAX_PAGE,
            directories: DirectoryMode::default(),
            attributes: PosixAttributes::default(),
            content_types: ContentTypes::default(),
        }
    }
}

/// Installs the cryptography of TLS, unless the process has done so. Tests and tools may not have.
pub(crate) fn install_crypto() {
    // An error means that the process has installed one before.
    let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
}

/// Creates the file tree over `backend`.
fn tree(
    backend: impl ObjectBackend,
    uri: &UfsUri,
    options: &OptionSet<'_>,
    context: &UfsContext,
) -> Result<Arc<dyn Ufs>, UfsError> {
    Ok(Arc::new(ObjectUfs::new(
        uri.to_string(),
        uri.root(),
        backend,
        TreeRules::from_options(options)?,
        Arc::clone(&context.metrics),
    )))
}

/// Most names that S3 returns on one page.
const MAX_PAGE: usize = 1000;
