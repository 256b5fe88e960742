//! `millpond format`, `fsck` and `status` for erasure-coded stores.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Result, bail};
use indicatif::ProgressBar;
use millpond_process::UsageError;
use millpond_ufs::erasure::{CheckMode, DiskState, ErasureStore, Finding, Progress, StoreStatus};
use serde::Serialize;

use crate::connect::{classify_ufs_error, ufs_context};
use crate::options::StoreArgs;
use crate::output::{self, PrintArgs, human, printable};

const HEADING: &str = "Erasure-coded stores";

/// Most findings in the JSON output of `fsck`.
const MAX_FINDINGS: usize = 10_000;

/// Most damaged or repaired objects that `fsck` prints. A new disk lacks every object.
const MAX_PRINTED: usize = 100;

/// Time between two lines of progress where there is no terminal.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

type Options = BTreeMap<String, String>;

/// The flag that names the disks of a store.
#[derive(Debug, Default, PartialEq, clap::Args)]
pub(crate) struct DiskFlags {
    /// Directories of an ec:// store, one on each disk, in any order
    ///
    /// `millpond format` remembers them, so later commands of the same user need only the URI.
    #[arg(long, value_name = "DIR,…", value_delimiter = ',', help_heading = HEADING)]
    disks: Vec<PathBuf>,
}

/// The flags of `millpond format ec://NAME`.
#[derive(Debug, Default, PartialEq, clap::Args)]
pub(crate) struct ErasureFormatFlags {
    #[command(flatten)]
    disks: DiskFlags,
    /// Number of disks that may fail: at least 1, and at most half of them
    #[arg(long, value_name = "M", help_heading = HEADING)]
    parity: Option<usize>,
}

/// The flags of `millpond fsck ec://NAME`.
#[derive(Debug, Default, PartialEq, clap::Args)]
pub(crate) struct ErasureFsckFlags {
    #[command(flatten)]
    disks: DiskFlags,
    /// Rebuild lost disks in these empty directories; implies --repair
    #[arg(long, value_name = "DIR,…", value_delimiter = ',', help_heading = HEADING)]
    replace: Vec<PathBuf>,
    /// Delete objects that are unreadable even though no disk is missing; implies --repair
    #[arg(long, help_heading = HEADING)]
    remove_lost: bool,
}

/// The JSON output of `fsck`.
#[derive(Serialize)]
struct FsckReport<'a> {
    checked: &'a Progress,
    findings: &'a [Finding],
    status: &'a StoreStatus,
}

/// Reports whether `uri` has the scheme of erasure-coded stores.
pub(crate) fn is_uri(uri: &str) -> bool {
    uri.split_once("://")
        .is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("ec"))
}

/// Reports whether `uri` is `ec://NAME` without a path.
pub(crate) fn is_whole_store(uri: &str) -> bool {
    is_uri(uri) && uri.trim_end_matches('/').matches('/').count() <= 2
}

/// Refuses `flags` if any is given, for a command on something else than an erasure-coded store.
pub(crate) fn refuse_flags<F: Default + PartialEq>(flags: &F) -> Result<(), UsageError> {
    match *flags == F::default() {
        true => Ok(()),
        false => Err(UsageError(format!(
            "the flags under \"{HEADING}\" in --help are only for ec://NAME itself"
        ))),
    }
}

/// Runs `millpond format ec://NAME`.
pub(crate) async fn format(args: &StoreArgs, flags: &ErasureFormatFlags) -> Result<()> {
    let (uri, options, print) = (&args.uri, args.options()?, args.output);
    let options = flags.disks.add_to(options)?;
    let (Some(parity), true) = (flags.parity, options.contains_key("disks")) else {
        bail!(UsageError::new(
            "a new store needs --disks and --parity, as in --disks /mnt/d1,/mnt/d2,/mnt/d3 --parity 1"
        ));
    };
    let warnings = ErasureStore::format(uri, &options, parity, &ufs_context()).await;
    for warning in warnings.map_err(classify_ufs_error)? {
        output::notice(format!("warning: {warning}"));
    }
    print_status(uri, &open(uri, &options).await?.status().await, print)
}

/// Runs `millpond status ec://NAME`.
pub(crate) async fn status(uri: &str, flags: &DiskFlags, print: PrintArgs) -> Result<()> {
    let store = open(uri, &flags.add_to(Options::new())?).await?;
    print_status(uri, &store.status().await, print)
}

/// Runs `millpond fsck ec://NAME`. Fails unless the store is whole at the end.
pub(crate) async fn fsck(args: &StoreArgs, repair: bool, flags: &ErasureFsckFlags) -> Result<()> {
    let (uri, options, print) = (&args.uri, args.options()?, args.output);
    let mut options = flags.disks.add_to(options)?;
    let mode = match (flags.remove_lost, repair || !flags.replace.is_empty()) {
        (true, _) => CheckMode::RemoveLost,
        (false, true) => CheckMode::Repair,
        (false, false) => CheckMode::Verify,
    };
    options.insert(
        "read_only".to_owned(),
        (mode == CheckMode::Verify).to_string(),
    );
    let store = open(uri, &options).await?;
    if !flags.replace.is_empty() {
        store
            .replace(&absolute(&flags.replace)?)
            .await
            .map_err(classify_ufs_error)?;
        store
            .remember_disks(&ufs_context())
            .into_iter()
            .for_each(output::notice);
    }
    let (checked, findings) = check(&store, mode, print).await?;
    let mut status = store.status().await;
    status.lost_objects = checked.lost;
    status.tolerated_failures = status
        .tolerated_failures
        .min(status.parity as i64 - checked.most_lacking as i64);
    if print.is_json() {
        output::json(&FsckReport {
            checked: &checked,
            findings: &findings,
            status: &status,
        })?;
    } else {
        output::line(format!("checked {}\n", counts(&checked)))?;
        (status.rebuild, status.scrub) = (None, None);
        print_status(uri, &status, print)?;
    }
    match checked {
        Progress { lost: 1.., .. } => bail!(
            "objects are lost: bring missing disks back, or give the objects up with --remove-lost"
        ),
        Progress {
            bad_shards: 1.., ..
        } if mode == CheckMode::Verify => {
            bail!("shards are missing or damaged: run again with --repair")
        }
        _ if status.tolerated_failures < status.parity as i64 => bail!("not all disks are ok"),
        _ => Ok(()),
    }
}

/// Checks the store and shows the progress. Findings are printed at once, or returned for JSON.
async fn check(
    store: &Arc<ErasureStore>,
    mode: CheckMode,
    print: PrintArgs,
) -> Result<(Progress, Vec<Finding>)> {
    let (line, mut shown, mut findings) = (ProgressBar::new_spinner(), Instant::now(), Vec::new());
    line.enable_steady_tick(Duration::from_millis(200));
    let mut readable = 0;
    let mut observe = |progress: &Progress, finding: Option<Finding>| {
        if !line.is_hidden() {
            line.set_message(counts(progress));
        } else if shown.elapsed() > PROGRESS_INTERVAL {
            shown = Instant::now();
            output::notice(counts(progress));
        }
        match finding {
            Some(Finding { key, state, disks }) if !print.is_json() => {
                let is_readable = matches!(state, "damaged" | "repaired");
                readable += usize::from(is_readable);
                if is_readable && readable > MAX_PRINTED {
                    return;
                }
                let disks: Vec<_> = disks
                    .iter()
                    .map(|disk| format!("  {}", disk.display()))
                    .collect();
                // A closed output must not end a repair.
                let _ = line.suspend(|| {
                    output::line(format!("{state:8}  {}{}", printable(&key), disks.concat()))
                });
            }
            Some(finding) if findings.len() < MAX_FINDINGS => findings.push(finding),
            _ => {}
        }
    };
    let checked = store.check(mode, &mut observe).await;
    line.finish_and_clear();
    if readable > MAX_PRINTED {
        output::line(format!("and {} more", readable - MAX_PRINTED))?;
    }
    Ok((checked?, findings))
}

impl DiskFlags {
    fn add_to(&self, mut options: Options) -> Result<Options> {
        let paths: Vec<_> = absolute(&self.disks)?
            .iter()
            .map(|path| path.display().to_string())
            .collect();
        if !paths.is_empty()
            && options
                .insert("disks".to_owned(), paths.join(","))
                .is_some()
        {
            bail!(UsageError::new("give either --disks or the option disks"));
        }
        Ok(options)
    }
}

fn absolute(paths: &[PathBuf]) -> std::io::Result<Vec<PathBuf>> {
    paths.iter().map(std::path::absolute).collect()
}

async fn open(uri: &str, options: &Options) -> Result<Arc<ErasureStore>> {
    ErasureStore::open(uri, options, &ufs_context())
        .await
        .map_err(classify_ufs_error)
}

fn print_status(uri: &str, status: &StoreStatus, print: PrintArgs) -> Result<()> {
    if print.is_json() {
        return output::json(status);
    }
    let margin = match status.tolerated_failures {
        ..0 => "too many disks have failed, so objects may be unreadable".to_owned(),
        0 => "no more disk may fail".to_owned(),
        1 => "1 more disk may fail".to_owned(),
        disks => format!("{disks} more disks may fail"),
    };
    let writes = if status.writable {
        ""
    } else {
        "; too few are left for writes"
    };
    output::line(format!(
        "{uri}  {}+{}  {margin}{writes}\n",
        status.data, status.parity
    ))?;
    let mut table = output::table(&["disk", ">place", "state", ">size", ">free", "note"]);
    for disk in &status.disks {
        let of_member = |text: String| disk.place.map_or_else(|| "-".to_owned(), |_| text);
        let (path, place) = (
            disk.path.display().to_string(),
            disk.place.unwrap_or(0).to_string(),
        );
        let note = match disk.state {
            DiskState::Empty => {
                format!("mount it; if it is a new disk: millpond fsck {uri} --replace {path}")
            }
            state if state.is_repairable() => {
                format!("heals while the store is in use, or by: millpond fsck {uri} --repair")
            }
            _ => printable(&disk.note),
        };
        table.add_row([
            path,
            of_member(place),
            disk.state.to_string(),
            of_member(human(disk.size)),
            of_member(human(disk.free)),
            note,
        ]);
    }
    output::line(table.trim_fmt())?;
    for (name, pass) in [("rebuild", &status.rebuild), ("scrub", &status.scrub)] {
        if let Some(pass) = pass {
            let time = humantime::format_rfc3339_seconds(
                SystemTime::UNIX_EPOCH + Duration::from_millis(pass.updated_ms),
            );
            let state = pass.at.as_ref().map_or_else(
                || "ended".to_owned(),
                |key| format!("reached {}", printable(key)),
            );
            output::line(format!("\n{name} {state} at {time}: {}", counts(pass)))?;
        }
    }
    Ok(())
}

fn counts(progress: &Progress) -> String {
    let Progress {
        objects,
        bytes,
        repaired_shards,
        bad_shards,
        lost,
        ..
    } = *progress;
    format!(
        "{objects} objects, {}; {repaired_shards} shards repaired, {bad_shards} bad; {lost} objects lost",
        human(bytes)
    )
}
