//! PUTs to a gateway on the erasure-coded store, and to SeaweedFS with two copies.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Result, ensure};
use millpond_s3_fixture::S3Client;

use super::{Fixture, SCENARIO, URI, run_once};
use crate::cluster::{Binaries, ManagedProcess};
use crate::gateway::{BUCKET, OtherProduct, OtherServer};
use crate::record::{Figure, Row};
use crate::scenario::Impossible;

/// The access key and secret key of both servers, which listen on the loopback device.
const KEYS: (&str, &str) = ("MILLPONDBENCH", "only-for-this-measurement");

/// Connections that write at the same time.
const CONNECTIONS: usize = 4;

/// Bytes of each object.
const OBJECT_SIZE: usize = 8 << 20;

pub(super) fn measure(fixture: &Fixture<'_>, case: &str) -> Result<Row> {
    let (context, product) = (fixture.context, OtherProduct::SeaweedFs { copies: 2 });
    let other = OtherServer::start(context, product, KEYS)?;
    let other = other.ok_or_else(|| Impossible(format!("SeaweedFS: {}", product.missing())))?;
    let gateway = start_gateway(fixture)?;
    let ours: SocketAddr = gateway.ready_field("listen").parse()?;
    let send = |addr, method, path: &str, body: &[u8]| {
        let (client, path) = (
            S3Client::new(addr, KEYS.0, KEYS.1),
            format!("/{BUCKET}{path}"),
        );
        let reply = context
            .runtime
            .block_on(client.request(method, &path, "", &[], body));
        ensure!(
            reply.status == 200,
            "{method} {path} at {addr}: {}",
            reply.text()
        );
        Ok(reply.body)
    };
    send(ours, "PUT", "", b"")?;
    let objects: Vec<_> = fixture.content.chunks(OBJECT_SIZE).collect();
    for addr in [ours, other.addr] {
        send(addr, "PUT", "/first", objects[0])?;
        ensure!(
            send(addr, "GET", "/first", b"")? == objects[0],
            "{addr} sent wrong bytes"
        );
    }
    let upload = |addr, round| {
        run_once(CONNECTIONS, |first| {
            let put = |number| {
                send(addr, "PUT", &format!("/{round}-{number}"), objects[number])
                    .map(|_| OBJECT_SIZE as u64)
            };
            (first..objects.len()).step_by(CONNECTIONS).map(put).sum()
        })
    };
    let compared = context.compare(
        (case, |round| upload(ours, round)),
        ("SeaweedFS with two copies", |round| {
            upload(other.addr, round)
        }),
    )?;
    Ok(compared.row(SCENARIO, Figure::Throughput))
}

fn start_gateway(fixture: &Fixture<'_>) -> Result<ManagedProcess> {
    let (dir, mut command) = (
        fixture.context.new_dir("gateway")?,
        Binaries::here()?.command("millpond"),
    );
    command
        .args(["gateway", URI, "--listen", "127.0.0.1:0", "--state-dir"])
        .arg(&dir);
    command.args(
        fixture
            .options(0)
            .iter()
            .map(|(key, value)| format!("--option={key}={value}")),
    );
    command.env("MILLPOND_GATEWAY_KEYS", format!("{}:{}", KEYS.0, KEYS.1));
    ManagedProcess::start(
        "gateway",
        command,
        &dir.with_extension("log"),
        Duration::from_secs(60),
    )
}
