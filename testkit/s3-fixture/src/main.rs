//! The S3 fixture as a program, for scripts.
//!
//! Once it is ready it prints one line with the URI and the options of a mount: `ready s3://data
//! access_key_id=… endpoint=http://127.0.0.1:PORT …`. On SIGUSR1 it prints the requests since the
//! last signal, `requests=… gets=… heads=… lists=… writes=…`. It runs until it is killed. A port may be
//! given as the only argument.
#![allow(clippy::print_stdout, reason = "what it prints is for the script")]

use std::io;

use millpond_s3_fixture::{FixtureConfig, S3Fixture};
use tokio::signal::unix::{SignalKind, signal};

/// Name of the bucket.
const BUCKET: &str = "data";

#[tokio::main]
async fn main() -> io::Result<()> {
    let mut requested = signal(SignalKind::user_defined1())?;
    let port = std::env::args().nth(1).map(|port| port.parse());
    let port = port.transpose().map_err(io::Error::other)?;
    let s3 = S3Fixture::start_with(FixtureConfig {
        port: port.unwrap_or_default(),
        ..FixtureConfig::default()
    });
    let s3 = s3.await;
    s3.create_bucket(BUCKET);
    let options = s3.options().into_iter();
    let options: Vec<_> = options
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    println!("ready s3://{BUCKET} {}", options.join(" "));
    while requested.recv().await.is_some() {
        let seen = s3.counters();
        s3.reset_counters();
        println!(
            "requests={} gets={} heads={} lists={} writes={} get_bytes={}",
            seen.requests, seen.gets, seen.heads, seen.lists, seen.writes, seen.get_bytes,
        );
    }
    Ok(())
}
