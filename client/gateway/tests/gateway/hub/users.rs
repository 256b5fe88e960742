//! Tests of a gateway with its users' own tokens, and during the hub's rate limits and outages.

use std::collections::BTreeSet;

use millpond_gateway::GatewayServer;
use millpond_net::control::ControlClient;
use millpond_proto::MountPath;
use millpond_proto::health::StoreState;
use millpond_s3_fixture::HubFixture;

use super::{KEY, Tier, json, options_of_gateway};

const OPERATOR: (&str, &str) = ("bearer_token", HubFixture::OTHER_TOKEN);

impl Tier {
    /// Returns the tokens that the hub has seen since the last call.
    fn take_tokens(&self) -> BTreeSet<String> {
        let tokens = std::mem::take(&mut self.hub.state().tokens);
        assert!(!tokens.iter().any(|(_, is_at_storage)| *is_at_storage));
        tokens.into_iter().map(|(token, _)| token).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_own_token_gets_what_the_mount_cannot_read_and_nobody_else_gains() {
    let tier = Tier::start(&[OPERATOR, ("hub_rights", "true")]).await;
    for name in ["gated", "private"] {
        let url = format!("org/{name}/resolve/main/weights");
        let reply = tier.get(&url, HubFixture::TOKEN).await;
        assert!(reply.body == tier.weights, "{name}: {}", reply.status);
        assert_eq!(reply.header("x-repo-commit").map(str::len), Some(40));
        for other in [KEY, HubFixture::OTHER_TOKEN, ""] {
            let status = tier.get(&url, other).await.status;
            assert!((401..=404).contains(&status), "{name} {other}: {status}");
        }
    }
    let first = tier.get("api/models/org/private/tree/main", HubFixture::TOKEN);
    let first = first.await;
    let gateway = tier.cluster.gateway.addr();
    let next = format!("<http://{gateway}/v1/hub/api/models/org/private/tree/main?cursor=2>");
    assert!(first.header("link").unwrap().starts_with(&next));
    let store = &tier.cluster.fs.stores_in_trouble()[0];
    assert_eq!(store.state, StoreState::Bypassed);
    assert!(store.last_error.as_ref().unwrap().contains("bearer_token"));
    tier.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_that_are_not_cached_never_use_the_token_of_the_mount() {
    let tier = Tier::start(&[OPERATOR, ("hub_rights", "true")]).await;
    for (token, name) in [(HubFixture::TOKEN, HubFixture::TOKEN), (KEY, "READER")] {
        assert_eq!(json(&tier.get("api/whoami-v2", token).await)["name"], name);
    }
    assert_eq!(tier.get("api/whoami-v2", "").await.status, 401);
    for url in ["api/models/org/m/refs", "api/models/org/m?blobs=True"] {
        for token in [HubFixture::TOKEN, KEY, ""] {
            // The cache leaves this field out.
            assert!(json(&tier.get(url, token).await)["downloads"].is_number());
        }
    }
    assert_eq!(tier.take_tokens(), [HubFixture::TOKEN.to_owned()].into());

    let requests = tier.hub.state().requests;
    let upload = tier.send("POST", "api/models/org/m/commit/main", &[], "");
    assert_eq!(upload.await.status, 501);
    assert_eq!(
        tier.get("api/models/%2E%2E/settings", KEY).await.status,
        400
    );
    assert_eq!(tier.hub.state().requests, requests);
    tier.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_passes_nothing_on_for_strangers() {
    let tier = Tier::start(&[]).await;
    for url in ["api/whoami-v2", "api/models/org/m/refs", "api/models"] {
        assert_eq!(tier.get(url, HubFixture::TOKEN).await.status, 403, "{url}");
    }
    assert!(tier.take_tokens().is_empty());
    tier.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_public_mount_does_not_find_what_another_has_cached_with_a_token() {
    let tier = Tier::start(&[("bearer_token", HubFixture::TOKEN)]).await;
    let control = ControlClient::new(tier.cluster.servers.coordinators.addrs()).unwrap();
    let options = tier.hub.options(&[("anonymous_read", "true")]);
    let path = MountPath::parse("/public").unwrap();
    control
        .add_mount(&path, "hf://", options, Default::default())
        .await
        .unwrap();
    let url = format!("org/gated/resolve/{:040x}/weights", 1);
    assert!(tier.get(&url, KEY).await.body == tier.weights);
    while tier.cluster.fs.view().mounts.at(&path).is_none() {
        tokio::task::yield_now().await;
    }
    assert_eq!(tier.refusal(&url, "").await, (401, "GatedRepo".to_owned()));
    tier.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rate_limit_reaches_the_client_with_its_time() {
    let tier = Tier::start(&[("anonymous_read", "true")]).await;
    assert_eq!(tier.get("org/m/resolve/main/config", "").await.text(), "{}");
    tier.hub.state().failure = Some(429);
    for url in [
        "org/m/resolve/main/weights",
        "org/other/resolve/main/config",
        "api/models/org/m/refs",
    ] {
        let reply = tier.get(url, "").await;
        assert_eq!(reply.status, 429, "{url}: {}", reply.text());
        let left = reply.header("retry-after").unwrap();
        assert!((4..=60).contains(&left.parse::<u64>().unwrap()), "{left}");
        assert!(
            reply
                .header("ratelimit")
                .unwrap()
                .ends_with(&format!(";r=0;t={left}"))
        );
    }
    assert_eq!(tier.get("org/m/resolve/main/config", "").await.text(), "{}");
    tier.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn by_default_no_branch_and_no_permission_outlasts_its_lifetime_in_an_outage() {
    let token = ("bearer_token", HubFixture::TOKEN);
    let tier = Tier::start(&[token, ("hub_rights", "true"), ("metadata_ttl", "0")]).await;
    let urls = [
        format!("org/m/resolve/{:040x}/config", 0),
        format!("org/gated/resolve/{:040x}/config", 1),
        "org/m/resolve/main/config".to_owned(),
    ];
    for (failure, statuses) in [(None, [200; 3]), (Some(503), [200, 503, 503])] {
        tier.hub.state().failure = failure;
        for (url, status) in urls.iter().zip(statuses) {
            let reply = tier.get(url, HubFixture::TOKEN).await;
            assert_eq!(reply.status, status, "{url}");
        }
    }
    tier.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_gateway_serves_only_public_commits_while_the_hub_is_down() {
    let token = ("bearer_token", HubFixture::TOKEN);
    let mut tier = Tier::start(&[token, ("hub_rights", "true")]).await;
    let names = ["m", "gated", "private"].into_iter().enumerate();
    for (_, name) in names.clone() {
        let url = format!("org/{name}/resolve/main/config");
        assert_eq!(tier.get(&url, HubFixture::TOKEN).await.text(), "{}");
    }
    tier.hub.state().failure = Some(503);
    let options = options_of_gateway(&tier.cluster.servers.dir().join("second"));
    let second = GatewayServer::start(
        tier.cluster.fs.clone(),
        options,
        millpond_process::shared_registry(),
    )
    .await;
    let first = std::mem::replace(&mut tier.cluster.gateway, second.unwrap());
    first.shutdown().await;
    for (commit, name) in names {
        for token in ["", HubFixture::TOKEN] {
            let url = format!("org/{name}/resolve/{commit:040x}/config");
            let expected = if name == "m" { 200 } else { 503 };
            assert_eq!(
                tier.get(&url, token).await.status,
                expected,
                "{url} {token}"
            );
        }
    }
    // The repository may have become private since that commit.
    let branch = tier.get("org/m/resolve/main/config", "").await;
    assert_eq!(branch.status, 503);
    tier.cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_misspelt_name_is_no_trouble_of_the_store_and_a_wrong_token_is() {
    for (token, troubles) in [("", 0), ("hf_wrong", 1)] {
        let tier = Tier::start(&[("bearer_token", token)]).await;
        for _ in 0..5 {
            let reply = tier.get("org/typo/resolve/main/config", KEY).await;
            assert_eq!(reply.status, 401);
        }
        assert_eq!(tier.cluster.fs.stores_in_trouble().len(), troubles);
        tier.cluster.end().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_endpoint_is_told_the_right_one_and_clients_of_s3_are_not() {
    let tier = Tier::start(&[("anonymous_read", "true")]).await;
    let client = tier.cluster.client();
    let right = format!("HF_ENDPOINT=http://{}/v1/hub", tier.cluster.gateway.addr());
    for (path, is_told) in [
        ("/api/models/org/m", true),
        ("/org/m/resolve/main/config", true),
        ("/hub/api/models/org/m", true),
        ("/v1/org/m/resolve/main/config", true),
        ("/lake/m/resolve/main/config", false),
    ] {
        let reply = client.send("GET", path, "", &[], b"").await;
        assert_eq!(
            reply.text().contains(&right),
            is_told,
            "{path}: {}",
            reply.text()
        );
    }
    let signed = tier
        .cluster
        .get("/org/m/resolve/main/config", "", &[])
        .await;
    assert!(signed.text().contains("NoSuchBucket"), "{}", signed.text());
    tier.cluster.end().await;
}
