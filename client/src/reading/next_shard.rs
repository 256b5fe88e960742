//! Finds the next of the files among which a model or data set is divided.

/// The shard after the last one that was read whole, and the bytes of credit that it begins with.
#[derive(Debug, Default)]
pub(super) struct ShardCredit(Option<(String, u64)>);

impl ShardCredit {
    /// Returns the credit of the file `path`. If it was read whole, `read_size` is its size, half of
    /// which goes to the next shard.
    pub(super) fn note(&mut self, path: &str, read_size: Option<u64>) -> u64 {
        if let Some(size) = read_size
            && let Some(next) = next_shard(path)
        {
            self.0 = Some((next, size / 2));
        }
        self.0
            .as_ref()
            .filter(|(next, _)| next == path)
            .map_or(0, |(_, bytes)| *bytes)
    }
}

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
    fn a_whole_shard_gives_credit_to_the_next_and_to_no_other_file() {
        let mut credit = ShardCredit::default();
        credit.note("/m/1-of-3", Some(100));
        assert_eq!(
            ["/m/2-of-3", "/m/3-of-3", "/n/2-of-3"].map(|path| credit.note(path, None)),
            [50, 0, 0]
        );
    }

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
