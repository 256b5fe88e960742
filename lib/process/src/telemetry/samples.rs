//! Reads the values of a Prometheus registry from its text, which is the only form in which it hands them out.

use std::collections::BTreeMap;

use opentelemetry::KeyValue;

/// All samples of one name. A histogram has three names: `_bucket`, `_sum` and `_count`.
#[derive(Debug, Default, PartialEq)]
pub(super) struct SampleSet {
    pub(super) help: String,
    /// True if the values only grow.
    pub(super) is_counter: bool,
    pub(super) values: Vec<(Vec<KeyValue>, f64)>,
}

/// Adds the samples in the OpenMetrics `text` to `sets`, by name.
pub(super) fn parse(text: &str, sets: &mut BTreeMap<String, SampleSet>) {
    let (mut help, mut is_counter) = ("", false);
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# HELP ") {
            help = rest.split_once(' ').map_or("", |(_, help)| help);
        } else if line.starts_with("# TYPE ") {
            is_counter = line.ends_with(" counter") || line.ends_with(" histogram");
        } else if let Some((name, labels, value)) = parse_sample(line) {
            let set = sets.entry(name.to_owned()).or_insert_with(|| SampleSet {
                help: help.to_owned(),
                is_counter,
                values: Vec::new(),
            });
            set.values.push((labels, value));
        }
    }
}

/// Parses `name{key="value",…} 1.5`; `None` for any other line.
fn parse_sample(line: &str) -> Option<(&str, Vec<KeyValue>, f64)> {
    if line.starts_with('#') {
        return None;
    }
    let (name, mut rest) = line.split_at(line.find(['{', ' '])?);
    let mut labels = Vec::new();
    while let Some(label) = rest.strip_prefix(['{', ',']) {
        rest = label;
        if label.starts_with('}') {
            break;
        }
        let (key, quoted) = label.split_once("=\"")?;
        let (value, after) = unquote(quoted)?;
        labels.push(KeyValue::new(key.to_owned(), value));
        rest = after;
    }
    let value = rest.trim_start_matches('}').split_whitespace().next()?;
    Some((name, labels, value.parse().ok()?))
}

/// Returns a label's value without its escapes, and the text after its closing quote.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut chars = text.chars();
    loop {
        match chars.next()? {
            '"' => return Some((value, chars.as_str())),
            '\\' => value.push(match chars.next()? {
                'n' => '\n',
                other => other,
            }),
            other => value.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counters_gauges_and_histograms_are_read_with_their_labels() {
        let text = "# HELP reads Reads.\n# TYPE reads counter\nreads_total{a=\"x\\\"},\\n\",b=\"\"} 7\n\
                    # HELP open Open.\n# TYPE open gauge\nopen{} -2\nopen{broken=\"1 3\n\
                    # HELP wait Wait.\n# TYPE wait histogram\nwait_sum 0.5\nwait_bucket{le=\"+Inf\"} 3\n# EOF\n";
        let mut sets = BTreeMap::new();
        parse(text, &mut sets);
        assert!(
            sets.keys()
                .eq(["open", "reads_total", "wait_bucket", "wait_sum"])
        );
        let labels = vec![KeyValue::new("a", "x\"},\n"), KeyValue::new("b", "")];
        assert_eq!(sets["reads_total"].values, [(labels, 7.0)]);
        assert_eq!(sets["open"].values, [(Vec::new(), -2.0)]);
        assert!(!sets["open"].is_counter && sets["wait_bucket"].is_counter);
        assert_eq!(sets["wait_sum"].help, "Wait.");
    }
}
