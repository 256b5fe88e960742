//! Makes one hop slow from outside: a disk, a link, or a process.

#![allow(clippy::disallowed_methods, reason = "the delays are the purpose")]

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread;
use std::time::Duration;

use millpond_test_cluster::ManagedProcess;

use super::process::with_preloaded;

/// Returns a command for `millpond` whose disk is slow while the file `switch` exists.
pub(crate) fn with_slow_disk(switch: &Path) -> Command {
    let mut command = with_preloaded("slow_disk.c", &switch.with_extension("so"));
    command.env("SLOW_DISK_SWITCH", switch);
    command
}

/// Passes the TCP connections to `listener` on to `target`. Answers are delayed while the returned switch is on.
pub(crate) fn slow_link(listener: TcpListener, target: String) -> Arc<AtomicBool> {
    let switch = Arc::new(AtomicBool::new(false));
    let is_slow = Arc::clone(&switch);
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let Ok(node) = TcpStream::connect(&target) else {
                continue;
            };
            copy(
                client.try_clone().unwrap(),
                node.try_clone().unwrap(),
                Arc::default(),
            );
            copy(node, client, Arc::clone(&is_slow));
        }
    });
    switch
}

/// Copies one direction of a connection on a thread.
fn copy(mut from: TcpStream, mut to: TcpStream, is_slow: Arc<AtomicBool>) {
    to.set_nodelay(true).unwrap();
    thread::spawn(move || {
        let mut buffer = vec![0; 256 << 10];
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            if is_slow.load(Relaxed) {
                thread::sleep(Duration::from_millis(60));
            }
            if to.write_all(&buffer[..len]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}

/// Runs `work` while `process` gets the processor only for a tenth of the time, as under a low CPU limit.
pub(crate) fn while_starved<T>(process: &ManagedProcess, work: impl FnOnce() -> T) -> T {
    let starve = || {
        process.freeze().unwrap();
        thread::sleep(Duration::from_millis(135));
        process.resume().unwrap();
        thread::sleep(Duration::from_millis(15));
    };
    while_repeating(starve, work)
}

/// Runs `work` while another thread calls `step` again and again.
pub(crate) fn while_repeating<T>(mut step: impl FnMut() + Send, work: impl FnOnce() -> T) -> T {
    // A failed `work` drops the sender, too.
    let (running, ended) = std::sync::mpsc::channel::<()>();
    thread::scope(|scope| {
        scope.spawn(move || {
            while ended.try_recv() == Err(std::sync::mpsc::TryRecvError::Empty) {
                step();
            }
        });
        let _running = running;
        work()
    })
}
