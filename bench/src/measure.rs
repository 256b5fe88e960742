//! Measurement tools that all scenarios use: samples, interleaved runs, medians with their spread.
//!
//! | module | contains |
//! |---|---|
//! | [`sample`] | [`Sample`]: the measurements of one run |
//! | [`interleave`](mod@interleave) | [`Arm`]s that run in turn, so that drift of the machine affects all alike |
//! | [`spread`] | [`Spread`]: median and range of several runs |
//! | [`histogram`] | latency histogram |
//! | [`series`] | throughput over time |
//! | [`interrupt`] | orderly end after Ctrl-C |
//! | [`cpu`] | CPU time of this and other processes |

pub mod cpu;
pub mod histogram;
pub mod interleave;
pub mod interrupt;
pub mod sample;
pub mod series;
pub mod spread;

pub use cpu::CpuMeter;
pub use histogram::Histogram;
pub use interleave::{Arm, interleave};
pub use sample::Sample;
pub use series::Series;
pub use spread::Spread;
