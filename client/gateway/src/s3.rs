//! The protocol of S3.
//!
//! | module | holds |
//! |---|---|
//! | `service`, `operations` | the set-up of the S3 library; all operations, each in a few lines |
//! | `bucket_requests`, `acl` | buckets; their one owner |
//! | `read_requests` | GET, HEAD and the attributes of objects |
//! | `plain_reads` | the most frequent requests, parsed without the S3 library |
//! | `list_requests`, `versions` | listings; old versions |
//! | `write_requests`, `delete_requests` | changes of objects |
//! | `part_requests`, `part_listings`, `part_checksums`, `completion` | uploads in parts |
//! | `forms`, `form_end`, `unsigned_chunks` | bodies that the S3 library does not read as S3 does |
//! | `corrections`, `unsupported` | other differences between S3 and the libraries; parameters that are refused |

mod acl;
mod bucket_requests;
pub(crate) mod completion;
pub(crate) mod corrections;
pub(crate) mod delete_requests;
mod form_end;
mod forms;
pub(crate) mod list_requests;
pub(crate) mod operations;
pub(crate) mod part_checksums;
pub(crate) mod part_listings;
pub(crate) mod part_requests;
pub(crate) mod plain_reads;
mod read_requests;
pub(crate) mod service;
pub(crate) mod unsigned_chunks;
pub(crate) mod unsupported;
pub(crate) mod versions;
pub(crate) mod write_requests;
