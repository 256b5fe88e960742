//! The S3 servers of other products.

use std::fs::File;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use millpond_s3_fixture::S3Client;
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use super::fixture::BUCKET;
use crate::cluster::{foreign_command, log_tail, wait_until};
use crate::scenario::Context;

#[derive(Debug, Clone, Copy)]
pub(crate) enum OtherProduct {
    SeaweedFs { copies: usize },
    Rclone,
}

/// A running server with a bucket. It is killed when it is dropped.
pub(crate) struct OtherServer {
    pub(super) product: OtherProduct,
    pub(crate) addr: SocketAddr,
    programs: Vec<Child>,
}

impl OtherProduct {
    pub(super) const ALL: [Self; 2] = [Self::SeaweedFs { copies: 1 }, Self::Rclone];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::SeaweedFs { .. } => "seaweedfs",
            Self::Rclone => "rclone",
        }
    }

    /// Returns the note for a product that is not installed.
    pub(crate) fn missing(self) -> String {
        format!(
            "it is not installed; conda-forge has the package {}",
            self.name()
        )
    }

    /// Returns the commands that serve the working directory at `addr`, for one access key.
    fn commands(
        self,
        addr: SocketAddr,
        access_key: &str,
        secret_key: &str,
    ) -> Result<Vec<Command>> {
        let mut command;
        let mut further = Vec::new();
        match self {
            Self::Rclone => {
                command = foreign_command("rclone");
                // With ETags, it would compute the MD5 of a file for each GET.
                command.args(["serve", "s3", ".", "--config=rclone.conf", "--etag-hash="]);
                command.args([
                    format!("--addr={addr}"),
                    format!("--auth-key={access_key},{secret_key}"),
                ]);
            }
            Self::SeaweedFs { copies } => {
                command = foreign_command("weed");
                command.args([
                    "-logtostderr",
                    "server",
                    "-dir=.",
                    "-ip=127.0.0.1",
                    "-master.telemetry=false",
                    "-master.peers=none",
                ]);
                command.args([
                    "-volume.max=32",
                    "-filer.localSocket=filer.sock",
                    "-s3.localSocket=s3.sock",
                ]);
                command.args([
                    "-s3",
                    "-s3.port.iceberg=0",
                    &format!("-s3.port={}", addr.port()),
                ]);
                let (master, grpc) = (free_address()?.port(), free_address()?.port());
                command.args([
                    format!("-master.port={master}"),
                    format!("-master.port.grpc={grpc}"),
                    format!("-master.defaultReplication=00{}", copies - 1),
                ]);
                for _ in 1..copies {
                    further.push(seaweed_volume_server(master, grpc)?);
                }
                for flag in [
                    "volume.port",
                    "volume.port.grpc",
                    "filer.port",
                    "filer.port.grpc",
                    "s3.port.grpc",
                ] {
                    command.arg(format!("-{flag}={}", free_address()?.port()));
                }
                command
                    .env("AWS_ACCESS_KEY_ID", access_key)
                    .env("AWS_SECRET_ACCESS_KEY", secret_key);
            }
        }
        Ok([command].into_iter().chain(further).collect())
    }
}

impl OtherServer {
    /// Starts the server of `product`; `None` if it is not installed.
    pub(crate) fn start(
        context: &Context,
        product: OtherProduct,
        (access_key, secret_key): (&str, &str),
    ) -> Result<Option<Self>> {
        let (name, addr) = (product.name(), free_address()?);
        context.step(format!("starting {name}"));
        let log = context.dir().join(format!("{name}.log"));
        let output = File::create(&log)?;
        let mut server = Self {
            product,
            addr,
            programs: Vec::new(),
        };
        for mut command in product.commands(addr, access_key, secret_key)? {
            command
                .current_dir(context.new_dir(&format!("{name}-{}", server.programs.len()))?)
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(output.try_clone()?);
            match command.process_group(0).spawn() {
                Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
                program => server.programs.push(program?),
            }
        }
        let client = S3Client::new(addr, access_key, secret_key);
        let put = |path: String, body: &[u8]| {
            context
                .runtime
                .block_on(client.request("PUT", &path, "", &[], body))
                .status
                == 200
        };
        let create_bucket = || TcpStream::connect(addr).is_ok() && put(format!("/{BUCKET}"), b"");
        // Objects are refused until all volume servers have joined.
        let write = || put(format!("/{BUCKET}/ready"), &[0; 4096]);
        wait_until(Duration::from_secs(60), create_bucket)
            .and_then(|()| wait_until(Duration::from_secs(60), write))
            .with_context(|| format!("{name} did not start{}", log_tail(name, &log)))?;
        Ok(Some(server))
    }
}

impl Drop for OtherServer {
    fn drop(&mut self) {
        for program in &mut self.programs {
            // The program may be a script that starts the server.
            let _ = killpg(Pid::from_raw(program.id().cast_signed()), Signal::SIGKILL);
            let _ = program.wait();
        }
    }
}

/// Returns the command of a further volume server for the SeaweedFS master with these ports.
fn seaweed_volume_server(master: u16, grpc: u16) -> Result<Command> {
    let mut command = foreign_command("weed");
    command.args([
        "-logtostderr",
        "volume",
        "-dir=.",
        "-ip=127.0.0.1",
        "-max=32",
    ]);
    command.args([
        format!("-master=127.0.0.1:{master}.{grpc}"),
        format!("-port={}", free_address()?.port()),
        format!("-port.grpc={}", free_address()?.port()),
    ]);
    Ok(command)
}

pub(super) fn free_address() -> Result<SocketAddr> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?)
}
