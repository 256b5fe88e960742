//! Mounts and gateways of one cluster, and reads and writes of a file through either kind.

use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use millpond_s3_fixture::S3Fixture;
use millpond_test_cluster::{Binaries, ClusterSpec, ManagedProcess, MountProcess, UniformCluster};
use tokio::runtime::Runtime;

pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// A cluster whose bucket is at `/data`, and is believed for ever.
pub(crate) struct World {
    // Order matters: the cluster ends before its store.
    pub(crate) cluster: UniformCluster,
    pub(crate) s3: S3Fixture,
    _runtime: Runtime,
}

impl World {
    pub(crate) fn start(spec: ClusterSpec) -> Self {
        let runtime = Runtime::new().unwrap();
        let s3 = runtime.block_on(S3Fixture::start());
        s3.create_bucket("lake");
        let node_disk = "0".to_owned();
        let cluster = UniformCluster::start(ClusterSpec { node_disk, ..spec }).unwrap();
        let mut options = s3.options();
        options.insert("metadata".to_owned(), "immutable".to_owned());
        cluster.add_ufs("/data", "s3://lake", &options).unwrap();
        Self {
            cluster,
            s3,
            _runtime: runtime,
        }
    }

    /// Mounts `/data` alone, with `flags`.
    pub(crate) fn mount(&self, name: &str, flags: &[&str]) -> MountProcess {
        let (addr, dir) = (self.cluster.coordinator_addr(), self.cluster.dir());
        let state = dir.join(format!("{name}.state"));
        let flags = [&["--state-dir", state.to_str().unwrap()], flags].concat();
        let (source, log) = (format!("{addr}/data"), dir.join(format!("{name}.log")));
        MountProcess::standalone_writable(
            &Binaries::build().unwrap(),
            &source,
            &dir.join(name),
            &log,
            &flags,
        )
        .unwrap()
    }

    pub(crate) fn gateway(&self, name: &str) -> ManagedProcess {
        let (addr, dir) = (self.cluster.coordinator_addr(), self.cluster.dir());
        let mut command = Binaries::build().unwrap().command("millpond");
        command.args(["gateway", "--listen", "127.0.0.1:0", "--coordinator", addr]);
        command.arg("--state-dir").arg(dir.join(name));
        ManagedProcess::start(name, command, &dir.join(format!("{name}.log")), PATIENCE).unwrap()
    }
}

/// A mount's directory, or a gateway's address.
pub(crate) enum WayIn {
    Mount(PathBuf),
    Gateway(String),
}

impl WayIn {
    pub(crate) fn all(mounts: &[MountProcess], gateways: &[ManagedProcess]) -> Vec<Self> {
        let dirs = mounts.iter().map(|mount| mount.path().to_owned());
        let addrs = gateways
            .iter()
            .map(|it| it.ready_field("listen").to_owned());
        dirs.map(Self::Mount)
            .chain(addrs.map(Self::Gateway))
            .collect()
    }

    /// Returns the length of the file `key`, by its content or by its attributes. The outer `None` is a failure.
    pub(crate) fn read(&self, key: &str, reads_content: bool) -> Option<Option<usize>> {
        let checked = |data: &[u8]| {
            let way = if matches!(self, Self::Mount(_)) {
                "mount"
            } else {
                "gateway"
            };
            assert!(
                data == content(data.len()),
                "a {way} returns no version: {data:?}"
            );
            data.len()
        };
        match self {
            Self::Mount(dir) => {
                let len = match reads_content {
                    true => fs::read(dir.join(key)).map(|data| checked(&data)),
                    false => fs::metadata(dir.join(key)).map(|file| file.len() as usize),
                };
                match len {
                    Ok(len) => Some(Some(len)),
                    // An open file that is removed gives this error too.
                    Err(error) => {
                        (error.kind() == ErrorKind::NotFound && !reads_content).then_some(None)
                    }
                }
            }
            Self::Gateway(addr) => match request(addr, "GET", key, &[])? {
                (200, data) => Some(Some(checked(&data))),
                (status, _) => (status == 404).then_some(None),
            },
        }
    }

    /// Gives the file `key` the length `len`, or removes it. Reports whether that is known to have happened.
    pub(crate) fn write(&self, key: &str, len: Option<usize>) -> bool {
        match (self, len) {
            (Self::Mount(dir), Some(len)) if len % 2 == 0 => {
                fs::write(dir.join(key), content(len)).is_ok()
            }
            (Self::Mount(dir), Some(len)) => {
                let temporary = dir.join(format!("{key}.{len}"));
                fs::write(&temporary, content(len))
                    .and_then(|()| fs::rename(&temporary, dir.join(key)))
                    .is_ok()
            }
            (Self::Mount(dir), None) => fs::remove_file(dir.join(key))
                .err()
                .is_none_or(|error| error.kind() == ErrorKind::NotFound),
            (Self::Gateway(addr), Some(len)) => {
                request(addr, "PUT", key, &content(len)).is_some_and(|(status, _)| status == 200)
            }
            (Self::Gateway(addr), None) => {
                request(addr, "DELETE", key, &[]).is_some_and(|(status, _)| status == 204)
            }
        }
    }
}

/// Returns the content of the version that has `len` bytes.
fn content(len: usize) -> Vec<u8> {
    len.to_le_bytes().into_iter().cycle().take(len).collect()
}

/// Sends a request to a gateway, and returns status and body of a complete answer.
pub(crate) fn request(addr: &str, method: &str, key: &str, body: &[u8]) -> Option<(u16, Vec<u8>)> {
    let mut stream = TcpStream::connect(addr).ok()?;
    let head = format!(
        "{method} /data/{key} HTTP/1.1\r\nhost: {addr}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        body.len()
    );
    stream.write_all(&[head.as_bytes(), body].concat()).ok()?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).ok()?;
    let body = answer.split_off(answer.windows(4).position(|end| end == b"\r\n\r\n")? + 4);
    let head = String::from_utf8(answer).ok()?;
    let is_whole = method != "GET" || head.contains(&format!("content-length: {}\r", body.len()));
    is_whole.then_some((head.get(9..12)?.parse().ok()?, body))
}
