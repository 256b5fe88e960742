//! The memory tier, in examples and against a map of its bytes.

use std::time::Instant;

use millpond_proto::{BlockId, FileId};
use proptest::prelude::*;

use super::*;
use crate::sources::OriginBytes;

const MIB: u32 = 1 << 20;

const FROM_STORE: (Origin, FetchReason) = (Origin::Ufs, FetchReason::Read);

fn id(n: u64) -> PieceId {
    PieceId {
        block: BlockId::new(FileId([1; 16]), n),
        index: 0,
    }
}

fn zeros(len: u32) -> Bytes {
    Bytes::from(vec![0; len as usize])
}

#[test]
fn bytes_never_exceed_the_capacity_and_the_least_recently_used_piece_goes_first() {
    let memory = LocalMemory::new(8 << 20);
    for n in 0..100 {
        memory.insert(id(n), 0, zeros(MIB), FROM_STORE, None);
        assert!(memory.live_bytes() <= 8 << 20, "at piece {n}");
        // The first piece is read again and again.
        assert!(memory.read(&id(0), 0..10).is_some());
    }
    assert!(memory.live_bytes() >= 6 << 20);
    assert!(memory.holds_any(&id(99)), "the newest was evicted");
    assert!(!memory.holds_any(&id(1)), "the oldest was not evicted");
}

#[test]
fn a_piece_that_comes_from_the_store_a_second_time_stays() {
    let memory = LocalMemory::new(8 << 20);
    let piece = Piece {
        id: id(0),
        offset: 0,
        len: MIB,
        start: 0,
    };
    for stays in [false, true] {
        let extent = memory.insert(piece.id, 0, zeros(MIB), FROM_STORE, None);
        for half in [0..MIB / 2, MIB / 2..MIB] {
            assert!(memory.holds_any(&piece.id));
            extent.hand_out(half, &mut OriginBytes::default());
            memory.evict_if_first_read(&piece, &[Origin::Ufs]);
        }
        assert_eq!(memory.holds_any(&piece.id), stays);
    }
}

#[test]
fn evicted_pieces_that_readers_keep_take_their_room_from_the_cache() {
    let memory = LocalMemory::new(8 << 20);
    let insert = |n| memory.insert(id(n), 0, zeros(MIB), FROM_STORE, None);
    let kept: Vec<_> = (0..4).map(insert).collect();
    (4..20).for_each(|n| drop(insert(n)));
    assert!(memory.live_bytes() <= 8 << 20);
    drop(kept);
    (20..30).for_each(|n| drop(insert(n)));
    assert_eq!(memory.live_bytes(), 7 << 20);
}

#[test]
fn a_stream_gives_up_the_far_end_of_what_it_holds_beyond_twice_its_share() {
    let memory = LocalMemory::new(32 << 20);
    let first = StreamId(1);
    memory.join(first);
    for n in 0..23 {
        memory.insert(id(n), 0, zeros(MIB), FROM_STORE, Some(first));
    }
    assert_eq!(memory.join(StreamId(2)), 8 << 20);
    assert!(memory.reserve(14 << 20).is_none());
    memory.join(StreamId(3));
    assert_eq!(memory.join(StreamId(4)), 4 << 20);
    let _room = memory.reserve(14 << 20).unwrap();
    assert!(memory.reserve(8 << 20).is_none());
    assert!((0..9).all(|n| memory.holds_any(&id(n))));
}

#[test]
fn a_stream_gives_up_the_pieces_that_it_has_passed_and_keeps_its_latest() {
    let memory = LocalMemory::new(32 << 20);
    let stream = StreamId(1);
    memory.join(stream);
    for n in 0..23 {
        memory.insert(id(n), 0, zeros(MIB), FROM_STORE, Some(stream));
    }
    for n in 0..20 {
        memory.read(&id(n), 0..MIB - 4096).unwrap();
    }
    let _room = memory.reserve(16 << 20).unwrap();
    for n in 100..140 {
        memory.insert(id(n), 0, zeros(MIB), FROM_STORE, None);
    }
    assert!((0..23).all(|n| memory.holds_any(&id(n)) == (n >= 16)));
}

#[test]
fn a_stream_holds_what_it_finds_in_memory() {
    let memory = LocalMemory::new(8 << 20);
    memory.insert(id(0), 0, zeros(MIB), FROM_STORE, None);
    memory.join(StreamId(1));
    memory.hold(&id(0), StreamId(1));
    for n in 1..20 {
        memory.insert(id(n), 0, zeros(MIB), FROM_STORE, None);
    }
    assert!(memory.holds_any(&id(0)));
}

#[test]
fn lent_memory_and_a_lower_capacity_evict_cached_bytes() {
    let memory = LocalMemory::new(8 << 20);
    let fill = |from: u64| {
        for n in from..from + 10 {
            memory.insert(id(n), 0, zeros(MIB), FROM_STORE, None);
        }
    };
    fill(0);
    let mut lent = memory.lend(2 << 20);
    assert!(memory.live_bytes() <= 6 << 20);
    lent.take(1 << 20);
    fill(10);
    assert!(memory.live_bytes() <= 5 << 20 && memory.live_bytes() >= 4 << 20);
    // More than the capacity can be lent, since writes do not wait for the cache.
    let all = memory.lend(8 << 20);
    assert_eq!((memory.live_bytes(), memory.reserved()), (0, 11 << 20));
    drop((lent, all));
    fill(20);
    assert!(memory.live_bytes() >= 7 << 20);
    memory.set_capacity(2 << 20);
    assert!(memory.live_bytes() <= 2 << 20);
    fill(30);
    assert!(memory.live_bytes() <= 2 << 20 && memory.holds_any(&id(39)));
}

#[test]
fn pieces_held_for_a_stream_are_not_evicted_until_they_are_read_or_released() {
    let memory = LocalMemory::new(8 << 20);
    let (one, two) = (StreamId(1), StreamId(2));
    assert_eq!(memory.join(one), 4 << 20);
    assert_eq!(memory.join(two), 2 << 20);
    memory.insert(id(1), 0, zeros(MIB), FROM_STORE, Some(one));
    memory.insert(id(2), 0, zeros(MIB), FROM_STORE, Some(two));
    memory.insert(id(3), 0, zeros(MIB), FROM_STORE, Some(two));
    let flood = |from: u64| {
        for n in from..from + 20 {
            memory.insert(id(n), 0, zeros(MIB), FROM_STORE, None);
        }
    };
    flood(100);
    assert!((1..=3).all(|n| memory.holds_any(&id(n))));

    // A piece is held until it is read to its end.
    assert!(memory.read(&id(2), 0..MIB / 2).is_some());
    flood(200);
    assert!(memory.read(&id(2), MIB / 2..MIB).is_some());
    flood(300);
    assert!(!memory.holds_any(&id(2)));
    assert!(memory.holds_any(&id(1)) && memory.holds_any(&id(3)));

    memory.release(two);
    flood(400);
    assert!(!memory.holds_any(&id(3)));
    assert!(memory.holds_any(&id(1)));
}

#[test]
fn pieces_held_for_an_idle_stream_are_released() {
    let mut tier = PieceCache::new(8 << 20);
    let start = Instant::now();
    let at = |secs| start + std::time::Duration::from_secs(secs);
    assert_eq!(tier.join(StreamId(1), at(0)), 4 << 20);
    let extent = Extent::new(0, zeros(MIB), FROM_STORE, &Arc::default());
    tier.insert(id(1), Arc::new(extent), Some(StreamId(1)));
    assert_eq!(tier.join(StreamId(2), at(3)), 2 << 20);
    assert!(tier.held_bytes() > 0);
    assert_eq!(
        tier.join(StreamId(2), at(6)),
        4 << 20,
        "the other stream is idle"
    );
    assert_eq!(tier.held_bytes(), 0);
    assert!(tier.bytes() > 0);
}

#[test]
fn reserved_memory_is_free_and_limited() {
    let memory = LocalMemory::new(8 << 20);
    for n in 0..8 {
        memory.insert(id(n), 0, zeros(MIB - 1024), FROM_STORE, None);
    }
    let mut room = memory.reserve(4 << 20).unwrap();
    assert!(memory.live_bytes() <= 4 << 20);
    assert!(
        memory.reserve(3 << 20).is_none(),
        "more than three quarters were reserved"
    );
    assert!(memory.may_hold(2 << 20) && !memory.may_hold(3 << 20));
    room.give_back(2 << 20);
    assert!(memory.reserve(3 << 20).is_some());
    drop(room);
    assert!(memory.reserve(6 << 20).is_some());
}

#[test]
fn a_piece_larger_than_the_tier_is_returned_and_not_cached() {
    let memory = LocalMemory::new(1 << 10);
    let extent = memory.insert(id(0), 0, zeros(MIB), FROM_STORE, None);
    let mut counted = OriginBytes::default();
    assert_eq!(extent.hand_out(10..14, &mut counted).len(), 4);
    drop(extent);
    assert!(!memory.holds_any(&id(0)));
    assert_eq!(memory.live_bytes(), 0);
}

#[test]
fn read_ahead_fills_the_gaps_of_a_piece_with_one_request() {
    let memory = LocalMemory::new(8 << 20);
    for n in 0..5 {
        memory.insert(id(0), n << 16, zeros(4096), FROM_STORE, None);
    }
    let gaps = memory.find_gaps_to_complete(&id(0), 0..MIB).gaps;
    assert!(gaps.iter().eq([&(4096..MIB)]));
    assert_eq!(memory.find_gaps(&id(0), 0..MIB).gaps.len(), 5);
}

proptest! {
    // Repeated reads count as reads from memory.
    #[test]
    fn each_byte_is_credited_to_its_origin_once(reads in proptest::collection::vec(1u32..=1000, 0..20)) {
        let memory = LocalMemory::new(1 << 20);
        let extent = memory.insert(id(0), 0, zeros(1000), (Origin::NodeMemory, FetchReason::Read), None);
        let mut counted = OriginBytes::default();
        for len in &reads {
            extent.hand_out(1000 - len..1000, &mut counted);
        }
        let total: u64 = reads.iter().map(|len| u64::from(*len)).sum();
        prop_assert_eq!(counted.total(), total);
        prop_assert_eq!(counted.of(Origin::NodeMemory), total.min(1000));
        prop_assert_eq!(counted.of(Origin::Memory), total.saturating_sub(1000));
    }

    #[test]
    fn the_tier_returns_exactly_the_bytes_that_were_inserted(
        puts in proptest::collection::vec((0u64..3, 0u32..200, 1u32..60, any::<bool>()), 0..40),
        looks in proptest::collection::vec((0u64..3, 0u32..250, 1u32..80), 1..30),
    ) {
        let memory = LocalMemory::new(1 << 20);
        memory.join(StreamId(1));
        let mut model = [[false; 400]; 3];
        let byte = |n: u64, at: u32| (u64::from(at) * 7 + n * 3) as u8;
        for (n, start, len, held) in puts {
            let data: Vec<u8> = (start..start + len).map(|at| byte(n, at)).collect();
            let holder = held.then_some(StreamId(n));
            memory.insert(id(n), start, data.into(), FROM_STORE, holder);
            for at in start..start + len {
                model[n as usize][at as usize] = true;
            }
        }
        for (n, start, len) in looks {
            let wanted = start..start + len;
            let known = |at: u32| model[n as usize][at as usize];
            let look = memory.find_gaps(&id(n), wanted.clone());
            let missing: Vec<u32> = look.gaps.iter().flat_map(Clone::clone).collect();
            let expected: Vec<u32> = wanted.clone().filter(|at| !known(*at)).collect();
            prop_assert_eq!(&missing, &expected);
            let parts = memory.read(&id(n), wanted.clone());
            prop_assert_eq!(parts.is_some(), expected.is_empty());
            if let Some(parts) = parts {
                let mut counted = OriginBytes::default();
                let bytes = parts.hand_out(&mut counted);
                let right: Vec<u8> = wanted.map(|at| byte(n, at)).collect();
                prop_assert_eq!(&bytes, &right);
                prop_assert_eq!(&parts.unread(), &right);
                prop_assert_eq!(counted.total(), right.len() as u64);
            }
        }
        let tier = memory.tier.lock();
        let live: u64 = memory.live_bytes();
        prop_assert!(tier.bytes() >= live);
        drop(tier);
        memory.clear();
        prop_assert_eq!(memory.occupied_and_promised().0, 0);
        prop_assert_eq!(memory.tier.lock().bytes(), 0);
    }
}

#[test]
fn evicted_buffers_are_freed_as_their_reservation_is_used() {
    let memory = LocalMemory::new(8 << 20);
    let buffers: Vec<_> = (0..7).map(|_| zeros(MIB)).collect();
    for (n, buffer) in (0..).zip(&buffers) {
        memory.insert(id(n), 0, buffer.clone(), FROM_STORE, None);
    }
    let freed = || buffers.iter().filter(|buffer| buffer.is_unique()).count();
    let mut room = memory.reserve(4 << 20).unwrap();
    assert_eq!(freed(), 0);
    assert_eq!(memory.occupied_and_promised(), (7 << 20, 0));
    room.prepare(1 << 20);
    assert_eq!(memory.occupied_and_promised(), (6 << 20, 1 << 20));
    room.give_back(1 << 20);
    assert_eq!(freed(), 1);
    drop(room);
    assert_eq!(freed(), 4);
}

#[tokio::test]
async fn read_ahead_that_waits_for_memory_gets_it_in_order_when_it_is_freed() {
    let memory = LocalMemory::new(4 << 20);
    let reserve = || memory.reserve(memory.most_held());
    let taken = reserve();
    let mut first = Box::pin(memory.when_room(reserve));
    let mut second = Box::pin(memory.when_room(reserve));
    assert!(futures::poll!(&mut first).is_pending());
    assert!(futures::poll!(&mut second).is_pending());
    drop(taken);
    assert!(futures::poll!(&mut second).is_pending());
    assert!(futures::poll!(&mut first).is_ready());
    assert!(futures::poll!(&mut second).is_ready());
}
