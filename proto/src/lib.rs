//! The types that Millpond's processes share: ids, blocks, placement, mounts, locks and errors.
//! Other programs need only the items that the calls of `millpond-client` take and return.
//!
//! Everything here is pure (no clock, no I/O, no runtime) except [`text::read`], which reads a file, and [`wire`],
//! which holds the protobuf service and the codec of QUIC frames behind the feature of the same name.
//!
//! | module | contains |
//! |---|---|
//! | [`backoff`] | [`Backoff`](backoff::Backoff): growing pauses between attempts |
//! | [`budget`] | [`ByteBudget`](budget::ByteBudget): a limit in bytes that threads share |
//! | [`id`] | [`FileId`], [`BlockId`], [`NodeId`], [`MountId`], [`ClusterId`], [`Epoch`] |
//! | [`version`] | [`FileVersion`]: identifies the content of an object |
//! | [`block`] | [`BlockSize`], and the arithmetic from byte ranges to block spans |
//! | [`checksum`] | CRC32C per 64 KiB page |
//! | [`ring`] | [`Ring`]: the nodes that own a block |
//! | [`mount`] | [`MountTable`]: the store that serves a path |
//! | [`snapshot_mount`] | mounts of snapshots that take their options from a live mount |
//! | [`mount_report`] | the use of quotas, and snapshots that are gone |
//! | [`overlap`] | mounts that show the same files |
//! | [`path`] | [`join`](path::join): the path of a name in a directory |
//! | [`store_kind`] | [`StoreKind`]: the kind of store that a URI names |
//! | [`lock`] | [`Lock`]: file locks of programs, for a whole cluster |
//! | [`metadata`] | [`MetadataTrust`]: how long cached attributes stay valid |
//! | [`credentials`] | which processes receive credentials of stores |
//! | [`profile`] | [`Profile`]: how a mount's data are cached |
//! | [`hedge`] | how much a client may read from a store in place of slow nodes |
//! | [`change`] | [`ChangeLog`]: paths that changed |
//! | [`cluster`] | [`ClusterView`]: members, epoch and mounts as one immutable value |
//! | [`special`] | [`SpecialFile`]: pipes, sockets, devices |
//! | [`size`] | [`Size`](size::Size): numbers of bytes, as people write them |
//! | `sizing` | the limits that follow from the CPUs and memory of a host |
//! | [`text`] | decoding of text files in any common encoding |
//! | [`mountinfo`] | the kernel's list of mounts |
//! | [`timeouts`] | the times after which one process gives up on another |
//! | [`trial`] | [`Finding`]: the result of testing a store before it is mounted |
//! | [`job`], [`work`] | cache jobs, and their exchange between coordinators and nodes |
//! | `pinned_load` | loads that stand until they are unpinned, and how much of each is cached |
//! | [`cached`], [`browse`] | the cached part of a directory, and of each of its entries |
//! | [`schedule`] | loads that a mount's options schedule |
//! | [`usage`], [`price`] | counters of reads and of requests to stores, and their price |
//! | [`report`] | what the cache has saved in a period |
//! | [`process`] | the reports of nodes and clients, and the list of clients |
//! | [`health`], [`history`] | the state of each store; the usage of the last hour |
//! | [`reachability`] | the nodes that a process cannot reach |
//! | [`metrics!`], [`label_enum!`], [`named_enum!`] | declare Prometheus metrics, and enums with names |
//! | [`debug_fields!`] | debug output without secrets and bulky data |
//! | [`macro@compiled_once`] | keeps the compiler from copying the body of an `async fn` |
//! | [`clock`] | times in Unix milliseconds and nanoseconds |
//! | [`error`] | [`ErrorKind`]: what the caller should do about a failure |
//! | [`refusal`] | [`Refusal`]: why a change of the namespace is refused, one errno each |

pub mod backoff;
pub mod block;
pub mod browse;
pub mod budget;
pub mod cached;
pub mod change;
pub mod checksum;
pub mod clock;
pub mod cluster;
pub mod credentials;
mod debug;
pub mod error;
pub mod health;
pub mod hedge;
pub mod history;
pub mod id;
pub mod job;
pub mod lease;
pub mod lock;
pub mod metadata;
mod metrics;
pub mod mount;
pub mod mount_report;
pub mod mountinfo;
pub mod overlap;
pub mod path;
pub mod pinned_load;
pub mod price;
pub mod process;
pub mod profile;
pub mod reachability;
pub mod refusal;
pub mod report;
pub mod ring;
pub mod schedule;
pub mod size;
pub mod sizing;
pub mod snapshot_mount;
pub mod special;
pub mod store_kind;
pub mod text;
pub mod timeouts;
pub mod trial;
pub mod usage;
pub mod version;
#[cfg(feature = "wire")]
pub mod wire;
pub mod work;

pub use block::{BlockSize, BlockSpan};
pub use change::{ChangeLog, PathChange};
pub use cluster::{ClusterView, Member, MemberState, NodeStats, Revocation};
pub use error::ErrorKind;
pub use id::{BlockId, ClusterId, Epoch, FileId, MountId, NodeId};
pub use lock::{Lock, LockAnswer, LockCall, LockFamily, LockKind, LockRange};
pub use metadata::{MetadataMode, MetadataOptions, MetadataTrust};
pub use millpond_compiled_once::compiled_once;
pub use mount::{Mount, MountPath, MountTable};
pub use profile::Profile;
pub use refusal::Refusal;
pub use ring::Ring;
pub use special::SpecialFile;
pub use store_kind::StoreKind;
pub use trial::Finding;
pub use version::FileVersion;
