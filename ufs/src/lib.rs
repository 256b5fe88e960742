//! Access to the stores that hold the users' files.
//! Other programs need only the items that the calls of `millpond-client` take and return.
//!
//! [`open()`] turns a URI and its options into an `Arc<dyn `[`Ufs`]`>`: one trait for S3 and the
//! stores that speak its protocol, Google Cloud Storage, Azure Blob Storage, local directories,
//! memory, HTTP(S) and the Hugging Face Hub. Only this package uses `object_store`.
//!
//! | module | holds |
//! |---|---|
//! | [`mod@open`] | [`open()`]: creates a driver with its layers from a URI and options |
//! | [`ufs`] | the [`Ufs`] trait, [`read_to_bytes`], [`probe`] |
//! | [`mod@write`] | types for writing: conditions, attributes, uploads in parts, abilities |
//! | `move_file` | renames a file by a copy and a removal |
//! | [`parts`] | the layout of uploads, and the sender of their parts |
//! | [`inodes`] | further calls of formatted volumes: patches, holds, files by number |
//! | [`metadata`] | [`EntryKind`], [`Metadata`], [`UfsEntry`], [`NamePage`] |
//! | [`error`] | [`UfsError`]: the failed operation, its cause and the remedy |
//! | [`options`] | every option of every scheme, with help text |
//! | [`uri`] | [`UfsUri`]: the accepted forms |
//! | [`name`] | the rules for visible and hidden names |
//! | [`context`], [`environment`] | the settings of the process |
//! | `idle_sockets` | the bound on connections that stay open between requests |
//! | [`metrics`] | Prometheus metrics |
//! | [`memory`], [`erasure`], `local`, `object`, `http`, [`hub`] | the drivers |
//! | [`remote`] | a store that another process accesses, for those without credentials |
//! | [`mod@trial`] | tests of a store before it is mounted |
//! | [`object_call`], [`info_cache`] | headers, tags and versions of objects; a cache of headers |
//! | [`digest`] | the ETag, checksum and parts of objects that were written through a gateway |
//! | [`shared_upload`] | uploads whose parts come from several processes |
//! | `encoded`, [`keyset`] | encryption and compression over any store; the file of keys |
//! | `checksum` | the checksums that stores send with whole objects |
//! | `layer` | decorators: metrics, limits, deadlines, read-only mounts, simulated stores |
//!
//! # Keys and names
//!
//! Object stores have keys and not files. These rules apply to every object store and to the memory
//! store, and the conformance suite tests each of them:
//!
//! | in the store | through Millpond |
//! |---|---|
//! | `a/b` | a file `b` in a directory `a`, which needs no object of its own |
//! | `a/` (a marker, whatever its size) | the directory `a`, possibly empty; its bytes are not readable |
//! | `a` beside `a/b` or `a/` | the directory `a`; the object `a` is hidden |
//! | any UTF-8 name without control characters: spaces, `%`, `#`, `?`, `\`, `%2F`, … | itself, byte for byte; nothing is encoded or decoded |
//! | a name of `.` or `..`, an empty one (`/a`, `a//b`), one with an ASCII control character, one over 255 bytes | hidden; counted, and one warning for each mount |
//!
//! Most look-ups of a path cost one request, a listing of the first names that begin with its key,
//! and a few cost two (see `object/key_probe.rs`). Azure's client hides the key itself from such a
//! listing, so there a look-up is a HEAD and a listing at once.
//!
//! Listings follow the byte order of the keys, in which a directory sorts as if its name ended in
//! `/`. A file that a directory on a later page could hide is held back until that is known, so it
//! may come after its neighbours.
//!
//! The root of a bucket mount exists as long as the bucket does, even if no key begins with its
//! prefix. Reads of a deleted object fail as `NotFound`, reads of a replaced one as `Stale`.
//!
//! # Versions
//!
//! The version of an object is its ETag if the store has one, else its version id, else its
//! modification time. Listings return ETags but no version ids, and if the same object had two
//! versions its bytes would be cached twice. Every read sends the version (`If-Match`, version id
//! or `If-Unmodified-Since`) and compares that of the answer, since not every store checks the
//! condition.
//!
//! A local directory uses [`FileVersion::Local`](millpond_proto::FileVersion::Local), which is
//! checked on the open descriptor before bytes are returned. The `local` module describes the
//! changes that it cannot detect.

pub mod ahead_gate;
mod checksum;
pub mod context;
pub mod digest;
mod encoded;
pub mod environment;
pub mod erasure;
pub mod error;
pub mod held;
mod http;
pub mod hub;
mod idle_sockets;
pub mod info_cache;
pub mod inodes;
pub mod keyset;
mod layer;
mod local;
pub mod memory;
pub mod metadata;
pub mod metrics;
pub mod move_file;
pub mod name;
mod object;
pub mod object_call;
pub mod open;
pub mod options;
pub mod parts;
mod redact;
pub mod remote;
pub mod shared_upload;
pub mod trial;
pub mod ufs;
pub mod uri;
mod usage;
pub mod window;
pub mod write;

#[cfg(fuzzing)]
pub use encoded::fuzzing;

pub use context::UfsContext;
pub use environment::Environment;
pub use error::{UfsError, UfsOp};
pub use hub::ContentHasher;
pub use metadata::{EntryKind, Metadata, NamePage, SortedKeys, UfsEntry};
pub use metrics::UfsMetrics;
pub use object::NextDescription;
pub use object::posix::default_permissions;
pub use open::{open, open_limited};
pub use options::{OptionSpec, all_options, known_options};
pub use ufs::{Ufs, probe, read_to_bytes};
pub use uri::{Scheme, UfsUri};
pub use usage::{StoreAccounts, StoreUsage};
pub use write::{
    Abilities, AttributeChange, Attributes, Condition, PartRules, RemoveMode, RenameMode, Space,
    UnfinishedUpload, Upload,
};
