//! The rows of a report as CSV, for a spreadsheet.

use millpond_proto::report::Report;

/// The columns after the first.
const COLUMNS: [&str; 13] = [
    "read_bytes",
    "missed_bytes",
    "store_requests",
    "store_read_bytes",
    "saved_bytes",
    "saved_requests",
    "saved_money",
    "spent_money",
    "saved_wait_seconds",
    "miss_wait_seconds",
    "hit_wait_seconds",
    "look_up_wait_seconds",
    "store_errors",
];

/// Returns the file, whose first column is called `subject`. A figure that is not known is empty.
pub(super) fn encode(report: &Report, subject: &str) -> anyhow::Result<Vec<u8>> {
    let mut file = csv::Writer::from_writer(Vec::new());
    file.write_field(as_text(subject))?;
    file.write_record(COLUMNS)?;
    let seconds = |us: u64| us as f64 / 1e6;
    for row in &report.rows {
        let usage = &row.usage;
        file.serialize((
            as_text(&row.name),
            usage.read_bytes,
            usage.missed_bytes,
            usage.store_requests(),
            usage.store_read_bytes,
            row.saved_bytes,
            row.saved_requests,
            row.saved_money,
            row.spent_money,
            row.saved_wait_seconds,
            seconds(usage.miss_wait_us),
            seconds(usage.wait_us.saturating_sub(usage.miss_wait_us)),
            row.look_up_wait_us.map(seconds),
            row.store_errors,
        ))?;
    }
    Ok(file.into_inner()?)
}

/// Puts an apostrophe before each part of `name` that a spreadsheet would run as a formula. Where
/// cells end at semicolons, a part begins after one.
fn as_text(name: &str) -> String {
    let name = crate::output::printable(name);
    let parts = name.split(';').map(|part| {
        match part
            .trim_start_matches([' ', '"'])
            .starts_with(['=', '+', '-', '@'])
        {
            true => format!("'{part}"),
            false => part.to_owned(),
        }
    });
    Vec::from_iter(parts).join(";")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_becomes_a_formula() {
        for (name, text) in [
            ("job=a-1", "job=a-1"),
            ("=1+1", "'=1+1"),
            (" @x", "' @x"),
            ("a;-2", "a;'-2"),
            ("\t=1", "\\t=1"),
        ] {
            assert_eq!(as_text(name), text);
        }
    }
}
