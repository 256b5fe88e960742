//! Records as the next process finds them.

use std::collections::BTreeMap;
use std::io::{Read as _, Seek as _, Write as _};

use proptest::prelude::*;

use super::*;

/// Returns what a process would find if this one were killed now. `memory` stays as it is.
fn after_a_kill(memory: &mut File) -> io::Result<Arc<SharedRecords>> {
    let mut bytes = Vec::new();
    memory.rewind().unwrap();
    memory.read_to_end(&mut bytes).unwrap();
    let mut copy = tempfile::tempfile().unwrap();
    copy.write_all(&bytes).unwrap();
    SharedRecords::open(copy.into())
}

/// Returns the values of `records` by their keys.
fn values(records: &SharedRecords) -> BTreeMap<u8, Vec<u8>> {
    let all = records
        .read_all::<(u8, Vec<u8>)>(RecordKind::Inode)
        .unwrap();
    let values: BTreeMap<_, _> = all.iter().map(|(_, value)| value.clone()).collect();
    assert_eq!(values.len(), all.len(), "a key has two records");
    values
}

proptest! {
    #[test]
    fn a_transaction_is_found_whole_or_not_at_all(
        transactions in prop::collection::vec(
            (prop::collection::vec((0..6_u8, prop::option::of(0..1500_usize)), 1..5), any::<bool>()),
            1..8,
        ),
    ) {
        let mut records = SharedRecords::create().unwrap();
        let mut committed = BTreeMap::new();
        for (number, (changes, is_killed)) in transactions.into_iter().enumerate() {
            let mut memory = File::from(records.memory().unwrap());
            let all = records.read_all::<(u8, Vec<u8>)>(RecordKind::Inode).unwrap();
            let mut ids: BTreeMap<_, _> = all.iter().map(|(id, (key, _))| (*key, Some(*id))).collect();
            let mut wanted = committed.clone();
            let mut transaction = records.begin();
            for (key, len) in changes {
                let id = ids.entry(key).or_default();
                if let Some(len) = len {
                    let value = vec![number as u8; len];
                    transaction.save(id, RecordKind::Inode, &(key, &value));
                    wanted.insert(key, value);
                } else {
                    transaction.remove(id.take());
                    wanted.remove(&key);
                }
            }
            let killed = is_killed.then(|| after_a_kill(&mut memory).unwrap());
            drop(transaction);
            match killed {
                Some(next) => records = next,
                None => committed = wanted,
            }
            prop_assert_eq!(&values(&records), &committed);
        }
    }
}

#[test]
fn the_memory_grows_with_the_records_and_not_with_their_changes() {
    let records = SharedRecords::create().unwrap();
    let mut memory = File::from(records.memory().unwrap());
    let mut all: Vec<Record> = (0..20_000).map(|_| records.empty_record()).collect();
    for round in 0..5_u8 {
        for record in &mut all {
            record.save(RecordKind::Lock, &[round; 30]);
        }
    }
    assert_eq!(memory.metadata().unwrap().len(), 2 << 20);
    all.truncate(7);
    let next = after_a_kill(&mut memory).unwrap();
    let found = next.read_all::<[u8; 30]>(RecordKind::Lock).unwrap();
    assert_eq!(found.len(), 7);
    assert!(found.iter().all(|(_, value)| *value == [4; 30]));
}

#[test]
fn numbers_stay_unique_in_the_next_process() {
    let records = SharedRecords::create().unwrap();
    let first = records.unique_number();
    let next = after_a_kill(&mut File::from(records.memory().unwrap())).unwrap();
    assert!(next.unique_number() > first);
}

#[test]
fn another_format_and_incomplete_records_are_refused() {
    let file = tempfile::tempfile().unwrap();
    Cells::create(file.try_clone().unwrap(), 99).unwrap();
    let error = SharedRecords::open(file.into()).unwrap_err();
    assert!(error.to_string().contains("has format 99"), "{error}");

    let records = SharedRecords::create().unwrap();
    let no_memory = io::Error::from(io::ErrorKind::OutOfMemory);
    records.store.lock().cells.mark_incomplete(&no_memory);
    let error = after_a_kill(&mut File::from(records.memory().unwrap())).unwrap_err();
    assert!(error.to_string().contains("incomplete"), "{error}");
}
