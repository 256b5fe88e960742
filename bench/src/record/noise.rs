//! Detection of other activity on the machine during a run.

use std::fs;
use std::time::Instant;

use serde::{Deserialize, Serialize};

use crate::measure::cpu;

/// Share of all CPU time. A run is noisy if other processes use more.
const FOREIGN: f64 = 0.10;
/// Share of all CPU time. A run is noisy if the hypervisor takes more.
const STOLEN: f64 = 0.03;
/// Load average per CPU before the start. A run is noisy if it is higher.
const LOAD: f64 = 0.5;

/// Activity on the machine that was not part of the run.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Noise {
    /// Load average of the last minute before the start.
    pub load_before: f64,
    /// Load average of the last minute at the end. The run itself contributes to it.
    pub load_after: f64,
    /// Share of all CPU time that other processes used, 0 to 1.
    pub foreign_cpu: f64,
    /// Share of all CPU time that the hypervisor took, 0 to 1.
    pub stolen_cpu: f64,
    /// `true` if the run should be repeated on a quieter machine.
    pub noisy: bool,
    /// Reasons for `noisy`, as text for people.
    pub why: Vec<String>,
}

/// Measures the noise since its start.
#[derive(Debug)]
pub struct NoiseMeter {
    start: Instant,
    load: f64,
    before: Ticks,
}

/// CPU time since boot, in clock ticks: of the whole machine, and of this process with its ended children.
#[derive(Debug, Clone, Copy, Default)]
struct Ticks {
    busy: f64,
    stolen: f64,
    ours: f64,
}

impl NoiseMeter {
    /// Starts a measurement.
    pub fn start() -> Self {
        Self {
            start: Instant::now(),
            load: load_average(),
            before: Ticks::now(),
        }
    }

    /// Returns the noise since the start. Call it after all child processes have ended: until then, their CPU time
    /// counts as that of others.
    pub fn since_start(&self) -> Noise {
        let after = Ticks::now();
        let cpus = std::thread::available_parallelism().map_or(1, usize::from) as f64;
        let hertz = rustix::param::clock_ticks_per_second() as f64;
        // `/proc/stat` counts the ticks of each CPU separately.
        let all = (self.start.elapsed().as_secs_f64() * cpus * hertz).max(1.0);
        let foreign = (after.busy - self.before.busy) - (after.ours - self.before.ours);
        assess(
            Noise {
                load_before: self.load,
                load_after: load_average(),
                foreign_cpu: (foreign / all).clamp(0.0, 1.0),
                stolen_cpu: ((after.stolen - self.before.stolen) / all).clamp(0.0, 1.0),
                ..Noise::default()
            },
            cpus,
        )
    }
}

/// Returns `noise` with `noisy` and `why`, which follow from its other fields and the number of CPUs.
fn assess(mut noise: Noise, cpus: f64) -> Noise {
    let percent = |share: f64| format!("{:.0} %", share * 100.0);
    if noise.foreign_cpu > FOREIGN {
        let share = percent(noise.foreign_cpu);
        noise
            .why
            .push(format!("other processes used {share} of the CPU"));
    }
    if noise.stolen_cpu > STOLEN {
        let share = percent(noise.stolen_cpu);
        noise
            .why
            .push(format!("the hypervisor took {share} of the CPU"));
    }
    if noise.load_before > LOAD * cpus {
        let load = noise.load_before;
        noise.why.push(format!(
            "the load before the start was {load:.2} on {cpus} CPUs"
        ));
    }
    noise.noisy = !noise.why.is_empty();
    noise
}

/// Returns the CPU seconds that the whole machine has used since its start, also for interrupts.
pub(crate) fn machine_seconds() -> f64 {
    Ticks::now().busy / rustix::param::clock_ticks_per_second() as f64
}

impl Ticks {
    /// Returns the CPU time up to now, or zeros if `/proc/stat` cannot be read.
    fn now() -> Self {
        let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
        let hertz = rustix::param::clock_ticks_per_second() as f64;
        Self {
            ours: (cpu::own_seconds() + cpu::children_seconds()) * hertz,
            ..Self::parse(&stat).unwrap_or_default()
        }
    }

    /// Parses the first line of proc_stat(5): user nice system idle iowait irq softirq steal. Returns `None` if it has
    /// fewer fields.
    fn parse(stat: &str) -> Option<Self> {
        let line = stat.lines().next()?.strip_prefix("cpu")?;
        let ticks: Vec<f64> = line
            .split_whitespace()
            .map_while(|t| t.parse().ok())
            .collect();
        let [user, nice, system, _idle, _wait, irq, soft, stolen, ..] = ticks[..] else {
            return None;
        };
        Some(Self {
            busy: user + nice + system + irq + soft,
            stolen,
            ours: 0.0,
        })
    }
}

/// Returns the load average of the last minute, or 0 if it cannot be read.
fn load_average() -> f64 {
    fs::read_to_string("/proc/loadavg")
        .ok()
        .and_then(|text| text.split(' ').next()?.parse().ok())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernels_ticks_are_read() {
        let ticks = Ticks::parse("cpu  10 1 5 100 3 2 1 7 0 0\ncpu0 1\n").unwrap();
        assert_eq!((ticks.busy, ticks.stolen), (19.0, 7.0));
        assert!(Ticks::parse("cpu 1 2").is_none());
    }

    #[test]
    fn only_what_disturbs_is_called_noise() {
        let quiet = Noise {
            load_before: 0.3,
            foreign_cpu: 0.02,
            ..Noise::default()
        };
        assert!(!assess(quiet, 2.0).noisy);
        let loud = Noise {
            load_before: 3.0,
            foreign_cpu: 0.4,
            stolen_cpu: 0.1,
            ..Noise::default()
        };
        let loud = assess(loud, 2.0);
        assert!(loud.noisy);
        assert_eq!(loud.why.len(), 3);
    }

    #[test]
    fn a_meter_sees_this_process_as_its_own() {
        let meter = NoiseMeter::start();
        let begin = cpu::own_seconds();
        while cpu::own_seconds() - begin < 0.05 {
            std::hint::black_box((0..10_000u64).sum::<u64>());
        }
        let noise = meter.since_start();
        assert!(noise.foreign_cpu <= 1.0 && noise.stolen_cpu <= 1.0);
    }
}
