use std::sync::atomic::AtomicU32;

use futures::future::join_all;

use super::*;
use crate::object::credentials::Issued;
use crate::object::credentials::mock::{Machine, until};
use crate::uri::Scheme;

/// A source whose credentials are its number. It counts how often it issues them.
#[derive(Clone)]
struct Numbered {
    number: u32,
    is_constant: bool,
    life: Option<Duration>,
    issued: Arc<AtomicU32>,
}

impl PartialEq for Numbered {
    fn eq(&self, other: &Self) -> bool {
        self.number == other.number
    }
}

#[async_trait]
impl Identity for Numbered {
    type Key = u32;

    async fn issue(&self, _: &TokenClient) -> Issued<u32> {
        let before = self.issued.fetch_add(1, Ordering::Relaxed);
        let expiry = self.life.map(|life| SystemTime::now() + life);
        match self.number {
            0 => Err(CredentialError::denied("no number")),
            BUSY => Err(CredentialError::unavailable("busy")),
            // A source that is not constant issues another key each time.
            number => Ok((number + if self.is_constant { 0 } else { before }, expiry)),
        }
    }

    fn secrets(_: &u32) -> Vec<String> {
        Vec::new()
    }
}

/// The number of a source that is unavailable.
const BUSY: u32 = 503;

fn numbered(number: u32, is_constant: bool, life: Option<Duration>) -> Numbered {
    Numbered {
        number,
        is_constant,
        life,
        issued: Arc::default(),
    }
}

/// Returns the credentials of `source`, whose settings can be replaced.
fn renewed(source: &Numbered) -> (MountCredentials<Numbered>, Arc<Mutex<Numbered>>) {
    let settings = Arc::new(Mutex::new(source.clone()));
    let read = Arc::clone(&settings);
    let issuer = if source.is_constant {
        Issuer::Settings
    } else {
        Issuer::Service
    };
    let find = move || issuer.source("it", read.lock().clone());
    let keys = Machine::new(Scheme::S3).with(&[], &[], |options, _| {
        let parts = (
            &UfsContext::detached(),
            &TrustedRoots::default(),
            &Redactor::default(),
        );
        MountCredentials::new(find(), move |_, _| Ok(Some(find())), options, parts)
    });
    (keys, settings)
}

async fn number(keys: &MountCredentials<Numbered>) -> Result<u32, CredentialError> {
    keys.get().await.map(|key| *key)
}

fn expired() -> Rejection {
    Rejection::Credentials("ExpiredToken".to_owned())
}

#[tokio::test]
async fn credentials_are_issued_once_for_all_waiting_callers() {
    let source = numbered(7, true, None);
    let (keys, _) = renewed(&source);
    for found in join_all((0..50).map(|_| number(&keys))).await {
        assert_eq!(found, Ok(7));
    }
    assert_eq!(source.issued.load(Ordering::Relaxed), 1);
    let failing = numbered(0, true, None);
    let (keys, _) = renewed(&failing);
    for found in join_all((0..50).map(|_| number(&keys))).await {
        assert_eq!(found, Err(CredentialError::denied("it: no number")));
    }
    assert_eq!(failing.issued.load(Ordering::Relaxed), 1);
}

fn denied() -> Rejection {
    Rejection::Access("AccessDenied".to_owned())
}

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test(start_paused = true)]
async fn an_idle_mount_renews_its_credentials_until_it_ends() {
    let source = numbered(1, false, Some(HOUR));
    let (keys, _) = renewed(&source);
    assert_eq!(number(&keys).await, Ok(1));
    tokio::time::sleep(HOUR - RENEW_BEFORE / 2).await;
    assert_eq!(source.issued.load(Ordering::Relaxed), 2);
    assert_eq!(number(&keys).await, Ok(2));
    drop(keys);
    tokio::time::sleep(HOUR * 2).await;
    assert_eq!(source.issued.load(Ordering::Relaxed), 2);
}

#[tokio::test(start_paused = true)]
async fn the_old_credentials_serve_while_a_renewal_is_retried() {
    let (keys, settings) = renewed(&numbered(1, true, Some(HOUR)));
    assert_eq!(number(&keys).await, Ok(1));
    settings.lock().number = BUSY;
    tokio::time::sleep(HOUR - RENEW_BEFORE / 2).await;
    assert_eq!(number(&keys).await, Ok(1));
    settings.lock().number = 2;
    until(|| keys.0.state.lock().failed.is_none()).await;
    assert_eq!(number(&keys).await, Ok(2));
}

#[tokio::test(start_paused = true)]
async fn a_rejection_during_an_outage_of_the_service_is_no_denial() {
    let (keys, settings) = renewed(&numbered(1, true, None));
    assert_eq!(number(&keys).await, Ok(1));
    settings.lock().number = BUSY;
    let found = keys.rejected(Instant::now(), expired()).await;
    assert_eq!(found, Err(CredentialError::unavailable("it: busy")));
    settings.lock().number = 2;
    tokio::time::sleep(RELOAD_PAUSE).await;
    assert_eq!(number(&keys).await, Ok(2));
}

#[tokio::test]
async fn credentials_that_arrive_expired_are_left_to_the_store() {
    let (keys, _) = renewed(&numbered(1, true, Some(Duration::ZERO)));
    assert_eq!(number(&keys).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn settings_are_read_at_most_once_a_second_after_rejections() {
    let (keys, settings) = renewed(&numbered(1, true, None));
    assert_eq!(number(&keys).await, Ok(1));
    assert_eq!(keys.rejected(Instant::now(), denied()).await, Ok(false));
    settings.lock().number = 2;
    tokio::time::sleep(RELOAD_PAUSE / 10).await;
    let started = Instant::now();
    // A rejection that may concern a single object does not wait.
    assert_eq!(keys.rejected(started, denied()).await, Ok(false));
    let all = join_all((0..20).map(|_| keys.rejected(started, expired()))).await;
    assert!(all.into_iter().all(|found| found == Ok(true)));
    assert!(started.elapsed() >= RELOAD_PAUSE / 2);
    assert_eq!(number(&keys).await, Ok(2));
}

#[tokio::test]
async fn a_service_is_asked_again_for_invalid_credentials_and_not_for_missing_rights() {
    for (why, expected) in [(expired(), 2), (denied(), 1)] {
        let (keys, _) = renewed(&numbered(1, false, None));
        assert_eq!(number(&keys).await, Ok(1));
        assert_eq!(keys.rejected(Instant::now(), why).await, Ok(expected == 2));
        assert_eq!(number(&keys).await, Ok(expected));
    }
}

#[tokio::test]
async fn a_problem_with_credentials_is_logged_once() {
    let (keys, _) = renewed(&numbered(1, true, None));
    let logged = || keys.0.state.lock().logged.is_some();
    number(&keys).await.expect("a key");
    assert_eq!(keys.rejected(Instant::now(), expired()).await, Ok(false));
    assert!(logged());
    keys.accepted();
    assert!(!logged());
    assert_eq!(keys.rejected(Instant::now(), denied()).await, Ok(false));
    // The store may accept requests for other objects meanwhile.
    keys.accepted();
    assert!(logged());
}
