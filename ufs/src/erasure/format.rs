//! Makes drives the disks of a store. Nothing else writes to a drive that holds no place.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::ErasureStore;
use super::code::Geometry;
use super::disk::{
    DIRECTORIES, Disk, Drive, REBUILDING, create_directory, create_marker, if_present,
};
use super::fault::Fault;
use super::label::{FORMAT, LABEL, Label, Place};
use super::members::{Members, Probe, disk_at};
use super::quorum::{Answers, OnDrive, Quorum};
use super::settings::Settings;
use super::status::DiskState;
use crate::context::UfsContext;
use crate::error::{UfsError, UfsOp};

impl ErasureStore {
    /// Makes a store on the empty directories of the option `disks`, of which `parity` may fail,
    /// and remembers them for this user. Returns warnings.
    ///
    /// # Errors
    /// `Invalid` for numbers beyond the limits, and for a directory that is not empty or cannot be
    /// written.
    pub async fn format(
        uri: &str,
        options: &BTreeMap<String, String>,
        parity: usize,
        context: &UfsContext,
    ) -> Result<Vec<String>, UfsError> {
        let settings = Settings::parse(uri, options, context)?;
        let formatted = format_drives(&settings, parity).await;
        let mut warnings = formatted.map_err(|fault| fault.at(UfsOp::Put, uri.to_owned()))?;
        warnings.extend(settings.remember_disks(context));
        Ok(warnings)
    }

    /// Gives the places of lost disks to the empty directories `paths`, which must be among the
    /// option `disks`. The next repair fills them, in whichever process. The lost disks are never
    /// used again.
    ///
    /// # Errors
    /// `Invalid` if a directory is not empty, or if it is unclear which disk it replaces;
    /// `Unavailable` if too few disks are left to rebuild from.
    pub async fn replace(&self, paths: &[PathBuf]) -> Result<(), UfsError> {
        let replaced = self.replace_drives(paths).await;
        replaced.map_err(|fault| self.error(UfsOp::Put, "", fault))
    }

    async fn replace_drives(&self, paths: &[PathBuf]) -> Result<(), Fault> {
        let members = self.refresh().await;
        let places = self
            .choose_places(&members, paths)
            .map_err(Fault::Invalid)?;
        self.check_readable()?;
        let drives: Vec<_> = places.values().cloned().collect();
        all(self
            .writing(drives.len())
            .each(&drives, |drive| check_empty(drive))
            .await)?;
        let (mut label, mut new) = (members.label.clone(), Vec::new());
        for (place, drive) in places {
            let generation = label.places[place].generation + 1;
            label.places[place] = Place {
                generation,
                path: drive.path.clone(),
            };
            new.push(disk_at(&label, &drive, place, true));
        }
        // The old disks learn of it first, so that no crash leaves two holders of a place.
        for (disks, need) in [(&members.disks, self.geometry.data), (&new, new.len())] {
            let label = label.clone();
            self.writing(need)
                .each(disks, move |disk| prepare(disk, &label))
                .await
                .enough()?;
        }
        self.refresh().await;
        Ok(())
    }

    /// Returns the drives at `paths` by the places that they get.
    fn choose_places(
        &self,
        members: &Members,
        paths: &[PathBuf],
    ) -> Result<BTreeMap<usize, Arc<Drive>>, String> {
        let drives = &self.settings.drives;
        if let Some(path) = paths
            .iter()
            .find(|path| drives.iter().all(|drive| drive.path != **path))
        {
            return Err(format!(
                "{} is not among the disks; list it in place of the lost one",
                path.display()
            ));
        }
        // A drive that has its place is skipped, so an interrupted command can be repeated.
        let has_place = |path: &Path| members.disks.iter().any(|disk| disk.drive.path == path);
        let (mut places, mut moved) = (BTreeMap::new(), Vec::new());
        for drive in drives
            .iter()
            .filter(|drive| paths.contains(&drive.path) && !has_place(&drive.path))
        {
            match members
                .vacant()
                .find(|&place| members.label.places[place].path == drive.path)
            {
                Some(place) => drop(places.insert(place, Arc::clone(drive))),
                None => moved.push(Arc::clone(drive)),
            }
        }
        let vacant: Vec<_> = members
            .vacant()
            .filter(|place| !places.contains_key(place))
            .collect();
        if !moved.is_empty() && moved.len() != vacant.len() {
            return Err(format!(
                "{} disks are absent, and {} new ones have other paths; mount each new disk where \
                 the lost one was, or replace all at once",
                vacant.len(),
                moved.len()
            ));
        }
        places.extend(vacant.into_iter().zip(moved));
        Ok(places)
    }

    /// Restores the labels and directories of the disks that hold a place.
    pub(super) async fn repair_labels(&self) {
        let members = self.refresh().await;
        let mut label = members.label.clone();
        for disk in &members.disks {
            label.places[disk.place].path.clone_from(&disk.drive.path);
        }
        let repair = move |disk: &Arc<Disk>| complete(disk, &label);
        self.writing(0).each(&members.disks, repair).await;
        if members
            .states
            .iter()
            .any(|disk| disk.state == DiskState::Damaged)
        {
            self.refresh().await;
        }
    }
}

async fn format_drives(settings: &Settings, parity: usize) -> Result<Vec<String>, Fault> {
    let drives = &settings.drives;
    Geometry::new(drives.len(), parity).map_err(Fault::Invalid)?;
    let quorum = Quorum::writing(drives.len(), settings.timeout);
    let mut inodes = all(quorum.each(drives, |drive| check_empty(drive)).await)?;
    inodes.sort_unstable();
    if inodes.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(Fault::Invalid(
            "two of the disks are the same directory".to_owned(),
        ));
    }
    let label = Label {
        format: FORMAT,
        name: settings.name.clone(),
        set: format!("{:016x}", rand::random::<u64>()),
        parity,
        places: drives
            .iter()
            .map(|drive| Place {
                generation: 0,
                path: drive.path.clone(),
            })
            .collect(),
    };
    let disks: Vec<_> = (0..drives.len())
        .map(|place| disk_at(&label, &drives[place], place, false))
        .collect();
    if let Err(fault) = all(quorum.each(&disks, move |disk| prepare(disk, &label)).await) {
        let undo = |disk: &Arc<Disk>| {
            if_present(std::fs::remove_file(disk.drive.path.join(LABEL)))?;
            std::fs::remove_dir_all(&disk.home)
        };
        quorum.each(&disks, undo).await;
        return Err(fault);
    }
    let shares_device = inodes.windows(2).any(|pair| pair[0].0 == pair[1].0);
    let warning = "some of the directories are on the same file system, and would fail together";
    Ok(Vec::from_iter(shares_device.then(|| warning.to_owned())))
}

/// Returns the device and inode of `drive`, if it is an empty directory that can be written.
fn check_empty(drive: &Drive) -> io::Result<(u64, u64)> {
    let cause = match if_present(Probe::of(drive))? {
        None => "it does not exist; mount the disk, or create the directory".to_owned(),
        Some(Probe {
            label: Some(label), ..
        }) => format!(
            "it is a disk of ec://{}; empty it if that is not needed",
            label.name
        ),
        Some(probe) if !probe.names.is_empty() => {
            "it is not empty; name an empty directory".to_owned()
        }
        Some(_) => {
            rustix::fs::access(&drive.path, rustix::fs::Access::WRITE_OK)?;
            return drive.path.metadata().map(|dir| (dir.dev(), dir.ino()));
        }
    };
    Err(io::Error::other(cause))
}

/// Returns the values of `answers`, or the first failure.
fn all<I: OnDrive, T>(answers: Answers<I, T>) -> Result<Vec<T>, Fault> {
    match answers.failed.first() {
        Some((item, error)) => Err(Fault::Invalid(format!(
            "{}: {error}",
            item.drive().path.display()
        ))),
        None => Ok(answers.values()),
    }
}

/// Makes `disk` the holder of its place.
fn prepare(disk: &Arc<Disk>, label: &Label) -> io::Result<()> {
    create_directory(&disk.home)?;
    complete(disk, label)
}

/// Adds what the holder of a place lacks.
fn complete(disk: &Arc<Disk>, label: &Label) -> io::Result<()> {
    if disk.is_rebuilding {
        create_marker(&disk.home, REBUILDING)?;
    }
    for dir in DIRECTORIES {
        create_directory(&disk.home.join(dir))?;
    }
    let (stored, mut label) = (Label::read(&disk.drive.path)?, label.clone());
    // Another process may have replaced a disk meanwhile.
    stored.iter().for_each(|stored| label.merge(stored));
    match stored.as_ref() == Some(&label) {
        true => Ok(()),
        false => label.write(disk),
    }
}
