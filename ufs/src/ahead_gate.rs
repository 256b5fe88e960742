//! Limits the read-ahead in flight at one store to what that has shown to deliver in time.
//!
//! Memory may allow gigabytes, which on a narrow link would make all reads miss their deadline.
//! Bytes count as they arrive, so a fast link is known before its first requests have ended.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Bytes in flight without a measurement. They take 10 s at 100 Mbit/s.
const FIRST_WIDTH: u64 = 112 << 20;

/// Time within which all bytes in flight should arrive, and for which a measured rate counts.
pub const HORIZON: Duration = Duration::from_secs(6);

/// Time over which the rate is measured.
const SAMPLE: Duration = Duration::from_millis(100);

/// Admits requests that no reader waits for, in their order of arrival.
#[derive(Debug, Default)]
pub struct AheadGate(Mutex<GateState>);

#[derive(Debug, Default)]
struct GateState {
    in_flight: u64,
    /// The lengths of the waiting requests, by their places.
    waiting: BTreeMap<u64, (u64, oneshot::Sender<()>)>,
    next_place: u64,
    sample: Option<Sample>,
    /// The recent sample with the most bytes.
    best: Option<Sample>,
}

#[derive(Debug, Clone, Copy)]
struct Sample {
    began: Instant,
    bytes: u64,
}

/// A request that waits or is in flight, until this is dropped.
#[derive(Debug)]
pub struct AheadRequest {
    gate: Arc<AheadGate>,
    place: u64,
    len: u64,
    admitted: Option<oneshot::Receiver<()>>,
}

impl AheadGate {
    /// Puts a request for `len` bytes behind all others.
    pub fn enqueue(self: &Arc<Self>, len: u64) -> AheadRequest {
        let (sender, admitted) = oneshot::channel();
        let mut state = self.0.lock();
        let place = state.next_place;
        state.next_place += 1;
        state.waiting.insert(place, (len, sender));
        state.admit();
        AheadRequest {
            gate: Arc::clone(self),
            place,
            len,
            admitted: Some(admitted),
        }
    }

    /// Records that `bytes` have just come from the store.
    pub fn record_arrival(&self, bytes: u64) {
        let now = Instant::now();
        let mut state = self.0.lock();
        let running = state.sample.filter(|it| now < it.began + SAMPLE);
        let sample = Sample {
            began: running.map_or(now, |it| it.began),
            bytes: running.map_or(0, |it| it.bytes) + bytes,
        };
        state.sample = Some(sample);
        let is_outdone = |best: Sample| best.bytes < sample.bytes || now > best.began + HORIZON;
        if state.best.is_none_or(is_outdone) {
            state.best = Some(sample);
            state.admit();
        }
    }
}

impl GateState {
    /// Lets the first requests go, as far as they fit.
    fn admit(&mut self) {
        let samples = (HORIZON.as_millis() / SAMPLE.as_millis()) as u64;
        let width = FIRST_WIDTH.max(self.best.map_or(0, |it| it.bytes * samples));
        while self.in_flight < width
            && let Some((_, (len, sender))) = self.waiting.pop_first()
        {
            self.in_flight += len;
            let _ = sender.send(());
        }
    }
}

impl AheadRequest {
    /// Waits until the request may be sent.
    pub async fn admitted(&mut self) {
        if let Some(admitted) = &mut self.admitted {
            let _ = admitted.await;
            self.admitted = None;
        }
    }

    /// Counts the request as in flight now, because a reader has begun to wait for it.
    pub fn overtake(&self) {
        let mut state = self.gate.0.lock();
        if state.waiting.remove(&self.place).is_some() {
            state.in_flight += self.len;
        }
    }

    /// Returns the gate in which it counts.
    pub fn gate(&self) -> &AheadGate {
        &self.gate
    }
}

impl Drop for AheadRequest {
    fn drop(&mut self) {
        let mut state = self.gate.0.lock();
        if state.waiting.remove(&self.place).is_none() {
            state.in_flight -= self.len;
            state.admit();
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::time::sleep;

    use super::*;

    const BLOCK: u64 = 4 << 20;

    /// Returns the number of blocks that the gate admits at once, up to a thousand.
    fn width(gate: &Arc<AheadGate>) -> usize {
        let mut requests: Vec<_> = (0..1000).map(|_| gate.enqueue(BLOCK)).collect();
        let admitted =
            |it: &mut AheadRequest| tokio::task::unconstrained(it.admitted()).now_or_never();
        requests.iter_mut().map_while(admitted).count()
    }

    #[tokio::test(start_paused = true)]
    async fn a_fast_link_widens_it_at_once_and_a_narrow_one_takes_that_back() {
        let gate = Arc::<AheadGate>::default();
        assert_eq!(width(&gate), 28);
        gate.record_arrival(10 * BLOCK);
        assert_eq!(width(&gate), 600);
        for _ in 0..700 {
            sleep(Duration::from_millis(10)).await;
            gate.record_arrival(125_000);
        }
        assert_eq!(width(&gate), 28);
    }

    #[tokio::test]
    async fn a_request_that_overtakes_counts_and_a_withdrawn_one_does_not() {
        let gate = Arc::<AheadGate>::default();
        let first = gate.enqueue(FIRST_WIDTH);
        drop(gate.enqueue(BLOCK));
        let wanted = gate.enqueue(BLOCK);
        wanted.overtake();
        drop(first);
        assert_eq!(width(&gate), 27);
    }
}
