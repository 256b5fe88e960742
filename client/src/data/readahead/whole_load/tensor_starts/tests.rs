//! Tables of both formats, and walks over their starts.

use proptest::prelude::*;

use super::*;

const SIZE: u64 = 8 << 30;

/// Parses a file of which `bytes` at `offset` are at hand.
fn parse(offset: u64, bytes: &[u8]) -> Option<TensorStarts> {
    TensorStarts::parse(SIZE, |range| {
        let within = range.start.checked_sub(offset)? as usize..(range.end - offset) as usize;
        bytes.get(within).map(Bytes::copy_from_slice)
    })
}

/// Returns the end of a ZIP64 archive with members at 1 MiB and 5 GiB.
fn end_of_zip() -> Vec<u8> {
    let record = |len: usize, fields: &[(usize, &[u8])]| {
        let mut record = vec![0; len];
        for (at, field) in fields {
            record[*at..][..field.len()].copy_from_slice(field);
        }
        record
    };
    let far = (5_u64 << 30).to_le_bytes();
    [
        record(47, &[(0, b"PK\x01\x02"), (28, &[1]), (44, &[16])]),
        record(
            58,
            &[(0, b"PK\x01\x02"), (30, &[12]), (42, &[255; 4]), (50, &far)],
        ),
        record(
            76,
            &[
                (0, b"PK\x06\x06"),
                (40, &[105]),
                (48, &(SIZE - 203).to_le_bytes()),
            ],
        ),
        record(22, &[(0, b"PK\x05\x06")]),
    ]
    .concat()
}

#[test]
fn both_formats_tell_their_starts() {
    let json = br#"{"__metadata__":{"a":"b"},"y":{"data_offsets":[900000,900001]},"x":{"data_offsets":[0,9]}}"#;
    let header = [&(json.len() as u64).to_le_bytes(), &json[..]].concat();
    let first = header.len() as u64;
    assert_eq!(parse(0, &header).unwrap().starts, [first, first + 900_000]);
    assert_eq!(
        parse(SIZE - 203, &end_of_zip()).unwrap().starts,
        [1 << 20, 5 << 30]
    );
}

#[test]
fn only_a_walk_from_start_to_start_is_fetched_ahead() {
    let starts: Vec<u64> = (1..50).map(|n| n * n * 300_001).collect();
    let visit = |start: u64| start / PAGE * PAGE - 32 * PAGE..start / PAGE * PAGE + 32 * PAGE;
    let new = || TensorStarts {
        starts: starts.clone(),
        ..TensorStarts::default()
    };
    let mut walk = new();
    let mut fetched: Vec<Range<u64>> = Vec::new();
    for (step, read) in starts.iter().copied().map(visit).enumerate() {
        let is_hit = fetched
            .iter()
            .any(|it| it.start <= read.start && read.end <= it.end);
        assert_eq!(is_hit, step > MIN_STEPS, "step {step}");
        fetched.extend(walk.note(&read));
    }
    assert_eq!(fetched.len(), starts.len() - 1 - MIN_STEPS);
    let mut picking = new();
    assert!(
        [30, 7, 19, 40]
            .iter()
            .all(|n| picking.note(&visit(starts[*n])).is_empty())
    );
}

proptest! {
    #[test]
    fn a_damaged_directory_gives_no_start_outside_of_the_file(at in 0_usize..203, byte: u8) {
        let mut end = end_of_zip();
        end[at] = byte;
        let starts = parse(SIZE - 203, &end).unwrap_or_default().starts;
        prop_assert!(starts.iter().all(|start| *start < SIZE));
    }
}
