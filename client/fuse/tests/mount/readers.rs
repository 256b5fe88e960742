//! Files that are removed, replaced, renamed or given other attributes while a program reads them.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::SystemTime;

use rustix::fs::{Advice, fadvise};

use crate::mount::support::{Rig, S3Server, local, pattern};

/// File size in bytes: far more than the readahead.
const LEN: usize = 6 << 20;

/// A change of the first path; the second path is free.
type Change = fn(&Path, &Path) -> io::Result<()>;

const CHANGES: [(&str, Change); 6] = [
    ("removed", |file, _| fs::remove_file(file)),
    ("renamed", |file, free| fs::rename(file, free)),
    ("replaced", |file, free| {
        fs::write(free, "other")?;
        fs::rename(free, file)
    }),
    ("closed to others", |file, _| {
        fs::set_permissions(file, fs::Permissions::from_mode(0o600))
    }),
    ("touched", |file, _| {
        let times = fs::FileTimes::new().set_modified(SystemTime::UNIX_EPOCH);
        File::open(file)?.set_times(times)
    }),
    ("moved with its directory", |file, free| {
        fs::rename(file.parent().unwrap(), free)
    }),
];

/// Reads files to their end while each of the changes is made. `put` stores bytes that nobody has
/// read yet.
fn read_through_changes(uri: &str, options: BTreeMap<String, String>, put: impl Fn(&str, &[u8])) {
    let content = |name: &str| pattern(name.len() as u64, LEN);
    // Before the mount is made, because it may cache the absence of a name.
    for (name, _) in CHANGES {
        put(&format!("dir of {name}/file"), &content(name));
    }
    let rig = Rig::with_client(
        uri,
        options,
        |client| client.readahead = 256 << 10,
        |mount| mount.read_only = false,
    );
    let Some(rig) = rig else { return };
    for (name, change) in CHANGES {
        let path = rig.path(&format!("dir of {name}")).join("file");
        let file = File::open(&path).unwrap();
        let mut read = vec![0; LEN];
        file.read_exact_at(&mut read[..10], 0).unwrap();
        change(&path, &rig.path("free")).unwrap_or_else(|error| panic!("{name}: {error}"));
        let result = file.read_exact_at(&mut read, 0);
        result.unwrap_or_else(|error| panic!("{name}: {error}"));
        assert!(read == content(name), "{name}");
        drop(file);
        let _ = fs::remove_file(rig.path("free"));
        let _ = fs::remove_dir_all(rig.path("free"));
    }
}

#[test]
fn a_reader_of_a_local_file_continues_through_changes() {
    let (store, uri) = local();
    read_through_changes(&uri, BTreeMap::new(), |name, bytes| {
        let path = store.path().join(name);
        fs::create_dir(path.parent().unwrap()).unwrap();
        fs::write(path, bytes).unwrap();
    });
}

#[test]
fn a_reader_of_an_object_continues_through_changes() {
    let s3 = S3Server::start();
    let mut options = s3.options();
    options.insert("posix_attributes".into(), "full".into());
    read_through_changes("s3://data", options, |name, bytes| {
        s3.put("data", name, bytes.to_vec());
    });
}

#[test]
fn hard_links_share_an_inode_while_the_file_is_open() {
    let (_store, uri) = local();
    let Some(rig) = Rig::writable(&uri) else {
        return;
    };
    let (first, second) = (rig.path("first"), rig.path("second"));
    fs::write(&first, pattern(1, LEN)).unwrap();
    fs::hard_link(&first, &second).unwrap();
    let open = File::open(&first).unwrap();
    for _ in 0..3 {
        let inode = |path: &Path| fs::metadata(path).unwrap().ino();
        assert_eq!(inode(&second), inode(&first));
        fs::remove_file(&second).unwrap();
        fs::hard_link(&first, &second).unwrap();
        assert_eq!(open.metadata().unwrap().nlink(), 2);
        assert!(fs::read(&second).unwrap() == pattern(1, LEN));
    }
    drop(open);
    fs::remove_file(&second).unwrap();
    assert!(
        fs::read(&first).unwrap() == pattern(1, LEN),
        "by the name that is left"
    );
}

#[test]
fn a_reader_finds_no_zeros_in_a_file_that_is_truncated_and_written_again() {
    let s3 = S3Server::start();
    s3.put("data", "f", "x");
    let rig = Rig::with("s3://data", s3.options(), |mount| mount.read_only = false);
    let Some(rig) = rig else { return };
    let path = rig.path("f");
    let writer = File::options().write(true).open(&path).unwrap();
    let reader = File::open(&path).unwrap();
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| {
            for _ in 0..40 {
                writer.write_all_at(&[b'x'; 300], 0).unwrap();
                writer.set_len(0).unwrap();
            }
        });
        let mut read = [0; 400];
        while !writing.is_finished() {
            // Only a read that reaches the mount can overtake the truncation.
            fadvise(&reader, 0, None, Advice::DontNeed).unwrap();
            let len = reader.read_at(&mut read, 0).unwrap();
            assert!(!read[..len].contains(&0), "zeros among {len} bytes");
        }
    });
}
