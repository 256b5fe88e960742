//! Writes of one client, as other clients of the cluster see them.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Barrier;
use std::time::Duration;

use bytes::Bytes;
use millpond_client::{Attributes, ClientConfig, ClientError, FileSystem, Writer};
use millpond_fuse::{MountOptions, MountedFs};
use millpond_proto::{ErrorKind, Refusal};
use millpond_s3_fixture::S3Fixture;
use millpond_test_cluster::{ClusterSpec, UniformCluster, unmount_lazily, wait_until};
use parking_lot::Mutex;
use rustix::fs::{XattrFlags, getxattr, setxattr};
use tokio::runtime::{Handle, Runtime};

use crate::cli::support::map::Map;
use crate::cli::support::mount_fixture::can_mount;
use crate::cli::support::mounted_cluster::without_hedges;

const MIB: usize = 1 << 20;

/// Time limit for a change to arrive at other clients. On a machine that is not busy, it takes milliseconds.
const SEEN_WITHIN: Duration = Duration::from_secs(20);

/// Library clients, which are shut down when this is dropped.
struct Clients {
    connected: Mutex<Vec<FileSystem>>,
    runtime: Handle,
}

impl Drop for Clients {
    fn drop(&mut self) {
        for client in self.connected.get_mut() {
            self.runtime.block_on(client.shutdown());
        }
    }
}

/// An object store at `/` of a cluster.
struct World {
    // Order matters: the clients end before the cluster, and that before its store.
    clients: Clients,
    cluster: UniformCluster,
    s3: S3Fixture,
    runtime: Runtime,
}

impl World {
    /// Starts two nodes, and mounts the store with `options`.
    fn new(options: &[(&str, &str)]) -> Self {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(4)
            .enable_all()
            .build()
            .unwrap();
        millpond_process::init_crypto();
        let clients = Clients {
            connected: Mutex::default(),
            runtime: runtime.handle().clone(),
        };
        let spec = ClusterSpec {
            nodes: 2,
            block_size: "4MiB".to_owned(),
            node_disk: "0".to_owned(),
            ..ClusterSpec::default()
        };
        let cluster = UniformCluster::start(spec).unwrap();
        let s3 = runtime.block_on(S3Fixture::start());
        s3.create_bucket("lake");
        let mut all = without_hedges(&s3);
        all.extend(options.iter().map(|(k, v)| ((*k).into(), (*v).into())));
        cluster.add_ufs("/", "s3://lake", &all).unwrap();
        Self {
            clients,
            cluster,
            s3,
            runtime,
        }
    }

    /// Connects a client that receives the changes of others.
    fn client(&self) -> FileSystem {
        self.client_with(ClientConfig::default())
    }

    fn client_with(&self, mut config: ClientConfig) -> FileSystem {
        config.coordinators = vec![self.cluster.coordinator_addr().to_owned()];
        config.state_dir = self.cluster.dir().join(self.cluster.new_name("client"));
        let registry = millpond_process::shared_registry();
        let fs = self
            .runtime
            .block_on(FileSystem::connect(config, &registry))
            .unwrap();
        self.clients.connected.lock().push(fs.clone());
        wait_until(SEEN_WITHIN, || fs.hears_changes()).unwrap();
        fs
    }

    fn object(&self, key: &str) -> Vec<u8> {
        let object = self.s3.object("lake", key).unwrap();
        let len = object.content.len() as usize;
        object.content.read(0, len).to_vec()
    }

    fn mount(&self, name: &str) -> Side {
        let dir = self.cluster.dir().join(name);
        fs::create_dir(&dir).unwrap();
        let options = MountOptions {
            read_only: false,
            ..MountOptions::default()
        };
        let runtime = self.runtime.handle().clone();
        let mounted = MountedFs::mount(self.client(), runtime, &dir, &options);
        Side {
            mounted: Some(mounted.unwrap()),
            dir,
        }
    }
}

/// One of several mounts of the cluster.
struct Side {
    mounted: Option<MountedFs>,
    dir: PathBuf,
}

impl Side {
    fn at(&self, path: &str) -> PathBuf {
        self.dir.join(path)
    }

    fn text(&self, path: &str) -> Option<String> {
        fs::read_to_string(self.at(path)).ok()
    }

    fn names(&self, path: &str) -> Vec<String> {
        let entries = fs::read_dir(self.at(path)).into_iter().flatten();
        let name = |entry: fs::DirEntry| entry.file_name().into_string().unwrap();
        let mut names: Vec<_> = entries.map(|entry| name(entry.unwrap())).collect();
        names.sort();
        names
    }
}

impl Drop for Side {
    fn drop(&mut self) {
        // A failed test may have open files.
        unmount_lazily(&self.dir);
        drop(self.mounted.take());
    }
}

#[track_caller]
fn seen(what: &str, holds: impl FnMut() -> bool) {
    assert!(wait_until(SEEN_WITHIN, holds).is_ok(), "not seen: {what}");
}

/// Returns pseudo-random bytes that depend on `seed`.
fn pattern(seed: u64, len: usize) -> Vec<u8> {
    let mut state = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1;
    let mut out = Vec::with_capacity(len + 8);
    while out.len() < len {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        out.extend_from_slice(&state.to_le_bytes());
    }
    out.truncate(len);
    out
}

async fn write_all(writer: &Writer, data: &[u8]) -> Result<(), ClientError> {
    for (at, chunk) in data.chunks(MIB).enumerate() {
        let chunk = Bytes::copy_from_slice(chunk);
        writer.write((at * MIB) as u64, chunk).await?;
    }
    Ok(())
}

async fn write_new(fs: &FileSystem, path: &str, data: &[u8]) -> Result<(), ClientError> {
    let writer = fs.create(path, Attributes::default(), false).await?;
    writer.truncate(0).await?;
    write_all(&writer, data).await?;
    writer.close().await
}

async fn read_all(fs: &FileSystem, path: &str) -> Vec<u8> {
    let file = fs.open(path).await.unwrap();
    let mut whole = Vec::new();
    while (whole.len() as u64) < file.attr().size {
        let part = file.read(whole.len() as u64, MIB as u32).await.unwrap();
        whole.extend_from_slice(&part);
    }
    whole
}

#[test]
fn what_was_written_is_read_elsewhere_without_the_store() {
    let world = World::new(&[("cache_writes", "true")]);
    let writer = world.client();
    let lens = [0, 10, MIB, 4 * MIB + 7, 8 * MIB, 12 * MIB + 1];
    for (seed, len) in (1..).zip(lens) {
        let (path, data) = (format!("/{len}"), pattern(seed, len));
        // A new client, because one that considers the nodes slow reads from the store to compare them.
        let reader = world.client();
        world.runtime.block_on(async {
            write_new(&writer, &path, &data).await.unwrap();
            assert!(read_all(&reader, &path).await == data, "{len} bytes");
        });
    }
    let asked = world.s3.counters();
    assert_eq!((asked.gets, asked.get_bytes), (0, 0), "{asked:?}");

    // Unchanged parts are copied within the store, and the nodes fetch them from there.
    let (path, mut data) = (format!("/{}", 12 * MIB + 1), pattern(6, 12 * MIB + 1));
    data[5 * MIB..][..3].copy_from_slice(b"new");
    world.runtime.block_on(async {
        let changed = writer.open_for_writing(&path, false).await.unwrap();
        let new = Bytes::from_static(b"new");
        changed.write(5 * MIB as u64, new).await.unwrap();
        changed.close().await.unwrap();
    });
    let reader = world.client();
    seen("all blocks in their nodes", || {
        let located = world
            .runtime
            .block_on(reader.reading().locate(&path, 0..4))
            .unwrap();
        let blocks = located.blocks;
        blocks.len() == 4 && blocks.iter().all(|block| !block.cached.is_empty())
    });
    let before = world.s3.counters().get_bytes;
    assert!(world.runtime.block_on(read_all(&reader, &path)) == data);
    assert_eq!(world.s3.counters().get_bytes, before);
    end(world);
}

#[test]
fn of_two_writers_the_last_one_to_close_has_the_file_whole() {
    let world = World::new(&[("metadata", "immutable")]);
    let clients = [world.client(), world.client()];
    for len in [1000, 9 * MIB] {
        let (path, key) = (format!("/{len}"), len.to_string());
        let contents = [pattern(1, len), pattern(2, len + 5)];
        world.runtime.block_on(async {
            // One after the other, though both files are open from the beginning.
            let open = |fs: &FileSystem| {
                let (fs, path) = (fs.clone(), path.clone());
                async move {
                    let writer = fs
                        .create(&path, Attributes::default(), false)
                        .await
                        .unwrap();
                    writer.truncate(0).await.unwrap();
                    writer
                }
            };
            let writers = [open(&clients[0]).await, open(&clients[1]).await];
            let [one, two] = writers;
            write_all(&one, &contents[0]).await.unwrap();
            write_all(&two, &contents[1]).await.unwrap();
            two.close().await.unwrap();
            assert!(world.object(&key) == contents[1]);
            one.close().await.unwrap();
            assert!(world.object(&key) == contents[0], "the last one");

            // At the same time.
            for _ in 0..5 {
                let both = clients.iter().zip(&contents);
                let writes = both.map(|(fs, data)| write_new(fs, &path, data));
                for written in futures::future::join_all(writes).await {
                    written.unwrap();
                }
                let found = world.object(&key);
                assert!(contents.contains(&found), "a mix of {} bytes", found.len());
            }
        });
        for fs in &clients {
            seen("the same file everywhere", || {
                world.runtime.block_on(read_all(fs, &path)) == world.object(&key)
            });
        }
    }
    end(world);
}

#[test]
fn one_of_sixteen_clients_makes_a_file_that_must_be_new() {
    let world = World::new(&[]);
    let clients: Vec<_> = (0..4).map(|_| world.client()).collect();
    // A small file is a single request. A large one is an upload whose completion has the condition.
    for (round, len) in [100, 100, 100, 9 * MIB].into_iter().enumerate() {
        let path = format!("/new-{round}");
        let race = (0..16).map(|number| {
            let (fs, path) = (clients[number % 4].clone(), path.clone());
            let data = pattern(number as u64 + 1, len);
            async move {
                let writer = fs.create(&path, Attributes::default(), true).await?;
                write_all(&writer, &data).await?;
                writer.close().await?;
                Ok::<_, ClientError>(data)
            }
        });
        let ended = world.runtime.block_on(futures::future::join_all(race));
        let mut winners = Vec::new();
        for result in ended {
            match result {
                Ok(data) => winners.push(data),
                Err(error) => assert_eq!(error.refusal(), Some(Refusal::Exists), "{error}"),
            }
        }
        assert_eq!(winners.len(), 1, "of {len} bytes");
        assert!(world.object(&path[1..]) == winners[0]);
    }
    end(world);
}

#[test]
fn with_if_match_the_second_to_close_is_stale() {
    let world = World::new(&[]);
    let careful = || {
        world.client_with(ClientConfig {
            if_match: true,
            ..ClientConfig::default()
        })
    };
    let clients = [careful(), careful()];
    world.s3.put("lake", "small", "before");
    world.s3.put("lake", "large", pattern(9, 12 * MIB));
    world.runtime.block_on(async {
        for path in ["/small", "/large", "/new"] {
            let [one, two] = &clients;
            let open = async |fs: &FileSystem| match path {
                "/new" => fs.create(path, Attributes::default(), false).await.unwrap(),
                _ => fs.open_for_writing(path, false).await.unwrap(),
            };
            let (first, second) = (open(one).await, open(two).await);
            second
                .write(0, Bytes::from_static(b"second"))
                .await
                .unwrap();
            first.write(0, Bytes::from_static(b"first")).await.unwrap();
            first.close().await.unwrap();
            let refused = second.close().await.unwrap_err();
            assert_eq!(refused.kind(), ErrorKind::Stale, "{path}: {refused}");
            assert!(world.object(&path[1..]).starts_with(b"first"), "{path}");
        }
    });
    end(world);
}

#[test]
fn two_mounts_see_each_others_changes_though_they_believe_for_ever() {
    if !can_mount() {
        return;
    }
    let options = [
        ("metadata", "immutable"),
        ("posix_attributes", "full"),
        ("cache_writes", "true"),
    ];
    let world = World::new(&options);
    for name in ["replaced", "cut", "moved", "kept", "swapped"] {
        world
            .s3
            .put("lake", &format!("d/{name}"), format!("{name}, old"));
    }
    let (a, b) = (world.mount("a"), world.mount("b"));
    let all = ["cut", "kept", "moved", "replaced", "swapped"];
    assert_eq!(b.names("d"), all);
    for name in all {
        assert_eq!(
            b.text(&format!("d/{name}")).unwrap(),
            format!("{name}, old")
        );
    }
    assert!(!b.at("d/new").exists() && !b.at("d/sub").exists());

    // Files.
    let open = File::open(b.at("d/replaced")).unwrap();
    let mut mapped = Map::private(&open, 13);
    assert_eq!(mapped.bytes(), b"replaced, old");
    fs::write(a.at("d/new"), "made").unwrap();
    fs::write(a.at("d/replaced"), "written anew, and longer").unwrap();
    let cut = OpenOptions::new().write(true).open(a.at("d/cut")).unwrap();
    cut.set_len(3).unwrap();
    drop(cut);
    fs::rename(a.at("d/moved"), a.at("d/there")).unwrap();
    assert_eq!(b.text("d/new").as_deref(), Some("made"));
    let anew = "written anew, and longer";
    assert_eq!(b.text("d/replaced").as_deref(), Some(anew));
    assert_eq!(
        b.at("d/replaced").metadata().unwrap().len(),
        anew.len() as u64
    );
    assert_eq!(b.text("d/cut").as_deref(), Some("cut"));
    assert!(!b.at("d/moved").exists());
    assert_eq!(b.text("d/there").as_deref(), Some("moved, old"));
    let listed = ["cut", "kept", "new", "replaced", "swapped", "there"];
    assert_eq!(b.names("d"), listed);
    let mut old = [0; 13];
    open.read_exact_at(&mut old, 0).unwrap();
    assert_eq!(&old, b"replaced, old", "an open file keeps its version");
    assert_eq!(mapped.bytes(), b"replaced, old", "and so does a mapping");
    fs::remove_file(a.at("d/new")).unwrap();
    assert!(!b.at("d/new").exists());

    // Attributes.
    fs::set_permissions(a.at("d/kept"), fs::Permissions::from_mode(0o600)).unwrap();
    let mode = |side: &Side| side.at("d/kept").metadata().unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&b), 0o600);
    let colour = "user.colour";
    setxattr(a.at("d/kept"), colour, b"red", XattrFlags::empty()).unwrap();
    let xattr = |side: &Side| {
        let mut value = [0; 16];
        let len = getxattr(side.at("d/kept"), colour, &mut value[..]).ok()?;
        Some(value[..len].to_vec())
    };
    assert_eq!(xattr(&b).unwrap(), b"red");

    // Directories, and changes in the other direction.
    fs::create_dir(a.at("d/sub")).unwrap();
    fs::write(a.at("d/sub/f"), "in it").unwrap();
    assert_eq!(b.names("d/sub"), ["f"]);
    assert_eq!(b.text("d/sub/f").unwrap(), "in it");
    fs::rename(a.at("d/sub"), a.at("d/dir")).unwrap();
    assert_eq!(b.text("d/dir/f").as_deref(), Some("in it"));
    assert!(!b.at("d/sub").exists() && !b.at("d/sub/f").exists());
    assert!(fs::create_dir(b.at("d/sub")).is_ok());
    assert!(a.at("d/sub").is_dir());
    fs::remove_file(a.at("d/dir/f")).unwrap();
    fs::remove_dir(a.at("d/dir")).unwrap();
    assert!(fs::write(b.at("d/dir"), "a file").is_ok());
    assert_eq!(a.text("d/dir").as_deref(), Some("a file"));
    fs::remove_file(b.at("d/swapped")).unwrap();
    fs::create_dir(b.at("d/swapped")).unwrap();
    assert!(a.at("d/swapped").is_dir());
    assert_eq!(a.names("d"), b.names("d"));
    drop((a, b));
    end(world);
}

#[test]
fn mounts_write_copy_and_race_as_on_one_disk() {
    if !can_mount() {
        return;
    }
    let world = World::new(&[("metadata", "immutable"), ("cache_writes", "true")]);
    let (a, b) = (world.mount("a"), world.mount("b"));
    let data = pattern(1, 12 * MIB + 5);
    fs::write(a.at("checkpoint"), &data).unwrap();
    seen("a checkpoint", || b.at("checkpoint").exists());
    assert!(fs::read(b.at("checkpoint")).unwrap() == data);
    assert_eq!(world.s3.counters().get_bytes, 0, "read from the store");

    // A copy is visible at once on the mount that made it.
    for round in 0..5 {
        let (from, to) = (a.at("checkpoint"), a.at(&format!("copy-{round}")));
        fs::copy(from, &to).unwrap();
        assert_eq!(to.metadata().unwrap().len(), data.len() as u64);
        assert!(fs::read(&to).unwrap() == data, "copy {round}");
    }

    for round in 0..10 {
        let name = format!("lock-{round}");
        let start = Barrier::new(16);
        let winners = std::thread::scope(|scope| {
            let race = |number: usize| {
                let (start, path) = (&start, [&a, &b][number % 2].at(&name));
                scope.spawn(move || {
                    start.wait();
                    take(&path, number)
                })
            };
            let racing: Vec<_> = (0..16).map(race).collect();
            let ended = racing.into_iter().map(|thread| thread.join().unwrap());
            ended.flatten().collect::<Vec<_>>()
        });
        assert_eq!(winners.len(), 1, "round {round}");
        assert_eq!(world.object(&name), winners[0].to_string().as_bytes());
    }
    drop((a, b));
    end(world);
}

/// Creates a file that must not exist. Returns `number` if everything succeeded, or `None` if the file exists.
fn take(path: &Path, number: usize) -> Option<usize> {
    let made = File::create_new(path).and_then(|mut file| {
        file.write_all(number.to_string().as_bytes())?;
        file.sync_all()
    });
    match made {
        Ok(()) => Some(number),
        Err(error) if error.raw_os_error() == Some(libc::EEXIST) => None,
        Err(error) => panic!("{}: {error}", path.display()),
    }
}

fn end(world: World) {
    let World {
        clients,
        cluster,
        s3,
        runtime,
    } = world;
    drop((clients, cluster));
    runtime.block_on(s3.shutdown());
}
