//! A mount fills the page cache ahead of a program that has mapped a model.

use std::fs::{self, File};
use std::io::Write as _;
use std::ops::Range;
use std::process::Command;

use super::support::map::Map;
use super::support::mount_fixture::{MountFixture, wait_for};
use super::support::supervised::SupervisedMount;
use super::support::workloads::pattern;

const MIB: usize = 1 << 20;
const NAME: &str = "model.safetensors";
const HEADER_LEN: usize = 4096;
const TENSOR_LEN: usize = 8 * MIB;
const TENSORS: usize = 20;

/// Bytes after which a load is recognised.
const BEGINNING: usize = 24 * MIB;

/// Puts a model into the store in one step, and returns its bytes.
fn store_model(fixture: &MountFixture, seed: u64) -> Vec<u8> {
    let entry = |n: usize| {
        let offsets = [n * TENSOR_LEN, (n + 1) * TENSOR_LEN];
        (n.to_string(), serde_json::json!({"data_offsets": offsets}))
    };
    let table: serde_json::Map<_, _> = (0..TENSORS).map(entry).collect();
    let mut bytes = (HEADER_LEN as u64 - 8).to_le_bytes().to_vec();
    serde_json::to_writer(&mut bytes, &table).unwrap();
    bytes.resize(HEADER_LEN, b' ');
    bytes.extend(pattern(seed, TENSORS * TENSOR_LEN));
    fs::write(fixture.root().join(NAME), &bytes).unwrap();
    fs::rename(fixture.root().join(NAME), fixture.store().join(NAME)).unwrap();
    bytes
}

/// Mounts the store. Returns `None` if the mount may not open its own files.
fn mount<'a>(fixture: &'a MountFixture, flags: &[&str]) -> Option<SupervisedMount<'a>> {
    if !nix::unistd::geteuid().is_root() {
        millpond_s3_fixture::skip("only a mount of root fills pages");
        return None;
    }
    let flags = [&["--memory-limit", "128MiB"], flags].concat();
    let mount = SupervisedMount::start(fixture, &fixture.uri(), &flags);
    wait_for("the mount's own copy", || mount.config().takes_hints);
    Some(mount)
}

fn map(fixture: &MountFixture, model: &[u8]) -> Map {
    Map::private(&File::open(fixture.dir().join(NAME)).unwrap(), model.len())
}

fn load(map: &mut Map, model: &[u8], bytes: Range<usize>) {
    assert!(map.bytes()[bytes.clone()] == model[bytes]);
}

/// Reports whether the process of `mount` has threads that fill.
fn is_filling(mount: &SupervisedMount<'_>) -> bool {
    let threads = fs::read_dir(format!("/proc/{}/task", mount.process())).unwrap();
    let mut names = threads.filter_map(|it| fs::read(it.ok()?.path().join("comm")).ok());
    names.any(|name| name == b"fill-pages\n")
}

/// Loads the model until the page cache is well ahead. Returns how far it has got.
fn load_until_filled(mount: &SupervisedMount<'_>, map: &mut Map, model: &[u8]) -> usize {
    for at in (BEGINNING..model.len() / 2).step_by(MIB) {
        load(map, model, 0..at);
        wait_for("the end of the fill", || !is_filling(mount));
        if map.cached_len() > at + 4 * MIB {
            return at;
        }
    }
    panic!("no pages were filled: {}", mount.log());
}

#[test]
fn pages_are_filled_a_bounded_way_ahead_of_a_loader_and_not_for_a_scan() {
    for flags in [&[][..], &["--read-only"]] {
        let Some(fixture) = MountFixture::new() else {
            return;
        };
        let model = store_model(&fixture, 1);
        let Some(mount) = mount(&fixture, flags) else {
            return;
        };
        let mut map = map(&fixture, &model);
        for start in (0..TENSORS).map(|n| n * TENSOR_LEN) {
            load(&mut map, &model, start..start + HEADER_LEN + 8);
        }
        assert!(!is_filling(&mount) && map.cached_len() < 8 * MIB);

        let loaded = load_until_filled(&mount, &mut map, &model);
        assert!(map.cached_len() <= loaded * 3 / 2 + 8 * MIB);
        load(&mut map, &model, 0..model.len());
    }
}

#[test]
fn a_fill_keeps_no_mount_busy_and_no_old_version_alive() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let mut model = store_model(&fixture, 1);
    let Some(_mount) = mount(&fixture, &[]) else {
        return;
    };
    for seed in 2..5 {
        load(&mut map(&fixture, &model), &model, 0..BEGINNING + 8 * MIB);
        // While the fill goes on, the file is replaced, or cut and written again.
        let path = fixture.dir().join(NAME);
        model[HEADER_LEN..].copy_from_slice(&pattern(seed, TENSORS * TENSOR_LEN));
        let written = if seed == 3 {
            path.with_extension("new")
        } else {
            path.clone()
        };
        File::create(&written).unwrap().write_all(&model).unwrap();
        fs::rename(written, path).unwrap();
    }
    load(&mut map(&fixture, &model), &model, 0..model.len() / 2);
    let unmounted = Command::new("umount").arg(fixture.dir()).output().unwrap();
    assert!(unmounted.status.success(), "{unmounted:?}");
}

#[test]
fn a_load_goes_on_when_the_process_that_fills_is_killed() {
    let Some(fixture) = MountFixture::new() else {
        return;
    };
    let model = store_model(&fixture, 1);
    let Some(mount) = mount(&fixture, &[]) else {
        return;
    };
    let mut map = map(&fixture, &model);
    let mut kills = 0;
    for at in (0..model.len()).step_by(MIB) {
        load(&mut map, &model, at..model.len().min(at + MIB));
        if kills < 3 && is_filling(&mount) {
            mount.kill_process();
            kills += 1;
        }
    }
    assert!(kills > 0, "{}", mount.log());
}
