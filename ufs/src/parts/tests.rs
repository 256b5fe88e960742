//! The sender of parts, against a memory store.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use bytes::Bytes;
use futures::FutureExt as _;
use millpond_proto::{ErrorKind, FileVersion};

use super::*;
use crate::{Attributes, Condition, Ufs, UfsContext, UfsError, UfsOp, read_to_bytes};

const DATA: &[u8] = b"a file of seven parts, in fives";
const SIZE: u64 = DATA.len() as u64;

struct Rig {
    store: Arc<dyn Ufs>,
    upload: Box<dyn Upload>,
    begun: AtomicUsize,
}

impl Rig {
    async fn new(name: &str) -> Self {
        let (uri, options) = (format!("memory:///parts-{name}"), BTreeMap::new());
        let store = crate::open(&uri, &options, UfsContext::detached()).await;
        let store = store.unwrap();
        let upload = store
            .upload("file", &Attributes::default(), false)
            .await
            .unwrap();
        let begun = AtomicUsize::new(0);
        Self {
            store,
            upload,
            begun,
        }
    }

    async fn send(&self, (number, range): (u32, Range<u64>)) -> Result<(), UfsError> {
        let data = Bytes::from_static(&DATA[range.start as usize..range.end as usize]);
        self.upload.part(number, range.start, data).await
    }

    /// Sends three parts at a time. Part 1 hangs, and so do the parts after 3, which fails.
    async fn send_with_failure(&self) -> Result<(), UfsError> {
        let send = |part: (u32, Range<u64>)| async move {
            self.begun.fetch_add(1, Relaxed);
            match part.0 {
                0 | 2 => self.send(part).await,
                3 => Err(UfsError::new(ErrorKind::Busy, UfsOp::Upload, "u", "no")),
                _ => pending().await,
            }
        };
        send_parts(equal_parts(SIZE, 5), 3, send).await
    }

    async fn complete_and_compare(&self) {
        let file = self.upload.complete(SIZE, &Condition::Any).await.unwrap();
        let version = file.version.unwrap();
        let read = read_to_bytes(&*self.store, "file", &version, 0..SIZE).await;
        assert_eq!(read.unwrap(), DATA);
    }

    async fn is_unfinished(&self) -> bool {
        let uploads = self.store.unfinished_uploads("").try_concat().await;
        !uploads.unwrap().is_empty()
    }

    async fn is_visible(&self) -> bool {
        self.store.stat("file").await.is_ok()
    }
}

#[test]
fn equal_parts_end_with_the_rest() {
    let parts = |size| Vec::from_iter(equal_parts(size, 4));
    assert_eq!(parts(0), []);
    assert_eq!(parts(4), [(0, 0..4)]);
    assert_eq!(parts(9), [(0, 0..4), (1, 4..8), (2, 8..9)]);
}

#[tokio::test]
async fn the_limit_is_reached_and_kept() {
    for limit in [1, 3, 16] {
        let rig = &Rig::new(&format!("limit-{limit}")).await;
        let (in_flight, peak) = (&AtomicUsize::new(0), &AtomicUsize::new(0));
        let send = |part: (u32, Range<u64>)| async move {
            assert_eq!(rig.begun.fetch_add(1, Relaxed), part.0 as usize);
            peak.fetch_max(in_flight.fetch_add(1, Relaxed) + 1, Relaxed);
            // Later parts overtake earlier ones.
            for _ in part.0..8 {
                tokio::task::yield_now().await;
            }
            let sent = rig.send(part).await;
            in_flight.fetch_sub(1, Relaxed);
            sent
        };
        let sent = send_parts(equal_parts(SIZE, 5), limit, send).await;
        abort_on_error(&*rig.upload, "file", sent).await.unwrap();
        assert_eq!(peak.load(Relaxed), limit.min(7));
        rig.complete_and_compare().await;
    }
}

#[tokio::test]
async fn a_failed_part_ends_the_others_and_aborts_the_upload() {
    let rig = Rig::new("failed").await;
    let sent = rig.send_with_failure().await;
    let sent = abort_on_error(&*rig.upload, "file", sent).await;
    assert_eq!(sent.unwrap_err().kind(), ErrorKind::Busy);
    assert!(rig.begun.load(Relaxed) <= 5);
    assert!(!rig.is_unfinished().await && !rig.is_visible().await);
}

#[tokio::test]
async fn a_refused_completion_aborts_the_upload() {
    let rig = Rig::new("refused").await;
    let sent = send_parts(equal_parts(SIZE, 5), 3, |part| rig.send(part));
    sent.await.unwrap();
    let never = Condition::Version(FileVersion::ETag("\"never\"".into()));
    let completed = rig.upload.complete(SIZE, &never).await;
    let completed = abort_on_error(&*rig.upload, "file", completed).await;
    assert_eq!(completed.unwrap_err().kind(), ErrorKind::Stale);
    assert!(!rig.is_unfinished().await && !rig.is_visible().await);
}

#[tokio::test]
async fn a_kept_upload_needs_only_the_missing_parts() {
    let rig = Rig::new("kept").await;
    rig.send_with_failure().await.unwrap_err();
    assert!(rig.is_unfinished().await && !rig.is_visible().await);
    let missing = equal_parts(SIZE, 5).filter(|(number, _)| ![0, 2].contains(number));
    let sent = send_parts(missing, 3, |part| rig.send(part));
    sent.await.unwrap();
    rig.complete_and_compare().await;
}

#[tokio::test]
async fn cancelling_frees_the_parts_in_flight_and_keeps_the_upload() {
    let (rig, memory) = (Rig::new("cancelled").await, Arc::new(()));
    let send = |_| async {
        let _held = Arc::clone(&memory);
        pending::<Result<(), UfsError>>().await
    };
    let mut sending = send_parts(equal_parts(SIZE, 5), 3, send);
    assert!((&mut sending).now_or_never().is_none());
    assert_eq!(Arc::strong_count(&memory), 4);
    drop(sending);
    assert_eq!(Arc::strong_count(&memory), 1);
    assert!(rig.is_unfinished().await && !rig.is_visible().await);
}
