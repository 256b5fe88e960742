//! PostgreSQL as people run it: roles, rotated passwords, standbys, poolers and certificates.

use std::fs;
use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;

use futures::future::try_join_all;
use millpond_s3_fixture::{PostgresFixture, skip};
use millpond_ufs::{Attributes, Ufs, UfsError};
use millpond_volume::StoreOptions;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

use super::support::{Rig, assert_fails, open, wait_for};

async fn open_at(rig: &Rig, url: String) -> Result<Arc<dyn Ufs>, UfsError> {
    open(rig.volume.uri(), &[("database".to_owned(), url)].into()).await
}

/// Passes `room` connections on to `server`. Further ones are taken, and get no answer.
async fn pooler(server: SocketAddr, room: usize) -> (String, JoinSet<()>) {
    let (listener, mut task) = (
        TcpListener::bind("127.0.0.1:0").await.unwrap(),
        JoinSet::new(),
    );
    let address = listener.local_addr().unwrap().to_string();
    task.spawn(async move {
        let mut passed = JoinSet::new();
        for _ in 0..room {
            let (mut client, _) = listener.accept().await.unwrap();
            let mut server = TcpStream::connect(server).await.unwrap();
            client.set_nodelay(true).unwrap();
            server.set_nodelay(true).unwrap();
            passed.spawn(
                async move { tokio::io::copy_bidirectional(&mut client, &mut server).await },
            );
        }
        std::future::pending().await
    });
    (address, task)
}

#[tokio::test(flavor = "multi_thread")]
async fn commits_wait_for_the_disk_whatever_the_default_of_the_server() {
    let Some(server) = PostgresFixture::shared() else {
        return;
    };
    let rig = Rig::quiet(&server.new_database().unwrap()).await;
    let (url, name) = (&rig.database, rig.database.rsplit('/').next().unwrap());
    let record = "ALTER TABLE sessions ADD mode TEXT DEFAULT current_setting('synchronous_commit')";
    server.sql(url, record).unwrap();
    for (default, used) in [("off", "on"), ("remote_apply", "remote_apply")] {
        let set = format!("ALTER DATABASE {name} SET synchronous_commit = {default}");
        server
            .sql(url, &format!("{set}; DELETE FROM sessions"))
            .unwrap();
        let _open = rig.other().await;
        assert_eq!(server.sql(url, "SELECT mode FROM sessions").unwrap(), used);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_role_is_told_of_a_missing_right_and_follows_the_rotation_of_its_password() {
    let Some(server) = PostgresFixture::shared() else {
        return;
    };
    let (rig, role) = (
        Rig::quiet(&server.new_database().unwrap()).await,
        format!("r{}", rand::random::<u64>()),
    );
    let (sql, file) = (
        |sql: String| server.sql("postgres", &sql).unwrap(),
        rig.dir.path().join("password"),
    );
    let options = StoreOptions::from([
        (
            "database".into(),
            rig.database.replace("pond@", &format!("{role}@")),
        ),
        ("database_password_file".into(), file.display().to_string()),
    ]);
    sql(format!("CREATE USER {role} PASSWORD 'first'"));
    fs::write(&file, "first\n").unwrap();
    let refusal = open(rig.volume.uri(), &options)
        .await
        .unwrap_err()
        .to_string();
    assert!(
        refusal.contains("GRANT") && !refusal.contains("restore"),
        "{refusal}"
    );

    sql(format!("GRANT pond TO {role}"));
    let ufs = open(rig.volume.uri(), &options).await.unwrap();
    sql(format!("ALTER USER {role} PASSWORD 'second'"));
    let end =
        format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{role}'");
    wait_for("its end", async || sql(end.clone()).is_empty()).await;
    assert_fails(ufs.stat("").await, "authentication failed");
    fs::write(&file, "second\n").unwrap();
    ufs.stat("").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_that_hangs_is_passed_over_and_a_full_pooler_delays_no_call() {
    let Some(server) = PostgresFixture::shared() else {
        return;
    };
    let rig = Rig::quiet(&server.new_database().unwrap()).await;
    let ((hanging, _first), (full, _second)) =
        tokio::join!(pooler(server.addr, 0), pooler(server.addr, 1));
    let url = rig
        .database
        .replace(&server.addr.to_string(), &format!("{hanging},{full}"));
    let query = "connect_timeout=1&target_session_attrs=primary&gssencmode=disable\
                 &client_encoding=UTF8&keepalives_count=3";
    let ufs = open_at(&rig, format!("{url}?{query}")).await.unwrap();
    let (names, none) = (
        Vec::from_iter((0..40).map(|it| it.to_string())),
        Attributes::default(),
    );
    try_join_all(names.iter().map(|name| ufs.create_dir(name, &none)))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_certificates_of_the_manual_of_postgresql_are_checked_as_by_psql() {
    let Ok(mut server) = PostgresFixture::start(false).map_err(skip) else {
        return;
    };
    let rig = Rig::quiet(&server.new_database().unwrap()).await;
    let recipe = r#"printf '[ca]\nbasicConstraints = CA:true\n' >ca.cnf
        ask() { openssl req -new -nodes -newkey rsa:2048 -out $1.csr -keyout $1.key -subj "/CN=$2"; }
        sign() { openssl x509 -req -days 2 -in $1.csr -out $1.crt "${@:2}"; }
        by() { sign $1 -CA $2.crt -CAkey $2.key -CAcreateserial "${@:3}"; }
        for root in root other; do
            ask $root root && sign $root -signkey $root.key -extfile ca.cnf -extensions ca
        done
        ask middle middle && by middle root -extfile ca.cnf -extensions ca
        ask server db.example && by server middle
        ask client pond && by client root
        ask forged db.example && by forged client
        cat server.crt middle.crt >"$0/server.crt"; cat server.key >"$0/server.key"
        cat root.crt >"$0/root.crt""#;
    let data = server.file("data");
    let mut shell = Command::new("bash");
    let made = shell
        .args(["-ec", recipe])
        .arg(&data)
        .current_dir(&rig.dir)
        .output()
        .unwrap();
    assert!(made.status.success(), "{made:?}");
    let (dir, name) = (
        rig.dir.path().display(),
        rig.database.rsplit('/').next().unwrap(),
    );
    let (ip, port) = (server.addr.ip(), server.addr.port());
    let with = async |host: &str, query: &str| {
        let place = format!("{host}/{name}?hostaddr={ip}&port={port}");
        open_at(&rig, format!("postgres://pond@{place}&{query}")).await
    };
    let full = format!("sslmode=verify-full&sslrootcert={dir}/root.crt");
    for version in ["TLSv1.2", "TLSv1.3"] {
        let set = format!("ALTER SYSTEM SET ssl_max_protocol_version = '{version}'");
        server.sql("postgres", &set).unwrap();
        server.control("restart").unwrap();
        with("any", "sslmode=require").await.unwrap();
        with("db.example", &full).await.unwrap();
    }
    assert_fails(with("other.example", &full).await, "not trusted");
    assert_fails(
        with("db.example", &full.replace("root.crt", "other.crt")).await,
        "not trusted",
    );
    let socket = format!(
        "host={}&port={port}&sslmode=require",
        server.file("").display()
    );
    open_at(&rig, format!("postgres://pond@/{name}?{socket}"))
        .await
        .unwrap();

    let rules = "local all all trust\nhostssl all all all cert\n";
    fs::write(data.join("pg_hba.conf"), rules).unwrap();
    server
        .sql("postgres", "ALTER SYSTEM SET ssl_ca_file = 'root.crt'")
        .unwrap();
    server.control("restart").unwrap();
    assert_fails(with("db.example", &full).await, "client certificate");
    let client = format!("{full}&sslcert={dir}/client.crt&sslkey={dir}/client.key");
    with("db.example", &client).await.unwrap();

    // The holder of a certificate that is no authority has signed this one.
    let read = |name: &str| fs::read(rig.dir.path().join(name)).unwrap();
    fs::write(
        data.join("server.crt"),
        [read("forged.crt"), read("client.crt")].concat(),
    )
    .unwrap();
    fs::write(data.join("server.key"), read("forged.key")).unwrap();
    let rules = "local all all trust\nhostnossl all all all scram-sha-256\n";
    fs::write(data.join("pg_hba.conf"), rules).unwrap();
    server.control("restart").unwrap();
    assert_fails(with("db.example", &full).await, "not trusted");
    with("any", "sslmode=prefer").await.unwrap();
}
