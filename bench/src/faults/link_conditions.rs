//! Conditions that traffic between two processes meets.

use std::time::Duration;

use tokio::sync::watch;

/// The conditions of one process's network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct LinkConditions {
    /// `true` if all packets are dropped in both directions, without an error for the sender.
    pub(super) cut: bool,
    /// Delay of each packet, in each direction.
    pub(super) delay: Duration,
    /// Number of datagrams in 10,000 that are lost, in each direction.
    pub(super) loss: u32,
}

impl LinkConditions {
    /// Returns the conditions for packets that pass both networks: cut if one is, with the sums of delays and losses.
    pub(super) fn and(self, other: Self) -> Self {
        Self {
            cut: self.cut || other.cut,
            delay: self.delay + other.delay,
            loss: self.loss + other.loss,
        }
    }
}

/// A path through several networks, whose conditions add up.
#[derive(Debug, Clone)]
pub(super) struct NetworkPath(Vec<watch::Receiver<LinkConditions>>);

impl NetworkPath {
    pub(super) const fn new(networks: Vec<watch::Receiver<LinkConditions>>) -> Self {
        Self(networks)
    }

    /// Returns the combined conditions of all networks on the path.
    pub(super) fn conditions(&self) -> LinkConditions {
        let one = |network: &watch::Receiver<LinkConditions>| *network.borrow();
        self.0
            .iter()
            .map(one)
            .fold(LinkConditions::default(), LinkConditions::and)
    }

    /// Waits until none of the networks on the path is cut.
    pub(super) async fn wait_until_uncut(&mut self) {
        for network in &mut self.0 {
            let uncut = network.wait_for(|conditions| !conditions.cut).await.is_ok();
            if !uncut {
                // Nothing can change the conditions any more, so the network stays cut.
                std::future::pending::<()>().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_cut_if_one_network_is_and_delays_add_up() {
        let (a, at_a) = watch::channel(LinkConditions::default());
        let (b, at_b) = watch::channel(LinkConditions::default());
        let path = NetworkPath::new(vec![at_a, at_b]);
        assert_eq!(path.conditions(), LinkConditions::default());
        a.send_replace(LinkConditions {
            cut: true,
            delay: Duration::from_millis(3),
            loss: 0,
        });
        b.send_replace(LinkConditions {
            cut: false,
            delay: Duration::from_millis(4),
            loss: 0,
        });
        assert!(path.conditions().cut);
        assert_eq!(path.conditions().delay, Duration::from_millis(7));
    }
}
