//! Shell patterns for names and paths.

use anyhow::bail;
use futures::stream::{StreamExt, TryStreamExt};
use millpond_client::NamePattern;
pub(super) use millpond_client::is_pattern;

use super::tree_path::FileTree;
use super::walk::join;
use crate::connect::{ClusterArgs, FileSystemSession, StoreUriArgs};

/// Number of directories that are listed at once.
const PARALLEL_LISTINGS: usize = 16;

/// Opens the store or namespace that contains `texts`. Returns it with the paths that the texts and patterns stand for.
///
/// # Errors
/// The errors of [`StoreUriArgs::open_paths`], and if a pattern matches nothing.
pub(super) async fn open_matching(
    target: &StoreUriArgs,
    cluster: &ClusterArgs,
    texts: &[String],
) -> anyhow::Result<(FileSystemSession, Vec<String>)> {
    let (session, paths) = target.open_paths(cluster, texts).await?;
    let tree = FileTree::Remote(session.fs().clone());
    let mut found = Vec::new();
    for path in paths {
        match expand(&tree, &path).await {
            Ok(paths) => found.extend(paths),
            Err(error) => {
                session.close().await;
                return Err(error);
            }
        }
    }
    Ok((session, found))
}

/// Returns the paths in `tree` that match the pattern `path`, sorted. `**` stands for directories at any depth.
///
/// Returns `path` itself if it contains no pattern character, or if a file has exactly this name. As in a shell, only a
/// pattern that begins with a dot matches names that do.
///
/// # Errors
/// If nothing matches.
pub(super) async fn expand(tree: &FileTree, path: &str) -> anyhow::Result<Vec<String>> {
    // Object keys and file names may contain `*`, `?` and `[`. Such a file must stay reachable by its exact name.
    if !is_pattern(path) || tree.find_attr(path).await?.is_some() {
        return Ok(vec![path.to_owned()]);
    }
    let (top, parts) = match path.strip_prefix('/') {
        Some(parts) => ("/", parts),
        None => ("", without_current_dir(path)),
    };
    let parts: Vec<&str> = parts.split('/').collect();
    let mut found = vec![top.to_owned()];
    for (index, part) in parts.iter().enumerate() {
        let is_last = index + 1 == parts.len();
        if !is_pattern(part) {
            for path in &mut found {
                *path = join_path(path, part);
            }
            continue;
        }
        let matching = found
            .iter()
            .map(|dir| matching_entries(tree, dir, part, is_last));
        let mut next: Vec<String> = futures::stream::iter(matching)
            .buffered(PARALLEL_LISTINGS)
            .try_concat()
            .await?;
        next.sort_unstable();
        // A pattern with several `**` can reach the same path in different ways.
        next.dedup();
        found = next;
    }
    // Names after the last pattern were added unseen, and may not exist.
    if parts.last().is_some_and(|last| !is_pattern(last)) {
        let there = found.into_iter().map(|path| async move {
            let there = tree.find_attr(&path).await?.is_some();
            Ok::<_, anyhow::Error>(there.then_some(path))
        });
        let there: Vec<Option<String>> = futures::stream::iter(there)
            .buffered(PARALLEL_LISTINGS)
            .try_collect()
            .await?;
        found = there.into_iter().flatten().collect();
    }
    if found.is_empty() {
        bail!("nothing matches {path}");
    }
    Ok(found)
}

/// Removes a leading `./`, so that the results look as the pattern does.
fn without_current_dir(path: &str) -> &str {
    path.strip_prefix("./").unwrap_or(path)
}

/// Joins a directory and a name. The directory may be empty, for the current one.
fn join_path(dir: &str, name: &str) -> String {
    match dir {
        "" => name.to_owned(),
        dir => join(dir, name),
    }
}

/// Returns the entries of `dir` that match `pattern`. Unless the pattern `is_last` in its path, only directories count.
async fn matching_entries(
    tree: &FileTree,
    dir: &str,
    pattern: &str,
    is_last: bool,
) -> anyhow::Result<Vec<String>> {
    let is_deep = pattern == "**";
    let mut found = Vec::new();
    let mut ahead = vec![dir.to_owned()];
    while let Some(dir) = ahead.pop() {
        if is_deep && !is_last {
            found.push(dir.clone());
        }
        // `dir` may end in names that were added without a look-up. It may not exist, or be a file.
        let is_listed = tree
            .find_attr(if dir.is_empty() { "." } else { &dir })
            .await?;
        if dir != "/" && !is_listed.is_some_and(|attr| attr.is_dir()) {
            continue;
        }
        let mut pages = tree.list(&dir);
        while let Some(page) = pages.try_next().await? {
            for name in page {
                let is_hidden = name.name.starts_with('.') && !pattern.starts_with('.');
                if is_hidden || !(is_deep || matches(pattern, &name.name)) {
                    continue;
                }
                let path = join_path(&dir, &name.name);
                if is_last || (!is_deep && name.attr.is_dir()) {
                    found.push(path.clone());
                }
                if is_deep && name.attr.is_dir() {
                    ahead.push(path);
                }
            }
        }
    }
    Ok(found)
}

/// Reports whether `pattern` matches the relative `path` or a directory above it.
///
/// A pattern without `/` is compared with each name in the path. A pattern with `/` is compared with the path from its
/// beginning.
pub(super) fn matches_path_or_parent(pattern: &str, path: &str) -> bool {
    let pattern = pattern.trim_end_matches('/');
    let names: Vec<&str> = path.split('/').collect();
    match pattern.contains('/') {
        false => names.iter().any(|name| matches(pattern, name)),
        true => {
            let parts: Vec<&str> = pattern.trim_start_matches('/').split('/').collect();
            matches_components(&parts, &names)
        }
    }
}

/// Compares a path with a pattern, name by name. A pattern that ends earlier matches everything below.
fn matches_components(pattern: &[&str], names: &[&str]) -> bool {
    match (pattern, names) {
        // What follows lies below a matching directory.
        ([], _) => true,
        (["**", rest @ ..], _) => {
            matches_components(rest, names)
                || (names.split_first())
                    .is_some_and(|(_, deeper)| matches_components(pattern, deeper))
        }
        ([part, rest @ ..], [name, deeper @ ..]) => {
            matches(part, name) && matches_components(rest, deeper)
        }
        (_, []) => false,
    }
}

/// Reports whether the [`NamePattern`] `pattern` matches the whole of `name`.
pub(super) fn matches(pattern: &str, name: &str) -> bool {
    NamePattern::new(pattern).matches(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_as_in_a_shell() {
        let yes = [
            ("*", ""),
            ("*", "a.b"),
            ("*.tar", "x.tar"),
            ("a*b*c", "aXbYbZc"),
            ("?", "é"),
            ("[a-c]1", "b1"),
            ("[!a-c]1", "d1"),
            ("[^é]{a,b}", "ü{a,b}"),
            ("a**b", "ab"),
            ("[]x]", "]"),
            ("[-a]", "-"),
            ("[", "["),
            ("a[", "a["),
            ("\\*", "*"),
            ("**", "x"),
        ];
        for (pattern, name) in yes {
            assert!(matches(pattern, name), "{pattern} {name}");
        }
        let no = [
            ("", "a"),
            ("?", ""),
            ("*.tar", "x.tar.gz"),
            ("[a-c]1", "d1"),
            ("[!a-c]1", "a1"),
            ("\\*", "x"),
            ("a*b", "ac"),
            ("A", "a"),
        ];
        for (pattern, name) in no {
            assert!(!matches(pattern, name), "{pattern} {name}");
        }
    }

    #[test]
    fn a_pattern_for_a_directory_covers_everything_below_it() {
        for (pattern, path, expected) in [
            ("*.log", "a/b/x.log", true),
            ("tmp", "a/tmp/x", true),
            ("tmp/", "a/tmp/x", true),
            ("tmp", "a/tmp2", false),
            ("/a/*.log", "a/x.log", true),
            ("a/*.log", "b/a/x.log", false),
            ("a/*", "a/b/c", true),
            ("a/**/x", "a/x", true),
            ("a/**/x", "a/b/c/x", true),
            ("a/**/x", "a/b/c/y", false),
            ("a/b", "a", false),
        ] {
            assert_eq!(
                matches_path_or_parent(pattern, path),
                expected,
                "{pattern} {path}"
            );
        }
    }

    #[tokio::test]
    async fn paths_are_found_as_in_a_shell() {
        let dir = tempfile::tempdir().unwrap();
        for name in [
            "l-1/x1.gz",
            "l-1/x22.gz",
            "l-2/x2.gz",
            "m/x3.gz",
            "l-2/.x4.gz",
            "[a]",
        ] {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }
        let top = dir.path().to_str().unwrap();
        let found = async |pattern: &str| {
            let found = expand(&FileTree::Local, &format!("{top}/{pattern}")).await;
            let found = found.map_err(|error| error.to_string())?;
            let names = found.iter().map(|path| path[top.len() + 1..].to_owned());
            Ok::<Vec<String>, String>(names.collect())
        };
        assert_eq!(
            found("l-*/x?.gz").await.unwrap(),
            ["l-1/x1.gz", "l-2/x2.gz"]
        );
        assert_eq!(found("l-*/x1.gz").await.unwrap(), ["l-1/x1.gz"]);
        assert_eq!(
            found("**/x[23].gz").await.unwrap(),
            ["l-2/x2.gz", "m/x3.gz"]
        );
        assert_eq!(found("l-2/.*").await.unwrap(), ["l-2/.x4.gz"]);
        assert_eq!(found("[a]").await.unwrap(), ["[a]"]);
        assert!(found("l-*/none*").await.unwrap_err().contains("l-*/none*"));
    }

    #[test]
    fn a_pattern_with_many_stars_is_fast() {
        let pattern = "*a".repeat(30);
        assert!(!matches(&pattern, &("a".repeat(29) + &"b".repeat(5000))));
    }
}
