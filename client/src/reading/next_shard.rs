//! Finds the next of the files among which a model or data set is divided.

/// Returns the path that follows one such as `model-00002-of-00005.safetensors`; `None` for the last
/// shard, and for other names.
pub(super) fn next_shard(path: &str) -> Option<String> {
    let (head, tail) = path
        .rsplit_once("-of-")
        .filter(|(_, tail)| !tail.contains('/'))?;
    let prefix = head.trim_end_matches(|it: char| it.is_ascii_digit());
    let width = head.len() - prefix.len();
    let number: u64 = head[prefix.len()..].parse().ok()?;
    let count: u64 = tail
        .split(|it: char| !it.is_ascii_digit())
        .next()?
        .parse()
        .ok()?;
    (number < count).then(|| format!("{prefix}{:0width$}-of-{tail}", number + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_numbered_shard_before_the_last_has_a_next_one() {
        assert_eq!(
            next_shard("/m/model-00009-of-00010.bin").unwrap(),
            "/m/model-00010-of-00010.bin"
        );
        for path in [
            "/m/model-10-of-10.bin",
            "/1-of-2/model",
            "/best-of-3",
            "/1-of-many",
            "/7",
        ] {
            assert_eq!(next_shard(path), None, "{path}");
        }
    }
}
