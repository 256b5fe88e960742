//! The amount that bulk transfers, such as the parts of uploads, have in flight.
//!
//! Memory may allow gigabytes, which on a slow link would all run into their timeouts. So a window
//! begins narrow, and widens until a transfer takes some times as long as it did then. Where the
//! link and the store have room, it grows by that factor in each round trip. The first transfers
//! widen it as soon as their bytes have left. It keeps its width while it is idle.

use std::ops::RangeInclusive;
use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use crate::object::body_watch::BodyWatch;

/// No window widens until transfers take longer than this: half of the default timeout of a write.
const LONGEST_TRANSFER: Duration = Duration::from_secs(15);

/// Admits transfers in their order of arrival. Each takes slots in proportion to its size.
#[derive(Debug)]
pub struct TransferWindow {
    free: Semaphore,
    bounds: RangeInclusive<u32>,
    slowdown: f64,
    state: Mutex<WindowState>,
}

#[derive(Debug, Default)]
struct WindowState {
    width: u32,
    /// Slots of all transfers that have arrived.
    arrived: u64,
    /// Slots of the first transfers whose bytes have left.
    departed: u64,
    /// True once a transfer has ended. From then on only the store's answers count, since a proxy
    /// may take bytes faster than the store behind it.
    has_outcome: bool,
    /// True if the window has widened before that.
    has_guessed: bool,
    /// The seconds and slots of the latest transfers that began in the narrowest window.
    narrow_seconds: f64,
    narrow_slots: f64,
}

/// A transfer in flight. If it is dropped before it has [arrived](Self::arrived), the window
/// loses its slots.
#[derive(Debug)]
pub struct Transfer<'a> {
    window: &'a TransferWindow,
    slots: u32,
    began: Instant,
    /// The slots that had arrived when it began.
    arrived_before: u64,
    departed_before: u64,
    began_narrow: bool,
    began_before_outcome: bool,
    /// The time that it might have taken, as a multiple of the time that it took.
    headroom: f64,
}

impl TransferWindow {
    /// Creates a window of `least` to `most` slots, which may slow a transfer `slowdown` times.
    pub fn new(least: u32, most: u32, slowdown: u32) -> Self {
        Self {
            free: Semaphore::new(least as usize),
            bounds: least..=most.max(least),
            slowdown: slowdown.into(),
            state: Mutex::new(WindowState {
                width: least,
                ..WindowState::default()
            }),
        }
    }

    /// Returns the present number of slots.
    pub fn width(&self) -> u32 {
        self.state.lock().width
    }

    /// Returns the largest number of slots.
    pub const fn widest(&self) -> u32 {
        *self.bounds.end()
    }

    /// Waits for `slots`, or for those of the narrowest window if they are fewer.
    pub async fn admit(&self, slots: u64) -> Transfer<'_> {
        let least = *self.bounds.start();
        let slots = slots.clamp(1, least.into()) as u32;
        // The semaphore is never closed.
        if let Ok(permit) = self.free.acquire_many(slots).await {
            permit.forget();
        }
        let state = self.state.lock();
        Transfer {
            window: self,
            slots,
            began: Instant::now(),
            arrived_before: state.arrived,
            departed_before: state.departed,
            began_narrow: state.width == least,
            began_before_outcome: !state.has_outcome,
            headroom: 0.0,
        }
    }
}

impl Transfer<'_> {
    /// Runs the `request` that sends the bytes. Calls `on_room` if the window may have widened
    /// before the answer.
    pub async fn send<T>(&self, request: impl Future<Output = T>, on_room: impl FnOnce()) -> T {
        let mut request = pin!(request);
        if self.began_narrow && !self.window.state.lock().has_outcome {
            let watch = BodyWatch::default();
            tokio::select! {
                biased;
                answer = watch.during(&mut request) => return answer,
                () = watch.departure() => self.departed(),
            }
            on_room();
        }
        request.await
    }

    /// Widens the window to what the link carries in the time that a transfer may take.
    fn departed(&self) {
        let window = self.window;
        let mut state = window.state.lock();
        if state.has_outcome {
            return;
        }
        state.departed += u64::from(self.slots);
        // Half of the bytes may still be in the buffers of sockets.
        let took = 2.0 * self.began.elapsed().as_secs_f64().max(1e-6);
        let headroom = (LONGEST_TRANSFER.as_secs_f64() / took).min(window.slowdown);
        let proven = ((state.departed - self.departed_before) as f64 * headroom) as u32;
        let more = proven.min(window.widest()).saturating_sub(state.width);
        state.width += more;
        state.has_guessed |= more > 0;
        window.free.add_permits(more as usize);
    }

    /// Reports whether it began before the store had answered anything, in a window that has widened
    /// by then. If it runs into a timeout, that width may be to blame, so it deserves another try.
    pub fn rests_on_guess(&self) -> bool {
        self.began_before_outcome && self.window.state.lock().has_guessed
    }

    /// Ends a transfer that has succeeded.
    pub fn arrived(mut self) {
        let took = self.began.elapsed().as_secs_f64().max(1e-6);
        let slots = f64::from(self.slots);
        let window = self.window;
        let mut state = window.state.lock();
        state.arrived += u64::from(self.slots);
        if self.began_narrow {
            state.narrow_seconds = state.narrow_seconds * 0.9 + took;
            state.narrow_slots = state.narrow_slots * 0.9 + slots;
        }
        let usual = slots * state.narrow_seconds / state.narrow_slots;
        let allowed = (usual * window.slowdown).min(LONGEST_TRANSFER.as_secs_f64());
        self.headroom = (allowed / took).min(window.slowdown);
    }
}

impl Drop for Transfer<'_> {
    fn drop(&mut self) {
        let window = self.window;
        let mut state = window.state.lock();
        state.has_outcome = true;
        if self.began_before_outcome && state.has_guessed && self.headroom == 0.0 {
            // The guess may be far wider than all that is in flight.
            let guessed = state.width - window.bounds.start();
            state.width -= window.free.forget_permits(guessed as usize) as u32;
        }
        let returned = (f64::from(self.slots) * self.headroom).round() as u32;
        let others = state.width - self.slots;
        // The link has shown only that it carries what arrived during this transfer.
        let proven = ((state.arrived - self.arrived_before) as f64 * self.headroom) as u32;
        let width = (others + returned).min(proven.max(state.width));
        state.width = width.clamp(*window.bounds.start(), window.widest());
        window.free.add_permits((state.width - others) as usize);
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use tokio::time::sleep;

    use super::*;

    /// Sends `count` parts of a second each over a link that carries `capacity` of them at a time.
    /// The store answers a second later. Returns the seconds of all, and those of the slowest.
    async fn send(window: &TransferWindow, count: usize, capacity: usize) -> (u64, u64) {
        let link = Semaphore::new(capacity);
        let began = Instant::now();
        let parts = (0..count).map(|_| async {
            let transfer = window.admit(8).await;
            let request = async {
                let turn = link.acquire().await;
                sleep(Duration::from_secs(1)).await;
                drop(turn);
                if let Some(watch) = BodyWatch::current() {
                    watch.note_departure();
                }
                sleep(Duration::from_secs(1)).await;
            };
            transfer.send(request, || {}).await;
            let took = transfer.began.elapsed().as_secs();
            transfer.arrived();
            took
        });
        let slowest = join_all(parts).await.into_iter().max().unwrap();
        (began.elapsed().as_secs(), slowest)
    }

    #[tokio::test(start_paused = true)]
    async fn a_free_link_is_filled_before_the_first_answer_and_the_next_file_starts_wide() {
        let window = TransferWindow::new(128, 960, 8);
        assert_eq!(send(&window, 120, 1000).await.0, 3);
        sleep(Duration::from_secs(3600)).await;
        assert_eq!(send(&window, 120, 1000).await.0, 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_proxy_that_takes_all_bytes_at_once_misleads_only_the_first_transfers() {
        let window = TransferWindow::new(128, 1024, 8);
        for widens in [true, false] {
            let failing = (0..128).map(|_| async {
                let request = async {
                    sleep(Duration::from_millis(1)).await;
                    if let Some(watch) = BodyWatch::current() {
                        watch.note_departure();
                    }
                    sleep(Duration::from_secs(30)).await;
                    window.width()
                };
                let transfer = window.admit(8).await;
                let width = transfer.send(request, || {}).await;
                assert!(widens || !transfer.rests_on_guess());
                assert!(
                    width == 128 || transfer.rests_on_guess() || !transfer.began_before_outcome
                );
                width
            });
            let widest = join_all(failing).await.into_iter().max().unwrap();
            assert_eq!((widest > 128, window.width()), (widens, 128));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_second_tries_after_a_wrong_guess_find_the_narrowest_window() {
        let window = TransferWindow::new(128, 4096, 12);
        let tries = (0..60).map(|_| async {
            let request = async {
                sleep(Duration::from_millis(1)).await;
                if let Some(watch) = BodyWatch::current() {
                    watch.note_departure();
                }
                sleep(Duration::from_secs(30)).await;
            };
            let first = window.admit(8).await;
            first.send(request, || {}).await;
            assert!(first.rests_on_guess());
            drop(first);
            let second = window.admit(8).await;
            assert_eq!((window.width(), second.rests_on_guess()), (128, false));
            sleep(Duration::from_secs(1)).await;
        });
        join_all(tries).await;
    }

    #[tokio::test(start_paused = true)]
    async fn transfers_on_a_slow_link_stay_within_their_timeout() {
        for capacity in [1, 2, 4, 16] {
            let window = TransferWindow::new(128, 4096, 8);
            let (_, slowest) = send(&window, 1000, capacity).await;
            assert!(slowest < 30, "{slowest} s at {capacity}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn single_transfers_and_failures_leave_a_narrow_window() {
        let window = TransferWindow::new(128, 1024, 8);
        for _ in 0..100 {
            send(&window, 1, 1).await;
        }
        assert_eq!(window.width(), 128);
        send(&window, 200, 200).await;
        assert!(window.width() > 128);
        for _ in 0..128 {
            drop(window.admit(8).await);
        }
        assert_eq!(
            (window.width(), window.free.available_permits()),
            (128, 128)
        );
    }
}
