//! The S3 servers of other products.

use std::fs::File;
use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use super::fixture::{BUCKET, GatewayFixture};
use crate::cluster::{foreign_command, log_tail, wait_until};

#[derive(Debug, Clone, Copy)]
pub(super) enum OtherProduct {
    SeaweedFs,
    Rclone,
}

/// A running server with an empty bucket. It is killed when it is dropped.
pub(super) struct OtherServer {
    pub(super) product: OtherProduct,
    pub(super) addr: SocketAddr,
    program: Child,
}

impl OtherProduct {
    pub(super) const ALL: [Self; 2] = [Self::SeaweedFs, Self::Rclone];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::SeaweedFs => "seaweedfs",
            Self::Rclone => "rclone",
        }
    }

    /// Returns the note for a product that is not installed.
    pub(super) fn missing(self) -> String {
        format!(
            "it is not installed; conda-forge has the package {}",
            self.name()
        )
    }

    /// Returns the command that serves the working directory at `addr`, for one access key.
    fn command(self, addr: SocketAddr, access_key: &str, secret_key: &str) -> Result<Command> {
        let mut command;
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
            Self::SeaweedFs => {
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
                for flag in [
                    "master.port",
                    "master.port.grpc",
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
        Ok(command)
    }
}

impl OtherServer {
    /// Starts the server of `product`; `None` if it is not installed.
    pub(super) fn start(
        fixture: &GatewayFixture<'_>,
        product: OtherProduct,
    ) -> Result<Option<Self>> {
        let (name, addr) = (product.name(), free_address()?);
        fixture.context.step(format!("starting {name}"));
        let dir = fixture.context.new_dir(name)?;
        let log = dir.join("log");
        let mut command =
            product.command(addr, fixture.store.access_key(), fixture.store.secret_key())?;
        command
            .current_dir(dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(&log)?);
        let server = match command.process_group(0).spawn() {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            program => Self {
                product,
                addr,
                program: program?,
            },
        };
        let create_bucket = || {
            TcpStream::connect(addr).is_ok()
                && fixture
                    .send(addr, "PUT", &format!("/{BUCKET}"), "", b"")
                    .is_ok()
        };
        wait_until(Duration::from_secs(60), create_bucket)
            .with_context(|| format!("{name} did not start{}", log_tail(name, &log)))?;
        Ok(Some(server))
    }
}

impl Drop for OtherServer {
    fn drop(&mut self) {
        // The program may be a script that starts the server.
        let _ = killpg(
            Pid::from_raw(self.program.id().cast_signed()),
            Signal::SIGKILL,
        );
        let _ = self.program.wait();
    }
}

fn free_address() -> Result<SocketAddr> {
    Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?)
}
