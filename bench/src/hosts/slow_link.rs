//! A link with a rate, a delay and a queue, between two TUN devices. Many kernels lack `netem`.
#![allow(unsafe_code, reason = "TUN devices are set up by ioctl")]

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};

/// Bytes per second: 1.6 Gbit/s, which two CPUs can fill.
pub(super) const RATE: f64 = 200e6;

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

/// Starts threads that pass the packets of `from` on to `to`. They end when `from` is deleted.
pub(super) fn forward(from: Arc<File>, to: Arc<File>) {
    let (queue, arrivals) = mpsc::channel::<(Instant, Vec<u8>)>();
    std::thread::spawn(move || {
        let mut packet = vec![0; MAX_PACKET];
        let mut busy_until = Instant::now();
        while let Ok(len) = (&*from).read(&mut packet) {
            let now = Instant::now();
            if busy_until <= now + MAX_QUEUED {
                busy_until = busy_until.max(now) + Duration::from_secs_f64(len as f64 / RATE);
                let _ = queue.send((busy_until + DELAY, packet[..len].to_vec()));
            }
        }
    });
    std::thread::spawn(move || {
        for (due, packet) in arrivals {
            #[expect(clippy::disallowed_methods, reason = "the delay is what is simulated")]
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            // A device that is down loses the packet.
            let _ = (&*to).write(&packet);
        }
    });
}
