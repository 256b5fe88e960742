//! Volumes on PostgreSQL: passwords, TLS, round trips and outages.

use millpond_s3_fixture::{DATABASE_PASSWORD, PostgresFixture, Relay};
use millpond_ufs::{Attributes, Condition, RemoveMode, RenameMode, UfsContext};
use millpond_volume::StoreOptions;

use super::support::{LONG, Rig, assert_fails, open, pattern, wait_for};

#[tokio::test(flavor = "multi_thread")]
async fn passwords_and_certificates_are_checked_and_the_bucket_has_no_password() {
    let Some(server) = PostgresFixture::shared() else {
        return;
    };
    let url = server.new_database().unwrap();
    let rig = Rig::quiet(&url.replace('@', &format!(":{DATABASE_PASSWORD}@"))).await;
    let descriptor = String::from_utf8(rig.store.get("volume.json").unwrap().into()).unwrap();
    assert!(
        descriptor.contains(&url)
            && !format!("{descriptor}{:?}", rig.ufs).contains(DATABASE_PASSWORD)
    );
    let sql = "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid)
               WHERE datname = current_database() AND usename = 'pond'";
    assert_eq!(server.sql(&url, sql).unwrap(), "t");

    let (uri, file) = (rig.volume.uri(), rig.dir.path().join("password"));
    let with = async |key: &str, value: &str| {
        open(uri, &[(key.to_owned(), value.to_owned())].into()).await
    };
    assert_fails(
        millpond_volume::open(uri, &StoreOptions::new(), UfsContext::detached()).await,
        "needs a password",
    );
    assert_fails(
        with("database_password", "wrong").await,
        "password authentication failed",
    );
    std::fs::write(&file, format!("{DATABASE_PASSWORD}\r\n")).unwrap();
    with("database_password_file", file.to_str().unwrap())
        .await
        .unwrap();
    assert_fails(with("database", &format!("{url}x")).await, "does not exist");
    assert_fails(
        with("database", &server.new_database().unwrap()).await,
        "volume restore",
    );

    let relay = Relay::start(server.addr).await.unwrap();
    let other_name = url.replace(&server.addr.to_string(), &relay.addr.to_string());
    let root = format!("sslrootcert={}", server.file("root.crt").display());
    with("database", &format!("{url}?sslmode=verify-full&{root}"))
        .await
        .unwrap();
    with(
        "database",
        &format!("{other_name}?sslmode=verify-ca&{root}"),
    )
    .await
    .unwrap();
    for refused in [
        format!("{url}?sslmode=verify-full"),
        format!("{other_name}?sslmode=verify-full&{root}"),
    ] {
        assert_fails(with("database", &refused).await, "not trusted");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_is_one_round_trip_and_counts_once_if_its_connection_breaks() {
    let Some(server) = PostgresFixture::shared() else {
        return;
    };
    let (relay, none) = (
        Relay::start(server.addr).await.unwrap(),
        Attributes::default(),
    );
    let url = server
        .new_database()
        .unwrap()
        .replace(&server.addr.to_string(), &relay.addr.to_string());
    let rig = Rig::quiet(&format!("{url}?sslmode=disable")).await;
    let five_changes = async || {
        let before = relay.round_trips();
        rig.ufs.create_dir("d", &none).await.unwrap();
        rig.put("d/f", pattern(1, 4096)).await;
        rig.ufs
            .rename("d/f", "g", RenameMode::Replace)
            .await
            .unwrap();
        rig.ufs.hard_link("g", "d/f").await.unwrap();
        rig.ufs.remove("g", RemoveMode::Any).await.unwrap();
        relay.round_trips() - before
    };
    // The first ones prepare their statements.
    five_changes().await;
    rig.ufs.rename("d", "e", RenameMode::Replace).await.unwrap();
    assert_eq!(five_changes().await, 5);

    for arrives in [true, false] {
        let name = format!("cut-{arrives}");
        rig.ufs.stat("").await.unwrap();
        relay.cut_at(b"cut-", arrives);
        rig.ufs
            .put(&name, "x".into(), &none, &Condition::Absent)
            .await
            .unwrap();
        assert!(relay.has_cut());
        assert_eq!(rig.content(&name).await, "x");
    }
    assert_eq!(rig.check(false).await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_fail_while_the_server_is_down_and_work_again_when_it_is_back() {
    let Ok(mut server) = PostgresFixture::start(false).map_err(millpond_s3_fixture::skip) else {
        return;
    };
    let rig = Rig::quiet(&server.new_database().unwrap()).await;
    rig.put("kept", "x".into()).await;
    let upload = rig
        .ufs
        .upload("f", &Attributes::default(), false)
        .await
        .unwrap();
    upload.part(0, 0, pattern(1, LONG)).await.unwrap();

    server.control("stop").unwrap();
    assert_fails(
        open(rig.volume.uri(), &StoreOptions::new()).await,
        "cannot be reached",
    );
    assert_fails(rig.ufs.stat("kept").await, "cannot be reached");
    let (completed, ()) = tokio::join!(upload.complete(LONG, &Condition::Absent), async {
        server.control("start").unwrap()
    });
    assert!(rig.read(&completed.unwrap()).await.unwrap() == pattern(1, LONG));
    assert_eq!(rig.content("kept").await, "x");
    assert_eq!(rig.check(false).await, "");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_late_heartbeat_does_not_bring_a_closed_session_back() {
    let Some(server) = PostgresFixture::shared() else {
        return;
    };
    let rig = Rig::new(Some(server)).await;
    rig.sql(
        "CREATE FUNCTION delay() RETURNS trigger LANGUAGE plpgsql
            AS 'BEGIN PERFORM pg_sleep(1); RETURN NEW; END';
         CREATE TRIGGER delay BEFORE INSERT ON sessions FOR EACH ROW EXECUTE FUNCTION delay()",
    );
    let sql = "SELECT 1 FROM pg_stat_activity
               WHERE datname = current_database() AND wait_event = 'PgSleep'";
    let is_beating = || !server.sql(&rig.database, sql).unwrap().is_empty();
    wait_for("a heartbeat", async || is_beating()).await;
    rig.ufs.inodes().unwrap().close().await;
    wait_for("its end", async || !is_beating()).await;
    assert!(rig.volume.status().await.unwrap().sessions.is_empty());
}
