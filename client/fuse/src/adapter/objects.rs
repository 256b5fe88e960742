//! Requests on objects: the files and directories of all stores but formatted volumes. Their inodes
//! stand for names, so each call goes by a path. [`resolve`](super::resolve) decides what comes
//! here.
//!
//! | module | holds |
//! |---|---|
//! | `attempt` | finds out what the first attempt at a repeated request has done |
//! | `attributes` | `getattr` and `setattr` |
//! | `content` | targets of symbolic links, and making a file durable |
//! | `hard_links` | files with several names |
//! | `lookup` | look-ups |
//! | `names` | making, removing and renaming entries |
//! | `open` | `open` and `create` |
//! | `open_readers` | keeps open files readable when their names or attributes change |
//! | `opendir` | `opendir` |
//! | `read_unopened` | reads of files that the kernel opened by itself |
//! | `same_file` | keeps the inode of a file that other hosts write, and frees the name of one that they unlink |
//! | `unstored` | `chmod` and `utimens` in a store that keeps no attributes |
//! | `version_switch` | lets open files follow what other clients append |
//! | `xattr` | the sources of extended attributes |

mod attempt;
mod attributes;
mod content;
mod hard_links;
pub(super) mod lock_renewal;
mod lookup;
mod names;
mod open;
mod open_readers;
mod opendir;
pub(super) mod read_unopened;
mod same_file;
mod unstored;
mod version_switch;
pub(super) mod xattr;

pub(super) use attributes::{getattr, refreshed_size, set_attributes};
pub(super) use content::{draft, link_target, sync};
pub(super) use hard_links::link_after_upload;
pub(super) use lookup::{look_up_inode, lookup};
pub(super) use names::{make, remove, rename};
pub(super) use open::{create, open_for_reading, open_for_writing};
pub(super) use opendir::opendir;
pub(super) use same_file::{attach_after_upload, successor};
pub(super) use unstored::check_put_off_mode;
pub(super) use version_switch::before_change::{lacks_appends, take_appends};
pub(crate) use version_switch::resume_switch;
pub(super) use version_switch::{check_compared, read_continued};
