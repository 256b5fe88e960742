//! Gives all clients of one cluster the certificate of the first, so that the token is needed only once. While no
//! coordinator answers, a new client also gets the view of another one.
//!
//! Each client has a directory of its own, because its saved view depends on its options. Links beside these
//! directories lead to the certificates and views. They are named after the token and the addresses that reached a
//! cluster, and workers find them too.

use std::fs::DirBuilder;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use millpond_client::{ClientConfig, ClientError, FileSystem};
use millpond_net::tls::TlsIdentity;
use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::time::timeout;

/// The file in which a client keeps its last view.
const VIEW_FILE: &str = "view.json";
/// Longest wait for the addresses of a coordinator's name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Joins a cluster. `roots` are the directories in which other clients have their state directories.
pub(crate) async fn connect(
    config: ClientConfig,
    roots: Vec<PathBuf>,
) -> Result<FileSystem, ClientError> {
    let (dir, addresses) = (config.state_dir.clone(), address_keys(&config).await);
    let token = (config.token_file.as_ref()).and_then(|file| std::fs::read_to_string(file).ok());
    let keys = token
        .iter()
        .map(|token| key_of(token.trim()))
        .chain(addresses.clone());
    let identities = link_names("identity", keys);
    // Not named after the token: with a view, a wrong address would lead to the token's cluster.
    let views = link_names("view", addresses.clone());
    // These lack the credentials of stores, so they must not take the place of the others.
    let bare_views = link_names("nodes-only-view", addresses);

    // Without a copy the client shows its token. The certificate of another cluster opens nothing.
    copy_if_missing(TlsIdentity::FILE, &dir, links(&roots, &identities));
    let borrow_view = || {
        let own = authority(&dir);
        let is_same_cluster = |link: &PathBuf| {
            let view = link.canonicalize().unwrap_or_default();
            own.is_some() && view.parent().and_then(authority) == own
        };
        let all = links(&roots, &views).chain(links(&roots, &bare_views));
        copy_if_missing(VIEW_FILE, &dir, all.filter(is_same_cluster))
    };
    let (registry, nodes_only) = (Mutex::default(), config.nodes_only);
    let client = match FileSystem::connect(config.clone(), &registry).await {
        // Only now, since a saved view would keep the client from a new cluster at the same address.
        Err(error) if error.kind().is_transient() && borrow_view() => {
            FileSystem::connect(config, &registry).await?
        }
        connected => connected?,
    };
    let views = if nodes_only { bare_views } else { views };
    for (file, names) in [(TlsIdentity::FILE, identities), (VIEW_FILE, views)] {
        if let Err(error) = names.iter().try_for_each(|name| link(file, &dir, name)) {
            tracing::warn!(%error, "calls with other options will need the token and a coordinator again");
        }
    }
    Ok(client)
}

fn key_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// Returns a key for each address of the coordinators, and for each name, which may stop resolving.
async fn address_keys(config: &ClientConfig) -> Vec<u64> {
    let resolve = |address: String| timeout(RESOLVE_TIMEOUT, lookup_host(address));
    let resolved = join_all(config.coordinators.iter().cloned().map(resolve)).await;
    let addresses = resolved.into_iter().flatten().flatten().flatten();
    addresses
        .map(key_of)
        .chain(config.coordinators.iter().map(key_of))
        .collect()
}

fn link_names(prefix: &str, keys: impl IntoIterator<Item = u64>) -> Vec<String> {
    keys.into_iter()
        .map(|key| format!("{prefix}-{key:016x}"))
        .collect()
}

fn links(roots: &[PathBuf], names: &[String]) -> impl Iterator<Item = PathBuf> {
    names
        .iter()
        .flat_map(move |name| roots.iter().map(move |root| root.join(name)))
}

/// Returns the certificate of the cluster that the client with the state directory `dir` belongs to.
fn authority(dir: &Path) -> Option<String> {
    Some(TlsIdentity::load(dir).ok()??.ca_pem)
}

/// Gives the state directory `dir` its `file` from the first of `links` that leads to one. Returns
/// `false` if it has the file already, or there is none.
fn copy_if_missing(file: &str, dir: &Path, mut links: impl Iterator<Item = PathBuf>) -> bool {
    let path = dir.join(file);
    let copy = |link: PathBuf| {
        DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        replace(&path, |new| std::fs::copy(link, new).map(drop))
    };
    !path.exists() && links.any(|link| copy(link).is_ok())
}

/// Makes `name`, beside the state directory `dir`, lead to the `file` in it.
fn link(file: &str, dir: &Path, name: &str) -> io::Result<()> {
    let target = Path::new(dir.file_name().unwrap_or_default()).join(file);
    replace(&dir.with_file_name(name), |new| symlink(target, new))
}

/// Replaces `path` in one step by the file that `create` makes. Other workers may be reading it.
fn replace(path: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let new = path.with_extension(format!("{:016x}", rand::random::<u64>()));
    create(&new)?;
    std::fs::rename(new, path)
}
