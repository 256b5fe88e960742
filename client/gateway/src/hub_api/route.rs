//! The URLs of the hub's API, and which of them a gateway answers from the cache. Pure.

use hyper::Method;
use millpond_ufs::hub::{HubRevision, is_repository_kind};
use percent_encoding::percent_decode_str;

/// The way in which a request that only reads is answered.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum HubRoute {
    /// From the cache, if the mount may read the repository.
    Cached(HubRevision, HubCall),
    /// The question whose token the caller has.
    Whoami,
    /// By the hub. It has the main branch of the repository, if the call is about one.
    Passed(Option<HubRevision>),
}

/// A request about a revision. Paths are relative to it.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum HubCall {
    Info,
    AuthCheck,
    Tree(String),
    PathsInfo,
    Download(String),
}

/// Parses the part of a URL's path after the gateway's prefix. Returns `None` for a request that
/// may change something, and for the hub's web pages.
pub(super) fn parse(method: &Method, path: &str) -> Option<HubRoute> {
    let names = path.trim_matches('/').split('/');
    let names = names.map(|name| percent_decode_str(name).decode_utf8().ok());
    let names: Vec<_> = names.collect::<Option<_>>()?;
    let names: Vec<&str> = names.iter().map(|name| &**name).collect();
    let route = match (cached_call(&names), names.as_slice()) {
        (Some((revision, call)), _) => HubRoute::Cached(revision, call),
        (None, ["api", "whoami-v2"]) => HubRoute::Whoami,
        (None, ["api", kind, owner, name, ..]) => {
            HubRoute::Passed(HubRevision::new(kind, &[owner, name], "main"))
        }
        // The manifests by which llama.cpp chooses a file.
        (None, ["v2", owner, name, "manifests", _]) => {
            HubRoute::Passed(HubRevision::new("models", &[owner, name], "main"))
        }
        (None, ["api", _, ..]) => HubRoute::Passed(None),
        _ => return None,
    };
    let only_reads = match route {
        HubRoute::Cached(_, HubCall::PathsInfo) => method == Method::POST,
        _ => matches!(*method, Method::GET | Method::HEAD),
    };
    only_reads.then_some(route)
}

/// Reports whether the hub would take `path` as it is written, and not for another one.
pub(super) fn is_literal(path: &str) -> bool {
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    let mut names = decoded.split(['/', '\\']);
    names.all(|name| !matches!(name, "." | ".."))
}

fn cached_call(names: &[&str]) -> Option<(HubRevision, HubCall)> {
    let (is_api, kind, rest) = match names {
        ["api", kind, rest @ ..] => (true, *kind, rest),
        [kind, rest @ ..] if *kind != "models" && is_repository_kind(kind) => (false, *kind, rest),
        rest => (false, "models", rest),
    };
    // Old repositories have no owner in their names.
    let lengths: &[usize] = match rest {
        [_, "auth-check" | "refs"] => &[1],
        _ => &[2, 1],
    };
    lengths.iter().find_map(|len| {
        let (repository, rest) = rest.split_at_checked(*len)?;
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
            let Some(HubRoute::Cached(revision, found)) = parse(&Method::GET, url) else {
                panic!("{url}");
            };
            assert_eq!((revision.directory().as_str(), found), (directory, call));
        }
    }

    #[test]
    fn other_calls_are_passed_on_only_if_they_read() {
        for url in [
            "/api/models",
            "/api/models/gpt2/refs",
            "/api/models/o/m/commits/main",
            "/v2/o/m/manifests/latest",
        ] {
            let route = parse(&Method::GET, url);
            assert!(matches!(route, Some(HubRoute::Passed(_))), "{url}");
            assert_eq!(parse(&Method::POST, url), None, "{url}");
        }
        assert_eq!(parse(&Method::GET, "/o/m"), None);
        assert!(!is_literal("/api/models/%2e%2e/settings"));
    }
}
