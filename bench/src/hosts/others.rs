//! nginx on the host with the data, and the ways to read from it without Millpond.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use super::PEERS;
use super::network::{SERVER, TwoHosts};
use crate::cluster::{ForeignMount, READY, foreign_command, log_tail, wait_until};
use crate::workload::FileInfo;
use crate::workload::SeededFiles;

/// The port without TLS.
const PLAIN_PORT: u16 = 80;

/// A running nginx that serves a directory, and stores what is put there. It is killed when dropped.
#[derive(Debug)]
pub(super) struct WebServer<'a> {
    hosts: &'a TwoHosts,
    dir: &'a Path,
    nginx: Child,
}

/// Checks that all programs are installed. The error says how to install the first that is not.
pub(super) fn check_programs() -> Result<(), String> {
    for (program, flag) in [("nginx", "-v"), ("openssl", "version")] {
        let missing = |_| format!("{program} is not installed; `apt-get install {program}` does");
        Command::new(program).arg(flag).output().map_err(missing)?;
    }
    PEERS.iter().try_for_each(|peer| peer.version().map(drop))
}

impl<'a> WebServer<'a> {
    /// Serves `dir`, in which it also keeps its own files.
    pub(super) fn start(hosts: &'a TwoHosts, dir: &'a Path) -> Result<Self> {
        let mut openssl = Command::new("openssl");
        let request = "req -x509 -newkey rsa:2048 -nodes -keyout key -out cert -subj /CN=bench";
        openssl.current_dir(dir).args(request.split(' '));
        openssl.args(["-addext", &format!("subjectAltName=IP:{SERVER}")]);
        hosts.server.run(openssl)?;
        // One process, as the node is. Paths are relative to `dir`.
        let settings = format!(
            "user root; daemon off; master_process off; pid nginx.pid; error_log nginx.log; events {{}}
            http {{
                access_log off; root .; autoindex on; client_body_temp_path bodies; client_max_body_size 0;
                server {{ listen {SERVER}:{PLAIN_PORT}; sendfile on; }}
                server {{
                    listen {SERVER}:443 ssl; ssl_protocols TLSv1.3; ssl_certificate cert; ssl_certificate_key key;
                    dav_methods PUT DELETE MKCOL; create_full_put_path on;
                }}
            }}"
        );
        std::fs::write(dir.join("nginx.conf"), settings)?;
        let mut nginx = Command::new("nginx");
        nginx.arg("-p").arg(dir).args(["-c", "nginx.conf"]);
        nginx.stdin(Stdio::null()).stderr(Stdio::null());
        let nginx = hosts.server.enter(|| Ok(nginx.spawn()?))?;
        let server = Self { hosts, dir, nginx };
        let log = || log_tail("nginx", &dir.join("nginx.log"));
        wait_until(READY, || server.connect().is_ok())
            .with_context(|| format!("nginx did not start{}", log()))?;
        Ok(server)
    }

    /// Connects from the reading host, without TLS.
    fn connect(&self) -> Result<TcpStream> {
        (self.hosts.reader).enter(|| Ok(TcpStream::connect((SERVER, PLAIN_PORT))?))
    }

    /// Receives the files of `data` as `sendfile` sends them, `readers` at a time. Returns their bytes.
    pub(super) fn receive_files(&self, data: &SeededFiles, readers: usize) -> Result<u64> {
        let receive = |file: &FileInfo| {
            let mut socket = self.connect()?;
            write!(socket, "GET /data/{} HTTP/1.0\r\n\r\n", file.path)?;
            let (mut buffer, mut received) = (vec![0; 1 << 20], 0);
            while let len @ 1.. = socket.read(&mut buffer)? {
                received += len as u64;
            }
            ensure!(received > file.size, "nginx did not send {}", file.path);
            Ok(file.size)
        };
        let at_once = |files: &[FileInfo]| {
            std::thread::scope(|scope| {
                let start = |file| scope.spawn(move || receive(file));
                let readers: Vec<_> = files.iter().map(start).collect();
                let ends = readers.into_iter().map(|reader| reader.join().ok());
                ends.map(|end| end.context("a reader panicked")?)
                    .sum::<Result<u64>>()
            })
        };
        data.files().chunks(readers).map(at_once).sum()
    }

    /// Creates a file system of JuiceFS on the server, mounts it without a cache, and copies `data` to it.
    pub(super) fn mount_juicefs(&self, data: &SeededFiles) -> Result<ForeignMount> {
        std::fs::create_dir(self.dir.join("objects"))?;
        let metadata = format!("sqlite3://{}", self.dir.join("juicefs.db").display());
        let mut format = self.command("juicefs", "--no-agent format --storage webdav --bucket");
        format.args([&format!("https://{SERVER}/objects/"), &metadata, "bench"]);
        // The check lists the bucket, which nginx cannot.
        format.env("JFS_NO_CHECK_OBJECT_STORAGE", "1");
        self.hosts.reader.run(format)?;
        let flags = "--no-agent mount --cache-size 0 --no-usage-report --no-syslog --no-bgjob --backup-meta 0";
        let mut command = self.command("juicefs", flags);
        command.arg(metadata);
        let mount = self.mount("juicefs", command)?;
        for file in &**data.files() {
            let copy = mount.path().join(&file.path);
            copy.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            std::fs::copy(data.dir().join(&file.path), copy)?;
        }
        rustix::fs::sync();
        Ok(mount)
    }

    /// Mounts the data with rclone, without a cache.
    pub(super) fn mount_rclone(&self) -> Result<ForeignMount> {
        let flags = "mount --read-only --config /dev/null --http-url";
        let mut command = self.command("rclone", flags);
        command.args([&format!("https://{SERVER}/data/"), ":http:"]);
        self.mount("rclone", command)
    }

    /// Returns a command that runs `program` with `args`, and trusts the server.
    fn command(&self, program: &str, args: &str) -> Command {
        let mut command = foreign_command(program);
        command.env("SSL_CERT_FILE", self.dir.join("cert"));
        command.args(args.split(' '));
        command
    }

    /// Runs `command` on the reading host, with the mount point `name` as its last argument.
    fn mount(&self, name: &str, mut command: Command) -> Result<ForeignMount> {
        let (dir, log) = (self.dir.join(name), self.dir.join(format!("{name}.log")));
        command.arg(&dir);
        (self.hosts.reader).enter(|| ForeignMount::start(command, &dir, &log))
    }
}

impl Drop for WebServer<'_> {
    fn drop(&mut self) {
        let _ = self.nginx.kill();
        let _ = self.nginx.wait();
    }
}
