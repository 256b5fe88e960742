//! The log of a write-back mount: the acknowledged changes that its store may not have yet.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! The package is pure. Coordinators keep each [`WriteLog`] in their Raft state and change it with
//! [`WriteLog::apply`]; nodes and clients keep copies, which follow by [`LogDelta`]s.
//!
//! ```text
//!      released          shipped, shards kept       waiting, or shipped out of turn
//! ---------------+---------------------------+----------------------------------+
//!            low water                   high water                            head
//! ```
//!
//! Coordinators replay old operations, so a later release must not change their effect.
//!
//! | module | holds |
//! |---|---|
//! | `layout` | the option `write_back` |
//! | `record` | one change of one path |
//! | `log` | the records with their marks, and questions about them |
//! | `commit` | the rules for new records |
//! | `order` | their place in the order, and the records that they make needless |
//! | `format_5` | the same for entries of the Raft log's format 5 |
//! | `rules` | the rules for shipping, repair and release |
//! | `refusal` | the way past a file that the store refuses for good |
//! | `giving_up` | the changes that go with a file that never reaches the store |
//! | `format_7` | both for entries up to the Raft log's format 7 |
//! | `reports` | refused files and lost shards, as nodes report them |
//! | `call` | the calls to the coordinators, and the status |
//! | `validation` | the checks of an operation before it is proposed |

mod call;
mod commit;
mod format_5;
mod format_7;
mod giving_up;
mod layout;
mod log;
mod order;
mod record;
mod refusal;
mod reports;
mod rules;
#[cfg(test)]
mod tests;
mod validation;

pub use call::{BatchAnswer, LogAnswer, LogCall, LogStatus, OldestRecord};
pub use commit::{Append, Commit, MAX_BACKLOG, NewRecord};
pub use layout::{Layout, WRITE_BACK_OPTION};
pub use log::{LogDelta, LogHeader, LogPosition, WriteLog, ancestors};
pub use record::{Change, Claim, Content, Expected, Record, RecordState, Shards, Source, WriteId};
pub use reports::{REPORT_LIFETIME_MS, RefusedFile, ShipperReport, ShipperReports};
pub use rules::{LEASE_MS, LogOp, LogRefusal, TERM_MS};
