//! Flags, case selection and working context, which all scenarios share.

mod case_filter;
mod cases;
mod context;
mod flags;

pub use case_filter::CaseFilter;
pub(crate) use cases::{Comparison, Impossible, need_fuse};
pub use context::Context;
pub(crate) use flags::key_value;
pub use flags::{CommonArgs, OutputArgs};
