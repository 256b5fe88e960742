//! Connections of commands to a cluster or a store, and the flags that choose between them.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context;
use millpond_client::{ClientConfig, FileSystem};
use millpond_net::control::{ControlAccess, ControlClient, ControlConfig};
use millpond_process::limits::default_memory;
use millpond_process::{UsageError, shared_registry};
use millpond_proto::ErrorKind;
use millpond_ufs::{UfsContext, UfsError, UfsMetrics, UfsUri};
use tempfile::TempDir;
use tokio::task::JoinSet;

use crate::cluster_access::ClusterAccess;
use crate::options::{option_map, parse_option};

/// Flags that name the cluster.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ClusterArgs {
    /// Coordinators of the cluster [default: 127.0.0.1:7000, else those of this host's mounts]
    #[arg(
        long,
        global = true,
        value_name = "HOST:PORT,…",
        env = "MILLPOND_COORDINATOR",
        value_delimiter = ','
    )]
    pub(crate) coordinator: Vec<String>,
    /// File with a token, needed if the coordinators are on other hosts
    ///
    /// Create the token with `millpond token create`. A client token is enough to read. Changing
    /// the cluster needs an operator token.
    #[arg(long, global = true, value_name = "FILE", env = "MILLPOND_TOKEN_FILE")]
    pub(crate) token_file: Option<PathBuf>,
    /// The state directory of the mount that the command's paths are on.
    #[arg(skip)]
    pub(crate) mount_state_dir: Option<PathBuf>,
}

/// Flags of commands that work on the cluster's namespace or directly on a store.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct StoreUriArgs {
    /// Look up the paths in this store instead of the cluster: s3://bucket/prefix, file:///dir, …
    #[arg(long, value_name = "URI")]
    uri: Option<String>,
    /// Option of the store, such as region=eu-central-1; may be repeated
    #[arg(long = "option", value_name = "KEY=VALUE", value_parser = parse_option)]
    options: Vec<(String, String)>,
}

/// A path, and the store that it is in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StorePath {
    /// URI of the store, without a path. `None` for the cluster's namespace, or the store that `--uri` names.
    pub(crate) store: Option<String>,
    /// Absolute and normalized.
    pub(crate) path: String,
}

/// Longest wait for a coordinator that answers pings. A change that is sent again may be made twice.
const CALL_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(70);

/// The file system client of one command.
#[derive(Debug)]
pub(crate) struct FileSystemSession {
    fs: FileSystem,
    // Held so that the directory with the certificate is removed with the session.
    _state: Option<TempDir>,
    _memory_watcher: JoinSet<()>,
}

impl ClusterArgs {
    /// Returns a client for the coordinators.
    ///
    /// # Errors
    /// [`UsageError`] for a malformed address or an unreadable token file.
    pub(crate) fn control(&self) -> Result<ControlClient, UsageError> {
        let control = self.control_with(ControlConfig {
            call_timeout: CALL_TIMEOUT,
            ..ControlConfig::default()
        })?;
        Ok(control.waiting_for_elections(crate::status::ELECTION_TIMEOUT))
    }

    /// Does the same as [`control`](Self::control) with other timeouts.
    pub(crate) fn control_with(&self, config: ControlConfig) -> Result<ControlClient, UsageError> {
        let chosen = ClusterAccess::choose(self)?;
        let access = ControlAccess::from_saved(self.token_file.as_deref(), chosen.identity);
        let access = access.map_err(|error| UsageError(format!("--token-file: {error}")))?;
        let client = ControlClient::with_access(chosen.coordinators, config, access);
        client.map_err(|error| UsageError(format!("--coordinator: {error}")))
    }

    /// Opens the cluster's namespace.
    pub(crate) async fn file_system(&self) -> anyhow::Result<FileSystemSession> {
        // Commands never share a state directory with a mount or with each other. Each takes a certificate of its own
        // and throws it away at its end.
        let state = tempfile::Builder::new()
            .prefix("millpond-cli-")
            .tempdir()
            .context("cannot make a temporary directory")?;
        let chosen = ClusterAccess::choose(self)?;
        if let Some(identity) = &chosen.identity {
            identity.save(state.path())?;
        }
        let config = ClientConfig {
            coordinators: chosen.coordinators,
            token_file: self.token_file.clone(),
            state_dir: state.path().to_owned(),
            ..client_config()
        };
        let connected = FileSystem::connect(config, &shared_registry()).await;
        let fs = match (connected, chosen.unreadable) {
            (Err(error), Some(dir)) if error.kind() == ErrorKind::Denied => anyhow::bail!(
                "this user cannot read the mount's certificate in {}: run the command as the \
                 mount's user, or name a client token with --token-file",
                dir.display()
            ),
            (connected, _) => connected?,
        };
        Ok(FileSystemSession::new(fs, Some(state)))
    }
}

impl StoreUriArgs {
    /// Runs `work` on the one store, or the namespace, that has all paths `texts`, with the
    /// normalized paths.
    ///
    /// # Errors
    /// [`UsageError`] if the paths are in several stores; otherwise the reason why the store cannot
    /// be opened, or the error of `work`.
    pub(crate) async fn with_paths<T>(
        &self,
        cluster: &ClusterArgs,
        texts: &[String],
        work: impl AsyncFnOnce(&FileSystem, Vec<String>) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let names: Vec<StorePath> = texts
            .iter()
            .map(|text| parse_store_path(text))
            .collect::<Result<_, _>>()?;
        self.check_options(&names)?;
        let store = names.first().and_then(|name| name.store.clone());
        if names.iter().any(|name| name.store != store) {
            let message = "the paths are in several stores: run the command once for each store";
            return Err(UsageError::new(message).into());
        }
        let session = self.open(cluster, names.first(), None).await?;
        let paths = names.into_iter().map(|name| name.path).collect();
        session.run(async |fs| work(fs, paths).await).await
    }

    /// Checks that `--option` is only given together with a store.
    ///
    /// # Errors
    /// [`UsageError`] if there are options, but no path of `names` and no `--uri` names a store.
    pub(crate) fn check_options(&self, names: &[StorePath]) -> Result<(), UsageError> {
        let has_store = self.uri.is_some() || names.iter().any(|name| name.store.is_some());
        if self.options.is_empty() || has_store {
            return Ok(());
        }
        Err(UsageError::new(
            "--option needs a store: name one by its URI, as PATH or with --uri",
        ))
    }

    /// Opens the store that has the path `named`. Without a URI, opens the store of `--uri`, or else the cluster's namespace.
    ///
    /// `options` replaces the values of `--option` if it is not `None`.
    pub(crate) async fn open(
        &self,
        cluster: &ClusterArgs,
        named: Option<&StorePath>,
        options: Option<&[(String, String)]>,
    ) -> anyhow::Result<FileSystemSession> {
        let store = named.and_then(|named| named.store.as_deref());
        match store.or(self.uri.as_deref()) {
            Some(uri) => {
                let options = option_map(options.unwrap_or(&self.options).to_vec())?;
                if store.is_some() && options.contains_key("snapshot") {
                    let message = "a PATH does not tell the prefix of a snapshot: name that with \
                                   --uri, and give the PATH below it";
                    return Err(UsageError::new(message).into());
                }
                open_store(uri, named.map_or("/", |it| &it.path), options).await
            }
            None => cluster.file_system().await,
        }
    }
}

/// Parses a URI, or a path whose leading `/` may be missing.
///
/// # Errors
/// [`UsageError`] if `text` is neither.
pub(crate) fn parse_store_path(text: &str) -> Result<StorePath, UsageError> {
    let Some((scheme, rest)) = text.split_once("://") else {
        return Ok(StorePath {
            store: None,
            path: normalize_path(text)?,
        });
    };
    if scheme.eq_ignore_ascii_case("file") {
        return Ok(StorePath {
            // All files of this host count as one store, so that one command can use paths in different directories.
            store: Some("file:///".to_owned()),
            path: path_of_file_uri(text)?,
        });
    }
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    Ok(StorePath {
        store: Some(format!("{scheme}://{authority}")),
        path: normalize_path(path)?,
    })
}

/// Returns the path of a `file://` URI.
///
/// # Errors
/// [`UsageError`] if the URI has none.
pub(crate) fn path_of_file_uri(uri: &str) -> Result<String, UsageError> {
    let parsed = UfsUri::parse(uri);
    let parsed = parsed.map_err(|error| UsageError(format!("{uri:?} is not usable: {error}")))?;
    Ok(parsed.root().to_owned())
}

/// Opens the store at `uri` without a cluster, for a command that begins at `path`.
async fn open_store(
    uri: &str,
    path: &str,
    mut options: BTreeMap<String, String>,
) -> anyhow::Result<FileSystemSession> {
    if crate::erasure::is_uri(uri) {
        // A repair on a disk that hangs could keep a command that only reads from exiting.
        let heal = options.entry("heal".to_owned());
        heal.or_insert_with(|| "false".to_owned());
    }
    let config = client_config();
    let fs =
        FileSystem::standalone_for(uri, Some(path), options, config, &shared_registry()).await?;
    Ok(FileSystemSession::new(fs, None))
}

/// Returns the default settings of a command's client.
fn client_config() -> ClientConfig {
    ClientConfig::for_memory(default_memory().command.bytes())
}

impl FileSystemSession {
    /// Begins a session, whose cache shrinks while memory is short: many commands may run at once.
    fn new(fs: FileSystem, state: Option<TempDir>) -> Self {
        let mut watcher = JoinSet::new();
        let watched = fs.clone();
        watcher.spawn(async move { crate::mount::shrink_under_pressure(&watched).await });
        Self {
            fs,
            _state: state,
            _memory_watcher: watcher,
        }
    }

    /// Returns the client.
    pub(crate) fn fs(&self) -> &FileSystem {
        &self.fs
    }

    /// Runs `work`, and then closes the session, whatever the result.
    pub(crate) async fn run<T>(self, work: impl AsyncFnOnce(&FileSystem) -> T) -> T {
        let result = Box::pin(work(&self.fs)).await;
        self.close().await;
        result
    }

    /// Closes all connections and removes the session's temporary files.
    pub(crate) async fn close(self) {
        self.fs.shutdown().await;
    }
}

/// Returns the context in which commands open stores.
pub(crate) fn ufs_context() -> UfsContext {
    UfsContext::new(Arc::new(UfsMetrics::new(&mut shared_registry().lock())))
}

/// Makes a wrong URI or option a [`UsageError`]. All other errors stay ordinary failures.
pub(crate) fn classify_ufs_error(error: UfsError) -> anyhow::Error {
    if error.kind() == ErrorKind::Invalid {
        UsageError(error.to_string()).into()
    } else {
        error.into()
    }
}

/// Returns a path that is on no mount of this host as a path of the cluster's namespace.
///
/// # Errors
/// [`UsageError`] if it is not UTF-8, or contains `..`.
pub(crate) fn namespace_path(path: &Path) -> Result<String, UsageError> {
    let text = path.to_str().ok_or_else(|| {
        UsageError(format!(
            "{} is not on a mount of this host, and paths of the namespace must be UTF-8",
            path.display()
        ))
    })?;
    normalize_path(text)
}

/// Returns `text` as an absolute, normalized path. Accepts a missing leading `/`, repeated and trailing slashes, and
/// `.`.
///
/// # Errors
/// [`UsageError`] for a path with `..`.
pub(crate) fn normalize_path(text: &str) -> Result<String, UsageError> {
    let mut path = String::new();
    for component in text.split('/').filter(|c| !c.is_empty() && *c != ".") {
        // The meaning of `..` depends on symbolic links, which are not resolved here.
        if component == ".." {
            return Err(UsageError(format!(
                "path {text:?} is not usable: it contains ..; write the path it leads to"
            )));
        }
        path.push('/');
        path.push_str(component);
    }
    Ok(if path.is_empty() {
        "/".to_owned()
    } else {
        path
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_text_is_a_path_or_a_uri() {
        for (text, store, path) in [
            ("data/x", None, "/data/x"),
            ("s3://bucket", Some("s3://bucket"), "/"),
            ("s3://bucket/a b/c/", Some("s3://bucket"), "/a b/c"),
            ("file:///srv/a%20b", Some("file:///"), "/srv/a b"),
        ] {
            let expected = StorePath {
                store: store.map(str::to_owned),
                path: path.to_owned(),
            };
            assert_eq!(parse_store_path(text).unwrap(), expected, "{text}");
        }
        assert!(
            parse_store_path("file://nowhere").is_err() && parse_store_path("s3://b/../x").is_err()
        );
    }

    #[test]
    fn paths_are_made_absolute_and_normal() {
        for (text, path) in [
            ("", "/"),
            ("/", "/"),
            ("data", "/data"),
            ("//data/./a b//c/", "/data/a b/c"),
            ("/.hidden/...", "/.hidden/..."),
        ] {
            assert_eq!(normalize_path(text).unwrap(), path);
        }
        assert!(normalize_path("/a/../b").is_err());
    }
}
