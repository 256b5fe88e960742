//! The URLs of the hub's API that a gateway answers. Pure.

use millpond_ufs::hub::HubRevision;
use percent_encoding::percent_decode_str;

/// A request about a revision. Paths are relative to it.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum HubCall {
    Info,
    AuthCheck,
    Tree(String),
    PathsInfo,
    Download(String),
}

/// Parses the part of a URL's path after the gateway's prefix.
pub(super) fn parse(path: &str) -> Option<(HubRevision, HubCall)> {
    let names = path.trim_matches('/').split('/');
    let names = names.map(|name| percent_decode_str(name).decode_utf8().ok());
    let names: Vec<_> = names.collect::<Option<_>>()?;
    let names: Vec<&str> = names.iter().map(|name| &**name).collect();
    let (is_api, kind, rest) = match names.as_slice() {
        ["api", kind, rest @ ..] => (true, *kind, rest),
        [kind @ ("datasets" | "spaces"), rest @ ..] => (false, *kind, rest),
        rest => (false, "models", rest),
    };
    // Old repositories have no owner in their names.
    let lengths = if matches!(rest, [_, "auth-check"]) {
        [1, 2]
    } else {
        [2, 1]
    };
    lengths.into_iter().find_map(|len| {
        let (repository, rest) = rest.split_at_checked(len)?;
        let (revision, call) = match (is_api, rest) {
            (true, []) => ("main", HubCall::Info),
            (true, ["revision", revision]) => (*revision, HubCall::Info),
            (true, ["auth-check"]) => ("main", HubCall::AuthCheck),
            (true, ["paths-info", revision]) => (*revision, HubCall::PathsInfo),
            (true, ["tree", revision, path @ ..]) => (*revision, HubCall::Tree(path.join("/"))),
            (false, ["resolve", revision, path @ ..]) => {
                (*revision, HubCall::Download(path.join("/")))
            }
            _ => return None,
        };
        Some((HubRevision::new(kind, repository, revision)?, call))
    })
}

#[cfg(test)]
mod tests {
    use super::HubCall::{AuthCheck, Download, Info, Tree};
    use super::*;

    #[test]
    fn repositories_are_found_with_and_without_an_owner() {
        for (url, directory, call) in [
            ("/api/models/org/m", "org/m@main", Info),
            ("/api/models/gpt2/revision/v1", "-/gpt2@v1", Info),
            ("/api/models/gpt2/auth-check", "-/gpt2@main", AuthCheck),
            (
                "/api/models/o/m/tree/a%2Fb/c%2Fd",
                "o/m@a%2Fb",
                Tree("c/d".into()),
            ),
            (
                "/gpt2/resolve/main/a%20b",
                "-/gpt2@main",
                Download("a b".into()),
            ),
            (
                "/datasets/o/d/resolve/v/a/b",
                "datasets/o/d@v",
                Download("a/b".into()),
            ),
        ] {
            let (revision, found) = parse(url).expect(url);
            assert_eq!((revision.directory().as_str(), found), (directory, call));
        }
        for url in [
            "/api/whoami-v2",
            "/api/models",
            "/api/models/o/m/commits/main",
            "/o/m",
        ] {
            assert_eq!(parse(url), None, "{url}");
        }
    }
}
