use std::collections::{HashMap, HashSet};

use proptest::prelude::*;

use super::*;
use crate::attr::placeholder_attr;

const DIR: FileType = FileType::Directory;
const FILE: FileType = FileType::RegularFile;

fn version(n: u128) -> FileId {
    FileId::derive(
        "file:///x",
        &millpond_proto::FileVersion::Modified(n as i64),
        1,
    )
}

fn attr(size: u64) -> FileAttr {
    FileAttr {
        size,
        ..placeholder_attr(2, FILE)
    }
}

fn look(table: &mut InodeTable, parent: u64, name: &str, kind: FileType) -> u64 {
    table.lookup(parent, name, kind, None).unwrap().ino
}

#[test]
fn a_path_has_the_same_number_after_it_was_forgotten() {
    let mut table = InodeTable::new(InodeBinding::Name);
    let dir = look(&mut table, ROOT, "d", DIR);
    let file = look(&mut table, dir, "f", FILE);
    assert_eq!(table.path(ROOT).unwrap(), "/");
    assert_eq!(table.path(file).unwrap(), "/d/f");
    assert_eq!(table.child_path(ROOT, "x").unwrap(), "/x");
    assert_eq!(table.child_path(dir, "x").unwrap(), "/d/x");
    assert_eq!(table.peek(dir, "f"), file);
    table.forget(file, 1);
    table.forget(dir, 1);
    assert_eq!((table.len(), table.path(file)), (1, None));
    assert_eq!(look(&mut table, ROOT, "d", DIR), dir);
    assert_eq!(table.peek(dir, "f"), file);
    assert_eq!(look(&mut table, dir, "f", FILE), file);
}

#[test]
fn an_ancestor_stays_while_something_below_it_is_known() {
    let mut table = InodeTable::new(InodeBinding::Name);
    let a = look(&mut table, ROOT, "a", DIR);
    let b = look(&mut table, a, "b", DIR);
    let c = look(&mut table, b, "c", FILE);
    table.forget(a, 1);
    table.forget(b, 1);
    assert_eq!(table.len(), 4);
    assert_eq!(table.path(c).unwrap(), "/a/b/c");
    table.forget(c, 1);
    assert_eq!(table.len(), 1);
}

#[test]
fn the_root_is_never_forgotten() {
    let mut table = InodeTable::new(InodeBinding::Name);
    table.forget(ROOT, u64::MAX);
    assert_eq!(table.path(ROOT).unwrap(), "/");
}

#[test]
fn pages_are_kept_while_the_version_is_the_same_and_dropped_when_it_changes() {
    let mut table = InodeTable::new(InodeBinding::Name);
    let file = look(&mut table, ROOT, "f", FILE);
    let (old, new) = (version(1), version(2));
    let first = table.open(file, old, attr(1)).unwrap();
    assert!(!first.keep_pages && first.drop_attributes);
    table.confirm_pages_dropped(file, Some(old));
    assert!(table.open(file, old, attr(1)).unwrap().keep_pages);
    table.release(file);
    table.release(file);
    let again = table.open(file, old, attr(1)).unwrap();
    assert!(again.keep_pages && !again.drop_attributes);
    table.release(file);
    let changed = table.open(file, new, attr(2)).unwrap();
    assert!(!changed.keep_pages && changed.drop_attributes);
    table.confirm_pages_dropped(file, Some(new));
    assert!(table.open(file, new, attr(2)).unwrap().keep_pages);
}

/// The kernel may handle the answer to the second open first. If that let it keep its pages, the
/// second handle would read those of the old version.
#[test]
fn regression_pages_are_kept_only_once_a_read_shows_that_the_old_ones_are_gone() {
    let mut table = InodeTable::new(InodeBinding::Name);
    let file = look(&mut table, ROOT, "f", FILE);
    let (old, new) = (version(1), version(2));
    table.open(file, old, attr(1)).unwrap();
    table.confirm_pages_dropped(file, Some(old));
    table.release(file);

    assert!(!table.open(file, new, attr(2)).unwrap().keep_pages);
    assert!(!table.open(file, new, attr(2)).unwrap().keep_pages);
    table.confirm_pages_dropped(file, Some(old));
    assert!(!table.open(file, new, attr(2)).unwrap().keep_pages);
    table.confirm_pages_dropped(file, Some(new));
    assert!(table.open(file, new, attr(2)).unwrap().keep_pages);
}

#[test]
fn an_open_of_the_version_that_was_looked_up_needs_no_new_attributes() {
    let mut table = InodeTable::new(InodeBinding::Name);
    let file = table.lookup(ROOT, "f", FILE, Some(version(1))).unwrap().ino;
    assert!(
        !table
            .open(file, version(1), attr(1))
            .unwrap()
            .drop_attributes
    );
}

#[test]
fn a_file_replaced_while_open_gets_a_second_inode() {
    let mut table = InodeTable::new(InodeBinding::Name);
    let (old, new) = (version(1), version(2));
    let first = table.lookup(ROOT, "f", FILE, Some(old)).unwrap().ino;
    table.open(first, old, attr(10)).unwrap();
    // A look-up finds another version.
    let second = table.lookup(ROOT, "f", FILE, Some(new)).unwrap();
    assert_ne!(second.ino, first);
    assert_eq!(second.pinned_attr, None);
    // The open handle keeps its attributes, and nothing else opens on the old inode.
    assert_eq!(table.pinned_attr(first).unwrap().size, 10);
    assert_eq!(
        table
            .note_attributes(first, FILE, Some(new))
            .unwrap()
            .unwrap()
            .size,
        10
    );
    assert_eq!(table.open(first, new, attr(20)), Err(Replaced));
    assert!(table.open(second.ino, new, attr(20)).is_ok());
    assert_eq!(table.peek(ROOT, "f"), second.ino);
    // After the old inode is closed and forgotten, only the new one is left.
    table.release(first);
    table.forget(first, 1);
    assert_eq!(table.len(), 2);
    assert_eq!(look(&mut table, ROOT, "f", FILE), second.ino);
    // After both are forgotten, the name has its first number again.
    table.release(second.ino);
    table.forget(second.ino, 2);
    assert_eq!(table.len(), 1);
    assert!(table.displaced.is_empty());
    assert_eq!(table.peek(ROOT, "f"), first);
}

#[test]
fn an_open_that_finds_another_version_open_frees_the_name() {
    let mut table = InodeTable::new(InodeBinding::Name);
    let first = look(&mut table, ROOT, "f", FILE);
    table.open(first, version(1), attr(1)).unwrap();
    assert_eq!(table.open(first, version(2), attr(2)), Err(Replaced));
    let second = look(&mut table, ROOT, "f", FILE);
    assert_ne!(first, second);
    assert!(!table.open(second, version(2), attr(2)).unwrap().keep_pages);
}

#[test]
fn a_name_that_changed_its_kind_is_looked_up_again() {
    let mut table = InodeTable::new(InodeBinding::Name);
    let thing = look(&mut table, ROOT, "x", FILE);
    assert_eq!(table.note_attributes(thing, DIR, None), Err(Replaced));
    assert_eq!(look(&mut table, ROOT, "x", DIR), thing);
    assert_eq!(table.note_attributes(thing, DIR, None), Ok(None));
}

/// Derives few different numbers at first, so that collisions are common.
fn weak(parent: u64, name: &str, attempt: u32) -> u64 {
    match attempt {
        0..3 => derive_ino(parent, name, attempt) % 8,
        _ => derive_ino(parent, name, attempt),
    }
}

#[derive(Debug, Clone)]
enum Step {
    /// Looks up one of six names in one of the live directories.
    Lookup(usize, u8),
    /// Forgets up to this many look-ups of one of the live inodes.
    Forget(usize, u64),
    /// Frees the name of one of the live inodes.
    Detach(usize),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (any::<usize>(), 0..6u8).prop_map(|(at, name)| Step::Lookup(at, name)),
        3 => (any::<usize>(), 1..4u64).prop_map(|(at, count)| Step::Forget(at, count)),
        1 => any::<usize>().prop_map(Step::Detach),
    ];
    prop::collection::vec(step, 1..120)
}

/// An inode as the model expects it.
#[derive(Debug, Clone)]
struct Known {
    parent: u64,
    name: String,
    lookups: u64,
    attached: bool,
}

/// Returns the inodes that must be present: those with look-ups, and their ancestors.
fn needed(model: &HashMap<u64, Known>) -> HashSet<u64> {
    let mut needed = HashSet::from([ROOT]);
    for (ino, known) in model {
        if known.lookups > 0 {
            let mut at = *ino;
            while needed.insert(at) {
                at = model[&at].parent;
            }
        }
    }
    needed
}

proptest! {
    #[test]
    fn the_table_holds_exactly_what_the_kernel_knows(steps in steps()) {
        let mut table = InodeTable::with_derivation(InodeBinding::Name, weak);
        let mut model: HashMap<u64, Known> = HashMap::new();
        for step in steps {
            let mut live: Vec<u64> = model.keys().copied().collect();
            live.sort_unstable();
            match step {
                Step::Lookup(at, name) => {
                    live.push(ROOT);
                    let parent = live[at % live.len()];
                    let name = format!("n{name}");
                    let peeked = table.peek(parent, &name);
                    let ino = look(&mut table, parent, &name, DIR);
                    prop_assert_eq!(peeked, ino);
                    let expected = model.iter().find(|(_, known)| {
                        known.attached && known.parent == parent && known.name == name
                    });
                    match expected.map(|(ino, _)| *ino) {
                        Some(expected) => prop_assert_eq!(ino, expected),
                        None => prop_assert!(ino > ROOT && !model.contains_key(&ino)),
                    }
                    let known = model.entry(ino).or_insert(Known {
                        parent,
                        name,
                        lookups: 0,
                        attached: true,
                    });
                    known.lookups += 1;
                }
                Step::Forget(at, count) if !live.is_empty() => {
                    let ino = live[at % live.len()];
                    let known = model.get_mut(&ino).unwrap();
                    let count = count.min(known.lookups);
                    known.lookups -= count;
                    table.forget(ino, count);
                }
                Step::Detach(at) if !live.is_empty() => {
                    let ino = live[at % live.len()];
                    model.get_mut(&ino).unwrap().attached = false;
                    table.detach(ino);
                }
                Step::Forget(..) | Step::Detach(_) => {}
            }
            let needed = needed(&model);
            model.retain(|ino, _| needed.contains(ino));
            prop_assert_eq!(table.len(), needed.len());
            for (ino, known) in &model {
                prop_assert_eq!(table.parent(*ino), Some(known.parent));
                let path = table.child_path(known.parent, &known.name);
                prop_assert_eq!(table.path(*ino), path);
            }
        }
    }
}

/// Returns the version that `ino` is bound to.
fn bound(table: &InodeTable, ino: u64) -> Option<FileId> {
    table.bound_version(ino).map(|(version, _)| version)
}

#[test]
fn an_inode_bound_to_a_version_keeps_it_when_the_file_is_replaced() {
    let mut table = InodeTable::new(InodeBinding::Version);
    let (old, new) = (version(1), version(2));
    let look = |table: &mut InodeTable, version, size| {
        let lookup = table.lookup(ROOT, "f", FILE, Some(version)).unwrap();
        if lookup.pinned_attr.is_none() {
            table.keep_attr(lookup.ino, &attr(size));
        }
        lookup
    };
    let first = look(&mut table, old, 10);
    assert_eq!(
        (first.pinned_attr, bound(&table, first.ino)),
        (None, Some(old))
    );
    // The same version again, and a look-up without a version.
    assert_eq!(look(&mut table, old, 99).pinned_attr.unwrap().size, 10);
    let untold = table.lookup(ROOT, "f", FILE, None).unwrap();
    assert_eq!(
        (untold.ino, bound(&table, first.ino)),
        (first.ino, Some(old))
    );
    // The first inode may be open, although the kernel sent no request.
    let second = look(&mut table, new, 20);
    assert_ne!(second.ino, first.ino);
    assert_eq!(
        (second.pinned_attr, bound(&table, second.ino)),
        (None, Some(new))
    );
    assert_eq!(table.pinned_attr(first.ino).unwrap().size, 10);
    let given = table.note_attributes(first.ino, FILE, Some(new)).unwrap();
    assert_eq!(given.unwrap().size, 10);
    assert_eq!(table.name_of(first.ino), Some((ROOT, "f")));
    // The name now holds a directory.
    let third = table.lookup(ROOT, "f", DIR, None).unwrap();
    assert!(third.ino != first.ino && third.ino != second.ino);
    assert_eq!((third.pinned_attr, bound(&table, third.ino)), (None, None));
    // Each inode is removed when the kernel has forgotten it.
    assert!(!table.forget(first.ino, 2) && table.forget(first.ino, 1));
    assert!(table.forget(second.ino, 1) && table.forget(third.ino, 1));
    assert_eq!(table.len(), 1);
    assert!(table.displaced.is_empty());
}

#[test]
fn an_inode_is_bound_to_the_first_version_that_is_known() {
    let mut table = InodeTable::new(InodeBinding::Version);
    let shown = table.lookup(ROOT, "f", FILE, None).unwrap();
    table.keep_attr(shown.ino, &attr(10));
    assert_eq!((shown.pinned_attr, bound(&table, shown.ino)), (None, None));
    let known = table.lookup(ROOT, "f", FILE, Some(version(1))).unwrap();
    assert_eq!((known.ino, known.pinned_attr), (shown.ino, None));
    table.keep_attr(known.ino, &attr(20));
    assert_eq!(bound(&table, known.ino), Some(version(1)));
    // Right after a change, a listing has no version: the inode keeps its own until a look-up.
    let again = table.lookup(ROOT, "f", FILE, None).unwrap();
    assert_eq!(
        (again.ino, again.pinned_attr.unwrap().size),
        (known.ino, 20)
    );
    let next = table.lookup(ROOT, "f", FILE, Some(version(2))).unwrap();
    assert_ne!(next.ino, known.ino);
    assert_eq!(bound(&table, known.ino), Some(version(1)));
}

#[test]
fn a_bound_inode_switches_to_a_version_that_continues_its_own() {
    let mut table = InodeTable::new(InodeBinding::Version);
    let (old, new) = (version(1), version(2));
    let ino = table.lookup(ROOT, "f", FILE, Some(old)).unwrap().ino;
    table.keep_attr(ino, &attr(10));
    table.note_end(ino, VersionEnd::new(old, b"end"));
    let lookup = table.lookup_name(ROOT, "f", FILE, Some(new), true);
    assert!(lookup.is_some_and(|lookup| lookup.ino == ino && lookup.version_conflict));

    table.begin_rebind(ino, new, &attr(20));
    assert_eq!(bound(&table, ino), Some(new), "for reads");
    assert_eq!(table.pinned_attr(ino).unwrap().size, 10, "for the kernel");
    assert!(table.has_other_version(ino, new));
    table.finish_switch(ino);
    assert_eq!(table.pinned_attr(ino).unwrap().size, 20);
    let lookup = table.lookup_name(ROOT, "f", FILE, Some(new), true);
    assert!(lookup.is_some_and(|lookup| lookup.ino == ino && !lookup.version_conflict));
}

#[test]
fn a_bound_inode_whose_end_is_unknown_loses_its_name_to_another_version() {
    let mut table = InodeTable::new(InodeBinding::Version);
    let old = table.lookup(ROOT, "f", FILE, Some(version(1))).unwrap().ino;
    table.keep_attr(old, &attr(10));
    let lookup = table.lookup_name(ROOT, "f", FILE, Some(version(2)), true);
    assert!(lookup.is_some_and(|lookup| lookup.ino != old && !lookup.version_conflict));
}
