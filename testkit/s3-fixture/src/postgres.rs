//! A real PostgreSQL server for tests and measurements, with TLS and passwords.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::LazyLock;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};

/// The password of the user `pond`, who owns the databases and has no other rights.
pub const DATABASE_PASSWORD: &str = "only-for-these-tests";

/// Below the ports that the kernel hands out. Each server has a loopback address of its own.
const PORT: u16 = 15432;

/// The user `nobody`. PostgreSQL refuses to run as root.
const NOBODY: u32 = 65534;

/// Runs the server, and an action of `pg_ctl` for each line. It cleans up at the end of its input,
/// so also after this process was killed.
const SUPERVISOR: &str = r#"
    trap '' INT TERM HUP PIPE
    trap 'pg_ctl -D data -m immediate stop >/dev/null 2>&1 || :; rm -rf "$PWD"' EXIT
    initdb -D data -U admin -E UTF8 --no-locale --no-sync \
        --auth-local trust --auth-host scram-sha-256 >/dev/null
    install -m 600 server.crt server.key data
    cat settings >>data/postgresql.conf
    while read -r action; do
        pg_ctl -D data -l log -m immediate "$action" >/dev/null || { cat log >&2; exit 1; }
        echo done
    done"#;

/// A running server. Its programs come from `PATH`, or from Debian's package `postgresql`.
#[derive(Debug)]
pub struct PostgresFixture {
    /// The address at which it listens, and which its certificate names.
    pub addr: SocketAddr,
    dir: PathBuf,
    supervisor: Child,
}

impl PostgresFixture {
    /// Returns the server that the tests of this process share. It never waits for the disk.
    /// Without one, the test is skipped.
    pub fn shared() -> Option<&'static Self> {
        static SHARED: LazyLock<io::Result<PostgresFixture>> =
            LazyLock::new(|| PostgresFixture::start(false));
        SHARED.as_ref().map_err(crate::skip).ok()
    }

    /// Starts a server with the default settings. Unless it `syncs`, commits do not wait for the disk.
    ///
    /// # Errors
    /// If PostgreSQL is not installed, or does not start.
    pub fn start(syncs: bool) -> io::Result<Self> {
        let part = || rand::random_range(1..255);
        let addr = SocketAddr::from(([127, part(), part(), part()], PORT));
        let dir = tempfile::tempdir()?.keep();
        let settings = format!(
            "listen_addresses = '{}'\nport = {PORT}\nunix_socket_directories = '{}'\n\
             ssl = on\nfsync = {syncs}\n",
            addr.ip(),
            dir.display()
        );
        let [root, certificate, key] = certificates(addr).map_err(io::Error::other)?;
        let mut shell = command("sh");
        let user = (dir.metadata()?.uid() == 0).then_some(NOBODY);
        chown(&dir, user, user)?;
        for (name, text) in [
            ("settings", settings),
            ("root.crt", root),
            ("server.crt", certificate),
            ("server.key", key),
        ] {
            fs::write(dir.join(name), text)?;
            chown(dir.join(name), user, user)?;
        }
        if let Some(user) = user {
            shell.uid(user).gid(user);
        }
        shell
            .args(["-ec", SUPERVISOR])
            .current_dir(&dir)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut server = Self {
            addr,
            dir,
            supervisor: shell.spawn()?,
        };
        server.control("start")?;
        server.sql(
            "postgres",
            &format!("CREATE USER pond PASSWORD '{DATABASE_PASSWORD}'"),
        )?;
        Ok(server)
    }

    /// Runs `start`, or `stop`, which ends the server as a crash does.
    ///
    /// # Errors
    /// If that fails.
    pub fn control(&mut self, action: &str) -> io::Result<()> {
        let Child { stdin, stdout, .. } = &mut self.supervisor;
        if let Some((input, output)) = stdin.as_mut().zip(stdout.as_mut())
            && writeln!(input, "{action}").is_ok()
            && BufReader::new(output).read_line(&mut String::new())? > 0
        {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "PostgreSQL does not {action}; is it installed?"
        )))
    }

    /// Makes an empty database, and returns its URL, which lacks the password.
    ///
    /// # Errors
    /// If the server is down.
    pub fn new_database(&self) -> io::Result<String> {
        let name = format!("d{}", rand::random::<u64>());
        self.sql("postgres", &format!("CREATE DATABASE {name} OWNER pond"))?;
        Ok(format!("postgres://pond@{}/{name}", self.addr))
    }

    /// Runs `statements` as a superuser in the `database` with this name or URL. Returns their rows.
    ///
    /// # Errors
    /// If one of them fails.
    pub fn sql(&self, database: &str, statements: &str) -> io::Result<String> {
        let name = database.rsplit('/').next().unwrap_or(database);
        let mut psql = command("psql");
        psql.args([
            "-XAtq",
            "-U",
            "admin",
            "-p",
            &PORT.to_string(),
            "-d",
            name,
            "-c",
            statements,
        ]);
        let output = psql
            .arg("-h")
            .arg(&self.dir)
            .env("PGOPTIONS", "-c search_path=millpond")
            .output()?;
        match output.status.success() {
            true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
            false => Err(io::Error::other(String::from_utf8_lossy(&output.stderr))),
        }
    }

    /// Returns the path of `root.crt`, the issuer of the server's certificate, or of `log`.
    pub fn file(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }
}

impl Drop for PostgresFixture {
    fn drop(&mut self) {
        // This closes its input first.
        let _ = self.supervisor.wait();
    }
}

fn command(program: &str) -> Command {
    let versions = fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .flatten();
    let of_debian = versions
        .map(|version| version.path().join("bin"))
        .filter(|bin| bin.join("initdb").exists())
        .max();
    let usual = std::env::var_os("PATH").unwrap_or_default();
    let path = std::env::join_paths(std::env::split_paths(&usual).chain(of_debian));
    let mut command = Command::new(program);
    command.env_clear().env("PATH", path.unwrap_or(usual));
    command
}

/// Returns a new authority, and a certificate for `addr` with its key.
fn certificates(addr: SocketAddr) -> Result<[String; 3], rcgen::Error> {
    let mut authority = CertificateParams::default();
    authority.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let (authority, key) = (
        CertifiedIssuer::self_signed(authority, KeyPair::generate()?)?,
        KeyPair::generate()?,
    );
    let certificate =
        CertificateParams::new([addr.ip().to_string()])?.signed_by(&key, &authority)?;
    Ok([authority.pem(), certificate.pem(), key.serialize_pem()])
}
