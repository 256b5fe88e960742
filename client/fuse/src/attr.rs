//! Converts the client's file attributes into the kernel's.

mod creators;
pub(crate) mod directory_times;
mod only_user;

use std::time::SystemTime;

use fuser::{FileAttr, FileType, INodeNo};
use millpond_client::{Attr, EntryKind, saved_time};
use millpond_proto::SpecialFile;
use serde::{Deserialize, Serialize};

use crate::options::MountOptions;
use creators::Creators;
use directory_times::DirectoryTimes;
use only_user::OnlyUser;

/// Owner, mode and time for files whose store records none. Converts [`Attr`] into [`FileAttr`].
#[derive(Debug, Clone)]
pub(crate) struct AttrDefaults {
    uid: u32,
    gid: u32,
    file_mode: u32,
    dir_mode: u32,
    allow_other: bool,
    /// Time of files that have none: when the mount was made.
    epoch: SystemTime,
    pub(crate) directory_times: DirectoryTimes,
    pub(crate) creators: Creators,
    only_user: Option<OnlyUser>,
}

impl AttrDefaults {
    /// Takes owner and modes from `options`. `now` becomes the time of files that have none.
    pub(crate) fn new(options: &MountOptions, now: SystemTime) -> Self {
        Self {
            uid: options.uid,
            gid: options.gid,
            file_mode: options.file_mode & !options.umask & PERMISSIONS,
            dir_mode: options.dir_mode & !options.umask & PERMISSIONS,
            allow_other: options.allow_other,
            epoch: now,
            directory_times: DirectoryTimes::new(),
            creators: Creators::new(options),
            only_user: OnlyUser::of_namespace(),
        }
    }

    /// Converts the attributes of a file or directory and fills in what the store did not provide.
    pub(crate) fn file_attr(&self, ino: u64, attr: &Attr) -> FileAttr {
        let kind = file_type(attr.kind);
        let mode = attr.mode.unwrap_or(match kind {
            FileType::Directory => self.dir_mode,
            // Linux ignores the mode of a symbolic link and shows it as 0777.
            FileType::Symlink => 0o777,
            _ => self.file_mode,
        });
        let time = attr.mtime.unwrap_or(self.epoch);
        let mut shown = FileAttr {
            ino: INodeNo(ino),
            size: attr.size,
            // `st_blocks` counts units of 512 bytes, whatever the block size is.
            blocks: attr.size.div_ceil(512),
            atime: attr.atime.unwrap_or(time),
            mtime: time,
            ctime: attr.ctime.unwrap_or(time),
            crtime: time,
            kind,
            perm: (mode & PERMISSIONS) as u16,
            // 1 also for directories whose store counts no links: with 2, `find` would assume that
            // they have no subdirectories, and skip those.
            nlink: attr.nlink.unwrap_or(1),
            uid: attr.uid.unwrap_or(self.uid),
            gid: attr.gid.unwrap_or(self.gid),
            rdev: device_number(attr.kind),
            blksize: match attr.is_file() {
                true => block_size(attr.size),
                false => BLOCK_SIZE,
            },
            flags: 0,
        };
        self.directory_times.apply(&mut shown, attr);
        if attr.uid.is_none() {
            self.creators.apply(&mut shown);
        }
        if let Some(user) = self.only_user {
            user.apply(&mut shown);
        }
        shown
    }

    /// Returns the permission bits by which users other than its owner read the file or directory
    /// `attr`; `None` if the mount keeps these users out anyway.
    pub(crate) fn other_readers(&self, attr: &Attr) -> Option<u32> {
        let can_enter = attr.mode.is_some() || self.dir_mode & 0o011 != 0;
        let bits = match attr.is_dir() {
            true => attr.mode.unwrap_or(self.dir_mode) & 0o055,
            false => attr.mode.unwrap_or(self.file_mode) & 0o044,
        };
        (self.allow_other && can_enter).then_some(bits)
    }

    /// Returns the attributes of an entry of the control directory.
    pub(crate) fn control_attr(&self, ino: u64, kind: FileType, perm: u16, size: u64) -> FileAttr {
        FileAttr {
            ino: INodeNo(ino),
            size,
            blocks: size.div_ceil(512),
            atime: self.epoch,
            mtime: self.epoch,
            ctime: self.epoch,
            crtime: self.epoch,
            kind,
            perm,
            nlink: 1,
            uid: self.uid,
            gid: self.gid,
            rdev: 0,
            blksize: BLOCK_SIZE,
            flags: 0,
        }
    }
}

/// Attributes of one version of a regular file, without the fields that [`FileAttr`] derives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CompactAttr {
    size: u64,
    #[serde(with = "saved_time")]
    atime: SystemTime,
    #[serde(with = "saved_time")]
    mtime: SystemTime,
    #[serde(with = "saved_time")]
    ctime: SystemTime,
    nlink: u32,
    uid: u32,
    gid: u32,
    perm: u16,
}

impl CompactAttr {
    /// Takes over what [`AttrDefaults::file_attr`] returned.
    pub(crate) const fn new(attr: &FileAttr) -> Self {
        Self {
            size: attr.size,
            atime: attr.atime,
            mtime: attr.mtime,
            ctime: attr.ctime,
            nlink: attr.nlink,
            uid: attr.uid,
            gid: attr.gid,
            perm: attr.perm,
        }
    }

    /// Returns the size of the file.
    pub(crate) const fn size(&self) -> u64 {
        self.size
    }

    /// Rebuilds the full attributes, with the inode number `ino`.
    pub(crate) const fn expand(self, ino: u64) -> FileAttr {
        FileAttr {
            size: self.size,
            blocks: self.size.div_ceil(512),
            atime: self.atime,
            mtime: self.mtime,
            ctime: self.ctime,
            crtime: self.mtime,
            perm: self.perm,
            nlink: self.nlink,
            uid: self.uid,
            gid: self.gid,
            blksize: block_size(self.size),
            ..placeholder_attr(ino, FileType::RegularFile)
        }
    }
}

/// Returns attributes for replies of which the kernel uses only the inode number and the file type.
pub(crate) const fn placeholder_attr(ino: u64, kind: FileType) -> FileAttr {
    let time = SystemTime::UNIX_EPOCH;
    FileAttr {
        ino: INodeNo(ino),
        size: 0,
        blocks: 0,
        atime: time,
        mtime: time,
        ctime: time,
        crtime: time,
        kind,
        perm: 0,
        nlink: 0,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 0,
        flags: 0,
    }
}

/// Converts the kind of a file.
pub(crate) const fn file_type(kind: EntryKind) -> FileType {
    match kind {
        EntryKind::File => FileType::RegularFile,
        EntryKind::Directory => FileType::Directory,
        EntryKind::Symlink => FileType::Symlink,
        EntryKind::Special(SpecialFile::Pipe) => FileType::NamedPipe,
        EntryKind::Special(SpecialFile::Socket) => FileType::Socket,
        EntryKind::Special(SpecialFile::BlockDevice(_)) => FileType::BlockDevice,
        EntryKind::Special(SpecialFile::CharDevice(_)) => FileType::CharDevice,
    }
}

/// Returns the device number in the FUSE protocol's 32-bit form: the lower half of `st_rdev`, which
/// holds major numbers up to 4095 and minor numbers up to 2^20. Other files have 0.
const fn device_number(kind: EntryKind) -> u32 {
    match kind {
        EntryKind::Special(special) => special.device() as u32,
        EntryKind::File | EntryKind::Directory | EntryKind::Symlink => 0,
    }
}

/// Returns `st_blksize` for a file of `size` bytes. An empty one is about to be written, and may get any size.
// Python allocates such a buffer at each open, and glibc returns 128 KiB to the kernel at each close.
const fn block_size(size: u64) -> u32 {
    match size {
        1..=SMALL_FILE => SMALL_BLOCK_SIZE,
        _ => BLOCK_SIZE,
    }
}

/// The permission bits of a mode, set-user-ID, set-group-ID and sticky bit included.
const PERMISSIONS: u32 = 0o7777;

/// `st_blksize` in bytes: the buffer size of programs that use buffered I/O.
const BLOCK_SIZE: u32 = 128 << 10;

/// The same for files of up to [`SMALL_FILE`] bytes.
const SMALL_BLOCK_SIZE: u32 = 8 << 10;
const SMALL_FILE: u64 = 256 << 10;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use millpond_ufs::Metadata;

    use super::*;

    fn attr(kind: EntryKind, size: u64) -> Attr {
        Attr::unmounted(Metadata {
            kind,
            size,
            ..Metadata::directory()
        })
    }

    fn attr_defaults() -> AttrDefaults {
        let options = MountOptions {
            uid: 7,
            gid: 8,
            file_mode: 0o666,
            dir_mode: 0o777,
            umask: 0o027,
            ..MountOptions::default()
        };
        AttrDefaults::new(&options, SystemTime::UNIX_EPOCH + Duration::from_secs(5))
    }

    #[test]
    fn missing_attributes_come_from_the_options() {
        let file = attr_defaults().file_attr(9, &attr(EntryKind::File, 1025));
        assert_eq!((file.ino, file.uid, file.gid), (INodeNo(9), 7, 8));
        assert_eq!(file.perm, 0o640);
        assert_eq!((file.size, file.blocks), (1025, 3));
        assert_eq!(file.mtime, SystemTime::UNIX_EPOCH + Duration::from_secs(5));
        let dir = attr_defaults().file_attr(9, &attr(EntryKind::Directory, 0));
        assert_eq!((dir.kind, dir.perm), (FileType::Directory, 0o750));
    }

    #[test]
    fn compact_attributes_expand_to_what_they_were_made_from() {
        let mut real = attr(EntryKind::File, 12_345);
        real.mode = Some(0o4755);
        real.mtime = Some(SystemTime::UNIX_EPOCH + Duration::from_nanos(1_234_567_891));
        real.nlink = Some(3);
        let given = attr_defaults().file_attr(9, &real);
        assert_eq!(CompactAttr::new(&given).expand(9), given);
    }

    #[test]
    fn attributes_of_the_store_override_the_options() {
        let mut real = attr(EntryKind::File, 1);
        real.mode = Some(0o104_755);
        real.uid = Some(0);
        real.gid = Some(1);
        real.mtime = Some(SystemTime::UNIX_EPOCH);
        let file = attr_defaults().file_attr(9, &real);
        assert_eq!((file.perm, file.uid, file.gid), (0o4755, 0, 1));
        assert_eq!(file.mtime, SystemTime::UNIX_EPOCH);
    }
}
