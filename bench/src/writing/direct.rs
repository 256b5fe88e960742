//! Writes without a mount: by the store client that a mount uses, with the same part size and parallelism.

use std::sync::Arc;

use anyhow::Result;
use millpond_client::PARALLEL_PARTS;
use millpond_ufs::parts::FIRST;
use millpond_ufs::{Attributes, Condition, Upload};

use super::WriteStore;
use crate::workload::workers::{Until, run_requests};

/// Uploads the file `number` of `size` bytes as the object `key`, in parallel parts.
///
/// # Errors
/// The first error of the store.
pub(crate) fn upload_in_parts(to: &WriteStore, key: &str, number: u64, size: u64) -> Result<()> {
    let upload = to
        .runtime
        .block_on(to.store.upload(key, &Attributes::default(), false))?;
    let upload: Arc<dyn Upload> = upload.into();
    let (parts, data) = (Arc::clone(&upload), to.data.clone());
    let count = Until::Count(size.div_ceil(FIRST));
    run_requests(&to.runtime, PARALLEL_PARTS, count, &[], move |part| {
        let (upload, offset) = (Arc::clone(&parts), part * FIRST);
        let len = FIRST.min(size - offset);
        let bytes = data.piece(number, offset, len as usize);
        async move { Ok(upload.part(part as u32, offset, bytes).await.map(|_| len)?) }
    })?;
    to.runtime
        .block_on(upload.complete(size, &Condition::Any))?;
    Ok(())
}

/// Writes the files `0..count`, each of `size` bytes, as the objects `dir/0`, `dir/1` and so on. Each of the `workers`
/// tasks sends one PUT at a time.
///
/// # Errors
/// The first error of the store.
pub(crate) fn put_files(
    to: &WriteStore,
    dir: &str,
    count: u64,
    size: u64,
    workers: usize,
) -> Result<()> {
    let (store, data, dir) = (Arc::clone(&to.store), to.data.clone(), dir.to_owned());
    let put = move |number: u64| {
        let (store, key) = (Arc::clone(&store), format!("{dir}/{number}"));
        let bytes = data.piece(number, 0, size as usize);
        async move {
            store
                .put(&key, bytes, &Attributes::default(), &Condition::Any)
                .await?;
            Ok(size)
        }
    };
    run_requests(&to.runtime, workers, Until::Count(count), &[], put).map(drop)
}
