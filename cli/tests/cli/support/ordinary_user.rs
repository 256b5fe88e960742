//! A user without root, with a home and a bucket, who runs shell scripts.

use std::fs::{self, File};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use millpond_s3_fixture::{Need, S3Fixture, lacks};
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::mount_fixture::{MILLPOND, can_mount, wait_for};
use super::process::Process;

/// Her user and group.
const ID: u32 = 4242;

/// The group of a project that she is in.
const OTHER_GROUP: u32 = 4243;

/// Runs as root in a new mount namespace, and gives it the program and the usual mode of
/// `/dev/fuse`. Then it runs `$BEFORE`, and `$SCRIPT` as the user.
const SET_UP: &str = r#"
# Copies of the mounts of other tests would keep those alive.
for dir in $(findmnt -rno TARGET -t fuse,fuse.millpond); do umount -l "$dir" 2>/dev/null || true; done
mount -t tmpfs -o mode=755 none bin; touch bin/millpond; mount --bind "$MILLPOND" bin/millpond
mknod -m 666 bin/fuse c 10 229; mount --bind bin/fuse /dev/fuse
{ cat /etc/passwd; echo "ann:x:$ID:$ID::$HOME:/bin/bash"; } >bin/passwd; mount --bind bin/passwd /etc/passwd
eval "$BEFORE"
cd "$HOME"
# A script's `cargo test &` passes on an ignored SIGINT, which no shell can take back.
setpriv --reuid "$ID" --regid "$ID" --groups "$OTHER_GROUP" env --default-signal bash -c "$SCRIPT"
"#;

/// Defines `run`, which mounts her bucket at `m` for a command, and `await`, which waits until its
/// arguments succeed.
const PRELUDE: &str = r#"
run() { millpond run s3://lake m $FLAGS -- "$@"; }
await() { for _ in $(seq 1200); do "$@" 2>/dev/null && return; sleep 0.05; done; echo "never: $*"; exit 1; }
export -f await
"#;

/// The user. Her home has the empty directory `m`, and her bucket is `lake`.
pub(crate) struct OrdinaryUser {
    pub(crate) store: S3Fixture,
    root: TempDir,
    _runtime: Runtime,
}

impl OrdinaryUser {
    /// Returns `None` if this machine cannot have her.
    pub(crate) fn new() -> Option<Self> {
        if !can_mount() || lacks(&[Need::Admin, Need::OtherUser]) {
            return None;
        }
        let runtime = Runtime::new().unwrap();
        let store = runtime.block_on(S3Fixture::start());
        store.create_bucket("lake");
        let root = tempfile::tempdir_in("/tmp").unwrap();
        fs::set_permissions(&root, fs::Permissions::from_mode(0o755)).unwrap();
        for name in ["bin", "home", "home/m", "home/tmp"] {
            fs::create_dir(root.path().join(name)).unwrap();
            chown(root.path().join(name), Some(ID), Some(ID)).unwrap();
        }
        Some(Self {
            store,
            root,
            _runtime: runtime,
        })
    }

    /// Returns the path of `name` in her home.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.root.path().join("home").join(name)
    }

    /// Returns the text of an object in her bucket.
    pub(crate) fn stored(&self, key: &str) -> Option<String> {
        let content = &self.store.object("lake", key)?.content;
        let bytes = content.read(0, content.len() as usize);
        Some(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Runs `script` in her home, and returns its stdout and stderr.
    pub(crate) fn shell(&self, script: &str) -> String {
        self.start("", script).output()
    }

    /// Starts `script`, after root has run `before`.
    pub(crate) fn start(&self, before: &str, script: &str) -> Script {
        let (file, log) = tempfile::NamedTempFile::new_in(&self.root)
            .unwrap()
            .keep()
            .unwrap();
        let mut command = Command::new("unshare");
        // All her processes end with the first one of the namespace.
        command.args([
            "--mount",
            "--uts",
            "--pid",
            "--fork",
            "--kill-child",
            "--mount-proc",
        ]);
        command
            .args(["bash", "-ec", SET_UP])
            .current_dir(&self.root)
            .env_clear();
        let path = format!("{}/bin:/usr/bin:/usr/sbin", self.root.path().display());
        command.envs([
            ("PATH", &*path),
            ("MILLPOND", MILLPOND),
            ("ID", &ID.to_string()),
            ("OTHER_GROUP", &OTHER_GROUP.to_string()),
            ("BEFORE", before),
            ("SCRIPT", &format!("{PRELUDE}{script}")),
            ("AWS_EC2_METADATA_DISABLED", "true"),
            ("AWS_ENDPOINT_URL", &self.store.endpoint()),
            ("AWS_ACCESS_KEY_ID", self.store.access_key()),
            ("AWS_SECRET_ACCESS_KEY", self.store.secret_key()),
        ]);
        command
            .env("HOME", self.path(""))
            .env("TMPDIR", self.path("tmp"));
        command
            .stdin(Stdio::null())
            .stdout(File::try_clone(&file).unwrap())
            .stderr(file);
        let process = Process(command.spawn().unwrap());
        Script { process, log }
    }
}

/// A running script of the user.
pub(crate) struct Script {
    process: Process,
    log: PathBuf,
}

impl Script {
    /// Waits for its end, and returns its stdout and stderr.
    pub(crate) fn output(mut self) -> String {
        wait_for("the script's end", || {
            self.process.0.try_wait().unwrap().is_some()
        });
        fs::read_to_string(&self.log).unwrap()
    }
}

impl Drop for Script {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", fs::read_to_string(&self.log).unwrap_or_default());
        }
    }
}
