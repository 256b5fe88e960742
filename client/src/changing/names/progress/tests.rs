//! A model in which a host dies at any step of a rename, others use both paths, and the host mounts
//! again, where it may die again.

use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use rand::{RngExt as _, SeedableRng as _};

use super::*;

/// The names of files. The first has the same bytes in each run.
const NAMES: [&str; 5] = ["config", "a", "b", "c", "z"];

#[derive(Debug, Clone, PartialEq, Eq)]
struct Object {
    bytes: String,
    etag: String,
    second: u64,
    /// True if it was saved after the rename had stopped.
    is_foreign: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
struct Directory {
    files: BTreeMap<String, Object>,
    /// True if it was made after the rename had stopped.
    is_foreign: bool,
}

impl Directory {
    fn list(&self) -> Members {
        let describe = |(name, object): (&String, &Object)| {
            let version = FileVersion::ETag(object.etag.as_str().into());
            let time = SystemTime::UNIX_EPOCH + Duration::from_secs(object.second);
            let size = object.bytes.len() as u64;
            (
                name.clone(),
                Metadata::file(size, Some(version), Some(time)),
            )
        };
        self.files.iter().map(describe).collect()
    }
}

/// The host has died.
struct Died;

struct World {
    random: StdRng,
    old: Option<Directory>,
    new: Option<Directory>,
    /// The store's clock.
    second: u64,
    /// True if a copy has the ETag of its original.
    keeps_etags: bool,
    /// The lines of the note.
    note: Vec<String>,
    /// Requests and lines until the host dies.
    life: u32,
}

impl World {
    fn spend(&mut self) -> Result<(), Died> {
        self.life = self.life.checked_sub(1).ok_or(Died)?;
        Ok(())
    }

    fn record(&mut self, step: &Step) -> Result<(), Died> {
        self.spend()?;
        self.note.push(serde_json::to_string(step).unwrap());
        Ok(())
    }

    fn progress(&self) -> Progress {
        let mut progress = Progress::default();
        for line in &self.note {
            progress.apply(serde_json::from_str(line).unwrap());
        }
        progress
    }

    fn object(&mut self, name: &str, is_foreign: bool) -> Object {
        let bytes = match name {
            "config" => "{}".to_owned(),
            _ => format!("{:016x}", self.random.random::<u64>()),
        };
        Object {
            etag: bytes.clone(),
            bytes,
            second: self.second,
            is_foreign,
        }
    }

    fn shuffled(&mut self, members: &Members) -> Vec<String> {
        let mut names: Vec<_> = members.keys().cloned().collect();
        names.shuffle(&mut self.random);
        names
    }

    /// Does what the note and both paths leave to do, as a mount does.
    fn go_on(&mut self) -> Result<(), Died> {
        let Some(originals) = self.old.clone() else {
            return Ok(());
        };
        let old = originals.list();
        let new = self.new.as_ref().map(Directory::list);
        let Ok(rest) = self.progress().rest(&old, new.as_ref()) else {
            return Ok(());
        };
        for name in &rest.to_compare {
            if self.new.as_ref().unwrap().files[name].bytes != originals.files[name].bytes {
                return Ok(());
            }
        }
        for name in self.shuffled(&rest.uncopied) {
            self.spend()?;
            let mut copy = originals.files[&name].clone();
            if !self.keeps_etags {
                copy.etag = self.random.random::<u64>().to_string();
            }
            let version = FileVersion::ETag(copy.etag.as_str().into());
            let new = self.new.get_or_insert_default();
            new.files.insert(name.clone(), copy);
            self.record(&Step::Copied(name, version))?;
        }
        for step in self.progress().steps_to_remove(&old) {
            self.record(&step)?;
        }
        let last = last_file(&old);
        for name in self.shuffled(&old).iter().filter(|it| Some(*it) != last) {
            self.spend()?;
            self.old.as_mut().unwrap().files.remove(name);
        }
        self.record(&Step::RemovingLast)?;
        self.spend()?;
        self.old.as_mut().unwrap().files.clear();
        self.spend()?;
        self.old = None;
        Ok(())
    }

    /// Lets another host change one of the paths.
    fn interfere(&mut self) {
        self.second += u64::from(self.random.random_ratio(1, 4));
        let name = *NAMES.choose(&mut self.random).unwrap();
        let object = self.object(name, true);
        let made = Directory {
            is_foreign: true,
            ..Directory::default()
        };
        let path = match self.random.random_ratio(2, 3) {
            true => &mut self.old,
            false => &mut self.new,
        };
        match self.random.random_range(0..6) {
            0 => *path = None,
            1 => *path = Some(made),
            2 => drop(path.as_mut().map(|dir| dir.files.remove(name))),
            // Nothing shows that a file was saved again with the same bytes in the same second.
            _ if path.as_ref().is_some_and(|dir| !dir.is_foreign) && name == "config" => {}
            _ => drop(path.get_or_insert(made).files.insert(name.into(), object)),
        }
    }

    /// Mounts, and checks that nothing is lost, replaced, or taken from its writer.
    fn mount(&mut self, seed: u64) -> Result<(), Died> {
        let old = self.old.clone().unwrap_or_default();
        let new = self.new.clone().unwrap_or_default();
        let was_ending = self.progress().phase == Phase::RemovingLast;
        let outcome = self.go_on();
        let file = |dir: &Option<Directory>, name| dir.as_ref()?.files.get(name).cloned();
        for (name, object) in &new.files {
            let now = file(&self.new, name);
            assert_eq!(now.as_ref(), Some(object), "seed {seed}: replaced");
        }
        for (name, object) in &old.files {
            let stays = file(&self.old, name).is_some();
            let has_copy = file(&self.new, name).is_some_and(|it| it.bytes == object.bytes);
            assert!(stays || !object.is_foreign, "seed {seed}: {name} is moved");
            assert!(stays || has_copy, "seed {seed}: {name} is lost");
        }
        // At the very end, an empty directory is taken for the rest of the old one.
        let must_stay = old.is_foreign && !was_ending;
        assert!(self.old.is_some() || !must_stay, "seed {seed}: removed");
        outcome
    }
}

#[test]
fn a_late_mount_moves_only_the_files_that_its_rename_began_with() {
    for seed in 0..20_000 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut world = World {
            keeps_etags: random.random(),
            random,
            old: None,
            new: None,
            second: 0,
            note: Vec::new(),
            life: 1,
        };
        let mut run = Directory::default();
        for name in &NAMES[..world.random.random_range(2..=4)] {
            run.files.insert((*name).into(), world.object(name, false));
        }
        assert!(world.record(&Step::listed(&run.list())).is_ok());
        world.old = Some(run.clone());
        let is_alone = world.random.random_ratio(1, 4);
        loop {
            world.life = world.random.random_range(0..20);
            if world.mount(seed).is_ok() {
                break;
            }
            for _ in 0..world.random.random_range(0..if is_alone { 1 } else { 6 }) {
                world.interfere();
            }
        }
        if is_alone {
            let bytes = |dir: Directory| Vec::from_iter(dir.files.into_values().map(|it| it.bytes));
            assert_eq!(world.old, None, "seed {seed}");
            assert_eq!(world.new.map(bytes), Some(bytes(run)), "seed {seed}");
        }
    }
}

#[test]
fn a_note_without_members_stands_only_for_files_that_the_store_dates_before_its_end() {
    let at = |second| SystemTime::UNIX_EPOCH + Duration::from_secs(second);
    let file = |second| Metadata::file(1, None, Some(at(second)));
    let is_inferred = |members: &[Metadata]| {
        let names = NAMES.iter().map(|name| (*name).to_owned());
        Step::inferred(&names.zip(members.to_vec()).collect(), at(5)).is_some()
    };
    assert!(is_inferred(&[file(4), file(5), Metadata::directory()]));
    assert!(!is_inferred(&[file(4), file(6)]));
    assert!(!is_inferred(&[Metadata::directory()]));
    let dated_by_writer = Metadata {
        mode: Some(0o644),
        ..file(4)
    };
    assert!(!is_inferred(&[dated_by_writer]));
}
