//! Passes damaged messages and random bytes to every decoder of messages from peers. No decoder may panic, or reserve
//! more memory than the received bytes justify, whatever lengths they announce.
//!
//! `PROPTEST_CASES=1000000 .ci/try proto hostile` tries more messages.

#![allow(unsafe_code, reason = "a global allocator is unsafe to implement")]

mod decoders;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

use millpond_proto::wire::frame::{
    BlockSource, NodeOp, NodeRequest, RESPONSE_HEADER_LEN, ResponseHead, Retention, Tier,
};
use millpond_proto::wire::local::{LocalOffer, LocalPayload, LocalResponse};
use millpond_proto::wire::pb;
use millpond_proto::wire::query::{
    self, EntryKind, ListAnswer, MaxAge, PathAttr, PathInMount, PathQuery, StatAnswer, WatchAnswer,
    WatchPosition,
};
use millpond_proto::{
    BlockId, BlockSize, ClusterId, ClusterView, Epoch, ErrorKind, FileId, FileVersion, Member,
    MemberState, MountId, MountTable, NodeId, PathChange, SpecialFile,
};
use proptest::prelude::*;
use prost::Message as _;

use self::decoders::{decode_as_everything, read_request, read_view};

/// The system's allocator. It also counts the bytes that each thread has allocated.
struct Counting;

thread_local! {
    static HELD: Cell<isize> = const { Cell::new(0) };
    static MOST: Cell<isize> = const { Cell::new(0) };
}

/// Adds `bytes` to what this thread holds, and updates the maximum.
fn count(bytes: isize) {
    // A thread still allocates while its thread-local values are destroyed; those bytes are not counted.
    let _ = HELD.try_with(|held| {
        held.set(held.get() + bytes);
        let _ = MOST.try_with(|most| most.set(most.get().max(held.get())));
    });
}

// SAFETY: every call is passed to the system's allocator unchanged.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: as the caller promises.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, at: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        // SAFETY: as the caller promises.
        unsafe { System.dealloc(at, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Runs `work`. Returns its result, and the most bytes that it held at one time.
fn most_held<T>(work: impl FnOnce() -> T) -> (T, u64) {
    let before = HELD.get();
    MOST.set(before);
    let done = work();
    (done, MOST.get().saturating_sub(before).max(0) as u64)
}

/// Returns the bytes that a decoder may reserve for `len` bytes of input: serde's own limit for a sequence of unseen
/// elements, and their size in memory.
fn allowed(len: usize) -> u64 {
    (1 << 20) + (64 << 10) + 256 * len as u64
}

/// The way in which a message is damaged.
#[derive(Debug, Clone)]
enum Damage {
    Flip(prop::sample::Index, u8),
    Cut(prop::sample::Index),
    /// Overwrites some bytes with 0xff, the largest value of a length or count.
    Maximize(prop::sample::Index, u8),
    Insert(prop::sample::Index, Vec<u8>),
    /// Appends a copy of a part of the message.
    Repeat(prop::sample::Index, prop::sample::Index),
}

/// Generates one to four damages.
fn damages() -> impl Strategy<Value = Vec<Damage>> {
    let index = any::<prop::sample::Index>;
    let one = prop_oneof![
        4 => (index(), 1..=u8::MAX).prop_map(|(at, with)| Damage::Flip(at, with)),
        1 => index().prop_map(Damage::Cut),
        2 => (index(), 1u8..=10).prop_map(|(at, len)| Damage::Maximize(at, len)),
        1 => (index(), prop::collection::vec(any::<u8>(), 1..20))
            .prop_map(|(at, bytes)| Damage::Insert(at, bytes)),
        1 => (index(), index()).prop_map(|(a, b)| Damage::Repeat(a, b)),
    ];
    prop::collection::vec(one, 1..5)
}

/// Applies `damages` to a message, one after the other.
fn damaged(mut bytes: Vec<u8>, damages: &[Damage]) -> Vec<u8> {
    for damage in damages {
        let position = |index: &prop::sample::Index, len: usize| index.index(len + 1);
        match damage {
            Damage::Flip(at, with) if !bytes.is_empty() => {
                let at = at.index(bytes.len());
                bytes[at] ^= with;
            }
            Damage::Flip(..) => {}
            Damage::Cut(at) => bytes.truncate(position(at, bytes.len())),
            Damage::Maximize(at, len) => {
                let at = position(at, bytes.len());
                let end = (at + usize::from(*len)).min(bytes.len());
                bytes[at..end].fill(0xff);
            }
            Damage::Insert(at, more) => {
                let at = position(at, bytes.len());
                bytes.splice(at..at, more.iter().copied());
            }
            Damage::Repeat(a, b) => {
                let (a, b) = (position(a, bytes.len()), position(b, bytes.len()));
                let part = bytes[a.min(b)..a.max(b)].to_vec();
                bytes.extend(part);
            }
        }
    }
    bytes
}

fn versions() -> impl Strategy<Value = FileVersion> {
    prop_oneof![
        ".{0,20}".prop_map(|tag| FileVersion::ETag(tag.into())),
        any::<i64>().prop_map(FileVersion::Modified),
        any::<(i64, i64, u64)>().prop_map(|(mtime_ns, ctime_ns, ino)| FileVersion::Local {
            mtime_ns,
            ctime_ns,
            ino
        }),
    ]
}

fn changes() -> impl Strategy<Value = PathChange> {
    (".{0,40}", any::<bool>()).prop_map(|(path, recursive)| PathChange { path, recursive })
}

fn queries() -> impl Strategy<Value = PathQuery> {
    let at = (any::<u64>(), ".{0,60}").prop_map(|(mount, below)| PathInMount {
        mount: MountId(mount),
        below,
    });
    let oldest = any::<(u64, u64)>().prop_map(|(presence_ms, absence_ms)| MaxAge {
        presence_ms,
        absence_ms,
    });
    let seen = any::<(u64, u64)>().prop_map(|(log, seq)| WatchPosition { log, seq });
    prop_oneof![
        (at.clone(), oldest.clone()).prop_map(|(at, oldest)| PathQuery::Stat { at, oldest }),
        (at, oldest, any::<Option<u64>>(), any::<u32>()).prop_map(|(at, oldest, listing, page)| {
            PathQuery::List {
                at,
                oldest,
                listing,
                page,
            }
        }),
        (changes(), any::<u64>(), any::<bool>()).prop_map(|(change, origin, publish)| {
            PathQuery::Forget {
                changes: vec![change],
                origin,
                publish,
            }
        }),
        (prop::option::of(seen), any::<u64>())
            .prop_map(|(seen, origin)| PathQuery::Lease { seen, origin }),
        any::<(u64, Vec<u8>)>().prop_map(|(mount, call)| PathQuery::Store {
            mount: MountId(mount),
            call,
        }),
    ]
}

fn attrs() -> impl Strategy<Value = PathAttr> {
    let kind = prop_oneof![
        Just(EntryKind::File),
        Just(EntryKind::Directory),
        Just(EntryKind::Symlink),
        any::<u64>().prop_map(|number| EntryKind::Special(SpecialFile::CharDevice(number))),
    ];
    let rest = any::<(u64, Option<(i64, u32)>, Option<u32>, Option<u32>)>();
    (kind, rest, prop::option::of(versions())).prop_map(|(kind, rest, version)| PathAttr {
        kind,
        size: rest.0,
        version,
        mtime: rest.1,
        mode: rest.2,
        uid: rest.3,
        gid: rest.3,
        nlink: rest.2,
    })
}

fn requests() -> impl Strategy<Value = NodeRequest> {
    let source =
        (any::<u64>(), ".{0,80}", versions()).prop_map(|(mount, path, version)| BlockSource {
            mount: MountId(mount),
            path,
            version,
        });
    let body = prop_oneof![
        prop::option::of(source).prop_map(|source| (NodeOp::Read, source, None)),
        queries().prop_map(|query| {
            let op = match query {
                PathQuery::Stat { .. } | PathQuery::LookUp { .. } | PathQuery::LastKnown(_) => {
                    NodeOp::Stat
                }
                PathQuery::List { .. } => NodeOp::List,
                PathQuery::Forget { .. } | PathQuery::Pending { .. } => NodeOp::Forget,
                PathQuery::Watch(_) | PathQuery::Lease { .. } | PathQuery::WatchPaths { .. } => {
                    NodeOp::Watch
                }
                PathQuery::Store { .. } | PathQuery::WriteBack { .. } => NodeOp::Store,
                PathQuery::Manage(_) => NodeOp::Manage,
                PathQuery::Batch(_) => NodeOp::Batch,
            };
            (op, None, Some(query))
        }),
        Just((NodeOp::Local, None, None)),
    ];
    let numbers = any::<(u64, [u8; 16], u64, u32, u32, u64, u32)>();
    (body, numbers).prop_map(|((op, source, query), n)| NodeRequest {
        op,
        epoch: Epoch(n.0),
        block: BlockId::new(FileId(n.1), n.2),
        offset: n.3,
        len: n.4,
        file_size: n.5,
        deadline_ms: n.6,
        source,
        query,
        cached_only: false,
        retention: Retention::DEFAULT,
    })
}

fn views() -> impl Strategy<Value = ClusterView> {
    let state = prop_oneof![Just(MemberState::Active), Just(MemberState::Draining)];
    let member =
        (any::<(u64, u32, u64)>(), "[a-z0-9.:]{0,20}", state).prop_map(|(n, addr, state)| Member {
            id: NodeId(n.0),
            admin: addr.clone(),
            zone: addr.clone(),
            addr,
            weight: n.1,
            capacity: n.2,
            state,
            incarnation: n.2,
        });
    (any::<(u64, u64)>(), prop::collection::vec(member, 0..6)).prop_map(|(n, members)| {
        ClusterView {
            cluster: ClusterId([7; 16]),
            version: n.0,
            epoch: Epoch(n.1),
            block_size: BlockSize::DEFAULT,
            members,
            mounts: MountTable::standalone("s3://b/p".into(), [("k".into(), "v".into())].into()),
            revoked: Vec::new(),
        }
    })
}

/// Generates a valid, encoded message of any kind.
fn messages() -> impl Strategy<Value = Vec<u8>> {
    let head = any::<(u64, u32, u16)>().prop_map(|(epoch, data_len, trailer)| {
        let head = ResponseHead {
            outcome: if trailer % 2 == 0 {
                Ok(())
            } else {
                Err(ErrorKind::Busy)
            },
            tier: Tier::Disk,
            owners: 1,
            effort: Default::default(),
            epoch: Epoch(epoch),
            data_len,
            trailer_len: u32::from(trailer % 4096),
        };
        head.encode().to_vec()
    });
    let stat = (any::<u64>(), prop::option::of(attrs()))
        .prop_map(|(age_ms, found)| query::encode(&StatAnswer { age_ms, found }).unwrap());
    let list = prop::collection::vec((".{0,20}", attrs()), 0..20).prop_map(|entries| {
        let page = ListAnswer {
            listing: 1,
            age_ms: 2,
            end: entries.is_empty(),
            entries,
        };
        query::encode(&page).unwrap()
    });
    let seen = WatchPosition { log: 1, seq: 2 };
    let news = prop::option::of(prop::collection::vec(changes(), 0..10))
        .prop_map(move |changes| query::encode(&WatchAnswer { seen, changes }).unwrap());
    let offer = any::<([u8; 16], [u8; 32])>().prop_map(|(client, secret)| {
        let name = "millpond/node-1/0".to_owned();
        query::encode(&LocalOffer {
            name,
            client,
            secret,
        })
        .unwrap()
    });
    let answer = any::<(u64, u16)>().prop_map(|(epoch, len)| {
        let payload = LocalPayload::File {
            start: 0,
            len: 70_005 + u32::from(len),
            is_sealed: len % 2 == 0,
        };
        let (tier, epoch) = (Tier::Disk, Epoch(epoch));
        LocalResponse {
            tier,
            epoch,
            payload,
        }
        .encode()
        .to_vec()
    });
    prop_oneof![
        4 => requests().prop_map(|request| request.encode().unwrap()),
        1 => head,
        1 => stat,
        2 => list,
        1 => news,
        1 => offer,
        1 => answer,
        1 => views().prop_map(|view| pb::View::from(&view).encode_to_vec()),
        1 => views().prop_map(|view| serde_json::to_vec(&view).unwrap()),
    ]
}

proptest! {
    #[test]
    fn damaged_messages_cause_no_panic_and_reserve_little_memory(
        message in messages(),
        damages in damages(),
    ) {
        let bytes = damaged(message, &damages);
        let ((), most) = most_held(|| decode_as_everything(&bytes));
        prop_assert!(most <= allowed(bytes.len()), "{most} for {} bytes", bytes.len());
    }

    #[test]
    fn random_bytes_cause_no_panic_and_reserve_little_memory(
        bytes in prop::collection::vec(any::<u8>(), 0..600),
        magic in prop_oneof![Just(&b""[..]), Just(&b"MP\x01"[..]), Just(&b"ML\x01"[..])],
    ) {
        let bytes = [magic, &bytes].concat();
        let ((), most) = most_held(|| decode_as_everything(&bytes));
        prop_assert!(most <= allowed(bytes.len()), "{most} for {} bytes", bytes.len());
    }

    #[test]
    fn a_decoded_request_encodes_and_decodes_to_itself(request in requests(), damages in damages()) {
        let valid = request.encode().unwrap();
        prop_assert_eq!(read_request(&valid), Some(request));
        // So does a damaged message that is still a valid request.
        if let Some(other) = read_request(&damaged(valid, &damages)) {
            let again = other.encode().unwrap();
            prop_assert_eq!(read_request(&again), Some(other));
        }
    }

    #[test]
    fn views_and_response_heads_decode_to_what_was_encoded(
        view in views(),
        head in any::<[u8; RESPONSE_HEADER_LEN]>(),
    ) {
        let message = pb::View::from(&view).encode_to_vec();
        prop_assert_eq!(read_view(&message), Some(view.clone()));
        let json = serde_json::to_vec(&view).unwrap();
        prop_assert_eq!(serde_json::from_slice::<ClusterView>(&json).unwrap(), view);
        let mut framed = head;
        framed[..3].copy_from_slice(b"MP\x01");
        if let Ok(head) = ResponseHead::decode(&framed) {
            // An unknown error code becomes the code of `Internal`, so the heads are compared, not their bytes.
            prop_assert_eq!(ResponseHead::decode(&head.encode()), Ok(head));
        }
    }
}

#[test]
fn the_allocator_counts_freed_bytes_in_the_maximum() {
    let (_, most) = most_held(|| drop(vec![0u8; 12_345]));
    assert!((12_345..20_000).contains(&most), "{most}");
}
