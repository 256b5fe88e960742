//! `hf://` against a hub on the loopback device.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt as _;
use millpond_proto::{ErrorKind, FileId};
use millpond_s3_fixture::HubFixture;
use millpond_ufs::{Environment, Ufs, UfsContext, UfsError, open, read_to_bytes};

const WEIGHTS: &[u8] = &[7; 5000];
const FILES: [(&str, &[u8]); 3] = [
    ("a b/c#d", b"nested"),
    ("config", b"{}"),
    ("weights", WEIGHTS),
];

async fn mount(hub: &HubFixture, uri: &str, options: &[(&str, &str)]) -> Arc<dyn Ufs> {
    open(uri, &hub.options(options), UfsContext::detached())
        .await
        .unwrap()
}

async fn read(ufs: &dyn Ufs, path: &str) -> Result<Bytes, UfsError> {
    let found = ufs.stat(path).await?;
    read_to_bytes(ufs, path, &found.version.unwrap(), 0..found.size).await
}

async fn id(ufs: &dyn Ufs, path: &str) -> FileId {
    let found = ufs.stat(path).await.unwrap();
    ufs.file_id(&ufs.object_uri(path), &found.version.unwrap(), found.size)
}

#[tokio::test]
async fn a_repository_is_listed_once_and_read() {
    let hub = HubFixture::start().await;
    for repository in ["org/m", "datasets/org/d"] {
        hub.commit(repository, &FILES);
        hub.state().requests = 0;
        let ufs = mount(&hub, &format!("hf://{repository}"), &[]).await;
        let entries = ufs.list("").try_concat().await.unwrap();
        let names: Vec<_> = entries.iter().map(|entry| entry.name.as_str()).collect();
        assert_eq!(names, ["a b", "config", "weights"]);
        assert!(ufs.stat("a b").await.unwrap().is_directory());
        assert_eq!(ufs.stat("weights").await.unwrap(), entries[2].metadata);
        assert_eq!(
            ufs.stat("none").await.unwrap_err().kind(),
            ErrorKind::NotFound
        );
        assert_eq!(hub.state().requests, 3, "the revision, and two pages");
        for (path, content) in FILES {
            assert_eq!(read(&*ufs, path).await.unwrap(), content);
        }
        let version = entries[2].metadata.version.as_ref().unwrap();
        hub.state().requests = 0;
        assert_eq!(
            read_to_bytes(&*ufs, "weights", version, 10..12)
                .await
                .unwrap(),
            [7, 7][..]
        );
        assert_eq!(
            hub.state().requests,
            1,
            "only where the hub has redirected to"
        );
        let other = read_to_bytes(&*ufs, "config", version, 0..2).await;
        assert_eq!(other.unwrap_err().kind(), ErrorKind::Stale);
    }
}

#[tokio::test]
async fn revisions_share_equal_files_and_a_version_outlasts_its_branch() {
    let hub = HubFixture::start().await;
    let first = hub.commit("org/m", &FILES);
    hub.commit("org/other", &FILES);
    let ufs = mount(&hub, "hf://", &[("metadata", "strict")]).await;
    let old = ufs.stat("org/m/config").await.unwrap().version.unwrap();
    hub.commit("org/m", &[("config", b"[]"), ("weights", WEIGHTS)]);
    assert_eq!(read(&*ufs, "org/m/config").await.unwrap(), "[]");

    let branch = mount(&hub, "hf://org/m", &[]).await;
    assert_eq!(
        read_to_bytes(&*branch, "config", &old, 0..2).await.unwrap(),
        "{}"
    );
    let (weights, config) = (id(&*branch, "weights").await, id(&*branch, "config").await);
    assert_eq!(weights, id(&*ufs, &format!("org/m@{first}/weights")).await);
    assert_ne!(config, id(&*ufs, &format!("org/m@{first}/config")).await);
    assert_ne!(weights, id(&*ufs, "org/other/weights").await);
}

#[tokio::test]
async fn a_token_opens_repositories_and_follows_no_redirect() {
    let hub = HubFixture::start().await;
    let ufs = mount(&hub, "hf://org", &[("bearer_token", HubFixture::TOKEN)]).await;
    for name in ["private", "gated"] {
        hub.commit(&format!("org/{name}"), &FILES);
        assert_eq!(
            read(&*ufs, &format!("{name}/weights")).await.unwrap(),
            WEIGHTS
        );
    }
    assert!(
        hub.state()
            .tokens
            .iter()
            .all(|(_, is_elsewhere)| !is_elsewhere)
    );
    assert!(!format!("{ufs:?}").contains(HubFixture::TOKEN));

    let public = hub.options(&[
        ("bearer_token", HubFixture::TOKEN),
        ("anonymous_read", "true"),
    ]);
    let error = open("hf://", &public, UfsContext::detached())
        .await
        .unwrap_err();
    assert!(error.to_string().contains("hub_rights"), "{error}");
}

#[tokio::test]
async fn the_token_of_the_process_is_used_unless_it_is_a_key_or_the_mount_is_public() {
    let hub = HubFixture::start().await;
    hub.commit("org/m", &FILES);
    for (token, is_public, is_sent) in [
        (HubFixture::TOKEN, "false", true),
        (HubFixture::TOKEN, "true", false),
        ("KEY:secret", "false", false),
    ] {
        let variables = [("HF_TOKEN".to_owned(), token.to_owned())];
        let mut context = UfsContext::detached();
        context.environment = Arc::new(Environment::new(variables.into(), None));
        let options = hub.options(&[("credentials", "auto"), ("anonymous_read", is_public)]);
        let ufs = open("hf://", &options, context).await.unwrap();
        assert_eq!(read(&*ufs, "org/m/config").await.unwrap(), "{}");
        let sent = std::mem::take(&mut hub.state().tokens);
        assert_eq!(!sent.is_empty(), is_sent, "{token} {is_public}");
    }
}

#[tokio::test]
async fn parallel_ranges_ask_the_hub_once() {
    let hub = HubFixture::start().await;
    hub.commit("org/m", &FILES);
    let ufs = mount(&hub, "hf://org/m", &[("bearer_token", HubFixture::TOKEN)]).await;
    let version = ufs.stat("weights").await.unwrap().version.unwrap();
    hub.state().tokens.clear();
    let reads = (0..20).map(|at| read_to_bytes(&*ufs, "weights", &version, at..at + 1));
    let bytes = futures::future::try_join_all(reads).await.unwrap();
    assert_eq!(bytes.concat(), WEIGHTS[..20]);
    assert_eq!(hub.state().tokens, [(HubFixture::TOKEN.to_owned(), false)]);
}

#[tokio::test]
async fn a_redirect_that_hangs_is_renewed() {
    let hub = HubFixture::start().await;
    hub.commit("org/m", &FILES);
    let ufs = mount(&hub, "hf://org/m", &[("timeout", "10m")]).await;
    for hangs in [false, true] {
        hub.state().hangs_once = hangs;
        let read = tokio::time::timeout(Duration::from_secs(60), read(&*ufs, "weights"));
        assert_eq!(read.await.unwrap().unwrap(), WEIGHTS);
    }
}

#[tokio::test]
async fn errors_are_those_of_the_hub() {
    let hub = HubFixture::start().await;
    hub.commit("org/m", &FILES);
    hub.commit("org/gated", &FILES);
    for (path, token, kind, text) in [
        (
            "org/typo",
            HubFixture::TOKEN,
            ErrorKind::NotFound,
            "RepoNotFound",
        ),
        (
            "org/typo",
            "",
            ErrorKind::Denied,
            "Invalid username or password",
        ),
        ("org/m@typo", "", ErrorKind::NotFound, "RevisionNotFound"),
        (
            "org/m",
            "hf_wrong",
            ErrorKind::Denied,
            "Invalid credentials",
        ),
        (
            "org/gated",
            HubFixture::OTHER_TOKEN,
            ErrorKind::Denied,
            "gated",
        ),
    ] {
        let ufs = mount(&hub, "hf://", &[("bearer_token", token)]).await;
        let error = ufs.stat(path).await.unwrap_err();
        assert_eq!(error.kind(), kind, "{error}");
        assert!(error.to_string().contains(text), "{error}");
        assert!(!format!("{error:?}").contains("hf_"), "{error:?}");
    }
}

#[tokio::test]
async fn a_refusal_is_remembered_unless_the_mount_believes_nothing() {
    for (options, repetitions) in [(&[][..], 1), (&[("metadata_ttl", "0")], 3)] {
        let hub = HubFixture::start().await;
        let gated = format!("org/gated@{}", hub.commit("org/gated", &[("w", WEIGHTS)]));
        let ufs = mount(&hub, "hf://", options).await;
        for path in ["org/typo", &gated].repeat(3) {
            assert_eq!(ufs.stat(path).await.unwrap_err().kind(), ErrorKind::Denied);
        }
        assert_eq!(hub.state().requests, 2 * repetitions);
    }
}

#[tokio::test]
async fn a_file_with_a_wrong_hash_is_an_error() {
    let hub = HubFixture::start().await;
    hub.commit("org/m", &FILES);
    hub.state().damages = true;
    let ufs = mount(&hub, "hf://org/m", &[]).await;
    for (path, _) in FILES {
        assert_eq!(
            read(&*ufs, path).await.unwrap_err().kind(),
            ErrorKind::Corrupt
        );
    }
}

#[tokio::test]
async fn no_request_is_sent_during_a_pause_that_the_hub_asks_for() {
    let hub = HubFixture::start().await;
    hub.commit("org/m", &FILES);
    let ufs = mount(&hub, "hf://", &[("max_retries", "3")]).await;
    ufs.stat("org/m").await.unwrap();
    hub.state().failure = Some(429);
    hub.state().requests = 0;
    for path in ["org/a", "org/b"] {
        assert_eq!(ufs.stat(path).await.unwrap_err().kind(), ErrorKind::Busy);
    }
    assert_eq!(hub.state().requests, 1);
    // Downloads have a limit of their own.
    hub.state().failure = None;
    assert_eq!(read(&*ufs, "org/m/config").await.unwrap(), "{}");
}

#[tokio::test]
async fn a_branch_keeps_its_commit_in_an_outage_only_if_that_is_turned_on() {
    for (stale_if_error, is_known) in [(Some("1h"), true), (Some("0"), false), (None, false)] {
        let hub = HubFixture::start().await;
        hub.commit("org/m", &FILES);
        let mut options = vec![("metadata_ttl", "0")];
        options.extend(stale_if_error.map(|time| ("stale_if_error", time)));
        let ufs = mount(&hub, "hf://org/m", &options).await;
        ufs.stat("config").await.unwrap();
        hub.state().failure = Some(503);
        assert_eq!(ufs.stat("weights").await.is_ok(), is_known);
    }
}
