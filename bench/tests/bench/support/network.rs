//! Networks for the processes of a test: Linux network namespaces behind a bridge.

use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};

/// A bridge with namespaces that reach each other and this host through it. Removed when dropped.
#[derive(Debug)]
pub(crate) struct Networks {
    /// First two parts of all addresses.
    prefix: String,
    tag: String,
    count: usize,
}

impl Networks {
    /// Creates `count` namespaces. If this machine cannot, prints that the test `test` is skipped and returns `None`.
    pub(crate) fn new(count: usize) -> Option<Self> {
        // Several tests of this process may have networks at the same time.
        static MADE: AtomicU32 = AtomicU32::new(0);
        let made = MADE.fetch_add(1, Ordering::Relaxed);
        let number = (std::process::id() + made * 17) % 60_000;
        let networks = Self {
            prefix: format!("10.{}", 100 + number % 100),
            tag: format!("mp{number}"),
            count,
        };
        if let Err(why) = networks.set_up() {
            millpond_s3_fixture::skip(format!("no network namespaces: {why}"));
            return None;
        }
        Some(networks)
    }

    fn set_up(&self) -> Result<(), String> {
        let (bridge, prefix) = (&self.tag, &self.prefix);
        ip(&format!("link add {bridge} type bridge"))?;
        ip(&format!("addr add {prefix}.0.1/24 dev {bridge}"))?;
        ip(&format!("link set {bridge} up"))?;
        for index in 0..self.count {
            let (space, link, addr) = (self.namespace(index), self.link(index), self.addr(index));
            ip(&format!("netns add {space}"))?;
            ip(&format!(
                "link add {link} type veth peer name eth0 netns {space}"
            ))?;
            ip(&format!("link set {link} master {bridge} up"))?;
            ip(&format!("-n {space} addr add {addr}/24 dev eth0"))?;
            ip(&format!("-n {space} link set eth0 up"))?;
            ip(&format!("-n {space} link set lo up"))?;
        }
        Ok(())
    }

    pub(crate) fn namespace(&self, index: usize) -> String {
        format!("{}-{index}", self.tag)
    }

    /// Returns the address of a namespace.
    pub(crate) fn addr(&self, index: usize) -> String {
        format!("{}.0.{}", self.prefix, index + 2)
    }

    /// Returns the address of this host on the bridge.
    pub(crate) fn gateway(&self) -> String {
        format!("{}.0.1", self.prefix)
    }

    fn link(&self, index: usize) -> String {
        format!("{}v{index}", self.tag)
    }

    /// Disconnects a namespace from the bridge.
    pub(crate) fn cut(&self, index: usize) {
        ip(&format!("link set {} down", self.link(index))).unwrap();
    }

    pub(crate) fn mend(&self, index: usize) {
        ip(&format!("link set {} up", self.link(index))).unwrap();
    }
}

impl Drop for Networks {
    fn drop(&mut self) {
        for index in 0..self.count {
            let _ = ip(&format!("link del {}", self.link(index)));
            let _ = ip(&format!("netns del {}", self.namespace(index)));
        }
        let _ = ip(&format!("link del {}", self.tag));
    }
}

fn ip(args: &str) -> Result<(), String> {
    let output = Command::new("ip").args(args.split(' ')).output();
    let output = output.map_err(|error| format!("ip: {error}"))?;
    match output.status.success() {
        true => Ok(()),
        false => Err(format!(
            "ip {args}: {}",
            String::from_utf8_lossy(&output.stderr)
        )),
    }
}
