//! Measures Millpond, and runs clusters of real processes for tests.
//! This package is a part of Millpond's own programs, and is not meant for others.
//!
//! A *figure* is a measured value. Its *limit* is the best that this machine can do, or another reference, and is
//! measured in turn with it. Scenarios return one [`Row`](record::Row) for each figure, with its limit and their ratio.
//!
//! | module | contains |
//! |---|---|
//! | [`measure`] | samples, interleaved runs, medians with their spread |
//! | [`record`] | the JSON document that a run writes |
//! | [`scenario`] | flags and context that all scenarios share |
//! | [`hosts`], [`mounts`], [`read`], [`gateway`], [`python`], [`small_files`], [`herd`], [`epochs`], [`accelerators`], [`checkpoint`], [`faults`], [`control`], [`scale`], [`soak`] | the scenarios, one subcommand each |
//! | [`cluster`] | coordinator, nodes and mounts as processes that always end with their owner |
//! | [`goals`] | `bench/goals.toml`, and the judgement of figures by it |
//! | [`plan`] | the run of all scenarios, one after the other |
//! | [`report`] | runs as an HTML page or as Markdown tables |
//! | [`compare`] | the comparison of a run with an earlier one |
//! | [`summary`] | a record as tables for the terminal |
//! | [`verdict`] | exit code 3, for missed goals and regressions |
//! | [`workload`] | one workload for each kind of read, and the workers that run them |
//! | `writing` | writes to a store, directly and through a mount |

pub mod accelerators;
pub mod checkpoint;
pub mod cluster;
pub mod compare;
pub mod control;
pub mod epochs;
pub mod faults;
pub mod gateway;
pub mod goals;
pub mod herd;
pub mod hosts;
pub mod measure;
pub mod mounts;
pub mod plan;
pub mod python;
pub mod read;
pub mod record;
pub mod report;
pub mod scale;
pub mod scenario;
pub mod small_files;
pub mod soak;
pub mod summary;
pub mod verdict;
pub mod workload;
mod writing;
