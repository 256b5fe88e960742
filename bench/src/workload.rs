//! The work that scenarios measure: one workload for each kind of access, with the data that it reads.
//!
//! | module | contains |
//! |---|---|
//! | `blocks` | reads of pieces of files: in order, at random or in strides |
//! | `dd` | reads of whole files by `dd` |
//! | `files` | work on whole files: stat, open, list and read |
//! | `gets` | ranged GETs of a store, with nothing in between |
//! | [`workers`] | the threads and tasks that run any workload, and time it |
//! | `source` | the way to the files: a directory, or the client library |
//! | `seeded_files`, [`content`], `verify` | files whose bytes follow from a seed, and their comparison |
//! | `shape`, `layout`, `order`, `tree` | names, positions and orders of reads; pure |
//! | [`pages`] | the kernel's pages of files |

mod blocks;
pub mod content;
pub(crate) mod dd;
mod files;
pub(crate) mod gets;
mod layout;
mod order;
pub mod pages;
mod seeded_files;
mod shape;
mod source;
pub(crate) mod tree;
pub(crate) mod verify;
pub mod workers;

pub(crate) use blocks::{ReadWorkload, RunLength};
pub(crate) use files::{FileOrder, FileTask, FileWork};
pub(crate) use layout::{BlockLayout, FileInfo, first_bytes, total_bytes};
pub use order::ReadPattern;
pub(crate) use order::ShuffledOrder;
pub(crate) use seeded_files::SeededFiles;
pub(crate) use shape::{Access, ReadShape};
pub(crate) use source::{BlockReader, DataSource};
