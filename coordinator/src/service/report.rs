//! The report of what the cache has saved, as far as its caller may see it.

use std::sync::Arc;

use millpond_proto::price::Prices;
use millpond_proto::report::{ClusterChange, Grouping, Report, ReportQuery};

use super::ControlService;
use super::rights::now_ms;
use super::teams::JobScope;
use crate::engine::tokens::is_team_id;
use crate::failure::Failure;
use crate::usage_history::{ReportMaker, ReportScope};

impl ControlService {
    /// Makes the report for a caller with the scope `caller`. This coordinator leads.
    pub(super) async fn make_report(
        &self,
        query: ReportQuery,
        caller: JobScope,
    ) -> Result<Report, Failure> {
        let now_ms = now_ms();
        if query.since_ms >= query.until_ms.unwrap_or(now_ms).min(now_ms) {
            let message = "the period of a report has to begin before its end, and before now";
            return Err(Failure::invalid(message));
        }
        let view = self.view()?;
        let tokens = Arc::clone(&self.context.consensus.state().tokens);
        let teams = tokens.iter().filter(|(id, _)| is_team_id(id));
        let mounts = view.mounts.iter().map(|it| (it.id, Prices::of(it)));
        let scope = ReportScope {
            visible: match caller {
                JobScope::All => None,
                JobScope::Team { mounts, .. } => Some(mounts),
            },
            teams: teams.flat_map(|(_, token)| token.mounts.clone()).collect(),
            mounts: mounts.collect(),
        };
        let shows_changes =
            scope.visible.is_none() && matches!(query.by, Grouping::Hour | Grouping::Day);
        let present = self.context.usage.lock().present_hour(now_ms);
        let context = Arc::clone(&self.context);
        let made = tokio::task::spawn_blocking(move || {
            ReportMaker::new(query, scope).make(&context.usage_files, &present)
        });
        let made = made.await.map_err(std::io::Error::from).flatten();
        let mut report = made.map_err(|error| {
            Failure::internal(format!("cannot read the history of usage: {error}"))
        })?;
        if shows_changes {
            let audit = Arc::clone(&self.context.consensus.state().audit);
            let changes = audit.iter().map(|entry| ClusterChange {
                at_ms: entry.origin.at_ms,
                what: entry.origin.what.clone(),
            });
            let period = report.since_ms..report.until_ms;
            report.changes = changes.filter(|it| period.contains(&it.at_ms)).collect();
        }
        Ok(report)
    }
}
