//! The goals file.

use std::collections::HashSet;
use std::sync::LazyLock;

use anyhow::{Context, Result, ensure};
use millpond_process::UsageError;
use serde::Deserialize;

use crate::record::Row;

/// The goals file of the source tree, compiled in.
const BUILT_IN: &str = include_str!("../../goals.toml");

/// A demand on one figure.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Goal {
    /// Name of the goal: `hosts.far.cold_model`.
    pub id: String,
    /// Subcommand that measures the figure.
    pub scenario: String,
    /// Case of the scenario.
    pub case: String,
    /// Name of the figure within the case.
    pub figure: String,
    /// Name of the limit that the figure is divided by, or `None` if the demand is on the figure itself.
    #[serde(default)]
    pub divided_by: Option<String>,
    /// The direction of the goal: at least or at most its value.
    pub comparison: GoalComparison,
    /// The demanded value.
    pub value: f64,
}

/// The direction of a goal: at least or at most its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub enum GoalComparison {
    /// The figure must reach the value.
    #[serde(rename = ">=")]
    AtLeast,
    /// The figure must not exceed the value.
    #[serde(rename = "<=")]
    AtMost,
}

/// All goals, in the order of the file.
#[derive(Debug, Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Goals {
    #[serde(rename = "goal")]
    goals: Vec<Goal>,
    /// The ids of the goals that users feel.
    #[serde(default)]
    main: Vec<String>,
}

impl Goal {
    /// Reports whether `row` contains the figure that the goal is about.
    pub fn is_about(&self, row: &Row) -> bool {
        (&self.scenario, &self.case, &self.figure) == (&row.scenario, &row.case, &row.figure)
    }
}

impl GoalComparison {
    /// Returns the sign that the goals file uses: `>=` or `<=`.
    pub const fn sign(self) -> &'static str {
        match self {
            Self::AtLeast => ">=",
            Self::AtMost => "<=",
        }
    }

    /// Reports whether `figure` meets the demand: whether it is at least, or at most, `value`.
    pub fn holds(self, figure: f64, value: f64) -> bool {
        match self {
            Self::AtLeast => figure >= value,
            Self::AtMost => figure <= value,
        }
    }

    /// Compares `figure` with the demanded `value`: 1 just meets the demand, 0.5 is half as good, 2 twice as good. If at
    /// most 0 is demanded, 0 has the score 1 and any other figure 0.
    pub fn score(self, figure: f64, value: f64) -> f64 {
        let (good, bad) = match self {
            Self::AtLeast => (figure, value),
            Self::AtMost => (value, figure),
        };
        if good == bad {
            1.0
        } else if bad == 0.0 {
            f64::INFINITY
        } else {
            good / bad
        }
    }
}

/// Reports whether users feel the built-in goal `id`.
pub(super) fn is_main(id: &str) -> bool {
    static GOALS: LazyLock<Result<Goals>> = LazyLock::new(Goals::built_in);
    GOALS
        .as_ref()
        .is_ok_and(|goals| goals.main.iter().any(|main| main == id))
}

/// Returns the text that follows the goal `id` in reports: a star if users feel it.
pub(crate) fn mark(id: &str) -> &'static str {
    if is_main(id) { " ★" } else { "" }
}

impl Goals {
    /// Returns the goals that were compiled in.
    ///
    /// # Errors
    /// If the file is malformed. A test prevents that.
    pub fn built_in() -> Result<Self> {
        Self::parse(BUILT_IN).context("bench/goals.toml")
    }

    /// Parses a goals file.
    ///
    /// # Errors
    /// If `text` is no TOML of this format, or a name occurs twice.
    pub fn parse(text: &str) -> Result<Self> {
        let goals: Self = toml::from_str(text)?;
        let mut ids = HashSet::new();
        for goal in &goals.goals {
            ensure!(
                ids.insert(&goal.id),
                "the goal {} is defined twice",
                goal.id
            );
        }
        for id in &goals.main {
            ensure!(ids.contains(id), "main names {id}, which is no goal");
        }
        Ok(goals)
    }

    /// Returns all goals.
    pub fn all(&self) -> &[Goal] {
        &self.goals
    }

    /// Returns the goals that `ids` name, each a whole name or a family like `hosts.far`. Without `ids`, returns all
    /// goals.
    ///
    /// # Errors
    /// [`UsageError`] for a name that matches no goal. The message suggests the most similar name.
    pub fn select(&self, ids: &[String]) -> Result<Vec<Goal>, UsageError> {
        let chosen = |goal: &Goal, id: &str| {
            let rest = goal.id.strip_prefix(id);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
        };
        for id in ids {
            if !self.goals.iter().any(|goal| chosen(goal, id)) {
                let near = self.nearest(id);
                return Err(UsageError::new(format!(
                    "there is no goal {id:?}; did you mean {near}? `millpond-bench check --list` \
                     shows all"
                )));
            }
        }
        let wanted = |goal: &&Goal| ids.is_empty() || ids.iter().any(|id| chosen(goal, id));
        Ok(self.goals.iter().filter(wanted).cloned().collect())
    }

    /// Returns the name of the goal whose name is most similar to `id`, for a suggestion.
    fn nearest(&self, id: &str) -> &str {
        let by_likeness = |a: &&Goal, b: &&Goal| {
            strsim::jaro_winkler(&a.id, id).total_cmp(&strsim::jaro_winkler(&b.id, id))
        };
        self.goals
            .iter()
            .max_by(by_likeness)
            .map_or("", |goal| &goal.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_goals_of_the_sources_are_well_formed() {
        let goals = Goals::built_in().unwrap();
        assert!(!goals.all().is_empty());
        for goal in goals.all() {
            assert!(goal.value.is_finite() && goal.value >= 0.0, "{goal:?}");
            assert!(!goal.case.starts_with('/'), "{goal:?}");
        }
    }

    #[test]
    fn names_choose_one_goal_or_a_family() {
        let goals = Goals::built_in().unwrap();
        let ids = |names: &[&str]| -> Vec<String> {
            let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
            goals
                .select(&names)
                .unwrap()
                .into_iter()
                .map(|goal| goal.id)
                .collect()
        };
        assert_eq!(ids(&["herd.bytes"]), ["herd.bytes"]);
        assert_eq!(ids(&["herd"]), ["herd.bytes", "herd.gets", "herd.time"]);
        assert_eq!(ids(&[]).len(), goals.all().len());
        let error = goals
            .select(&["herd.byte".to_owned()])
            .unwrap_err()
            .to_string();
        assert!(error.contains("herd.bytes"), "{error}");
    }

    #[test]
    fn a_name_that_comes_twice_or_an_unknown_key_is_refused() {
        let goal = "[[goal]]\nid = \"a\"\nscenario = \"s\"\ncase = \"c\"\nfigure = \"f\"\n\
                    comparison = \"<=\"\nvalue = 1\n";
        assert!(Goals::parse(goal).is_ok());
        assert!(Goals::parse(&format!("{goal}{goal}")).is_err());
        assert!(Goals::parse(&format!("{goal}colour = 1\n")).is_err());
    }

    #[test]
    fn a_score_is_one_at_the_goal_and_less_below() {
        use GoalComparison::{AtLeast, AtMost};
        assert_eq!(AtLeast.score(0.9, 0.9), 1.0);
        assert_eq!(AtLeast.score(0.45, 0.9), 0.5);
        assert_eq!(AtMost.score(2.0, 1.0), 0.5);
        assert_eq!(AtMost.score(0.0, 0.0), 1.0);
        assert_eq!(AtMost.score(3.0, 0.0), 0.0);
        assert!(AtMost.holds(1.0, 1.0) && !AtLeast.holds(0.8, 0.9));
    }
}
