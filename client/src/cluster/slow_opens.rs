//! Notices when readers spend most of their time on asking a store whether files have changed. The
//! cache then hardly makes them faster, and a longer TTL would.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use millpond_net::clock::{self, Age as _};
use millpond_proto::health::{StoreHealth, StoreState};
use millpond_proto::{MetadataMode, MetadataTrust, MountId};
use parking_lot::Mutex;

use crate::cluster::ClusterService;

/// Number of look-ups that are judged together.
const LOOK_UPS_PER_ROUND: u32 = 500;

/// A look-up that takes less is not worth a word.
const SLOW_LOOK_UP: Duration = Duration::from_millis(2);

/// TTL from which on somebody has chosen it for a dataset.
const LONG_TTL: Duration = Duration::from_secs(60);

/// Time for which a finding is reported, so that it can still be seen after a short job.
const FINDING_LIFETIME: Duration = Duration::from_secs(600);

/// The look-ups of files, by mount.
#[derive(Debug, Default)]
pub(crate) struct SlowOpens(Mutex<BTreeMap<MountId, MountOpens>>);

#[derive(Debug, Default)]
struct MountOpens {
    round: Option<Round>,
    found_at: Option<Instant>,
}

#[derive(Debug)]
struct Round {
    began: Instant,
    /// The time for which readers had waited for data by then.
    earlier_data_wait: Duration,
    look_ups: u32,
    waited: Duration,
}

impl ClusterService {
    /// Counts the look-up of a file in `mount` that `took` so long. Logs the first finding.
    pub(crate) fn count_file_look_up(&self, mount: MountId, took: Duration) {
        if took < SLOW_LOOK_UP || !self.has_short_ttl(mount) {
            return;
        }
        let data_wait = || Duration::from_micros(self.accounts.wait_us());
        let mut mounts = self.slow_opens.0.lock();
        let opens = mounts.entry(mount).or_default();
        let round = opens.round.get_or_insert_with(|| Round {
            began: clock::now(),
            earlier_data_wait: data_wait(),
            look_ups: 0,
            waited: Duration::ZERO,
        });
        round.look_ups += 1;
        round.waited += took;
        // A file that is read for the first time takes a look-up and a read, which is no waste.
        if let Some(round) = opens.round.take_if(|it| it.look_ups == LOOK_UPS_PER_ROUND)
            && round.waited > round.began.age() / 2
            && round.waited > 2 * data_wait().saturating_sub(round.earlier_data_wait)
            && opens.found_at.replace(clock::now()).is_none()
            && let Some(health) = self.slow_store(mount)
            && let Some((finding, remedy)) = health.advice(self.peers.is_some())
        {
            tracing::warn!("{finding}: {remedy}");
        }
    }

    /// Returns the mounts whose readers have lately spent most of their time so.
    pub(crate) fn mounts_with_slow_opens(&self) -> Vec<MountId> {
        let mounts = self.slow_opens.0.lock();
        let found = mounts.iter().filter_map(|(mount, opens)| {
            (opens.found_at?.age() < FINDING_LIFETIME && self.has_short_ttl(*mount))
                .then_some(*mount)
        });
        found.collect()
    }

    /// Returns the health of the store of such a `mount`, unless that was removed.
    pub(crate) fn slow_store(&self, mount: MountId) -> Option<StoreHealth> {
        Some(StoreHealth {
            mount: self.snapshot().view().mounts.by_id(mount)?.path.to_string(),
            state: StoreState::Ok,
            slow_opens: true,
            ..StoreHealth::default()
        })
    }

    fn has_short_ttl(&self, mount: MountId) -> bool {
        let default = MetadataTrust {
            mode: self.config.metadata_mode,
            ttl: self.config.metadata_ttl,
        };
        let trust = self.snapshot().trust(mount, default);
        trust.mode == MetadataMode::Ttl && trust.ttl < LONG_TTL
    }
}
