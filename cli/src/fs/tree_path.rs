//! The places of files: on this host, in the cluster's namespace, or in a store.

use std::fmt;
use std::sync::Arc;

use anyhow::Context;
use futures::stream::{BoxStream, StreamExt, TryStreamExt};
use millpond_client::{Attr, Attributes, ClientError, DirEntry, FileSystem, HiddenData};
use millpond_process::UsageError;
use millpond_proto::path::join;
use millpond_proto::{ErrorKind, Refusal};

use super::local_files::{self, blocking};
use crate::connect::{
    ClusterArgs, FileSystemSession, StorePath, StoreUriArgs, parse_store_path, path_of_file_uri,
};

/// A file tree in which paths can be looked up.
#[derive(Debug, Clone)]
pub(super) enum FileTree {
    /// The files of this host.
    Local,
    /// The cluster's namespace, or a store.
    Remote(FileSystem),
}

/// A path in a tree. A file may or may not exist there.
#[derive(Debug, Clone)]
pub(super) struct TreePath {
    pub(super) tree: FileTree,
    pub(super) path: String,
    /// The store's URI, shown before the path. Empty for the namespace and for this host.
    shown: Arc<str>,
    /// True if the path was written with a `/` at its end, so that files are copied into it.
    pub(super) is_dir: bool,
}

/// An existing file or directory.
#[derive(Debug, Clone)]
pub(super) struct LocatedFile {
    pub(super) place: TreePath,
    pub(super) attr: Attr,
}

/// The file properties that a tree can store.
#[derive(Debug, Clone, Copy)]
pub(super) struct TreeFeatures {
    /// Modification times.
    pub(super) times: bool,
    /// Symbolic links.
    pub(super) links: bool,
    /// Empty directories.
    pub(super) directories: bool,
}

/// The tree that paths without a URI scheme belong to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PlainPathRule {
    /// This host.
    Local,
    /// The namespace, or the store of `--uri`.
    Namespace,
    /// The namespace if the path begins with `/`, else this host.
    BySlash,
}

impl FileTree {
    /// Returns the attributes of `path`, or `None` if nothing is there.
    pub(super) async fn find_attr(&self, path: &str) -> anyhow::Result<Option<Attr>> {
        match self {
            Self::Local => local_files::find_attr(path).await,
            Self::Remote(fs) => match fs.stat(path).await {
                Ok(attr) => Ok(Some(attr)),
                Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
                Err(error) => Err(error.into()),
            },
        }
    }

    /// Lists `dir` page by page.
    pub(super) fn list(&self, dir: &str) -> BoxStream<'static, anyhow::Result<Vec<DirEntry>>> {
        match self {
            Self::Local => local_files::list(dir),
            Self::Remote(fs) => {
                let dir = if dir.is_empty() { "/" } else { dir };
                fs.list(dir).map_err(anyhow::Error::from).boxed()
            }
        }
    }
}

impl TreePath {
    /// Returns the location of the entry `name` in this directory.
    pub(super) fn entry(&self, name: &str) -> Self {
        self.at(join(&self.path, name))
    }

    /// Returns the directory above. Returns `None` at the top.
    pub(super) fn parent(&self) -> Option<Self> {
        let (dir, _) = self.path.rsplit_once('/')?;
        let dir = if dir.is_empty() { "/" } else { dir };
        (dir != self.path).then(|| self.at(dir.to_owned()))
    }

    /// Returns the last component of the path. Returns `None` if it is not a name, such as `..`.
    pub(super) fn name(&self) -> Option<&str> {
        let name = self.path.rsplit('/').next();
        name.filter(|name| !matches!(*name, "" | "." | ".."))
    }

    /// Reports whether the path is on this host.
    pub(super) fn is_local(&self) -> bool {
        matches!(self.tree, FileTree::Local)
    }

    /// Returns the URI that is the same for all ways to this place. Returns `None` in a read-only store.
    pub(super) async fn writable_uri(&self) -> anyhow::Result<Option<String>> {
        match &self.tree {
            FileTree::Local => {
                let path = local_files::resolved(&self.path);
                Ok(Some(format!("file://{}", path.display())))
            }
            FileTree::Remote(fs) => Ok(fs.writable_uri(&self.path).await?),
        }
    }

    /// Returns the location of `path` in the same tree.
    pub(super) fn at(&self, path: String) -> Self {
        Self {
            path,
            is_dir: false,
            ..self.clone()
        }
    }

    /// Returns the attributes of the file or directory there, or `None` if nothing is there.
    pub(super) async fn find_attr(&self) -> anyhow::Result<Option<Attr>> {
        self.tree.find_attr(&self.path).await
    }

    /// Returns the file properties that can be stored there.
    pub(super) async fn features(&self) -> anyhow::Result<TreeFeatures> {
        Ok(match &self.tree {
            FileTree::Local => TreeFeatures {
                times: true,
                links: true,
                directories: true,
            },
            FileTree::Remote(fs) => {
                let abilities = fs.abilities(&self.path).await?;
                TreeFeatures {
                    times: abilities.attributes,
                    links: abilities.symlinks,
                    // Stores that keep attributes or rename in one step have real directories.
                    directories: abilities.atomic_rename || abilities.attributes,
                }
            }
        })
    }

    /// Creates the directory and those above it, as far as they do not exist.
    pub(super) async fn create_dir(&self) -> anyhow::Result<()> {
        match &self.tree {
            FileTree::Local => {
                let path = self.path.clone();
                let cannot = format!("cannot make the directory {self}");
                blocking(move || std::fs::create_dir_all(path).context(cannot)).await
            }
            // Most often only the last one is missing, which this finds out with one request.
            FileTree::Remote(fs) => match create_dir(fs, &self.path).await {
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    Ok(create_all_dirs(fs, &self.path).await?)
                }
                made => Ok(made?),
            },
        }
    }

    /// Returns the target of the symbolic link.
    pub(super) async fn read_link(&self) -> anyhow::Result<String> {
        match &self.tree {
            FileTree::Local => {
                let target = tokio::fs::read_link(&self.path).await;
                let target = target.with_context(|| format!("cannot read the link {self}"))?;
                let target = target.into_os_string().into_string();
                target.map_err(|_| anyhow::anyhow!("the target of the link {self} is not UTF-8"))
            }
            FileTree::Remote(fs) => Ok(fs.read_link(&self.path).await?),
        }
    }

    /// Removes the file, or the directory with everything below it. `attr` says which of them it is.
    /// Objects with data that no listing shows stay, because no transfer has seen them.
    pub(super) async fn remove(&self, attr: &Attr) -> anyhow::Result<()> {
        let (path, is_dir) = (self.path.clone(), attr.is_dir());
        match &self.tree {
            FileTree::Local => {
                let cannot = format!("cannot remove {self}");
                let remove = move || match is_dir {
                    true => std::fs::remove_dir_all(path),
                    false => std::fs::remove_file(path),
                };
                blocking(move || remove().context(cannot)).await
            }
            FileTree::Remote(fs) if is_dir => {
                let failed = parking_lot::Mutex::new(None);
                let note = |removal: millpond_client::Removal| {
                    if let Err(error) = removal.result {
                        failed.lock().get_or_insert(error);
                    }
                };
                fs.remove_all(&path, PARALLEL_REMOVALS, HiddenData::Keep, note)
                    .await?;
                match failed.into_inner() {
                    Some(error) => Err(error.into()),
                    None => Ok(()),
                }
            }
            FileTree::Remote(fs) => Ok(fs.unlink(&path).await?),
        }
    }
}

impl fmt::Display for TreePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.shown, self.path)
    }
}

/// The trees that one command uses. Each is opened once.
#[derive(Debug)]
pub(super) struct OpenTrees<'a> {
    cluster: &'a ClusterArgs,
    target: &'a StoreUriArgs,
    /// Options for the store of the destination. If empty, the options of the other stores apply.
    to_options: &'a [(String, String)],
    open: Vec<(TreeKey, FileSystemSession)>,
}

/// Identifies an open tree: its store's URI, and whether it was opened with the options for the destination.
type TreeKey = (Option<String>, bool);

impl<'a> OpenTrees<'a> {
    /// Remembers how to open trees. Opens none.
    pub(super) fn new(
        cluster: &'a ClusterArgs,
        target: &'a StoreUriArgs,
        to_options: &'a [(String, String)],
    ) -> Self {
        Self {
            cluster,
            target,
            to_options,
            open: Vec::new(),
        }
    }

    /// Opens the trees of the paths `from` and `to`, and returns their locations.
    ///
    /// `plain` and `plain_to` say where paths without a URI scheme are.
    pub(super) async fn locate_all(
        &mut self,
        from: &[String],
        plain: PlainPathRule,
        to: &str,
        plain_to: PlainPathRule,
    ) -> anyhow::Result<(Vec<TreePath>, TreePath)> {
        let from: Vec<_> = from
            .iter()
            .map(|text| ParsedPath::parse(text, plain))
            .collect::<Result<_, _>>()?;
        let to = ParsedPath::parse(to, plain_to)?;
        let names: Vec<StorePath> = from
            .iter()
            .chain([&to])
            .filter_map(ParsedPath::store_path)
            .collect();
        self.target.check_options(&names)?;
        let mut places = Vec::new();
        for parsed in from {
            places.push(self.locate(parsed, false).await?);
        }
        Ok((places, self.locate(to, true).await?))
    }

    /// Returns the location of a parsed path. Opens its tree if needed.
    async fn locate(&mut self, parsed: ParsedPath, is_target: bool) -> anyhow::Result<TreePath> {
        let (named, is_dir) = match parsed {
            ParsedPath::Local(path, is_dir) => {
                return Ok(TreePath {
                    tree: FileTree::Local,
                    path,
                    shown: Arc::from(""),
                    is_dir,
                });
            }
            ParsedPath::Remote(named, is_dir) => (named, is_dir),
        };
        // Source and destination may be in the same store, but need different credentials.
        let options = Some(self.to_options).filter(|options| is_target && !options.is_empty());
        let key = (named.store.clone(), options.is_some());
        let fs = match self.open.iter().find(|(open, _)| *open == key) {
            Some((_, session)) => session.fs().clone(),
            None => {
                let open = self.target.open(self.cluster, Some(&named), options);
                let session = open.await;
                let is_plain = named.store.is_none();
                let session = session.map_err(|error| match local_path_hint(&named.path) {
                    Some(hint) if is_plain => error.context(format!("{}: {hint}", named.path)),
                    _ => error,
                })?;
                let fs = session.fs().clone();
                self.open.push((key, session));
                fs
            }
        };
        Ok(TreePath {
            tree: FileTree::Remote(fs),
            path: named.path,
            shown: Arc::from(named.store.unwrap_or_default()),
            is_dir,
        })
    }

    /// Closes all trees.
    pub(super) async fn close(self) {
        for (_, session) in self.open {
            session.close().await;
        }
    }
}

/// A parsed path argument. The flag says whether it ends with `/`.
enum ParsedPath {
    Local(String, bool),
    Remote(StorePath, bool),
}

impl ParsedPath {
    /// Parses a path argument. `plain` says where it is if it has no URI scheme.
    fn parse(text: &str, plain: PlainPathRule) -> Result<Self, UsageError> {
        let is_dir = text.ends_with('/');
        if text.starts_with("file://") {
            return Ok(Self::Local(path_of_file_uri(text)?, is_dir));
        }
        let is_local = match plain {
            _ if text.contains("://") => false,
            PlainPathRule::Local => true,
            PlainPathRule::Namespace => false,
            PlainPathRule::BySlash => !text.starts_with('/'),
        };
        if !is_local {
            return Ok(Self::Remote(parse_store_path(text)?, is_dir));
        }
        let path = match text.trim_end_matches('/') {
            "" if is_dir => "/",
            "" => ".",
            path => path,
        };
        Ok(Self::Local(path.to_owned(), is_dir))
    }

    /// Returns the path in the namespace or a store. Returns `None` for a path on this host.
    fn store_path(&self) -> Option<StorePath> {
        match self {
            Self::Local(..) => None,
            Self::Remote(named, _) => Some(named.clone()),
        }
    }
}

/// Returns the error for a path that does not exist. Adds advice if a local file has this path.
pub(super) fn not_found(place: &TreePath) -> anyhow::Error {
    let is_plain = !place.is_local() && place.shown.is_empty();
    match local_path_hint(&place.path).filter(|_| is_plain) {
        Some(hint) => anyhow::anyhow!("{place} does not exist: {hint}"),
        None => anyhow::anyhow!("{place} does not exist"),
    }
}

/// Returns advice for the case that `path` was taken for a path of the namespace, but a local file has this path.
fn local_path_hint(path: &str) -> Option<String> {
    let is_local = path != "/" && std::path::Path::new(path).exists();
    is_local.then(|| {
        format!(
            "it was read as a path of the namespace; for the file on this host, write file://{path}, or \
             use `millpond fs put` or `get`"
        )
    })
}

/// Creates the directory `path`. An existing directory is no error.
pub(super) async fn create_dir(fs: &FileSystem, path: &str) -> Result<(), ClientError> {
    if path == "/" {
        return Ok(());
    }
    match fs.mkdir(path, &Attributes::default()).await {
        Err(error) if error.refusal() == Some(Refusal::Exists) && fs.stat(path).await?.is_dir() => {
            Ok(())
        }
        made => made.map(drop),
    }
}

/// Creates the directory `path` and all missing directories above it.
pub(super) async fn create_all_dirs(fs: &FileSystem, path: &str) -> Result<(), ClientError> {
    if fs.stat(path).await.is_ok_and(|attr| attr.is_dir()) {
        return Ok(());
    }
    // From below, because the credentials may not allow a look at the directories near the root.
    let mut missing = vec![path];
    for (at, _) in path.rmatch_indices('/').filter(|(at, _)| *at > 0) {
        match fs.stat(&path[..at]).await {
            Ok(attr) if attr.is_dir() => break,
            Err(error) if error.kind().is_transient() => return Err(error),
            // Its creation reports a file that is in the way.
            _ => missing.push(&path[..at]),
        }
    }
    for dir in missing.into_iter().rev() {
        create_dir(fs, dir).await?;
    }
    Ok(())
}

/// Number of files in a directory that are removed at once.
const PARALLEL_REMOVALS: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(text: &str, plain: PlainPathRule) -> String {
        match ParsedPath::parse(text, plain) {
            Ok(ParsedPath::Local(path, is_dir)) => format!("here {path} {is_dir}"),
            Ok(ParsedPath::Remote(named, is_dir)) => {
                format!(
                    "{} {} {is_dir}",
                    named.store.unwrap_or_default(),
                    named.path
                )
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn a_path_is_of_the_namespace_if_it_begins_with_a_slash() {
        for (text, expected) in [
            ("/data/x", " /data/x false"),
            ("/data/x/", " /data/x true"),
            ("x", "here x false"),
            ("./x/", "here ./x true"),
            (".", "here . false"),
            ("file:///tmp/a%20b/", "here /tmp/a b true"),
            ("s3://bucket/x", "s3://bucket /x false"),
        ] {
            assert_eq!(parsed(text, PlainPathRule::BySlash), expected);
        }
        assert_eq!(parsed("/tmp/x", PlainPathRule::Local), "here /tmp/x false");
        assert_eq!(parsed("/", PlainPathRule::Local), "here / true");
        assert_eq!(parsed("x", PlainPathRule::Namespace), " /x false");
    }
}
