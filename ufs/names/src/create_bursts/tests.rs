use std::ops::Range;

use super::*;

/// Absence is believed for half of this.
const TTL: Duration = Duration::from_secs(1);

/// The names of an empty group.
const COMPLETE: NamePage = NamePage {
    names: Vec::new(),
    is_complete: true,
};

/// Returns the time for which an answer is valid if the store is asked `at`.
fn valid(at: Instant) -> Range<Instant> {
    at..at + TTL / 2
}

fn change(path: &str, recursive: bool) -> PathChange {
    PathChange {
        path: path.to_owned(),
        recursive,
    }
}

/// Keeps the group of `names` that begin with `start`, which the store of `/d` returns at once.
fn add(bursts: &CreateBursts, start: &str, names: &[&str], at: Instant) {
    let names = names.iter().map(|name| (*name).to_owned()).collect();
    let group = NameGroup::new(start, names, 1, valid(at), at);
    bursts.add_group("/d", group, at, |_| true);
}

/// Returns bursts in which `/d` has enough new names for groups.
fn busy(now: Instant) -> CreateBursts {
    let bursts = CreateBursts::default();
    (0..FIRST).for_each(|_| bursts.count_absence("/d", now));
    bursts
}

fn is_absent(bursts: &CreateBursts, path: &str, now: Instant) -> bool {
    bursts.absence(path, 1, now).is_some()
}

#[test]
fn groups_are_listed_after_several_new_names_within_a_second() {
    let bursts = CreateBursts::default();
    let start = Instant::now();
    for second in 0..9 {
        let now = start + WINDOW * second;
        assert_eq!(bursts.group_to_list("/d", "f", 1, now), None);
        bursts.count_absence("/d", now);
    }
    let now = start + WINDOW * 9;
    (0..FIRST).for_each(|_| bursts.count_absence("/d", now));
    assert_eq!(bursts.group_to_list("/d", "f", 1, now).as_deref(), Some(""));
    assert_eq!(bursts.group_to_list("/e", "f", 1, now), None);
    assert_eq!(bursts.group_to_list("/d", "f", 1, now + WINDOW), None);
}

#[test]
fn a_group_answers_for_the_names_that_it_lacks_until_it_expires_or_they_change() {
    let start = Instant::now();
    let bursts = busy(start);
    add(&bursts, "f1", &["f1", "f17"], start);
    assert!(is_absent(&bursts, "/d/f10", start));
    assert!(!is_absent(&bursts, "/d/f17", start));
    assert!(!is_absent(&bursts, "/d/f2", start), "of another group");
    assert!(!is_absent(&bursts, "/d/f1/f10", start));
    assert!(!is_absent(&bursts, "/d/f10", start + TTL / 2));
    assert!(bursts.absence("/d/f10", 2, start).is_none(), "new mounts");

    bursts.forget(&change("/d/f10", false));
    assert!(!is_absent(&bursts, "/d/f10", start));
    assert!(is_absent(&bursts, "/d/f11", start));
    assert_eq!(
        bursts.group_to_list("/d", "f10", 1, start),
        None,
        "it has to be looked up by itself"
    );
    for concerned in [change("/d", false), PathChange::everything()] {
        add(&bursts, "f1", &[], start);
        assert!(is_absent(&bursts, "/d/f11", start));
        bursts.forget(&concerned);
        assert!(!is_absent(&bursts, "/d/f11", start), "{concerned:?}");
    }
}

#[test]
fn the_beginning_gets_longer_until_the_group_is_small_enough() {
    let start = Instant::now();
    let bursts = busy(start);
    let first = |numbers: Range<usize>| NamePage {
        names: numbers.map(|n| format!("img_{n:05}")).collect(),
        is_complete: false,
    };
    let next = |name| bursts.group_to_list("/d", name, 1, start);
    assert_eq!(next("img_04200").as_deref(), Some(""));
    bursts.record_listing("/d", "img_04200", "", &first(0..LARGEST_GROUP));
    assert_eq!(next("img_04200").as_deref(), Some("img_04"));
    bursts.record_listing(
        "/d",
        "img_04200",
        "img_04",
        &first(4000..4000 + LARGEST_GROUP),
    );
    assert_eq!(next("img_04200").as_deref(), Some("img_042"));
    bursts.record_listing("/d", "img_04200", "img_042", &COMPLETE);
    assert_eq!(next("img_04300").as_deref(), Some("img_043"), "never again");
    assert_eq!(next("img_04"), None, "nothing else is in its group");
    assert_eq!(next("img_04é00").as_deref(), Some("img_04é"));
}

#[test]
fn a_group_is_listed_again_before_it_expires_while_files_are_created_in_it() {
    let start = Instant::now();
    let bursts = busy(start);
    let ms = Duration::from_millis;
    let group = NameGroup::new("f", Vec::new(), 1, valid(start), start + ms(50));
    bursts.add_group("/d", group, start + ms(50), |_| true);
    let due = |n, at| {
        let made = (0..n).filter_map(|_| bursts.count_new_file("/d", "f1", start + at));
        made.collect::<Vec<_>>()
    };
    assert!(due(100, ms(399)).is_empty());
    assert_eq!(due(1, ms(400)), ["f"]);
    assert!(due(100, ms(450)).is_empty(), "it is being listed");
    add(&bursts, "f", &[], start + ms(450));
    assert!(due(FOR_A_GROUP - 1, ms(950)).is_empty(), "too few files");
    assert_eq!(due(1, ms(950)), ["f"]);
    assert!(bursts.count_new_file("/d", "g", start + ms(950)).is_none());
}

#[test]
fn names_are_looked_up_one_by_one_where_groups_answer_for_few() {
    let start = Instant::now();
    let bursts = busy(start);
    let list = |now| bursts.group_to_list("/d", "f", 1, now).is_some();
    for _ in 0..GROUPS_PER_REVIEW {
        assert!(list(start));
        bursts.record_listing("/d", "f", "", &COMPLETE);
    }
    assert!(!list(start));
    let later = start + PAUSE;
    (0..FIRST).for_each(|_| bursts.count_absence("/d", later));
    assert!(list(later));
    bursts.pause("/d", later);
    assert!(!list(later));
}

#[test]
fn memory_is_bounded() {
    let bursts = CreateBursts::default();
    let now = Instant::now();
    for number in 0..10 * DIRECTORIES {
        let dir = format!("/{number}");
        bursts.count_absence(&dir, now);
        let group = NameGroup::new("", Vec::new(), 1, valid(now), now);
        bursts.add_group(&dir, group, now, |_| true);
        let bursts = bursts.0.lock();
        assert!(bursts.len() <= DIRECTORIES);
        let groups: usize = bursts.values().map(|burst| burst.groups.len()).sum();
        assert!(groups <= GROUPS);
    }
}
