//! The options of a store, and the list of its disks that is kept in the user's home directory.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use super::disk::Drive;
use super::fault::Fault;
use crate::context::UfsContext;
use crate::error::{UfsError, UfsOp};
use crate::options::{OptionSet, RetryPolicy};
use crate::uri::{Scheme, UfsUri};

const DEFAULT_SCRUB_INTERVAL: Duration = Duration::from_secs(30 * 24 * 3600);
const DEFAULT_SCRUB_BANDWIDTH: u64 = 50_000_000;

/// The options of one mount of a store.
#[derive(Debug)]
pub(super) struct Settings {
    pub(super) name: String,
    /// Sorted by path, so that all processes choose the same of two copies of a disk.
    pub(super) drives: Vec<Arc<Drive>>,
    pub(super) timeout: Duration,
    pub(super) read_only: bool,
    /// This process repairs and scrubs in the background.
    pub(super) heals: bool,
    pub(super) scrub_interval: Duration,
    pub(super) scrub_bandwidth: Option<u64>,
}

impl Settings {
    /// Parses the URI of a whole store, and its options.
    pub(super) fn parse(
        uri: &str,
        options: &BTreeMap<String, String>,
        context: &UfsContext,
    ) -> Result<Self, UfsError> {
        let invalid = |cause| Fault::Invalid(cause).at(UfsOp::Open, "the store".to_owned());
        let uri = UfsUri::parse(uri).map_err(|error| invalid(error.to_string()))?;
        if uri.scheme() != Scheme::Erasure || !uri.root().is_empty() {
            return Err(invalid(format!(
                "expected ec://NAME without a path, not {uri}"
            )));
        }
        Self::new(
            &uri,
            &OptionSet::new(uri.to_string(), uri.scheme(), options)?,
            context,
        )
    }

    pub(super) fn new(
        uri: &UfsUri,
        options: &OptionSet<'_>,
        context: &UfsContext,
    ) -> Result<Self, UfsError> {
        let name = uri.authority().to_owned();
        let list = options
            .text("disks")
            .map(str::to_owned)
            .or_else(|| remembered(&name, context));
        let list = list.ok_or_else(|| {
            let cause = "it is needed, since this user has formatted no store of that name; list \
                         the directories, as in disks=/mnt/d1,/mnt/d2,/mnt/d3";
            options.invalid("disks", cause)
        })?;
        let read_only = options.flag("read_only", false)?;
        Ok(Self {
            name,
            drives: parse_drives(&list).map_err(|cause| options.invalid("disks", cause))?,
            timeout: RetryPolicy::from_options(options)?.timeout,
            read_only,
            heals: options.flag("heal", true)? && !read_only,
            scrub_interval: options.duration("scrub_interval", DEFAULT_SCRUB_INTERVAL)?,
            scrub_bandwidth: options.bandwidth("scrub_bandwidth", Some(DEFAULT_SCRUB_BANDWIDTH))?,
        })
    }

    /// Makes the drives this user's default for the store's name. Returns a warning if that fails,
    /// or replaces another list.
    pub(super) fn remember_disks(&self, context: &UfsContext) -> Option<String> {
        let (name, file) = (&self.name, list_file(&self.name, context)?);
        let paths: Vec<_> = self
            .drives
            .iter()
            .map(|drive| drive.path.to_string_lossy())
            .collect();
        let (old, list) = (remembered(name, context), paths.join(","));
        let created = std::fs::create_dir_all(file.parent()?);
        if let Err(error) = created.and_then(|()| std::fs::write(&file, format!("{list}\n"))) {
            return Some(format!(
                "commands will need the option disks: cannot write {}: {error}",
                file.display()
            ));
        }
        let old = old.filter(|old| *old != list)?;
        Some(format!(
            "without the option disks, ec://{name} now means these disks, and no longer {old}"
        ))
    }
}

fn list_file(name: &str, context: &UfsContext) -> Option<PathBuf> {
    Some(
        context
            .environment
            .home()?
            .join(format!(".config/millpond/ec/{name}.disks")),
    )
}

fn remembered(name: &str, context: &UfsContext) -> Option<String> {
    let text = std::fs::read_to_string(list_file(name, context)?).ok()?;
    Some(text.trim_end_matches('\n').to_owned())
}

fn parse_drives(list: &str) -> Result<Vec<Arc<Drive>>, String> {
    let mut paths: Vec<_> = list.split(',').map(PathBuf::from).collect();
    if let Some(path) = paths.iter().find(|path| !path.is_absolute()) {
        return Err(format!("{path:?} is not an absolute path"));
    }
    paths.sort();
    if let Some(pair) = paths.windows(2).find(|pair| pair[1].starts_with(&pair[0])) {
        return Err(format!(
            "{:?} is listed twice, or contains another disk",
            pair[0]
        ));
    }
    let drive = |path| {
        Arc::new(Drive {
            path,
            threads: Arc::default(),
        })
    };
    Ok(paths.into_iter().map(drive).collect())
}
