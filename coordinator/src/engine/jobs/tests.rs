use millpond_proto::job::JobFailure;

use super::*;

pub(crate) fn spec(kind: JobKind, path: &str) -> JobSpec {
    JobSpec::new(kind, vec![MountPath::parse(path).unwrap()])
}

pub(crate) fn submit(table: &mut JobTable, spec: JobSpec) -> Result<JobId, Failure> {
    let new = NewJob {
        spec,
        by: "test".to_owned(),
        now_ms: 0,
        request_id: 0,
        schedule: None,
    };
    Ok(table.apply(&JobOp::Submit(new))?.0)
}

pub(crate) fn apply(table: &mut JobTable, op: &JobOp) -> bool {
    table.apply(op).unwrap().1
}

fn assign(table: &mut JobTable, id: JobId, after: u32) -> bool {
    apply(
        table,
        &JobOp::Assign {
            id,
            node: NodeId(1),
            after,
            progress: JobProgress::default(),
        },
    )
}

fn finish(table: &mut JobTable, id: JobId, attempt: u32, failed: &[&str]) -> bool {
    let failure = |path: &&str| JobFailure {
        path: (*path).to_owned(),
        reason: String::new(),
    };
    let progress = JobProgress {
        failed_paths: failed.len() as u64,
        failures: failed.iter().map(failure).collect(),
        ..JobProgress::default()
    };
    let failed_list = (!failed.is_empty()).then(|| ListId::of(b"failed"));
    apply(
        table,
        &JobOp::Finish {
            id,
            attempt,
            progress,
            failed_list,
            now_ms: id.0,
        },
    )
}

#[test]
fn only_the_latest_attempt_ends_a_job_and_a_retry_keeps_its_failures() {
    let mut table = JobTable::default();
    let id = submit(&mut table, spec(JobKind::Load, "/a")).unwrap();
    assert!(assign(&mut table, id, 0) && assign(&mut table, id, 1));
    assert!(!assign(&mut table, id, 1));
    assert!(!finish(&mut table, id, 1, &[]));
    assert!(finish(&mut table, id, 2, &["/a/f"]));
    assert_eq!(table.job(id).unwrap().state, JobState::Failed);
    assert!(apply(&mut table, &JobOp::Retry { id }));
    assert!(
        !finish(&mut table, id, 2, &[]),
        "the old report comes again"
    );
    assert!(table.job(id).unwrap().failed_list.is_some());
    assert!(assign(&mut table, id, 2) && finish(&mut table, id, 3, &[]));
    assert!(table.apply(&JobOp::Retry { id }).is_err());
}

#[test]
fn a_repeated_request_makes_one_job() {
    let mut table = JobTable::default();
    let new = NewJob {
        spec: spec(JobKind::Load, "/a"),
        by: String::new(),
        now_ms: 0,
        request_id: 7,
        schedule: None,
    };
    assert!(apply(&mut table, &JobOp::Submit(new.clone())));
    assert!(!apply(&mut table, &JobOp::Submit(new)));
    assert_eq!(table.jobs().count(), 1);
}

#[test]
fn a_pin_ends_only_as_a_whole_and_on_purpose() {
    let mut table = JobTable::default();
    submit(&mut table, spec(JobKind::Pin, "/a/b")).unwrap();
    let before = table.clone();
    for refused in [
        spec(JobKind::Free, "/a"),
        spec(JobKind::Free, "/a/b/c"),
        spec(JobKind::Unpin, "/a/b/c"),
    ] {
        assert!(
            submit(&mut table, refused)
                .unwrap_err()
                .to_string()
                .contains("pinned")
        );
    }
    assert_eq!(table, before);
    submit(
        &mut table,
        JobSpec {
            force: true,
            ..spec(JobKind::Free, "/a")
        },
    )
    .unwrap();
    assert!(table.pins.is_empty());
}

#[test]
fn a_mistyped_path_does_not_stay_pinned() {
    let mut table = JobTable::default();
    let id = submit(&mut table, spec(JobKind::Pin, "/typo")).unwrap();
    assert!(assign(&mut table, id, 0) && finish(&mut table, id, 1, &["/typo"]));
    assert!(table.pins.is_empty());
}

#[test]
fn the_table_stays_small_and_survives_a_snapshot() {
    let mut table = JobTable::default();
    let first = submit(&mut table, spec(JobKind::Load, "/long")).unwrap();
    for _ in 0..2 * MAX_ENDED_JOBS {
        let id = submit(&mut table, spec(JobKind::Load, "/a")).unwrap();
        assert!(assign(&mut table, id, 0) && finish(&mut table, id, 1, &[]));
    }
    assert_eq!(table.jobs().count(), MAX_ENDED_JOBS + 1);
    assert!(table.job(first).is_ok());
    table.scheduled.insert(MountId(1), (first, 5));
    assert_eq!(
        serde_json::from_str::<JobTable>(&serde_json::to_string(&table).unwrap()).unwrap(),
        table
    );
}
