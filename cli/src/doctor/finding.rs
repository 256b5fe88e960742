//! The result of one check.

use std::time::Duration;

use serde::Serialize;

/// The weight of a finding.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Severity {
    Ok,
    /// The check could not be made.
    Skipped,
    /// Millpond works, but slower or not for long.
    Warning,
    /// A part of Millpond does not work.
    Failure,
}

/// A finding. All but the good ones have a remedy.
#[derive(Debug, Clone, Serialize)]
pub(super) struct DoctorFinding {
    pub(super) check: &'static str,
    pub(super) severity: Severity,
    pub(super) message: String,
    pub(super) remedy: Option<String>,
}

/// The name of a check, from which its findings are made.
#[derive(Debug, Clone, Copy)]
pub(super) struct Check(pub(super) &'static str);

impl Severity {
    /// Returns the word that begins a finding's line.
    pub(super) const fn word(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Skipped => "skipped",
            Self::Warning => "WARNING",
            Self::Failure => "FAILURE",
        }
    }
}

impl Check {
    /// Returns a good finding.
    pub(super) const fn ok(self, message: String) -> DoctorFinding {
        DoctorFinding {
            check: self.0,
            severity: Severity::Ok,
            message,
            remedy: None,
        }
    }

    /// Returns the finding of a check that could not be made.
    pub(super) fn skipped(self, message: String, remedy: &str) -> DoctorFinding {
        self.with_remedy(Severity::Skipped, message, remedy)
    }

    /// Returns a warning.
    pub(super) fn warning(self, message: String, remedy: &str) -> DoctorFinding {
        self.with_remedy(Severity::Warning, message, remedy)
    }

    /// Returns a failure.
    pub(super) fn failure(self, message: String, remedy: &str) -> DoctorFinding {
        self.with_remedy(Severity::Failure, message, remedy)
    }

    /// Returns a finding that is not good.
    pub(super) fn with_remedy(
        self,
        severity: Severity,
        message: String,
        remedy: &str,
    ) -> DoctorFinding {
        DoctorFinding {
            check: self.0,
            severity,
            message,
            remedy: Some(remedy.to_owned()),
        }
    }
}

/// Formats a duration in its largest unit.
pub(super) fn roughly(time: Duration) -> String {
    match time.as_secs() {
        seconds @ 0..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} minutes", seconds / 60),
        seconds @ 7200..172_800 => format!("{} hours", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

/// Returns the check and the severity of each finding that is not good.
#[cfg(test)]
pub(super) fn problems(findings: &[DoctorFinding]) -> Vec<(&'static str, Severity)> {
    let bad = findings.iter().filter(|f| f.severity != Severity::Ok);
    bad.map(|f| (f.check, f.severity)).collect()
}
