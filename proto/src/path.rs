//! Paths whose names are separated by `/`.

/// Returns the path of `names` below the directory `dir`, which is absolute or relative. Either may
/// be empty.
pub fn join(dir: &str, names: &str) -> String {
    match (dir, names) {
        ("", path) | (path, "") => path.to_owned(),
        ("/", names) => ["/", names].concat(),
        (dir, names) => [dir, "/", names].concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_slash_stands_between_two_parts() {
        for (dir, names, path) in [
            ("/", "a", "/a"),
            ("/", "", "/"),
            ("/a", "b/c", "/a/b/c"),
            ("a", "", "a"),
            ("", "a", "a"),
            ("", "", ""),
        ] {
            assert_eq!(join(dir, names), path);
        }
    }
}
