//! Rules for the mount table.

use millpond_proto::{Mount, MountId, MountPath};

use super::command::{MountChange, NewMount};
use super::outcome::{CommandAnswer, Effect};
use super::state::ClusterState;
use super::write_back::writes_back;
use crate::failure::Failure;

impl ClusterState {
    /// Adds a mount with the next id. Ids are never reused, so a mount that is removed and added again is a new one.
    pub(super) fn add_mount(
        &mut self,
        new: &NewMount,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        self.constants()?;
        let mount = Mount {
            id: MountId(self.next_mount),
            path: new.path.clone(),
            ufs: new.ufs.clone(),
            options: new.options.clone(),
        };
        self.mounts.add(mount.clone())?;
        self.next_mount += 1;
        effects.push(Effect::Settings);
        Ok(CommandAnswer::Mount(mount))
    }

    /// Changes the options of a mount. Nothing changes if one of the options to remove is not set.
    pub(super) fn update_mount(
        &mut self,
        change: &MountChange,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        let Some(mount) = self.mounts.at(&change.path) else {
            // The error of the table lists the existing paths.
            self.mounts.update(&change.path, change.set.clone())?;
            return Ok(CommandAnswer::Done);
        };
        let mut changed = mount.clone();
        for option in &change.unset {
            if changed.options.remove(option).is_none() {
                return Err(Failure::invalid(format!(
                    "cannot unset option {option:?} of the mount at {}: it is not set",
                    change.path
                )));
            }
        }
        let set = change.set.iter().map(|(k, v)| (k.clone(), v.clone()));
        changed.options.extend(set);
        // Every effect gives the view a new version, which is sent to all watchers.
        if changed != *mount {
            if !writes_back(&changed) {
                self.check_no_backlog(mount)?;
            }
            self.mounts.update(&change.path, changed.options.clone())?;
            if !writes_back(&changed) {
                self.close_write_log(changed.id, effects);
            }
            effects.push(Effect::Settings);
        }
        Ok(CommandAnswer::Mount(changed))
    }

    /// Removes a mount, and returns it. Its pins and jobs end at `unpins_at_ms`, if that is given.
    pub(super) fn remove_mount(
        &mut self,
        path: &MountPath,
        unpins_at_ms: Option<u64>,
        effects: &mut Vec<Effect>,
    ) -> Result<CommandAnswer, Failure> {
        if let Some(mount) = self.mounts.at(path) {
            self.check_no_backlog(mount)?;
        }
        if let Some(now_ms) = unpins_at_ms.filter(|_| self.jobs.has_work_in(path, &self.mounts)) {
            self.jobs.end_work_in(path, &self.mounts, now_ms)?;
            effects.push(Effect::OutsideView);
        }
        if self.jobs.end_loads_in(path, &self.mounts) {
            effects.push(Effect::OutsideView);
        }
        let mount = self.mounts.remove(path)?;
        self.close_write_log(mount.id, effects);
        effects.push(Effect::Settings);
        Ok(CommandAnswer::Mount(mount))
    }
}
