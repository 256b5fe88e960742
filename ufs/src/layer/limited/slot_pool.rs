//! A pool of slots for requests. Its size may change, and each class of request has a share.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

/// The class of a request. Neither class can take all slots of a pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RequestClass {
    /// A transfer of file content, which may hold its slot for as long as the reader takes.
    Read,
    /// A question about a path.
    Metadata,
}

/// Hands out slots, up to a limit. Other requests wait in the order of arrival.
///
/// - No more slots are in use than the limit allows. After the limit was lowered, none is handed
///   out until enough have come back.
/// - With a limit of two or more, neither class of request can hold all slots. Reads with slow
///   readers do not block a `stat`, and a walk through a tree does not block reads.
/// - A waiter that gives up loses only its place in the queue.
#[derive(Debug)]
pub(crate) struct SlotPool {
    state: Mutex<PoolState>,
}

/// Most waiting requests. Further ones are refused at once.
const MOST_WAITING: usize = 16 << 10;

/// The slots in use and the waiting requests, by class.
#[derive(Debug)]
struct PoolState {
    limit: u32,
    held: [u32; 2],
    queues: [VecDeque<Waiter>; 2],
    /// Number of requests that have waited so far, which gives their order across both queues.
    tickets: u64,
}

/// A request in the queue, and the channel on which it gets its slot.
#[derive(Debug)]
struct Waiter {
    ticket: u64,
    class: RequestClass,
    sender: oneshot::Sender<RequestSlot>,
}

/// The right to have one request in flight. Dropping it returns the slot to the pool.
#[derive(Debug)]
pub(crate) struct RequestSlot {
    pool: Arc<SlotPool>,
    class: RequestClass,
}

/// The result of a request for a slot.
#[derive(Debug)]
pub(super) enum SlotOffer {
    /// A slot was free.
    Free(RequestSlot),
    /// The request is in the queue; the channel delivers its slot.
    Queued(oneshot::Receiver<RequestSlot>),
    /// The queue is full.
    Full,
}

impl SlotOffer {
    /// Returns the slot, or `None` if the queue is full or none has come by `deadline`.
    ///
    /// # Cancel safety
    /// Dropping the future takes nothing.
    pub(super) async fn wait_until(self, deadline: Instant) -> Option<RequestSlot> {
        match self {
            Self::Free(slot) => Some(slot),
            Self::Queued(turn) => timeout_at(deadline, turn).await.ok()?.ok(),
            Self::Full => None,
        }
    }
}

impl SlotPool {
    /// Creates a pool of `limit` slots, or of 1 if that is 0.
    pub(crate) fn new(limit: u32) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::new(PoolState {
                limit: limit.max(1),
                held: [0; 2],
                queues: [VecDeque::new(), VecDeque::new()],
                tickets: 0,
            }),
        })
    }

    /// Returns the number of slots in use.
    pub(super) fn held(&self) -> u32 {
        self.state.lock().held.iter().sum()
    }

    /// Reports whether a request is waiting for a slot.
    pub(super) fn has_waiters(&self) -> bool {
        let state = self.state.lock();
        let mut waiting = state.queues.iter().flatten();
        waiting.any(|waiter| !waiter.sender.is_closed())
    }

    /// Changes the number of slots to `limit`, at least 1, and serves waiting requests.
    pub(crate) fn set_limit(self: &Arc<Self>, limit: u32) {
        let ready = {
            let mut state = self.state.lock();
            state.limit = limit.max(1);
            state.take_ready()
        };
        self.hand_out(ready);
    }

    /// Takes a free slot, or joins the queue.
    pub(super) fn request(self: &Arc<Self>, class: RequestClass) -> SlotOffer {
        let mut state = self.state.lock();
        if state.admits(class) {
            state.held[class as usize] += 1;
            return SlotOffer::Free(self.slot(class));
        }
        if state.waiting() >= MOST_WAITING {
            // Requests that gave up stay in the queue until their turn, and must not count as
            // waiting.
            state.drop_cancelled();
            if state.waiting() >= MOST_WAITING {
                return SlotOffer::Full;
            }
        }
        let (sender, turn) = oneshot::channel();
        let ticket = state.tickets;
        state.tickets += 1;
        state.queues[class as usize].push_back(Waiter {
            ticket,
            class,
            sender,
        });
        SlotOffer::Queued(turn)
    }

    /// Creates the slot that was counted as in use before.
    fn slot(self: &Arc<Self>, class: RequestClass) -> RequestSlot {
        RequestSlot {
            pool: Arc::clone(self),
            class,
        }
    }

    /// Sends slots, which are counted as in use already, to the waiters `ready`.
    // If a waiter gave up at this moment, its slot comes back when the message is dropped, outside
    // the lock.
    fn hand_out(self: &Arc<Self>, ready: Vec<Waiter>) {
        for waiter in ready {
            let _ = waiter.sender.send(self.slot(waiter.class));
        }
    }
}

impl Drop for RequestSlot {
    fn drop(&mut self) {
        let ready = {
            let mut state = self.pool.state.lock();
            state.held[self.class as usize] -= 1;
            state.take_ready()
        };
        self.pool.hand_out(ready);
    }
}

impl PoolState {
    /// Returns the number of waiting requests.
    fn waiting(&self) -> usize {
        self.queues.iter().map(VecDeque::len).sum()
    }

    /// Removes requests that gave up from the queues.
    fn drop_cancelled(&mut self) {
        for queue in &mut self.queues {
            queue.retain(|waiter| !waiter.sender.is_closed());
        }
    }

    /// Returns the most slots that one class of request may use.
    const fn share(&self) -> u32 {
        match self.limit {
            0 | 1 => 1,
            limit if limit < 16 => limit - 1,
            // A read holds its slot until its stream ends, and readers may be slow. Without shares,
            // enough of them would keep every stat out.
            limit => limit - limit / 8,
        }
    }

    /// Reports whether a request of `class` can have a slot.
    fn admits(&self, class: RequestClass) -> bool {
        self.held.iter().sum::<u32>() < self.limit && self.held[class as usize] < self.share()
    }

    /// Removes the waiters that can have a slot from the queues, in order of arrival, and counts
    /// their slots as in use.
    fn take_ready(&mut self) -> Vec<Waiter> {
        let mut ready = Vec::new();
        for queue in &mut self.queues {
            while queue.front().is_some_and(|w| w.sender.is_closed()) {
                queue.pop_front();
            }
        }
        loop {
            let first = [RequestClass::Read, RequestClass::Metadata]
                .into_iter()
                .filter(|class| self.admits(*class))
                .filter_map(|class| Some((self.queues[class as usize].front()?.ticket, class)))
                .min_by_key(|(ticket, _)| *ticket);
            let Some((_, class)) = first else {
                return ready;
            };
            if let Some(waiter) = self.queues[class as usize].pop_front()
                && !waiter.sender.is_closed()
            {
                self.held[class as usize] += 1;
                ready.push(waiter);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn free(pool: &Arc<SlotPool>, class: RequestClass) -> RequestSlot {
        match pool.request(class) {
            SlotOffer::Free(slot) => slot,
            other => panic!("no slot is free: {other:?}"),
        }
    }

    fn queued(pool: &Arc<SlotPool>, class: RequestClass) -> oneshot::Receiver<RequestSlot> {
        match pool.request(class) {
            SlotOffer::Queued(turn) => turn,
            other => panic!("not queued: {other:?}"),
        }
    }

    #[test]
    fn neither_class_of_request_can_take_all_slots() {
        for (first, other) in [
            (RequestClass::Read, RequestClass::Metadata),
            (RequestClass::Metadata, RequestClass::Read),
        ] {
            let pool = SlotPool::new(4);
            let _held: Vec<_> = (0..3).map(|_| free(&pool, first)).collect();
            let mut waits = queued(&pool, first);
            let slot = free(&pool, other);
            assert!(waits.try_recv().is_err());
            drop(slot);
            // The returned slot is reserved for the other class.
            assert!(waits.try_recv().is_err());
        }
    }

    #[test]
    fn a_single_slot_serves_both_classes() {
        let pool = SlotPool::new(1);
        let slot = free(&pool, RequestClass::Read);
        let mut waits = queued(&pool, RequestClass::Metadata);
        drop(slot);
        assert!(waits.try_recv().is_ok());
    }

    #[test]
    fn a_waiter_that_gave_up_is_skipped() {
        let pool = SlotPool::new(1);
        let slot = free(&pool, RequestClass::Read);
        let gone = queued(&pool, RequestClass::Read);
        let mut stays = queued(&pool, RequestClass::Read);
        drop(gone);
        drop(slot);
        let slot = stays.try_recv().expect("its turn");
        assert_eq!(pool.held(), 1);
        drop(slot);
        assert_eq!(pool.held(), 0);
    }

    #[test]
    fn a_slot_that_nobody_received_goes_to_the_next_waiter() {
        let pool = SlotPool::new(1);
        let slot = free(&pool, RequestClass::Read);
        let turn = queued(&pool, RequestClass::Read);
        let mut next = queued(&pool, RequestClass::Read);
        drop(slot);
        // The slot is in the channel of a waiter that gives up now.
        drop(turn);
        assert!(next.try_recv().is_ok());
    }

    #[test]
    fn a_lowered_limit_applies_when_enough_slots_are_returned() {
        let pool = SlotPool::new(8);
        let mut held: Vec<_> = (0..7).map(|_| free(&pool, RequestClass::Read)).collect();
        pool.set_limit(2);
        let mut waits = queued(&pool, RequestClass::Read);
        while held.len() > 1 {
            held.pop();
            assert!(waits.try_recv().is_err(), "{} are out", held.len());
        }
        held.pop();
        let _slot = waits.try_recv().expect("enough came back");
        let mut more = queued(&pool, RequestClass::Read);
        pool.set_limit(3);
        assert!(more.try_recv().is_ok());
    }

    #[derive(Debug, Clone, Copy)]
    enum Act {
        Enter(bool),
        Leave(usize),
        GiveUp(usize),
        Limit(u32),
    }

    fn act() -> impl Strategy<Value = Act> {
        prop_oneof![
            4 => any::<bool>().prop_map(Act::Enter),
            3 => any::<usize>().prop_map(Act::Leave),
            1 => any::<usize>().prop_map(Act::GiveUp),
            1 => (1u32..40).prop_map(Act::Limit),
        ]
    }

    proptest! {
        /// The pool counts exactly the slots in use, hands out no more than the limit, and lets no
        /// request wait that could have a slot.
        #[test]
        fn slots_are_neither_lost_nor_duplicated(acts in prop::collection::vec(act(), 1..300)) {
            let pool = SlotPool::new(5);
            let mut held: Vec<RequestSlot> = Vec::new();
            let mut turns: Vec<oneshot::Receiver<RequestSlot>> = Vec::new();
            let mut limit = 5;
            for act in acts {
                let before = pool.held();
                match act {
                    Act::Enter(read) => {
                        let class = if read { RequestClass::Read } else { RequestClass::Metadata };
                        match pool.request(class) {
                            SlotOffer::Free(slot) => held.push(slot),
                            SlotOffer::Queued(turn) => turns.push(turn),
                            SlotOffer::Full => prop_assert!(false, "not that many wait"),
                        }
                    }
                    Act::Leave(n) if !held.is_empty() => {
                        held.swap_remove(n % held.len());
                    }
                    Act::GiveUp(n) if !turns.is_empty() => {
                        turns.swap_remove(n % turns.len());
                    }
                    Act::Limit(new) => {
                        limit = new;
                        pool.set_limit(new);
                    }
                    Act::Leave(_) | Act::GiveUp(_) => {}
                }
                turns.retain_mut(|turn| match turn.try_recv() {
                    Ok(slot) => {
                        held.push(slot);
                        false
                    }
                    Err(_) => true,
                });
                prop_assert_eq!(pool.held(), held.len() as u32);
                prop_assert!(pool.held() <= limit.max(before));
                let state = pool.state.lock();
                for class in [RequestClass::Read, RequestClass::Metadata] {
                    let waits = state.queues[class as usize].iter();
                    let mut waits = waits.filter(|waiter| !waiter.sender.is_closed());
                    prop_assert!(!state.admits(class) || waits.next().is_none());
                }
            }
            drop(turns);
            drop(held);
            prop_assert_eq!(pool.held(), 0);
        }
    }
}
