//! The `millpond report` command: what the cache has saved in a period.

mod csv_file;
mod text;

use std::convert::Infallible;
use std::time::SystemTime;

use millpond_process::UsageError;
use millpond_proto::clock::unix_ms;
use millpond_proto::report::{Grouping, ReportQuery};

use crate::connect::ClusterArgs;
use crate::label::parse_label;
use crate::output::{self, PrintArgs};

/// Show the bytes, requests, money and waiting that the cache has saved
///
/// The cache is compared with a reader that sends the store one GET for each block that it begins.
/// The history has whole hours in UTC, and goes back 90 days. With a team's token, the report has
/// only the cluster mounts of that team.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  millpond report --since 7d --by team
  millpond report --since 2d --by hour --label job=resnet
  millpond report --since 30d --by job --csv")]
pub(crate) struct ReportArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Beginning of the period: a time ago such as 7d, or a date such as 2027-01-31
    #[arg(long, value_name = "TIME", default_value = "7d", value_parser = parse_time)]
    since: u64,
    /// End of the period, in the same form [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<u64>,
    /// Subject of the rows: hour, day, mount, team, client, or the key of a label
    #[arg(long, value_name = "SUBJECT", default_value = "mount", value_parser = parse_grouping)]
    by: Grouping,
    /// Count only the clients with this label; may be repeated
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = parse_label)]
    labels: Vec<String>,
    /// Print the rows as CSV
    #[arg(long, conflicts_with_all = ["format", "json"])]
    csv: bool,
    #[command(flatten)]
    output: PrintArgs,
}

/// Runs `millpond report`.
pub(crate) async fn run(args: ReportArgs) -> anyhow::Result<()> {
    if args.since
        >= args
            .until
            .unwrap_or(u64::MAX)
            .min(unix_ms(SystemTime::now()))
    {
        return Err(UsageError::new("--since has to lie before --until, and before now").into());
    }
    let query = ReportQuery {
        since_ms: args.since,
        until_ms: args.until,
        by: args.by,
        labels: args.labels,
    };
    let report = args.cluster.control()?.report(&query).await?;
    if let Grouping::Label(key) = &query.by
        && report.rows.iter().all(|row| row.name.is_empty())
    {
        output::notice(format!(
            "no client has had the label {key:?}; --by also takes hour, day, mount, team and client"
        ));
    }
    if args.csv {
        output::notice(text::notes(&report));
        return Ok(output::bytes(&csv_file::encode(
            &report,
            subject(&query.by),
        )?)?);
    }
    args.output.print(&report, text::render(&report, &query.by))
}

/// Returns the heading of the first column.
fn subject(by: &Grouping) -> &str {
    match by {
        Grouping::Hour => "hour",
        Grouping::Day => "day",
        Grouping::Mount => "mount",
        Grouping::Team => "team",
        Grouping::Client => "client",
        Grouping::Label(key) => key,
    }
}

/// Parses the value of `--by`.
fn parse_grouping(text: &str) -> Result<Grouping, Infallible> {
    let known = [
        Grouping::Hour,
        Grouping::Day,
        Grouping::Mount,
        Grouping::Team,
        Grouping::Client,
    ];
    let found = known.into_iter().find(|it| subject(it) == text);
    // The form with a sign names a label whose key is one of those words.
    let key = text.strip_suffix('=').unwrap_or(text);
    Ok(found.unwrap_or_else(|| Grouping::Label(key.to_owned())))
}

/// Parses a time ago, a date, or a date with a time in UTC. Returns Unix milliseconds.
fn parse_time(text: &str) -> Result<u64, &'static str> {
    if let Ok(ago) = humantime::parse_duration(text) {
        let ago_ms = u64::try_from(ago.as_millis()).unwrap_or(u64::MAX);
        return Ok(unix_ms(SystemTime::now()).saturating_sub(ago_ms));
    }
    let forms = ["", ":00", " 00:00:00"].map(|rest| format!("{text}{rest}"));
    let time = forms
        .iter()
        .find_map(|it| humantime::parse_rfc3339_weak(it).ok());
    time.map(unix_ms).ok_or(
        "write a time ago such as 7d or 12h, or a date in UTC such as 2027-01-31 or \"2027-01-31 14:00\"",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_a_date_or_lies_some_time_ago() {
        assert_eq!(parse_time("1970-01-02"), Ok(86_400_000));
        assert_eq!(parse_time("1970-01-01 01:00"), Ok(3_600_000));
        assert_eq!(parse_time("1970-01-01T00:00:01Z"), Ok(1000));
        assert_eq!(parse_time("900years"), Ok(0));
        for wrong in ["", "7", "-1d", "yesterday", "2027-02-30"] {
            assert!(parse_time(wrong).is_err(), "{wrong}");
        }
    }
}
