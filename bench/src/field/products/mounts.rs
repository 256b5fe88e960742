//! Mounts of the store by each product, with the same limits for all.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use millpond_process::Size;
use millpond_s3_fixture::ListRequest;

use super::product::Product;
use crate::cluster::{ForeignMount, JuiceFsVolume, StoreMount, foreign_command, rclone};
use crate::field::fixture::{BUCKET, FieldFixture, FieldMount, TTL};

/// Memory limit of the products that have one. For those in Go it is the limit of the garbage collector.
const MEMORY: Size = Size::mib(512);
/// The time of [`TTL`] in seconds. All products trust attributes and listings as long.
const TTL_SECONDS: &str = "600";
/// Bucket of JuiceFS, which stores files in a format of its own.
const JUICEFS_BUCKET: &str = "juicefs";

/// The mounts of one product.
pub(super) struct ProductMounts<'a> {
    pub(super) fixture: &'a FieldFixture<'a>,
    pub(super) product: Product,
    /// Directory with the credentials or metadata of the product.
    dir: PathBuf,
    /// The volume, if the product is JuiceFS.
    juicefs: Option<JuiceFsVolume>,
}

impl<'a> ProductMounts<'a> {
    /// Prepares everything that the product needs before its first mount.
    ///
    /// # Errors
    /// If a command of the product fails.
    pub(super) fn prepare(fixture: &'a FieldFixture<'a>, product: Product) -> Result<Self> {
        let dir = fixture.context.new_dir(product.name())?;
        let mut mounts = Self {
            fixture,
            product,
            dir,
            juicefs: None,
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
        let mut command = match self.product {
            Product::Millpond => return self.start_millpond(dir, &cache),
            Product::JuiceFs => self.juicefs_mount(&mnt, &cache)?,
            Product::Rclone => self.rclone_mount(&mnt, &cache),
            Product::S3fs => self.s3fs_mount(&mnt, &cache),
        };
        command.env("GOMEMLIMIT", MEMORY.bytes().to_string());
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

    /// Creates a file system of JuiceFS and copies all files to it.
    fn fill_juicefs(&mut self) -> Result<()> {
        let store = &self.fixture.store;
        self.fixture.context.step("copying the files to JuiceFS");
        store.create_bucket(JUICEFS_BUCKET);
        let database = format!("sqlite3://{}", self.dir.join("metadata.db").display());
        self.juicefs = Some(JuiceFsVolume::in_bucket(database, store, JUICEFS_BUCKET)?);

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

    fn juicefs_mount(&self, mnt: &Path, cache: &Path) -> Result<Command> {
        let volume = self.juicefs.as_ref().context("JuiceFS has no volume")?;
        let cache = cache.to_string_lossy();
        let mib = self.cache_size().bytes().div_ceil(1 << 20).to_string();
        let mut flags = vec!["--cache-dir", &cache, "--cache-size", &mib];
        flags.extend(JuiceFsVolume::METADATA_TTL);
        Ok(volume.mount_command(mnt, &flags))
    }

    fn rclone_mount(&self, mnt: &Path, cache: &Path) -> Command {
        let mut command = rclone::mount_bucket(&self.fixture.store, BUCKET, mnt);
        rclone::add_cache(&mut command, cache, self.cache_size());
        // Files are uploaded when they are closed, as by the others, and not 5 s later.
        command.args(["--vfs-write-back", "0s"]);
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
        let mut command = foreign_command("s3fs");
        command
            .arg(BUCKET)
            .arg(mnt)
            .args(["-f", "-o", &options.join(",")]);
        command
    }
}
