//! The side of a mount's process in its conversation with the supervisor.

use std::os::fd::BorrowedFd;

use anyhow::Context as _;
use millpond_fuse::takeover::KeptMount;
use millpond_fuse::{MountedFs, Takeover};

use super::link::{Link, Order, Report};

/// The link to the supervisor, if there is one. The mount goes on if the supervisor ends.
#[derive(Debug)]
pub(super) struct SupervisorLink(Option<&'static Link>);

impl SupervisorLink {
    /// Takes the link from stdin if this process `is_supervised`.
    pub(super) fn open(is_supervised: bool) -> anyhow::Result<Self> {
        let link = is_supervised.then(Link::from_stdin).transpose();
        let link = link.context("cannot reach the supervisor")?.flatten();
        // Never closed: the supervisor takes the end of the link for the end of this process, and starts the next.
        Ok(Self(link.map(|link| &*Box::leak(Box::new(link)))))
    }

    /// Reports whether a supervisor would keep the mount for another process.
    pub(super) const fn is_open(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the mount that this process is to continue; `None` if it is to make a new one.
    pub(super) async fn takeover(&self) -> anyhow::Result<Option<Takeover>> {
        let Some(link) = self.0 else {
            return Ok(None);
        };
        let Some((Order::TakeOver, descriptors)) = link.receive().await else {
            return Ok(None);
        };
        let kept = KeptMount::from_descriptors(descriptors);
        Ok(Some(Takeover::open(
            kept.context("the supervisor has passed no mount")?,
        )?))
    }

    /// Passes the mount to the supervisor, and waits until it could replace this process.
    pub(super) async fn report_serving(&self, mounted: &MountedFs) {
        let Some(link) = self.0 else { return };
        let kept = mounted.to_keep().unwrap_or_else(|error| {
            tracing::warn!(%error, "cannot pass the mount to its supervisor");
            None
        });
        let descriptors: Vec<_> = kept.iter().flat_map(KeptMount::descriptors).collect();
        let device = mounted.device();
        self.report(&Report::Serving { device }, &descriptors).await;
        link.receive::<Order>().await;
    }

    /// Ends this process when the supervisor wants to replace it, unless programs would lose anything. Never returns.
    pub(super) async fn hand_over_when_asked(&self, mounted: &MountedFs) {
        while let Some(link) = self.0
            && let Some((order, _)) = link.receive().await
        {
            if !matches!(order, Order::HandOver) {
                continue;
            }
            match mounted.stop_for_handover().await {
                Ok(()) => {
                    tracing::info!("handing the mount over to another process");
                    // Destructors would unmount, and upload files that are still being written.
                    std::process::exit(0);
                }
                Err(why) => self.report(&Report::Refused(why.to_string()), &[]).await,
            }
        }
        std::future::pending().await
    }

    /// Tells the supervisor that the mount is meant to end.
    pub(super) async fn report_ending(&self) {
        self.report(&Report::Ending, &[]).await;
    }

    /// Tells the supervisor why this process ends.
    pub(super) async fn report_failure(&self, error: &anyhow::Error) {
        let why = millpond_process::run::chain(error);
        self.report(&Report::Failed(why), &[]).await;
    }

    async fn report(&self, report: &Report, descriptors: &[BorrowedFd<'_>]) {
        if let Some(link) = self.0
            && let Err(error) = link.send(report, descriptors).await
        {
            tracing::debug!(%error, "the supervisor is gone");
        }
    }
}
