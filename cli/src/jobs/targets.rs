//! The paths of a job: from the command line, and from a list.

use std::collections::{BTreeSet, HashSet};
use std::io::Cursor;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use millpond_client::{HintList, encode_list, has_stray_characters, is_pattern};
use millpond_process::UsageError;
use millpond_proto::change::parent;
use millpond_proto::job::{JobSpec, ListId, MAX_JOB_PATHS, MAX_PINS};
use millpond_proto::{MountPath, MountTable};

use crate::connect::ClusterArgs;
use crate::namespace_paths::PathResolver;
use crate::output;
use crate::path_list::read_list;

/// The files of a job.
#[derive(Debug, clap::Args)]
pub(super) struct TargetArgs {
    /// Files, directories and quoted patterns, in the namespace or on a mount of this host
    #[arg(value_name = "PATH")]
    paths: Vec<PathBuf>,
    /// File with one path per line, or - for standard input
    ///
    /// Relative paths in the file are relative to PATH. If you give a single PATH and all listed
    /// paths are below it, the job covers only the listed paths. Empty lines and lines that begin
    /// with # are skipped.
    #[arg(long, value_name = "FILE")]
    list: Option<PathBuf>,
}

impl TargetArgs {
    /// Reports whether neither a path nor a list is named.
    pub(super) const fn is_empty(&self) -> bool {
        self.paths.is_empty() && self.list.is_none()
    }

    /// Puts the paths into `spec`. Many are stored on cache nodes as a list. Returns the flags for their
    /// cluster, and the mounts in which that list lies.
    pub(super) async fn add_to(
        &self,
        spec: &mut JobSpec,
        named: &ClusterArgs,
    ) -> anyhow::Result<(ClusterArgs, Vec<MountPath>)> {
        if self.is_empty() {
            return Err(UsageError(format!(
                "name a path, as in `millpond {} /data/train`, or use --list",
                spec.kind
            ))
            .into());
        }
        let mut resolver = PathResolver::default();
        let mut paths = Vec::new();
        for path in &self.paths {
            paths.push(resolver.resolve_with_hub(path, named).await?);
        }
        if let Some(file) = &self.list {
            let listed = parse_list(&read_list(file)?, &paths, &mut resolver)
                .with_context(|| format!("the list {}", file.display()))?;
            if matches!(paths.as_slice(), [base] if listed.iter().all(|path| base.covers(path.as_str())))
            {
                paths.clear();
            }
            paths.extend(listed);
        }
        let cluster = resolver.cluster(named);
        let pins = match spec.pins() || spec.unpins() {
            true => cluster.control()?.jobs(None).await?.pins,
            false => Vec::new(),
        };
        // A pin has to name the path that its job works on. Nodes tidy those of a longer list.
        if (spec.pins() || spec.unpins()) && paths.len() <= MAX_PINS {
            respell(&mut paths, &pins, &cluster).await?;
        }
        let listed = name_paths(spec, without_covered(paths), &pins);
        if spec.pins() {
            warn_of_unrecorded_pins(&spec.paths, &listed);
        }
        if listed.is_empty() {
            return Ok((cluster, Vec::new()));
        }
        let list = encode_list(listed.iter().map(MountPath::as_str))?;
        let session = cluster.file_system().await?;
        let id = ListId::of(&list);
        let shared = session.fs().share_list(id, Cursor::new(list)).await;
        let within = mounts_of(&listed, &session.fs().view().mounts);
        session.close().await;
        spec.list = Some(shared.context("cannot store the list of paths on the cache nodes")?);
        Ok((cluster, within))
    }
}

/// Takes stray characters out of `paths`, unless a file or one of `pins` has exactly that name.
async fn respell(
    paths: &mut [MountPath],
    pins: &[MountPath],
    cluster: &ClusterArgs,
) -> anyhow::Result<()> {
    let is_doubtful =
        |path: &MountPath| has_stray_characters(path.as_str()) && !pins.contains(path);
    if !paths.iter().any(is_doubtful) {
        return Ok(());
    }
    let session = cluster.file_system().await?;
    for path in paths.iter_mut().filter(|it| is_doubtful(it)) {
        let meant = session.fs().respelled(path.as_str()).await;
        if let Some(meant) = meant.and_then(|it| MountPath::parse(&it).ok()) {
            *path = meant;
        }
    }
    session.close().await;
    Ok(())
}

/// Returns the paths of the `mounts` in which `paths` lie. One that lies in none may lead to all.
fn mounts_of(paths: &[MountPath], mounts: &MountTable) -> Vec<MountPath> {
    let root = MountPath::root();
    let of = |path: &MountPath| {
        mounts
            .resolve(path.as_str())
            .map_or(&root, |(it, _)| &it.path)
    };
    let found: BTreeSet<&MountPath> = paths.iter().map(of).collect();
    found.into_iter().cloned().collect()
}

/// Puts those of `paths` into `spec` that the coordinators get to see, given the cluster's `pins`.
/// Returns the others, which travel as a list.
fn name_paths(spec: &mut JobSpec, paths: Vec<MountPath>, pins: &[MountPath]) -> Vec<MountPath> {
    let has_room = || {
        let added = paths.iter().filter(|path| !pins.contains(path));
        !spec.pins() || pins.len() + added.count() <= MAX_PINS
    };
    // A few paths never become a list: without room for their pins, the coordinators refuse them.
    if spec.can_name(&paths) && (paths.len() <= MAX_JOB_PATHS || has_room()) {
        spec.paths = paths;
        return Vec::new();
    }
    let above_pins: HashSet<&str> = pins
        .iter()
        .flat_map(|pin| std::iter::successors(Some(pin.as_str()), |dir| parent(dir)))
        .collect();
    let ends_pin = |path: &MountPath| spec.unpins() && above_pins.contains(path.as_str());
    let (named, listed) = paths.into_iter().partition(ends_pin);
    spec.paths = named;
    listed
}

/// Tells the user if a job pins paths whose later blocks no recorded pin will cover.
fn warn_of_unrecorded_pins(named: &[MountPath], listed: &[MountPath]) {
    if !listed.is_empty() {
        output::notice(format!(
            "these paths are too many to record (a cluster has at most {MAX_PINS} pins), so this \
             pins only cached blocks; pin their directory to cover later ones"
        ));
    } else if named.iter().any(|path| is_pattern(path.as_str())) {
        output::notice("a pattern pins only cached blocks; pin a directory to cover later ones");
    }
}

/// Returns the paths in `lines`. Relative ones begin at the only path of `named`.
fn parse_list(
    lines: &[(u64, String)],
    named: &[MountPath],
    resolver: &mut PathResolver,
) -> anyhow::Result<Vec<MountPath>> {
    let lines = lines
        .iter()
        .map(|(number, line)| (number, HintList::path_in(line)))
        .filter(|(_, line)| !line.trim().is_empty());
    let mut paths = Vec::new();
    for (number, line) in lines {
        let path = match (line.starts_with('/'), named) {
            // The first line shows whether the list is about a mount of this host. Asking for each would take too long.
            (true, _) if paths.is_empty() => resolver.resolve(Path::new(line)),
            (true, _) => resolver.resolve_like_last(Path::new(line)),
            (false, _) if line.contains("://") => resolver.resolve(Path::new(line)),
            (false, [base]) => {
                PathResolver::default().resolve_like_last(Path::new(&base.join(line)))
            }
            (false, _) => Err(UsageError(format!(
                "{line:?} is relative: name the directory where it begins as the only PATH"
            ))
            .into()),
        };
        paths.push(path.with_context(|| format!("line {number}"))?);
    }
    match paths.is_empty() {
        true => Err(UsageError::new("it names no path").into()),
        false => Ok(paths),
    }
}

/// Returns `paths` in their order, without repetitions and without those that lie below another one.
fn without_covered(paths: Vec<MountPath>) -> Vec<MountPath> {
    let all: HashSet<&str> = paths.iter().map(MountPath::as_str).collect();
    let mut seen = HashSet::new();
    let is_covered = |path: &str| {
        std::iter::successors(parent(path), |dir| parent(dir)).any(|dir| all.contains(dir))
    };
    paths
        .iter()
        .filter(|path| seen.insert(path.as_str()) && !is_covered(path.as_str()))
        .cloned()
        .collect()
}

#[cfg(test)]
mod tests {
    use millpond_proto::job::JobKind;

    use super::*;

    fn parse(text: &str, named: &[&str]) -> anyhow::Result<Vec<String>> {
        let named: Vec<_> = named
            .iter()
            .map(|path| MountPath::parse(path).unwrap())
            .collect();
        let paths = without_covered(parse_list(
            &crate::path_list::split_list(text.into())?,
            &named,
            &mut PathResolver::default(),
        )?);
        Ok(paths.iter().map(ToString::to_string).collect())
    }

    #[test]
    fn coordinators_see_the_paths_that_change_their_pins() {
        let paths = |numbers: std::ops::Range<u32>| -> Vec<_> {
            numbers
                .map(|n| MountPath::parse(&format!("/d/{n}")).unwrap())
                .collect()
        };
        for (kind, count, pins, named) in [
            (JobKind::Load, 64, 0..0, 64),
            (JobKind::Load, 65, 0..0, 0),
            (JobKind::Pin, 1000, 0..10, 1000),
            (JobKind::Pin, 1000, 1000..1001, 0),
            (JobKind::Pin, 1001, 0..10, 0),
            (JobKind::Unpin, 1000, 0..1000, 1000),
            (JobKind::Unpin, 5000, 4900..5100, 100),
        ] {
            let mut spec = JobSpec::new(kind, Vec::new());
            let listed = name_paths(&mut spec, paths(0..count), &paths(pins));
            assert_eq!(spec.paths.len(), named, "{kind} of {count}");
            assert_eq!(named + listed.len(), count as usize);
        }
    }

    #[test]
    fn a_list_is_read_as_people_save_it() {
        let text = "# epoch 3\r\n./b c\r\n\r\na/\r\n/no-such/a/1\r\nb c";
        assert_eq!(
            parse(text, &["/no-such"]).unwrap(),
            ["/no-such/b c", "/no-such/a"]
        );
    }

    #[test]
    fn a_wrong_line_is_named_by_its_number() {
        for text in [
            "/no-such/a\nb",
            "/no-such/a\n/no-such/../b",
            "/no-such/a\ns3://bucket/key",
        ] {
            assert!(
                format!("{:#}", parse(text, &[]).unwrap_err()).starts_with("line 2: "),
                "{text}"
            );
        }
        assert!(parse("# nothing\n", &[]).is_err());
    }
}
