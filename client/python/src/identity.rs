//! Gives all clients of one cluster the certificate of the first, so that the token is needed only once.
//!
//! Each client has a directory of its own, because its saved view depends on its options. Links beside these
//! directories lead to the certificates. They are named after the token and the addresses that reached a cluster, and
//! workers find them too.

use std::fs::DirBuilder;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, symlink};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::join_all;
use millpond_client::{ClientConfig, ClientError, FileSystem};
use parking_lot::Mutex;
use tokio::net::lookup_host;
use tokio::time::timeout;

/// The file in which a client keeps its key and certificate.
const IDENTITY_FILE: &str = "identity.pem";
/// Longest wait for the addresses of a coordinator's name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(1);

/// Joins a cluster. `roots` are the directories in which other clients have their state directories.
pub(crate) async fn connect(
    config: ClientConfig,
    roots: Vec<PathBuf>,
) -> Result<FileSystem, ClientError> {
    let (dir, names) = (config.state_dir.clone(), link_names(&config).await);
    // Without a copy the client shows its token. The certificate of another cluster opens nothing.
    if !dir.join(IDENTITY_FILE).exists() {
        let mut links = names
            .iter()
            .flat_map(|name| roots.iter().map(move |root| root.join(name)));
        let _copied = links.any(|link| copy(&link, &dir).is_ok());
    }
    let client = FileSystem::connect(config, &Mutex::default()).await?;
    for name in names {
        if let Err(error) = link(&dir, &name) {
            tracing::warn!(%error, "calls with other options will need the token again");
        }
    }
    Ok(client)
}

/// Returns the names of the links for the cluster of `config`.
async fn link_names(config: &ClientConfig) -> Vec<String> {
    fn name(of: impl Hash) -> String {
        let mut hasher = DefaultHasher::new();
        of.hash(&mut hasher);
        format!("identity-{:016x}", hasher.finish())
    }
    let token = (config.token_file.as_ref()).and_then(|file| std::fs::read_to_string(file).ok());
    let resolve = |address: String| timeout(RESOLVE_TIMEOUT, lookup_host(address));
    let resolved = join_all(config.coordinators.iter().cloned().map(resolve)).await;
    let addresses = resolved.into_iter().flatten().flatten().flatten();
    let tokens = token.iter().map(|token| name(token.trim()));
    tokens.chain(addresses.map(name)).collect()
}

/// Copies the certificate at `link` into the state directory `dir`.
fn copy(link: &Path, dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    replace(&dir.join(IDENTITY_FILE), |new| {
        std::fs::copy(link, new).map(drop)
    })
}

/// Makes `name`, beside the state directory `dir`, lead to the certificate in it.
fn link(dir: &Path, name: &str) -> io::Result<()> {
    let target = Path::new(dir.file_name().unwrap_or_default()).join(IDENTITY_FILE);
    replace(&dir.with_file_name(name), |new| symlink(target, new))
}

/// Replaces `path` in one step by the file that `create` makes. Other workers may be reading it.
fn replace(path: &Path, create: impl FnOnce(&Path) -> io::Result<()>) -> io::Result<()> {
    let new = path.with_extension(format!("{:016x}", rand::random::<u64>()));
    create(&new)?;
    std::fs::rename(new, path)
}
