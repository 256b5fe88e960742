//! Warm downloads of a model through `/v1/hub`, in turn with the same files from nginx.

use std::collections::HashMap;
use std::fs;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use millpond_s3_fixture::HubFixture;

use super::SCENARIO;
use super::fixture::{GatewayFixture, HUB_PREFIX, ObjectSet};
use super::others::free_address;
use crate::cluster::{foreign_command, log_tail, wait_until};
use crate::gateway::NumberedObjects;
use crate::record::{Figure, FigureProof, Row, Status};

/// A running nginx. It is killed when it is dropped.
struct Nginx(Child);

/// Measures repeated downloads of the files of one model.
pub(super) fn measure(fixture: &GatewayFixture<'_>, case: &str, duration: Duration) -> Result<Row> {
    let context = fixture.context;
    let numbered = NumberedObjects {
        seed: context.seed,
        count: 4,
        size: context.pick(32 << 20, 2 << 20),
    };
    let named = numbered.contents().enumerate();
    let files: Vec<_> = named
        .map(|(number, data)| (number.to_string(), data))
        .collect();
    let hub = context.runtime.block_on(HubFixture::start());
    let listed: Vec<_> = files
        .iter()
        .map(|(name, data)| (name.as_str(), &data[..]))
        .collect();
    let dir = format!(
        "{HUB_PREFIX}/org/model/resolve/{}",
        hub.commit("org/model", &listed)
    );
    fixture
        .cluster
        .add_ufs("/hub", "hf://", &hub.options(&[]))?;

    let root = context.new_dir("nginx")?;
    let local = root.join(dir.trim_start_matches('/'));
    fs::create_dir_all(&local)?;
    let mut contents = HashMap::new();
    for (name, data) in files {
        fs::write(local.join(&name), &data)?;
        contents.insert(format!("{dir}/{name}"), data);
    }
    let objects = ObjectSet {
        dir,
        numbered,
        contents,
    };
    let addr = free_address()?;
    let Some(_nginx) = Nginx::start(&root, addr)? else {
        let note = "nginx is not installed; `apt-get install nginx` does".to_owned();
        return Ok(Row::unmeasured(
            SCENARIO,
            case,
            "",
            Status::Impossible,
            note,
        ));
    };
    fixture.read_once(addr, &objects)?;
    // The gateway hears of the new mount a moment later.
    wait_until(Duration::from_secs(30), || {
        fixture.read_once(fixture.addr, &objects).is_ok()
    })?;
    let verified = fixture.read_once(fixture.addr, &objects)?.bytes;
    hub.state().requests = 0;
    let compared = context.compare(
        (case, |_| {
            fixture.read_repeatedly(fixture.addr, &objects, duration)
        }),
        ("nginx, same files", |_| {
            fixture.read_repeatedly(addr, &objects, duration)
        }),
    )?;
    let proof = FigureProof {
        verified_bytes: Some(verified),
        mismatches: Some(0),
        ufs_requests: Some(hub.state().requests as u64),
        ..FigureProof::default()
    };
    Ok(compared.row(SCENARIO, Figure::Throughput).with_proof(proof))
}

impl Nginx {
    /// Serves `root` at `addr`; `None` if nginx is not installed.
    fn start(root: &Path, addr: SocketAddr) -> Result<Option<Self>> {
        let settings = format!(
            "daemon off; master_process off; pid nginx.pid; error_log nginx.log; events {{}}
            http {{
                access_log off; root .; sendfile on; keepalive_requests 1000000;
                client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp;
                uwsgi_temp_path tmp; scgi_temp_path tmp;
                server {{ listen {addr}; }}
            }}"
        );
        fs::write(root.join("nginx.conf"), settings)?;
        let mut command = foreign_command("nginx");
        command.arg("-p").arg(root).args(["-c", "nginx.conf"]);
        let nginx = match command.stdin(Stdio::null()).stderr(Stdio::null()).spawn() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            child => Self(child?),
        };
        let log = || log_tail("nginx", &root.join("nginx.log"));
        wait_until(Duration::from_secs(30), || TcpStream::connect(addr).is_ok())
            .with_context(|| format!("nginx did not start{}", log()))?;
        Ok(Some(nginx))
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
