//! Compares the keys of a configuration file with the known ones.

use figment::value::{Dict, Value};

/// Least similarity (Jaro-Winkler, 0 to 1) at which a known key is suggested for an unknown one.
const MIN_SIMILARITY: f64 = 0.7;

/// Corrects the case of the keys in `given` to that of `known`. Keys of free maps stay as they are. If a key occurs in
/// several spellings, the right one wins.
pub(super) fn with_known_case(given: Dict, known: &Dict) -> Dict {
    let mut spelled = Dict::new();
    for (name, value) in given {
        let right = known.keys().find(|key| key.eq_ignore_ascii_case(&name));
        let is_right = right.is_none_or(|right| *right == name);
        let name = right.cloned().unwrap_or(name);
        let value = match (value, known.get(&name)) {
            (Value::Dict(tag, below), Some(Value::Dict(_, known))) if !known.is_empty() => {
                Value::Dict(tag, with_known_case(below, known))
            }
            (value, _) => value,
        };
        if is_right || !spelled.contains_key(&name) {
            spelled.insert(name, value);
        }
    }
    spelled
}

/// Returns the member of `known` that is most similar to `name`; `None` if none is similar.
pub(super) fn nearest<'k>(name: &str, known: impl Iterator<Item = &'k str>) -> Option<String> {
    known
        .map(|candidate| (strsim::jaro_winkler(name, candidate), candidate))
        .filter(|(alike, _)| *alike >= MIN_SIMILARITY)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, candidate)| candidate.to_owned())
}

/// Returns `dict` without the values that are `None`, at any depth.
pub(super) fn without_empty(dict: Dict) -> Dict {
    dict.into_iter()
        .filter_map(|(key, value)| match value {
            Value::Empty(..) => None,
            Value::Dict(tag, below) => Some((key, Value::Dict(tag, without_empty(below)))),
            other => Some((key, other)),
        })
        .collect()
}
