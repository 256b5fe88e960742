//! Opens a store: parses the URI and the options, and puts the layers around the driver.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use millpond_proto::ErrorKind;

use crate::context::UfsContext;
use crate::encoded::EncodedUfs;
use crate::erasure::ErasureBackend;
use crate::error::{UfsError, UfsOp};
use crate::http::HttpUfs;
use crate::hub::HubUfs;
use crate::layer::{
    Deadline, Limited, Metered, Rates, ReadOnly, RequestLimiter, Shaped, StoreShape,
};
use crate::local::LocalUfs;
use crate::memory::MemoryStore;
use crate::object::{self, ObjectUfs, TreeRules};
use crate::options::{OptionSet, RetryPolicy};
use crate::ufs::Ufs;
use crate::uri::{Scheme, UfsUri};

/// Opens the store at `uri` with `options` (see [`known_options`](crate::known_options)): parses
/// both, finds the credentials and creates the driver. No request is sent; [`probe`](crate::probe)
/// does that. A local directory must exist.
///
/// # Errors
/// `Invalid` for a malformed URI, an unknown option or a wrong value; `NotFound` for a local
/// directory, profile or credentials file that does not exist; `Denied` for one that cannot be
/// read.
pub fn open<'a>(
    uri: &'a str,
    options: &'a BTreeMap<String, String>,
    context: UfsContext,
) -> BoxFuture<'a, Result<Arc<dyn Ufs>, UfsError>> {
    Box::pin(async move {
        let parsed = UfsUri::parse(uri).map_err(|error| {
            // The text may have credentials in a place where they do not belong, so it is shown
            // only up to that place.
            let shown = match uri.contains('@') || uri.contains('?') {
                true => uri.split("://").next().unwrap_or_default(),
                false => uri,
            };
            UfsError::new(ErrorKind::Invalid, UfsOp::Open, shown, error.to_string())
        })?;
        let options = OptionSet::new(parsed.to_string(), parsed.scheme(), options)?;
        let policy = RetryPolicy::from_options(&options)?;
        let concurrency = options.number("concurrency", context.concurrency, 1, MAX_CONCURRENCY)?;
        let rates = Rates {
            bytes: options.bandwidth("ufs_bandwidth", None)?,
            requests: options.request_rate("ufs_requests", None)?,
        };
        let shape = StoreShape::from_options(&options)?;
        let metrics = Arc::clone(&context.metrics);
        let has_rates = rates.bytes.is_some() || rates.requests.is_some();
        metrics
            .store
            .set_limited(has_rates || concurrency < context.concurrency);
        let limiter =
            RequestLimiter::new(concurrency as u32, &context.in_flight, Arc::clone(&metrics));

        let read_only = options.flag("read_only", false)?;

        let driver: Arc<dyn Ufs> = match parsed.scheme() {
            Scheme::File => Arc::new(LocalUfs::open(&parsed, &options, &context).await?),
            Scheme::Memory => Arc::new(ObjectUfs::new(
                parsed.to_string(),
                parsed.root(),
                MemoryStore::named(parsed.authority()),
                TreeRules::from_options(&options)?,
                Arc::clone(&context.metrics),
            )),
            Scheme::Erasure => Arc::new(ObjectUfs::new(
                parsed.to_string(),
                parsed.root(),
                ErasureBackend::open(&parsed, &options, &context).await?,
                TreeRules::from_options(&options)?,
                Arc::clone(&context.metrics),
            )),
            Scheme::Http => Arc::new(HttpUfs::open(&parsed, &options, policy, &limiter)?),
            Scheme::Hub => Arc::new(HubUfs::open(
                &parsed,
                &options,
                &context.environment,
                &limiter,
            )?),
            Scheme::S3 | Scheme::Gcs | Scheme::Azure => {
                object::open(&parsed, &options, policy, &context, &limiter)?
            }
        };
        let driver = match read_only {
            true => Arc::new(ReadOnly::new(driver)),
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
        // Outside of the limits, so that durations include the wait for a slot.
        let metered: Arc<dyn Ufs> = Arc::new(Metered::new(driver, metrics));
        let store =
            match (options.text("write_back"), &context.write_back) {
                (None | Some("off"), _) => metered,
                (Some(_), Some(layer)) => layer.0(metered),
                (Some(_), None) => return Err(options.invalid(
                    "write_back",
                    "it needs a cluster: add the store with `millpond mounts add`, and mount that",
                )),
            };
        // Outermost, so that each request that decoding needs is limited and counted.
        EncodedUfs::wrap(store, &options).await
    })
}

/// Largest value of the option `concurrency`.
// More requests do not make a store faster, and sockets run out.
const MAX_CONCURRENCY: usize = 65_536;
