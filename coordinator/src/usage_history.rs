//! The usage of the last 90 days, by the hour, and the reports that are made of it.
//!
//! | module | holds |
//! |---|---|
//! | `hour` | the usage that one leader has counted in one hour, and the format of its file |
//! | `files` | the directory of those files |
//! | `keeper` | the tasks that write them, and copy those of the other coordinators |
//! | `report` | their sums and savings |
//!
//! A file has one writer, so a report just adds files up. They are not in the replicated state,
//! because each snapshot of that would write them again.

mod files;
mod hour;
mod keeper;
mod report;

pub(crate) use self::files::UsageFiles;
pub(crate) use self::hour::{HOUR_MS, HourlyUsage, KnownMount, Period};
pub(crate) use self::keeper::{copy_history, record_history};
pub(crate) use self::report::{ReportMaker, ReportScope};
