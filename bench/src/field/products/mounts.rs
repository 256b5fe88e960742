//! Mounts of the store by each product, with the same limits for all.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use millpond_process::Size;
use millpond_s3_fixture::ListRequest;

use super::product::Product;
use crate::cluster::{ForeignMount, StoreMount, foreign_command, run_to_end};
use crate::field::fixture::{BUCKET, FieldFixture, FieldMount, TTL};

/// Memory limit of the products that have one. For those in Go it is the limit of the garbage collector.
const MEMORY: Size = Size::mib(512);
/// The time of [`TTL`] in seconds. All products trust attributes and listings as long.
const TTL_SECONDS: &str = "600";
/// Bucket of JuiceFS, which stores files in a format of its own.
const JUICEFS_BUCKET: &str = "juicefs";
/// Time limit for a command that prepares a bucket.
const COMMAND: Duration = Duration::from_secs(60);

/// The mounts of one product.
pub(super) struct ProductMounts<'a> {
    pub(super) fixture: &'a FieldFixture<'a>,
    pub(super) product: Product,
    /// Directory with the credentials or metadata of the product.
    dir: PathBuf,
}

impl<'a> ProductMounts<'a> {
    /// Prepares everything that the product needs before its first mount.
    ///
    /// # Errors
    /// If a command of the product fails.
    pub(super) fn prepare(fixture: &'a FieldFixture<'a>, product: Product) -> Result<Self> {
        let dir = fixture.context.new_dir(product.name())?;
        let mounts = Self {
            fixture,
            product,
            dir,
        };
        match product {
            Product::Millpond | Product::Rclone => {}
            Product::JuiceFs => mounts.fill_juicefs()?,
            Product::S3fs => mounts.write_s3fs_keys()?,
        }
        Ok(mounts)
    }

    /// Mounts the files at a new directory, with a cache that is empty.
    ///
    /// # Errors
    /// If the mount does not start.
    pub(super) fn start(&self) -> Result<FieldMount> {
        let dir = tempfile::tempdir_in(self.fixture.context.dir())?;
        let (mnt, cache) = (dir.path().join("mnt"), dir.path().join("cache"));
        fs::create_dir(&cache)?;
        let command = match self.product {
            Product::Millpond => return self.start_millpond(dir, &cache),
            Product::JuiceFs => self.juicefs_mount(&mnt, &cache),
            Product::Rclone => self.rclone_mount(&mnt, &cache),
            Product::S3fs => self.s3fs_mount(&mnt, &cache),
        };
        let mount = ForeignMount::start(command, &mnt, &dir.path().join("log"))?;
        Ok(FieldMount {
            root: mount.path().to_owned(),
            mount: mount.pids(),
            cluster: Vec::new(),
            limit: MEMORY.bytes(),
            _server: Box::new((mount, dir)),
        })
    }

    /// Returns the number of bytes that the product has in the store.
    pub(super) fn stored_bytes(&self) -> u64 {
        let bucket = match self.product {
            Product::JuiceFs => JUICEFS_BUCKET,
            Product::Millpond | Product::Rclone | Product::S3fs => BUCKET,
        };
        let all = ListRequest {
            max_keys: usize::MAX,
            ..ListRequest::default()
        };
        let page = self.fixture.store.backend().list(bucket, &all);
        let objects = page.map(|page| page.objects).unwrap_or_default();
        objects.iter().map(|(_, object)| object.content.len()).sum()
    }

    /// Mounts the files with Millpond, which caches them in `cache`. The directory `dir` is removed with the mount.
    fn start_millpond(&self, dir: tempfile::TempDir, cache: &Path) -> Result<FieldMount> {
        let mut options = self.fixture.store.options();
        // This server speaks plain HTTP. Over HTTPS, as to a cloud, Millpond leaves written data out of its signatures by
        // itself, as JuiceFS always does.
        options.insert("unsigned_payload".to_owned(), "true".to_owned());
        let (cache, memory) = (cache.to_string_lossy(), MEMORY.to_string());
        let size = self.cache_size().to_string();
        let mut flags = TTL.to_vec();
        flags.extend(["--cache-dir", &cache, "--cache-size", &size]);
        flags.extend(["--memory-limit", &memory]);
        let uri = format!("s3://{BUCKET}");
        let mount = StoreMount::start(self.fixture.context, (&uri, &options), None, &flags)?;
        Ok(FieldMount::of_millpond(mount, MEMORY, dir))
    }

    /// Returns the size of the cache directory, in which the files fit and a copy of them too.
    fn cache_size(&self) -> Size {
        Size(2 * self.fixture.ample_cache().bytes())
    }

    /// Returns a command that runs the product's program, without credentials and proxies of the user.
    fn command(&self) -> Command {
        let mut command = foreign_command(self.product.name());
        command.env("GOMEMLIMIT", MEMORY.bytes().to_string());
        command
    }

    /// Creates a file system of JuiceFS and copies all files to it.
    fn fill_juicefs(&self) -> Result<()> {
        let store = &self.fixture.store;
        self.fixture.context.step("copying the files to JuiceFS");
        store.create_bucket(JUICEFS_BUCKET);
        let mut command = self.command();
        command
            .args(["--no-agent", "format", "--storage", "s3", "--bucket"])
            .arg(format!("{}/{JUICEFS_BUCKET}", store.endpoint()))
            .args(["--access-key", store.access_key()])
            .args(["--secret-key", store.secret_key()])
            // Removed files must not fill the store, which is in the memory of this process.
            .args(["--trash-days", "0"])
            .arg(self.juicefs_metadata())
            .arg("field");
        let output = run_to_end(command, COMMAND)?;
        let stderr = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "juicefs format: {}", stderr.trim());

        let mounted = self.start()?;
        let data = &self.fixture.data;
        for info in &**data.files() {
            let path = mounted.root.join(&info.path);
            if let Some(parent) = path.parent() {
                fs::create_dir_all(parent)?;
            }
            fs::copy(data.dir().join(&info.path), &path)
                .with_context(|| format!("copying {} to JuiceFS", info.path))?;
        }
        Ok(())
    }

    /// Returns the URL of the metadata of JuiceFS, which are in a local file.
    fn juicefs_metadata(&self) -> String {
        format!("sqlite3://{}", self.dir.join("metadata.db").display())
    }

    fn juicefs_mount(&self, mnt: &Path, cache: &Path) -> Command {
        let mut command = self.command();
        command
            .args(["--no-agent", "mount", "--no-usage-report", "--no-syslog"])
            .args(["--metrics", "127.0.0.1:0", "--backup-meta", "0"])
            .args(["--attr-cache", TTL_SECONDS, "--entry-cache", TTL_SECONDS])
            .args(["--dir-entry-cache", TTL_SECONDS])
            .args(["--open-cache", TTL_SECONDS])
            .arg("--cache-dir")
            .arg(cache)
            .arg("--cache-size")
            .arg(self.cache_size().bytes().div_ceil(1 << 20).to_string())
            .arg(self.juicefs_metadata())
            .arg(mnt);
        command
    }

    fn rclone_mount(&self, mnt: &Path, cache: &Path) -> Command {
        let store = &self.fixture.store;
        let mut command = self.command();
        command
            .args(["mount", &format!(":s3:{BUCKET}")])
            .arg(mnt)
            // Without this, the settings of the user apply.
            .arg("--config")
            .arg(self.dir.join("rclone.conf"))
            .args(["--s3-provider", "Other", "--s3-endpoint", &store.endpoint()])
            .args(["--s3-access-key-id", store.access_key()])
            .args(["--s3-secret-access-key", store.secret_key()])
            .args(["--s3-region", "us-east-1", "--s3-list-version", "2"])
            .args(["--s3-no-check-bucket", "--vfs-cache-mode", "full"])
            .arg("--cache-dir")
            .arg(cache)
            .arg("--vfs-cache-max-size")
            .arg(format!("{}B", self.cache_size().bytes()))
            .args(["--dir-cache-time", "10m", "--attr-timeout", "10m"])
            // Files are uploaded when they are closed, as by the others, and not 5 s later.
            .args(["--vfs-write-back", "0s"])
            // Its manual recommends both for S3. They save a request for each file.
            .args(["--use-server-modtime", "--vfs-fast-fingerprint"]);
        command
    }

    /// Writes the file from which s3fs reads its keys.
    fn write_s3fs_keys(&self) -> Result<()> {
        let store = &self.fixture.store;
        let mut options = fs::File::options();
        // s3fs refuses a file that others can read.
        let mut file = options
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(self.s3fs_keys())?;
        writeln!(file, "{}:{}", store.access_key(), store.secret_key())?;
        Ok(())
    }

    fn s3fs_keys(&self) -> PathBuf {
        self.dir.join("keys")
    }

    fn s3fs_mount(&self, mnt: &Path, cache: &Path) -> Command {
        let options = [
            format!("passwd_file={}", self.s3fs_keys().display()),
            format!("url={}", self.fixture.store.endpoint()),
            format!("use_cache={}", cache.display()),
            format!("stat_cache_expire={TTL_SECONDS}"),
            "endpoint=us-east-1,use_path_request_style,listobjectsv2".to_owned(),
        ];
        let mut command = self.command();
        command
            .arg(BUCKET)
            .arg(mnt)
            .args(["-f", "-o", &options.join(",")]);
        command
    }
}
