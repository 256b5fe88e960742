//! Applies the client's patterns to the files of this host, the namespace and stores.

use std::collections::{BTreeSet, HashSet};
use std::str::FromStr;

use anyhow::bail;
use futures::future::BoxFuture;
use futures::stream::{BoxStream, TryStreamExt};
use millpond_client::{
    DirEntry, FileSystem, FoundPath, MAX_ALTERNATIVES, Match, NamePattern, SearchedTree,
    expand_braces, is_pattern, is_too_long, search,
};
use millpond_process::UsageError;
use millpond_proto::path::join;

use super::tree_path::FileTree;
use crate::connect::{ClusterArgs, StoreUriArgs};

/// Runs `work` on the store or namespace that contains `texts`, with the paths that they stand for.
pub(super) async fn with_matches<T>(
    target: &StoreUriArgs,
    cluster: &ClusterArgs,
    texts: &[String],
    work: impl AsyncFnOnce(&FileSystem, Vec<String>) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let done = target.with_paths(cluster, texts, async |fs, paths| {
        work(fs, expand_all(fs, &paths).await?).await
    });
    done.await
}

/// Does the same as [`expand`] for each of `paths` in `fs`.
pub(super) async fn expand_all(fs: &FileSystem, paths: &[String]) -> anyhow::Result<Vec<String>> {
    let (tree, mut found) = (FileTree::Remote(fs.clone()), Vec::new());
    for path in paths {
        found.extend(expand(&tree, path).await?);
    }
    Ok(found)
}

/// Returns the paths in `tree` for which `path` stands: in the order of its braces, and then sorted.
///
/// Names may contain the characters of patterns, and must stay reachable. So `path` stands for
/// itself if it exists, or if it has no wildcard and none of its alternatives exists.
///
/// # Errors
/// If a path with wildcards matches nothing.
pub(super) async fn expand(tree: &FileTree, path: &str) -> anyhow::Result<Vec<String>> {
    if (!is_pattern(path) && !path.contains('{')) || exists(tree, path).await? {
        return Ok(vec![path.to_owned()]);
    }
    let (mut results, mut found, mut has_match) =
        (search(tree.clone(), path), BTreeSet::new(), false);
    while let Some(result) = results.try_next().await? {
        has_match = has_match
            || match &result {
                Match::Name(_, name) => !is_pattern(path) && exists(tree, name).await?,
                _ => true,
            };
        match result {
            // A missing name stays in the list, so that the command reports it.
            Match::Name(number, name) => found.extend([(number, name)]),
            Match::Path(number, at) => found.extend([(number, at.0)]),
            Match::Entries(dir, page, matches) => {
                let matches = matches.into_iter();
                found.extend(matches.map(|(number, at)| (number, join(&dir, &page[at].name))));
            }
        }
    }
    match has_match {
        false if is_pattern(path) => bail!("nothing matches {path}"),
        false => Ok(vec![path.to_owned()]),
        true => {
            let (paths, mut seen) = (found.into_iter().map(|(_, path)| path), HashSet::new());
            Ok(paths.filter(|path| seen.insert(path.clone())).collect())
        }
    }
}

/// Expands `path` as a shell does: if it was written with a `/` at its end, a pattern matches only directories.
pub(super) async fn expand_by_slash(
    tree: &FileTree,
    path: &str,
    has_slash: bool,
) -> anyhow::Result<Vec<String>> {
    let mut kept = Vec::new();
    for found in expand(tree, path).await? {
        let needs_dir = has_slash && found != path;
        if !needs_dir || (tree.find_attr(&found).await?).is_none_or(|attr| attr.is_dir()) {
            kept.push(found);
        }
    }
    if kept.is_empty() {
        bail!("no directory matches {path}");
    }
    Ok(kept)
}

/// Returns the texts for which the braces in `pattern` stand.
fn alternatives(pattern: &str) -> Result<Vec<String>, UsageError> {
    expand_braces(pattern, MAX_ALTERNATIVES).ok_or_else(|| {
        UsageError(format!(
            "the braces of {pattern} stand for too many paths, or too long ones; use a wildcard"
        ))
    })
}

/// Reports whether `path` exists.
async fn exists(tree: &FileTree, path: &str) -> anyhow::Result<bool> {
    Ok(!is_too_long(path) && tree.find_attr(path).await?.is_some())
}

impl SearchedTree for FileTree {
    type Page = Vec<DirEntry>;
    type Error = anyhow::Error;

    // Commands move and remove what they find.
    const ENTERS_LINKS: bool = false;

    fn look_up(&self, path: String) -> BoxFuture<'static, anyhow::Result<Option<FoundPath>>> {
        let tree = self.clone();
        Box::pin(async move { Ok(tree.find_attr(&path).await?.map(|attr| (path, attr))) })
    }

    fn pages(&self, dir: &str) -> BoxStream<'static, anyhow::Result<Self::Page>> {
        self.list(dir)
    }
}

/// A pattern that selects among the files of a tree, hidden ones too.
///
/// Without `/` it is compared with each name in a path, and else with the path from its beginning.
/// It holds the names of each alternative, with `None` for `**`.
#[derive(Debug, Clone)]
pub(super) struct FilterPattern(Vec<Vec<Option<NamePattern>>>);

impl FilterPattern {
    /// Reports whether the pattern matches the relative `path` or a directory above it.
    pub(super) fn covers(&self, path: &str) -> bool {
        let names: Vec<&str> = path.split('/').collect();
        self.0.iter().any(|parts| begins_with(&names, parts))
    }
}

impl FromStr for FilterPattern {
    type Err = UsageError;

    fn from_str(pattern: &str) -> Result<Self, UsageError> {
        // Braces may also be part of a name.
        let mut texts: BTreeSet<String> = alternatives(pattern)?.into_iter().collect();
        texts.insert(pattern.to_owned());
        let compile = |text: &String| match text.trim_end_matches('/') {
            name if !name.contains('/') => vec![None, Some(NamePattern::new(name))],
            path => (path.trim_start_matches('/').split('/'))
                .map(|name| (name != "**").then(|| NamePattern::new(name)))
                .collect(),
        };
        Ok(Self(texts.iter().map(compile).collect()))
    }
}

/// Reports whether `pattern` matches the first of `names`, one by one.
fn begins_with(names: &[&str], pattern: &[Option<NamePattern>]) -> bool {
    // The names between two `**` may match at their first place: that leaves the most to the rest.
    let mut rest = names;
    let mut runs = pattern.split(Option::is_none).enumerate();
    runs.all(|(number, run)| {
        let matches_at = |at: &usize| {
            let mut pairs = run.iter().flatten().zip(&rest[*at..]);
            at + run.len() <= rest.len() && pairs.all(|(part, name)| part.matches(name))
        };
        let last_start = if number == 0 { 0 } else { rest.len() };
        let found = (0..=last_start).find(matches_at);
        found.inspect(|at| rest = &rest[at + run.len()..]).is_some()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn matches(pattern: &str, name: &str) -> bool {
        NamePattern::new(pattern).matches(name)
    }

    #[test]
    fn a_filter_with_many_deep_wildcards_is_matched_in_one_pass() {
        let filter: FilterPattern = format!("{}b", "**/a/".repeat(30)).parse().unwrap();
        let dirs = "a/".repeat(100);
        assert!(filter.covers(&format!("{dirs}b/below")));
        assert!(!filter.covers(&format!("{dirs}c")));
    }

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
            ("*", "a/.x", true),
            ("", "a", false),
            ("*.{jpg,png}", "a/x.png", true),
            ("*.{jpg,png}", "a/x.gif", false),
            ("{a,b}", "c/{a,b}/x", true),
        ] {
            assert_eq!(
                pattern.parse::<FilterPattern>().unwrap().covers(path),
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
            "a",
            "{m,n}/y",
        ] {
            let path = dir.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, "").unwrap();
        }
        std::os::unix::fs::symlink("m", dir.path().join("link")).unwrap();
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
        let long = format!("{{{}m}}/*", "none,".repeat(60));
        for (pattern, paths) in [
            ("l-1/x{22,1,1}.gz", &["l-1/x22.gz", "l-1/x1.gz"][..]),
            ("l-{2..3}", &["l-2", "l-3"]),
            ("{m,l-2,none}/x*", &["m/x3.gz", "l-2/x2.gz"]),
            (&long, &["m/x3.gz"]),
            ("*/x3.gz", &["m/x3.gz"]),
            ("link/*", &["link/x3.gz"]),
            ("{[a],m}", &["[a]", "m"]),
            ("**/x3.gz", &["m/x3.gz"]),
            ("l-2/**", &["l-2/x2.gz"]),
            ("l-2*/../m/*", &["l-2/../m/x3.gz"]),
            // Braces as parts of names, of which the last is yet to be made.
            ("{m,n}", &["{m,n}"]),
            ("{m,n}/*", &["{m,n}/y"]),
            ("{x,y}", &["{x,y}"]),
            ("\\{m,n\\}/y", &["{m,n}/y"]),
        ] {
            assert_eq!(found(pattern).await.unwrap(), paths, "{pattern}");
        }
        for pattern in ["l-*/none*", "{m,none*}", "l-\\{1,2\\}"] {
            assert!(found(pattern).await.unwrap_err().contains(pattern));
        }
    }

    #[tokio::test]
    async fn many_deep_wildcards_end_soon() {
        let dir = tempfile::tempdir().unwrap();
        let top = dir.path().to_str().unwrap();
        let path = format!("{top}/{}x", "d/".repeat(40));
        std::fs::create_dir_all(&path).unwrap();
        let pattern = format!("{top}/{}x", "**/*/".repeat(15));
        assert_eq!(expand(&FileTree::Local, &pattern).await.unwrap(), [path]);
    }

    #[test]
    fn a_pattern_with_many_stars_is_fast() {
        let pattern = "*a".repeat(30);
        assert!(!matches(&pattern, &("a".repeat(29) + &"b".repeat(5000))));
    }
}
