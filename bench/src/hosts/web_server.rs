//! nginx on the host with the data, and plain `sendfile` from it.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};

use super::network::{SERVER, TwoHosts};
use super::peers::{DATA, JUICEFS_DATA, PeerStore, Peers};
use crate::cluster::{READY, log_tail, wait_until};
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
    Peers::check_programs()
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
        std::fs::create_dir(dir.join(JUICEFS_DATA))?;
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
            write!(socket, "GET /{DATA}/{} HTTP/1.0\r\n\r\n", file.path)?;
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

    /// Returns this server as the store of the peers.
    pub(super) fn for_peers(&self) -> PeerStore<'a> {
        PeerStore::Web {
            url: format!("https://{SERVER}"),
            certificate: self.dir.join("cert"),
            reader: &self.hosts.reader,
        }
    }
}

impl Drop for WebServer<'_> {
    fn drop(&mut self) {
        let _ = self.nginx.kill();
        let _ = self.nginx.wait();
    }
}
