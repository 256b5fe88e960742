//! Durable PUTs into a gateway that serves a directory, in turn with plain files that are synced.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use millpond_s3_fixture::pattern;

use super::SCENARIO;
use super::connection::HttpConnection;
use super::fixture::BUCKET;
use crate::cluster::{Binaries, ManagedProcess, READY};
use crate::record::{Figure, Row};
use crate::scenario::Context;
use crate::workload::workers::{WorkerStep, run_threads};

const CLIENTS: usize = 16;
const OBJECT_LEN: usize = 64 << 10;

/// Measures new objects a second. The files of both sides lie on the same file system.
pub(super) fn measure(context: &Context, case: &str, duration: Duration) -> Result<Row> {
    let dir = context.new_dir("puts")?;
    let (store, plain) = (dir.join("store"), dir.join("plain"));
    fs::create_dir_all(store.join(BUCKET))?;
    fs::create_dir(&plain)?;
    let mut command = Binaries::here()?.command("millpond");
    command.args(["gateway", &format!("file://{}", store.display())]);
    command
        .args(["--listen", "127.0.0.1:0", "--state-dir"])
        .arg(dir.join("state"));
    let gateway = ManagedProcess::start("gateway", command, &dir.join("gateway.log"), READY)?;
    let addr: SocketAddr = gateway.ready_field("listen").parse()?;
    let content = &pattern(context.seed, 0, OBJECT_LEN)[..];
    let put = |round| {
        let mut steps: Vec<WorkerStep<'_>> = Vec::new();
        for client in 0..CLIENTS {
            let (mut connection, mut number) = (HttpConnection::open(addr)?, 0);
            steps.push(Box::new(move || {
                number += 1;
                let head = format!(
                    "PUT /{BUCKET}/{round}-{client}-{number} HTTP/1.1\r\nhost: {addr}\r\ncontent-length: {OBJECT_LEN}\r\n\r\n"
                );
                connection.put(&head, content)?;
                Ok(Some(OBJECT_LEN as u64))
            }));
        }
        run_threads(steps, Some(duration), &[])?.without_errors()
    };
    let write = |round| {
        let mut steps: Vec<WorkerStep<'_>> = Vec::new();
        for client in 0..CLIENTS {
            let (parent, plain, mut number) = (File::open(&plain)?, &plain, 0);
            steps.push(Box::new(move || {
                number += 1;
                let mut file = File::create_new(plain.join(format!("{round}-{client}-{number}")))?;
                file.write_all(content)?;
                file.sync_all()?;
                parent.sync_all()?;
                Ok(Some(OBJECT_LEN as u64))
            }));
        }
        run_threads(steps, Some(duration), &[])?.without_errors()
    };
    let limit = ("plain files, synced with their directory", write);
    Ok(context
        .compare((case, put), limit)?
        .row(SCENARIO, Figure::Ops("PUTs/s")))
}
