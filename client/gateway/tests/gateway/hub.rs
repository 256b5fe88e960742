//! `/v1/hub` of a cluster, in front of a hub on the loopback device.

mod users;

use futures::future::join_all;
use millpond_gateway::GatewayServer;
use millpond_proto::MountPath;
use millpond_s3_fixture::{HttpReply, HubFixture};
use serde_json::Value;

use super::cluster::{Cluster, options_of_gateway};

const KEY: &str = "READER:secret";

struct Tier {
    hub: HubFixture,
    cluster: Cluster,
    /// Several blocks long.
    weights: Vec<u8>,
}

impl Tier {
    /// Starts a cluster with the hub at `/hub`, which has the model `org/m` as commit 0.
    async fn start(options: &[(&str, &str)]) -> Self {
        let hub = HubFixture::start().await;
        let weights: Vec<u8> = (0..5_000_000_u32).map(|at| (at % 251) as u8).collect();
        for name in ["org/m", "org/gated", "org/private"] {
            hub.commit(
                name,
                &[
                    ("a/b c", b"nested"),
                    ("config", b"{}"),
                    ("weights", &weights),
                ],
            );
        }
        let path = MountPath::parse("/hub").unwrap();
        let cluster = Cluster::start_with(Some((path, "hf://", hub.options(options)))).await;
        Self {
            hub,
            cluster,
            weights,
        }
    }

    async fn send(
        &self,
        method: &str,
        url: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> HttpReply {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let (client, path) = (self.cluster.client(), format!("/v1/hub/{path}"));
        let body = body.as_bytes();
        let reply = client.send(method, &path, query, headers, body).await;
        match reply.header("location") {
            Some(next) => client.send(method, next, "", headers, body).await,
            None => reply,
        }
    }

    async fn get(&self, url: &str, token: &str) -> HttpReply {
        let value = format!("Bearer {token}");
        let headers = [("authorization", value.as_str())];
        self.send("GET", url, &headers[..usize::from(!token.is_empty())], "")
            .await
    }

    async fn refusal(&self, url: &str, token: &str) -> (u16, String) {
        let reply = self.get(url, token).await;
        (
            reply.status,
            reply.header("x-error-code").unwrap_or_default().to_owned(),
        )
    }
}

fn json(reply: &HttpReply) -> Value {
    assert_eq!(reply.status, 200, "{}", reply.text());
    serde_json::from_slice(&reply.body).unwrap()
}

fn paths(reply: &HttpReply) -> Vec<String> {
    let entries = json(reply);
    let entries = entries.as_array().unwrap().iter();
    entries
        .map(|entry| entry["path"].as_str().unwrap().to_owned())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn many_downloads_of_two_revisions_cost_the_hub_one() {
    let tier = Tier::start(&[("anonymous_read", "true")]).await;
    let newer = tier.hub.commit("org/m", &[("weights", &tier.weights)]);
    let downloads = (0..8).map(|_| tier.get("org/m/resolve/main/weights", ""));
    for reply in join_all(downloads).await {
        assert!(reply.body == tier.weights, "{}", reply.status);
        assert_eq!(reply.header("x-repo-commit"), Some(newer.as_str()));
    }
    let older = tier
        .get(&format!("org/m/resolve/{:040x}/weights", 0), "")
        .await;
    assert!(older.body == tier.weights);
    let resumed = [("range", "bytes=4000000-")];
    let rest = tier
        .send("GET", "org/m/resolve/main/weights", &resumed, "")
        .await;
    assert!(rest.status == 206 && rest.body == tier.weights[4_000_000..]);
    assert_eq!(tier.hub.state().sent, tier.weights.len());
    tier.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_download_stays_with_its_commit_and_a_moved_branch_shows_after_its_time() {
    let tier = Tier::start(&[("anonymous_read", "true"), ("metadata_ttl", "1ms")]).await;
    let (client, url) = (tier.cluster.client(), "/v1/hub/org/m/resolve/main/config");
    let head = client.send("HEAD", url, "", &[], b"").await;
    tier.hub.commit("org/m", &[("config", b"[]")]);
    let moved = async { while tier.get("org/m/resolve/main/config", "").await.text() != "[]" {} };
    let limit = std::time::Duration::from_secs(30);
    tokio::time::timeout(limit, moved).await.unwrap();
    let location = head.header("location").unwrap();
    assert_eq!(
        client.send("GET", location, "", &[], b"").await.text(),
        "{}"
    );
    tier.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_is_not_lent_to_everybody() {
    let options = [
        ("anonymous_read", "true"),
        ("bearer_token", HubFixture::TOKEN),
    ];
    let tier = Tier::start(&options).await;
    let reply = tier.get("org/private/resolve/main/config", "").await;
    assert!(reply.status >= 400, "{}", reply.text());
    tier.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_public_files_and_absent_directories_are_known_during_a_rate_limit() {
    let tier = Tier::start(&[
        ("stale_if_error", "1h"),
        ("hub_rights", "true"),
        ("metadata_ttl", "1ms"),
    ])
    .await;
    for (failure, token) in [
        (None, HubFixture::OTHER_TOKEN),
        (Some(429), ""),
        (Some(429), "hf_new"),
    ] {
        tier.hub.state().failure = failure;
        assert_eq!(
            tier.get("org/m/resolve/main/config", token).await.text(),
            "{}"
        );
        let absent = format!(
            "api/models/org/m/tree/main/absent{}{token}",
            failure.is_some()
        );
        assert_eq!(
            tier.refusal(&absent, token).await,
            (404, "EntryNotFound".to_owned())
        );
    }
    tier.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_calls_of_the_hubs_library_are_answered() {
    let tier = Tier::start(&[("anonymous_read", "true")]).await;
    assert_eq!(
        json(&tier.get("api/models/org/m", "").await)["sha"],
        "0".repeat(40)
    );
    let all = tier
        .get("api/models/org/m/tree/main?recursive=True", "")
        .await;
    assert_eq!(paths(&all), ["a", "config", "weights", "a/b c"]);
    assert_eq!(
        paths(&tier.get("api/models/org/m/tree/main/a", "").await),
        ["a/b c"]
    );
    let form = "paths=a%2Fb+c&paths=none&paths=..&expand=False";
    let some = tier
        .send("POST", "api/models/org/m/paths-info/main", &[], form)
        .await;
    assert_eq!(paths(&some), ["a/b c"]);

    let head = tier
        .send("HEAD", "org/m/resolve/main/weights", &[], "")
        .await;
    assert_eq!(head.header("content-length"), Some("5000000"));
    assert_eq!(
        head.header("etag").unwrap(),
        json(&all)[2]["lfs"]["oid"].to_string()
    );
    let part = tier
        .send(
            "GET",
            "org/m/resolve/main/a/b%20c",
            &[("range", "bytes=2-")],
            "",
        )
        .await;
    assert_eq!((part.status, part.text()), (206, "sted"));

    for (url, status, code) in [
        ("org/m/resolve/main/none", 404, "EntryNotFound"),
        ("org/m/resolve/main/a", 404, "EntryNotFound"),
        (
            "org/m/resolve/main/..%2Fgated%2Fconfig",
            404,
            "EntryNotFound",
        ),
        ("api/models/org/m/tree/main/none", 404, "EntryNotFound"),
        ("org/m/resolve/typo/config", 404, "RevisionNotFound"),
        ("org/typo/resolve/main/config", 401, "RepoNotFound"),
        ("org/gated/resolve/main/config", 401, "GatedRepo"),
        ("org/m", 501, ""),
    ] {
        assert_eq!(
            tier.refusal(url, "").await,
            (status, code.to_owned()),
            "{url}"
        );
    }
    tier.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_hub_rights_only_an_access_key_is_served() {
    let tier = Tier::start(&[("bearer_token", HubFixture::TOKEN)]).await;
    let url = "org/private/resolve/main/config";
    assert_eq!(tier.get(url, KEY).await.text(), "{}");
    for (token, status) in [("", 403), (HubFixture::TOKEN, 403), ("READER:wrong", 401)] {
        assert_eq!(tier.get(url, token).await.status, status, "{token}");
    }
    assert!(
        tier.hub
            .state()
            .tokens
            .iter()
            .all(|(token, _)| token == HubFixture::TOKEN)
    );
    tier.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn cached_files_go_only_to_those_whom_the_hub_allows_also_while_it_is_down() {
    let token = ("bearer_token", HubFixture::TOKEN);
    let (expiring, stale) = (("metadata_ttl", "1ms"), ("stale_if_error", "1h"));
    let tier = Tier::start(&[token, ("hub_rights", "true"), expiring, stale]).await;
    for failure in [None, Some(503)] {
        tier.hub.state().failure = failure;
        for (name, token, status, code) in [
            ("m", "", 200, ""),
            ("gated", HubFixture::TOKEN, 200, ""),
            ("private", HubFixture::TOKEN, 200, ""),
            ("gated", "", 401, "GatedRepo"),
            ("gated", HubFixture::OTHER_TOKEN, 403, "GatedRepo"),
            ("private", "", 401, "RepoNotFound"),
            ("private", HubFixture::OTHER_TOKEN, 404, "RepoNotFound"),
            ("m", "hf_wrong", 401, ""),
        ] {
            for url in [
                format!("org/{name}/resolve/main/weights"),
                format!("api/models/org/{name}/revision/main"),
                format!("api/models/org/{name}/tree/main"),
            ] {
                let is_described =
                    code == "GatedRepo" && url.starts_with("api") && failure.is_none();
                let expected = match is_described {
                    true => (200, String::new()),
                    false => (status, code.to_owned()),
                };
                assert_eq!(
                    tier.refusal(&url, token).await,
                    expected,
                    "{url} {token} {failure:?}"
                );
            }
        }
    }
    assert_eq!(
        tier.get("org/gated/resolve/main/weights", "hf_new")
            .await
            .status,
        503
    );
    let client = tier.cluster.client();
    let plain = client
        .send("GET", "/v1/files/hub/org/gated/weights", "", &[], b"")
        .await;
    assert_eq!(plain.status, 401);
    tier.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_file_with_a_wrong_hash_is_neither_completed_nor_kept() {
    let mut tier = Tier::start(&[("anonymous_read", "true")]).await;
    tier.hub.state().damages = true;
    assert_eq!(tier.get("org/m/resolve/main/config", "").await.status, 500);
    let url = "org/m/resolve/main/weights";
    assert!(tier.get(url, "").await.body.len() < tier.weights.len());
    let (resumed, part) = ([("range", "bytes=4000000-")], [("range", "bytes=10-19")]);
    assert_eq!(tier.send("GET", url, &resumed, "").await.status, 502);
    assert_eq!(tier.send("GET", url, &part, "").await.status, 502);

    tier.hub.state().damages = false;
    assert_eq!(tier.get("org/m/resolve/main/config", "").await.text(), "{}");
    let first = tier.send("GET", url, &[("range", "bytes=0-9")], "").await;
    assert!(first.body == tier.weights[..10]);
    assert!(tier.send("GET", url, &part, "").await.body == tier.weights[10..20]);
    assert!(tier.get(url, "").await.body == tier.weights);
    // The first client still has the wrong beginning, whichever gateway it asks.
    assert_eq!(tier.send("GET", url, &resumed, "").await.status, 502);
    let options = options_of_gateway(&tier.cluster.servers.dir().join("second"));
    let second = GatewayServer::start(
        tier.cluster.fs.clone(),
        options,
        millpond_process::shared_registry(),
    )
    .await
    .unwrap();
    let first = std::mem::replace(&mut tier.cluster.gateway, second);
    first.shutdown().await;
    assert_eq!(tier.send("GET", url, &resumed, "").await.status, 502);
    tier.cluster.end().await;
}
