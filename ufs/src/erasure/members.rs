//! Finds out which drives hold which places of a store, and in what state they are.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use rustix::fs::{Access, StatVfs};

use super::disk::{BEHIND, DIRECTORIES, Disk, Drive, REBUILDING, file_names, free_bytes};
use super::fault::Fault;
use super::label::Label;
use super::quorum::{Answers, Quorum};
use super::status::{DiskState, DiskStatus};

/// The drives of a store at one moment.
#[derive(Debug)]
pub(super) struct Members {
    pub(super) label: Label,
    /// The disks that hold a place, including those that hang.
    pub(super) disks: Vec<Arc<Disk>>,
    /// The state of every drive, by path.
    pub(super) states: Vec<DiskStatus>,
}

/// The top directory of a drive.
pub(super) struct Probe {
    pub(super) label: Option<Label>,
    pub(super) names: Vec<String>,
    stats: StatVfs,
}

/// The home directory of a disk.
struct Home {
    is_complete: bool,
    is_rebuilding: bool,
    is_writable: bool,
    /// Places that have missed a change, as far as this disk knows.
    behind: Vec<usize>,
}

impl Probe {
    pub(super) fn of(drive: &Drive) -> io::Result<Self> {
        let mut names = file_names(&drive.path)?;
        names.retain(|name| name != "lost+found");
        Ok(Self {
            names,
            label: Label::read(&drive.path)?,
            stats: rustix::fs::statvfs(&drive.path)?,
        })
    }

    /// Describes a drive that holds no place of the store with `label`.
    fn as_stranger(&self, label: &Label) -> (DiskState, String) {
        let note = match &self.label {
            _ if self.names.is_empty() => return (DiskState::Empty, String::new()),
            None => "it has other files".to_owned(),
            Some(own) if own.set == label.set => {
                "it was replaced, is a copy, or has lost its data".to_owned()
            }
            Some(own) => format!("it belongs to another store, called ec://{}", own.name),
        };
        (DiskState::Foreign, note)
    }
}

impl Home {
    fn of(disk: &Disk) -> io::Result<Self> {
        let names = file_names(&disk.home)?;
        let has = |name: &str| names.iter().any(|own| own == name);
        let is_writable = |dir| rustix::fs::access(disk.home.join(dir), Access::WRITE_OK).is_ok();
        let markers = file_names(&disk.home.join(BEHIND)).unwrap_or_default();
        Ok(Self {
            is_complete: DIRECTORIES.into_iter().all(has),
            is_rebuilding: has(REBUILDING),
            is_writable: DIRECTORIES.into_iter().all(is_writable),
            behind: markers
                .iter()
                .filter_map(|name| marked_place(name))
                .collect(),
        })
    }
}

impl Members {
    /// Examines `drives` for the first time. The store is the set called `name` with most disks.
    pub(super) async fn discover(
        name: &str,
        drives: &[Arc<Drive>],
        timeout: Duration,
    ) -> Result<Self, Fault> {
        let quorum = Quorum::reading(drives.len().div_ceil(2), timeout);
        let probes = quorum.each(drives, |drive| Probe::of(drive)).await;
        let label = choose_label(name, &probes).map_err(Fault::Invalid)?;
        Ok(Self::from_probes(label, probes, &[], quorum).await)
    }

    /// Examines `drives` again.
    pub(super) async fn refreshed(&self, drives: &[Arc<Drive>], quorum: Quorum) -> Self {
        let probes = quorum.each(drives, |drive| Probe::of(drive)).await;
        Self::from_probes(self.label.clone(), probes, &self.disks, quorum).await
    }

    async fn from_probes(
        mut label: Label,
        probes: Answers<Drive, Probe>,
        before: &[Arc<Disk>],
        quorum: Quorum,
    ) -> Self {
        for (_, probe) in &probes.done {
            probe.label.iter().for_each(|other| label.merge(other));
        }
        let mut members = Self {
            label,
            disks: Vec::new(),
            states: Vec::new(),
        };
        for (drive, probe) in &probes.done {
            members.add_probed(drive, probe);
        }
        let found = std::mem::take(&mut members.disks);
        let homes = quorum.each(&found, |disk| Home::of(disk)).await;
        members.add_homes(&homes.done);
        for (disk, error) in &homes.failed {
            members.add_failed(&disk.drive, error, before);
        }
        for (drive, error) in &probes.failed {
            members.add_failed(drive, error, before);
        }
        members.disks.sort_by_key(|disk| disk.place);
        members.states.sort_by(|a, b| a.path.cmp(&b.path));
        members
    }

    pub(super) fn are_all_ok(&self) -> bool {
        self.states.iter().all(|disk| disk.state == DiskState::Ok)
    }

    /// Returns the number of disks that hold a place and are not being rebuilt.
    pub(super) fn count_whole(&self) -> usize {
        self.disks.iter().filter(|disk| !disk.is_rebuilding).count()
    }

    /// Reports whether a disk has come, or was rebuilt, since the time of `before`.
    pub(super) fn has_more_than(&self, before: &Self) -> bool {
        let is_known = |disk: &Arc<Disk>| {
            (before.disks.iter())
                .any(|old| old.home == disk.home && (disk.is_rebuilding || !old.is_rebuilding))
        };
        !self.disks.iter().all(is_known)
    }

    /// Returns the places that no disk holds.
    pub(super) fn vacant(&self) -> impl Iterator<Item = usize> {
        (0..self.label.places.len())
            .filter(|place| self.disks.iter().all(|disk| disk.place != *place))
    }

    fn add_probed(&mut self, drive: &Arc<Drive>, probe: &Probe) {
        let place = self
            .vacant()
            .find(|&place| probe.names.contains(&self.label.home_name(place)));
        let free = free_bytes(&probe.stats);
        let (state, note) = match place {
            None => probe.as_stranger(&self.label),
            Some(_) if probe.label.is_none() => {
                (DiskState::Damaged, "its label is unreadable".to_owned())
            }
            Some(_) => (DiskState::Ok, String::new()),
        };
        self.disks
            .extend(place.map(|place| disk_at(&self.label, drive, place, false)));
        let size = probe.stats.f_blocks * probe.stats.f_frsize;
        self.states.push(DiskStatus {
            path: drive.path.clone(),
            place,
            state,
            note,
            size,
            free,
        });
    }

    fn add_homes(&mut self, homes: &[(Arc<Disk>, Home)]) {
        let behind: BTreeSet<_> = homes.iter().flat_map(|(_, home)| &home.behind).collect();
        for status in &mut self.states {
            let Some((disk, home)) = homes
                .iter()
                .find(|(disk, _)| Some(disk.place) == status.place)
            else {
                continue;
            };
            status.state = match status.state {
                _ if !home.is_complete => DiskState::Damaged,
                _ if !home.is_writable => DiskState::ReadOnly,
                _ if home.is_rebuilding => DiskState::Rebuilding,
                DiskState::Ok if behind.contains(&disk.place) => DiskState::Behind,
                state => state,
            };
            let is_rebuilding = home.is_rebuilding || !home.is_complete;
            self.disks
                .push(disk_at(&self.label, &disk.drive, disk.place, is_rebuilding));
        }
    }

    fn add_failed(&mut self, drive: &Arc<Drive>, error: &io::Error, before: &[Arc<Disk>]) {
        let (state, note) = match error.kind() {
            ErrorKind::NotFound => (DiskState::Missing, String::new()),
            _ if drive.threads.hangs() => (DiskState::Hanging, String::new()),
            _ => (DiskState::Failed, error.to_string()),
        };
        // A disk that is merely slow keeps its place, for calls that cannot do without it.
        let kept = before.iter().find(|disk| {
            state == DiskState::Hanging
                && disk.home == drive.path.join(self.label.home_name(disk.place))
                && self.vacant().any(|place| place == disk.place)
        });
        self.disks.extend(kept.cloned());
        self.states.retain(|status| status.path != drive.path);
        let (path, place) = (drive.path.clone(), kept.map(|disk| disk.place));
        self.states.push(DiskStatus {
            path,
            place,
            state,
            note,
            size: 0,
            free: 0,
        });
    }
}

/// Returns `drive` as the holder of `place`.
pub(super) fn disk_at(
    label: &Label,
    drive: &Arc<Drive>,
    place: usize,
    is_rebuilding: bool,
) -> Arc<Disk> {
    let home = drive.path.join(label.home_name(place));
    Arc::new(Disk {
        drive: Arc::clone(drive),
        place,
        home,
        is_rebuilding,
    })
}

/// Returns the place that the file `name` in [`BEHIND`] is about.
pub(super) fn marked_place(name: &str) -> Option<usize> {
    name.split('.').next()?.parse().ok()
}

fn choose_label(name: &str, probes: &Answers<Drive, Probe>) -> Result<Label, String> {
    let labels = || {
        probes
            .done
            .iter()
            .filter_map(|(_, probe)| probe.label.as_ref())
    };
    let named = || labels().filter(|label| label.name == name);
    let votes = |label: &Label| named().filter(|other| other.set == label.set).count();
    let Some(best) = named().max_by_key(|label| votes(label)) else {
        return Err(match (labels().next(), probes.failed.first()) {
            (Some(other), _) => format!("the disks belong to ec://{}", other.name),
            (None, Some((drive, error))) => format!("none of its disks can be used; {}: {error}", drive.path.display()),
            (None, None) => "none of its disks is formatted; mount them, or make a new store with `millpond format`".to_owned(),
        });
    };
    if named().any(|other| other.set != best.set && votes(other) == votes(best)) {
        return Err("the disks belong to two stores of this name; list those of one".to_owned());
    }
    Ok(best.clone())
}
