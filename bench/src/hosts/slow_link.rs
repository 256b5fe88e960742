//! A link with a rate, a delay and a queue, between two TUN devices. Many kernels lack `netem`.
#![allow(unsafe_code, reason = "TUN devices are set up by ioctl")]

use std::collections::{BTreeMap, HashMap};
use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::ops::Range;
use std::os::fd::AsRawFd as _;
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

/// Bytes per second: 1.6 Gbit/s, which two CPUs can fill.
pub(super) const RATE: f64 = 200e6;

/// Bytes per second of a limited flow: a twentieth of the link, as EC2 gives 5 of 100 Gbit/s.
pub(super) const FLOW_RATE: f64 = RATE / 20.0;

/// Longest wait in the queue of a flow.
const MAX_QUEUED_IN_FLOW: Duration = Duration::from_millis(100);

/// The two ports of a packet, after the headers of the device and of IPv4.
const PORTS: Range<usize> = 30..34;

/// Delay in each direction. So 1.2 MB are in flight, as with 100 Gbit/s and a round trip of 0.1 ms.
const DELAY: Duration = Duration::from_millis(3);

/// Longest wait in the queue. Packets that would wait longer are dropped.
const MAX_QUEUED: Duration = Duration::from_millis(10);

/// Room for 64 KiB of segments and their header.
const MAX_PACKET: usize = 65 << 10;

/// Creates the device `eth0` in the network of the calling thread.
pub(super) fn open_device() -> Result<Arc<File>> {
    let device = File::options().read(true).write(true).open("/dev/net/tun");
    let device = device.context("cannot open /dev/net/tun")?;
    // An `ifreq`: the name, then the flags.
    let mut request = [0_u8; size_of::<libc::ifreq>()];
    let flags = (libc::IFF_TUN | libc::IFF_NO_PI | libc::IFF_VNET_HDR) as i16;
    request[..4].copy_from_slice(b"eth0");
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&flags.to_ne_bytes());
    // Segments pass in bundles, as through a network card.
    let offloads = libc::c_ulong::from(libc::TUN_F_CSUM | libc::TUN_F_TSO4);
    // SAFETY: the first call copies an `ifreq` from and to `request`, and the second takes a number.
    let is_ready = unsafe {
        libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) == 0
            && libc::ioctl(device.as_raw_fd(), libc::TUNSETOFFLOAD, offloads) == 0
    };
    match is_ready {
        true => Ok(Arc::new(device)),
        false => Err(io::Error::last_os_error()).context("cannot create a TUN device"),
    }
}

/// The queues of one direction: that of the link, and behind it one for each flow.
struct Queues {
    flow_rate: f64,
    busy_until: Instant,
    flows_busy_until: HashMap<[u8; 4], Instant>,
}

impl Queues {
    fn new(flow_rate: f64, now: Instant) -> Self {
        Self {
            flow_rate,
            busy_until: now,
            flows_busy_until: HashMap::new(),
        }
    }

    /// Returns the time at which `packet` arrives; `None` if it is dropped.
    fn pass(&mut self, packet: &[u8], now: Instant) -> Option<Instant> {
        let ports = packet.get(PORTS)?.try_into().ok()?;
        let flow = self.flows_busy_until.entry(ports).or_insert(now);
        if self.busy_until > now + MAX_QUEUED || *flow > now + MAX_QUEUED_IN_FLOW {
            return None;
        }
        let time_at = |rate| Duration::from_secs_f64(packet.len() as f64 / rate);
        self.busy_until = self.busy_until.max(now) + time_at(RATE);
        let leaves = self.busy_until.max(*flow);
        *flow = leaves + time_at(self.flow_rate);
        Some(leaves + DELAY)
    }
}

/// Starts threads that pass the packets of `from` on to `to`, each flow at up to `flow_rate`. They
/// end when `from` is deleted.
pub(super) fn forward(from: Arc<File>, to: Arc<File>, flow_rate: f64) {
    let (queue, arrivals) = mpsc::channel::<(Instant, Vec<u8>)>();
    std::thread::spawn(move || {
        let mut packet = vec![0; MAX_PACKET];
        let mut queues = Queues::new(flow_rate, Instant::now());
        while let Ok(len) = (&*from).read(&mut packet) {
            if let Some(due) = queues.pass(&packet[..len], Instant::now()) {
                let _ = queue.send((due, packet[..len].to_vec()));
            }
        }
    });
    std::thread::spawn(move || {
        let mut on_the_way = BTreeMap::<(Instant, u64), Vec<u8>>::new();
        for number in 0.. {
            while let Some(first) = on_the_way.first_entry()
                && first.key().0 <= Instant::now()
            {
                // A device that is down loses the packet.
                let _ = (&*to).write(&first.remove());
            }
            let next = on_the_way.keys().next();
            let wait = next.map_or(Duration::MAX, |(due, _)| {
                due.saturating_duration_since(Instant::now())
            });
            match arrivals.recv_timeout(wait) {
                Ok((due, packet)) => drop(on_the_way.insert((due, number), packet)),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn twenty_limited_flows_fill_the_link() {
        for (flow_rate, flows, share) in [
            (f64::INFINITY, 1, 1.0),
            (FLOW_RATE, 1, 0.05),
            (FLOW_RATE, 10, 0.5),
            (FLOW_RATE, 20, 1.0),
        ] {
            let start = Instant::now();
            let mut queues = Queues::new(flow_rate, start);
            let arrivals = (0..20_000_u32).filter_map(|n| {
                queues.pass(
                    &[(n % flows) as u8; 10_000],
                    start + Duration::from_micros(50) * n,
                )
            });
            let in_time = arrivals.filter(|due| *due <= start + Duration::from_secs(1));
            let found = in_time.count() as f64 / 20_000.0;
            assert!((found - share).abs() < 0.01, "{found} with {flows}");
        }
    }
}
