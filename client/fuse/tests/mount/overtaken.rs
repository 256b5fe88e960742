//! Files that change in the store while they are opened. The kernel gets the attributes of the open
//! version, and must not show them for the name.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, JoinHandle};

use millpond_s3_fixture::S3Op;
use parking_lot::Mutex;
use rustix::fs::{AtFlags, StatxFlags, statx};

use crate::mount::control::stats;
use crate::mount::support::{Rig, S3Server, errno, wait_for};

/// Passes connections on to a server, and can delay an answer that the server has given.
struct Relay {
    addr: SocketAddr,
    /// The next answer takes this, and waits until its sender is dropped.
    delay: Arc<Mutex<Option<Receiver<()>>>>,
    has_ended: Arc<AtomicBool>,
}

impl Relay {
    fn start(server: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let relay = Self {
            addr: listener.local_addr().unwrap(),
            delay: Arc::default(),
            has_ended: Arc::default(),
        };
        let delay = Arc::clone(&relay.delay);
        let has_ended = Arc::clone(&relay.has_ended);
        thread::spawn(move || {
            let clients = listener.incoming().flatten();
            for client in clients.take_while(|_| !has_ended.load(Ordering::SeqCst)) {
                let client = Arc::new(client);
                let server = Arc::new(TcpStream::connect(server).unwrap());
                forward(Arc::clone(&client), Arc::clone(&server), Arc::default());
                forward(server, client, Arc::clone(&delay));
            }
        });
        relay
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.has_ended.store(true, Ordering::SeqCst);
        // Wakes the thread that accepts connections.
        let _ = TcpStream::connect(self.addr);
    }
}

/// Copies bytes in the background, until either side ends.
fn forward(from: Arc<TcpStream>, to: Arc<TcpStream>, delay: Arc<Mutex<Option<Receiver<()>>>>) {
    thread::spawn(move || {
        let mut buffer = [0; 4096];
        while let Ok(len @ 1..) = (&*from).read(&mut buffer) {
            let delay = delay.lock().take();
            let _ = delay.map(|delay| delay.recv());
            if (&*to).write_all(&buffer[..len]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}

/// A mount on which nothing expires, and whose kernel knows the name of the file `f`.
struct Scene {
    rig: Rig,
    relay: Relay,
    s3: S3Server,
}

/// An `open` for which the store has found the file, and whose answer has not reached the mount.
struct LateOpen {
    answer: Sender<()>,
    call: JoinHandle<io::Result<File>>,
}

impl LateOpen {
    fn finish(self) -> io::Result<File> {
        drop(self.answer);
        self.call.join().unwrap()
    }
}

impl Scene {
    fn new() -> Option<Self> {
        let s3 = S3Server::start();
        s3.put("data", "f", "old");
        let relay = Relay::start(s3.addr());
        let mut options = s3.options();
        options.insert("endpoint".into(), format!("http://{}", relay.addr));
        options.insert("metadata_ttl".into(), "1h".into());
        let rig = Rig::with("s3://data", options, |mount| mount.read_only = false)?;
        let scene = Self { rig, relay, s3 };
        assert_eq!(scene.size(), Some(3));
        Some(scene)
    }

    /// Returns the size that `stat` finds under the name.
    fn size(&self) -> Option<u64> {
        fs::metadata(self.rig.path("f")).ok().map(|it| it.len())
    }

    /// Returns the number of look-ups that the kernel has sent.
    fn lookups(&self) -> u64 {
        stats(&self.rig).operations["lookup"].requests
    }

    /// Drops the file from the cache of the client, but not from that of the kernel.
    fn evict(&self) {
        self.rig.fs.forget(&["/f".to_owned()]);
    }

    /// Tells the mount that the file has changed, as a writer on another host does.
    fn announce(&self) {
        let refreshing = self.rig.fs.refresh("/f", false);
        self.rig.runtime.block_on(refreshing).unwrap();
    }

    fn begin_open(&self, writes: bool) -> LateOpen {
        self.evict();
        let (answer, delay) = mpsc::channel();
        *self.relay.delay.lock() = Some(delay);
        let path = self.rig.path("f");
        let call = thread::spawn(move || File::options().read(true).write(writes).open(path));
        wait_for("the answer of the store", || {
            self.relay.delay.lock().is_none()
        });
        LateOpen { answer, call }
    }
}

#[test]
fn an_open_that_a_removal_overtakes_does_not_bring_the_name_back() {
    let Some(scene) = Scene::new() else {
        return;
    };
    thread::scope(|scope| {
        // The kernel expires no name in a directory that a call keeps locked.
        let writes = scene.s3.faults().hold(Some(S3Op::Write));
        scope.spawn(|| fs::create_dir(scene.rig.path("d")).unwrap());
        wait_for("the locked directory", || writes.waiting() > 0);
        let open = scene.begin_open(false);
        scene.s3.delete("data", "f");
        scene.announce();
        let opened = open.finish();
        if opened.is_err() {
            // The look-up that finds the name gone needs the lock too.
            writes.release();
        }
        assert_eq!(scene.size(), None);
        assert_eq!(errno(opened), libc::ENOENT);
    });
}

#[test]
fn an_open_that_a_replacement_overtakes_does_not_bring_the_old_size_back() {
    for writes in [false, true] {
        let Some(scene) = Scene::new() else {
            return;
        };
        let open = scene.begin_open(writes);
        let lookups = scene.lookups();
        scene.s3.put("data", "f", "another");
        scene.announce();
        wait_for("the kernel to cache the name again", || {
            assert_eq!(scene.size(), Some(7));
            scene.lookups() > lookups
        });
        let file = open.finish().unwrap();
        assert_eq!(scene.size(), Some(7), "writes: {writes}");
        assert_eq!(io::read_to_string(file).unwrap(), "another");
    }
}

#[test]
fn a_name_is_looked_up_again_when_fstat_finds_another_file_under_it() {
    let Some(scene) = Scene::new() else {
        return;
    };
    let file = File::open(scene.rig.path("f")).unwrap();
    scene.s3.put("data", "f", "x");
    scene.evict();
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_FORCE_SYNC;
    let shown = statx(&file, "", flags, StatxFlags::SIZE).unwrap();
    assert_eq!(shown.stx_size, 3);
    scene.s3.delete("data", "f");
    scene.announce();
    wait_for("the name to go", || scene.size().is_none());
    assert_eq!(file.metadata().unwrap().len(), 3);
}

#[test]
fn the_change_of_another_file_costs_an_open_no_request() {
    let Some(scene) = Scene::new() else {
        return;
    };
    let open = scene.begin_open(false);
    let refreshing = scene.rig.fs.refresh("/other", false);
    scene.rig.runtime.block_on(refreshing).unwrap();
    let lookups = scene.lookups();
    let _file = open.finish().unwrap();
    for _ in 0..3 {
        File::open(scene.rig.path("f")).unwrap();
    }
    assert_eq!(scene.lookups(), lookups);
}
