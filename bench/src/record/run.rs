//! The document that a run writes with `--json` and `--out`.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::time::{Instant, SystemTime};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use super::machine::MachineInfo;
use super::noise::{Noise, NoiseMeter};
use super::row::Row;
use super::tool::Tool;

/// Version of the document's format. Documents of other versions are refused.
pub const SCHEMA: u32 = 1;

/// Everything that one run of `millpond-bench` has to say.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RunRecord {
    /// Format version: [`SCHEMA`].
    pub schema: u32,
    /// Name of the run in comparisons: a product, or `before`.
    pub label: String,
    /// Command line with its arguments.
    pub command: Vec<String>,
    /// Start of the run, in RFC 3339 format.
    pub started: String,
    /// Duration of the run in seconds.
    pub seconds: f64,
    /// The build of `millpond-bench`.
    pub tool: Tool,
    /// The machine.
    pub machine: MachineInfo,
    /// Activity of other processes during the run.
    pub noise: Noise,
    /// Settings in force, by name.
    pub settings: BTreeMap<String, String>,
    /// Goals that the figures decide. The document calls them `rows`.
    #[serde(default, rename = "rows")]
    pub goals: Vec<GoalRow>,
    /// Figures, each with its limit.
    pub figures: Vec<Row>,
}

/// A goal with the verdict on it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct GoalRow {
    /// Name of the goal: `hosts.far.cold_model`.
    pub id: String,
    /// The measured value in `unit`, or `None` if there is none.
    pub value: Option<f64>,
    /// Unit of `value` and `limit`.
    pub unit: String,
    /// The limit that the value is divided by: the best that this machine can do, or another reference.
    pub limit: Option<f64>,
    /// The quantity that the goal demands: value over limit, or the value itself for goals without a limit.
    pub ratio: Option<f64>,
    /// The demand: `>= 0.90`.
    pub goal: String,
    /// `true` if the goal is met.
    pub met: bool,
    /// Spread of the runs, or the reason for a missing figure.
    pub note: String,
}

/// Collects the circumstances of a run while it is in progress.
#[derive(Debug)]
pub struct RunRecorder {
    start: Instant,
    started: SystemTime,
    noise: NoiseMeter,
}

impl RunRecorder {
    /// Starts the clock and the noise measurement.
    pub fn start() -> Self {
        Self {
            start: Instant::now(),
            started: SystemTime::now(),
            noise: NoiseMeter::start(),
        }
    }

    /// Returns the document for the figures so far, with the noise up to now and without goals.
    pub fn record(
        &self,
        label: &str,
        settings: BTreeMap<String, String>,
        figures: Vec<Row>,
    ) -> RunRecord {
        RunRecord {
            schema: SCHEMA,
            label: label.to_owned(),
            command: std::env::args().collect(),
            started: humantime::format_rfc3339_seconds(self.started).to_string(),
            seconds: self.start.elapsed().as_secs_f64(),
            tool: Tool::this(),
            machine: MachineInfo::this(),
            noise: self.noise.since_start(),
            settings,
            goals: Vec::new(),
            figures,
        }
    }
}

impl RunRecord {
    /// Writes the document to `path`. An existing file is replaced.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save(&self, path: &Path) -> Result<()> {
        let json = serde_json::to_string(self)?;
        fs::write(path, json).with_context(|| format!("cannot write {}", path.display()))
    }

    /// Reads a document from `path`.
    ///
    /// # Errors
    /// If the file cannot be read or is no run record of this format version.
    pub fn load(path: &Path) -> Result<Self> {
        let cannot = || format!("cannot read the run {}", path.display());
        let text = fs::read_to_string(path).with_context(cannot)?;
        let value: serde_json::Value = serde_json::from_str(&text).with_context(cannot)?;
        // The version comes first: in another version, the other fields may differ as well.
        let schema = value.get("schema").and_then(serde_json::Value::as_u64);
        ensure!(
            schema == Some(u64::from(SCHEMA)),
            "{}: it is not a run of this millpond-bench (schema {}, not {SCHEMA}); make it with --json",
            path.display(),
            schema.map_or_else(|| "missing".to_owned(), |schema| schema.to_string()),
        );
        serde_json::from_value(value).with_context(cannot)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_document_survives_the_way_to_disk() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run.json");
        let record = RunRecorder::start().record("x", BTreeMap::new(), Vec::new());
        record.save(&path).unwrap();
        assert_eq!(RunRecord::load(&path).unwrap().label, "x");
    }

    #[test]
    fn another_form_is_refused_with_what_to_do() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("run.json");
        for text in ["{\"schema\": 99}", "{}", "[]"] {
            fs::write(&path, text).unwrap();
            let error = format!("{:#}", RunRecord::load(&path).unwrap_err());
            assert!(error.contains("--json"), "{error}");
        }
        fs::write(&path, "no").unwrap();
        assert!(RunRecord::load(&path).is_err());
    }
}
