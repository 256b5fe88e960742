//! Opens a store: parses the URI and the options, and puts the layers around the driver.

use std::collections::BTreeMap;
use std::sync::Arc;

use millpond_proto::compiled_once;

use crate::context::UfsContext;
use crate::encoded::EncodedUfs;
use crate::erasure::ErasureBackend;
use crate::error::UfsError;
use crate::http::HttpUfs;
use crate::hub::{CachedFiles, HubUfs, SharedRecords};
use crate::layer::{
    Deadline, Limited, Metered, Rates, ReadOnly, RequestLimiter, Shaped, StoreShape,
};
use crate::local::LocalUfs;
use crate::memory::MemoryStore;
use crate::metrics::UfsMetrics;
use crate::object::{ObjectBackend, ObjectUfs, azure, gcs, s3};
use crate::options::{OptionSet, RetryPolicy, invalid};
use crate::ufs::Ufs;
use crate::uri::{Scheme, UfsUri};

/// Opens the store at `uri` with `options` (see [`known_options`](crate::known_options)): parses
/// both, finds the credentials and creates the driver. No request is sent; [`probe`](crate::probe)
/// does that. A local directory must exist. `millpond_stack::open` opens volumes and stores with
/// write-back, too.
///
/// # Errors
/// `Invalid` for a malformed URI, an unknown option or a wrong value; `NotFound` for a local
/// directory, profile or credentials file that does not exist; `Denied` for one that cannot be
/// read.
#[compiled_once]
pub async fn open(
    uri: &str,
    options: &BTreeMap<String, String>,
    context: UfsContext,
) -> Result<Arc<dyn Ufs>, UfsError> {
    let limited = open_limited(uri, options, &context).await?;
    limited.refuse_write_back()?;
    limited.encode().await
}

/// Opens the keys below `prefix` in the S3 `bucket`, to read objects that another program has
/// named. Unlike that of a URI, this prefix may have several slashes in a row. A read then holds
/// its whole range in memory.
///
/// # Errors
/// The errors of [`open()`].
#[compiled_once]
pub async fn open_exact_prefix(
    bucket: &str,
    prefix: &str,
    options: &BTreeMap<String, String>,
    context: UfsContext,
) -> Result<Arc<dyn Ufs>, UfsError> {
    let parsed = UfsUri::exact_prefix(bucket, prefix).map_err(|error| invalid("s3", error))?;
    Ok(open_parsed(parsed, options, &context).await?.store)
}

/// A driver within its limits, before the layers for write-back and encoding.
#[expect(missing_debug_implementations, reason = "the options hold secrets")]
pub struct LimitedStore<'a> {
    /// The store with the objects as they are kept.
    pub store: Arc<dyn Ufs>,
    options: OptionSet<'a>,
    /// The driver within `store`, if that is of the model hub.
    hub: Option<HubUfs>,
    timeout: std::time::Duration,
}

impl LimitedStore<'_> {
    /// Has a store of the model hub take the trees and descriptions of commits from `cache`.
    pub fn share_through(&mut self, cache: Arc<dyn CachedFiles>) {
        if let Some(hub) = self.hub.take() {
            let inner = Arc::clone(&self.store);
            self.store = Arc::new(SharedRecords::new(inner, hub, cache, self.timeout));
        }
    }

    /// Checks that the store may be used without write-back.
    ///
    /// # Errors
    /// `Invalid` if its options ask for write-back.
    pub fn refuse_write_back(&self) -> Result<(), UfsError> {
        let cause = "it needs a cluster: add the store with `millpond mounts add`, and mount that";
        match self.options.text("write_back") {
            None | Some("off") => Ok(()),
            Some(_) => Err(self.options.invalid("write_back", cause)),
        }
    }

    /// Adds the encryption and compression that the options ask for.
    ///
    /// # Errors
    /// `Invalid` for a wrong value of these options, and for a keyset that cannot be read.
    // Outermost, so that each request that decoding needs is limited and counted.
    pub async fn encode(self) -> Result<Arc<dyn Ufs>, UfsError> {
        EncodedUfs::wrap(self.store, &self.options).await
    }
}

/// Does the first half of [`open()`], which needs neither a cluster nor keys for decryption.
///
/// # Errors
/// The errors of [`open()`].
#[compiled_once]
pub async fn open_limited(
    uri: &str,
    options: &BTreeMap<String, String>,
    context: &UfsContext,
) -> Result<LimitedStore<'_>, UfsError> {
    let parsed = UfsUri::parse(uri).map_err(|error| {
        // The text may have credentials in a place where they do not belong, so it is shown
        // only up to that place.
        let shown = match uri.contains('@') || uri.contains('?') {
            true => uri.split("://").next().unwrap_or_default(),
            false => uri,
        };
        invalid(shown, error)
    })?;
    open_parsed(parsed, options, context).await
}

async fn open_parsed<'a>(
    parsed: UfsUri,
    options: &'a BTreeMap<String, String>,
    context: &UfsContext,
) -> Result<LimitedStore<'a>, UfsError> {
    let options = OptionSet::new(parsed.to_string(), parsed.scheme(), options)?;
    let policy = RetryPolicy::from_options(&options)?;
    let concurrency = options.number("concurrency", context.concurrency, 1, MAX_CONCURRENCY)?;
    let rates = Rates {
        bytes: options.bandwidth("ufs_bandwidth", None)?,
        requests: options.request_rate("ufs_requests", None)?,
    };
    let shape = StoreShape::from_options(&options)?;
    let mut metrics = UfsMetrics::clone(&context.metrics);
    metrics.sends_requests = matches!(
        parsed.scheme(),
        Scheme::S3 | Scheme::Gcs | Scheme::Azure | Scheme::Http | Scheme::Hub
    );
    let metrics = Arc::new(metrics);
    let has_rates = rates.bytes.is_some() || rates.requests.is_some();
    metrics
        .store
        .set_limited(has_rates || concurrency < context.concurrency);
    let limiter = RequestLimiter::new(concurrency as u32, &context.in_flight, Arc::clone(&metrics));
    // A disk or a single web server gains nothing from hundreds of requests at once.
    let is_one_host = matches!(
        parsed.scheme(),
        Scheme::File | Scheme::Erasure | Scheme::Http
    );
    if !has_rates && (!is_one_host || shape.is_some()) {
        limiter.start_at(context.in_flight.head_start);
    }

    let is_directory_bucket =
        parsed.scheme() == Scheme::S3 && s3::is_directory_bucket(parsed.authority());
    let read_only = options.flag("read_only", false)? || is_directory_bucket;

    let (driver, hub) = open_driver(&parsed, &options, policy, context, &limiter).await?;
    let driver = match read_only {
        true => Arc::new(ReadOnly(driver)),
        false => driver,
    };
    // All further layers treat the simulated store as the real one.
    let driver = match shape {
        Some(shape) => Arc::new(Shaped::new(driver, shape)),
        None => driver,
    };
    // The deadline of a call begins when it has a slot, so this layer is within the limits.
    let driver = Arc::new(Deadline::new(driver, policy.timeout));
    let counted = Arc::clone(&metrics);
    let driver = Arc::new(Limited::new(
        driver,
        limiter,
        rates,
        policy.timeout,
        counted,
    ));
    let has_implied_root = !matches!(parsed.scheme(), Scheme::File | Scheme::Hub);
    // Outside of the limits, so that durations include the wait for a slot.
    let store = Arc::new(Metered::new(driver, metrics, has_implied_root));
    Ok(LimitedStore {
        store,
        options,
        hub,
        timeout: policy.timeout,
    })
}

/// Creates the driver for the scheme of `uri`. That of the model hub is also returned as itself.
async fn open_driver(
    uri: &UfsUri,
    options: &OptionSet<'_>,
    policy: RetryPolicy,
    context: &UfsContext,
    limiter: &Arc<RequestLimiter>,
) -> Result<(Arc<dyn Ufs>, Option<HubUfs>), UfsError> {
    let environment = &context.environment;
    let backend: Box<dyn ObjectBackend> = match uri.scheme() {
        Scheme::File => return Ok((Arc::new(LocalUfs::open(uri, options, context).await?), None)),
        Scheme::Http => {
            return Ok((
                Arc::new(HttpUfs::open(uri, options, policy, limiter)?),
                None,
            ));
        }
        Scheme::Hub => {
            let hub = HubUfs::open(uri, options, environment, limiter)?;
            return Ok((Arc::new(hub.clone()), Some(hub)));
        }
        Scheme::Memory => Box::new(MemoryStore::named(uri.authority())),
        Scheme::Erasure => Box::new(ErasureBackend::open(uri, options, context).await?),
        Scheme::S3 => Box::new(s3::open(uri, options, policy, context, limiter)?),
        Scheme::Gcs => Box::new(gcs::open(uri, options, policy, context, limiter)?),
        Scheme::Azure => Box::new(azure::open(uri, options, policy, context, limiter)?),
    };
    Ok((
        Arc::new(ObjectUfs::new(backend, uri, options, context)?),
        None,
    ))
}

/// Largest value of the option `concurrency`.
// More requests do not make a store faster, and sockets run out.
const MAX_CONCURRENCY: usize = 65_536;
