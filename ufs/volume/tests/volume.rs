//! Volumes without a mount. The rules that all stores share are in the conformance suite of `ufs`.
#![cfg(test)]

/// Runs each of these functions as a test with SQLite, and as one with PostgreSQL.
macro_rules! over_both_databases {
    ($($test:ident),+ $(,)?) => {$(
        mod $test {
            #[tokio::test(flavor = "multi_thread")]
            async fn sqlite() {
                super::$test(None).await;
            }

            #[tokio::test(flavor = "multi_thread")]
            async fn postgres() {
                if let server @ Some(_) = millpond_s3_fixture::PostgresFixture::shared() {
                    super::$test(server).await;
                }
            }
        }
    )+};
}

mod volume {
    mod backups;
    mod bad_input;
    mod content;
    mod hosts;
    mod inodes;
    mod released;
    mod server;
    mod setups;
    mod stores;
    mod support;
    mod upkeep;
}
