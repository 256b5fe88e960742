//! `millpond csi` with real mounts, driven as the kubelet and the sidecars drive it.

mod crashes;
mod managed_hosts;
mod refusals;
mod volumes;

use std::fs;
use std::io;
use std::path::Path;

use millpond_csi::pb;
use millpond_s3_fixture::S3Fixture;
use nix::errno::Errno;

use super::support::kubelet::{Kubelet, TextMap, Volume, claim, text_map};

const MIB: usize = 1 << 20;

/// Starts an S3 store with the bucket `lake`, which has the object `data/a`.
fn start_store(kubelet: &Kubelet) -> S3Fixture {
    let store = kubelet.runtime.block_on(S3Fixture::start());
    store.create_bucket("lake");
    store.put("lake", "data/a", "from the store");
    store
}

/// Returns the secret with the keys of `store`.
fn keys(store: &S3Fixture) -> TextMap {
    text_map(&[
        ("access_key_id", store.access_key()),
        ("secret_access_key", store.secret_key()),
    ])
}

/// Returns a static volume of `data` in `store`.
fn bucket_volume(kubelet: &Kubelet, store: &S3Fixture) -> Volume {
    let endpoint = store.endpoint();
    let attributes = [("source", "s3://lake/data"), ("option.endpoint", &endpoint)];
    Volume {
        secrets: keys(store),
        ..kubelet.volume("data", &attributes)
    }
}

/// Returns a claim of `bytes` below `volumes` in `store`.
fn bucket_claim(store: &S3Fixture, name: &str, bytes: usize) -> pb::CreateVolumeRequest {
    let endpoint = store.endpoint();
    let parameters = [
        ("source", "s3://lake/volumes"),
        ("option.endpoint", &endpoint),
    ];
    pb::CreateVolumeRequest {
        secrets: keys(store),
        ..claim(name, bytes as i64, &parameters)
    }
}

/// Returns the message of an abnormal condition of `volume` at `path`; `None` if it is normal.
fn fault(kubelet: &mut Kubelet, volume: &Volume, path: &Path) -> Option<String> {
    let condition = kubelet.once(&volume.stats(path)).unwrap().volume_condition;
    let condition = condition.unwrap();
    condition.abnormal.then_some(condition.message)
}

fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap()
}

/// Returns the error number of a call that must have failed.
#[track_caller]
fn errno<T: std::fmt::Debug>(result: io::Result<T>) -> Errno {
    Errno::from_raw(result.unwrap_err().raw_os_error().unwrap())
}
