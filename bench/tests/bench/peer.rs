//! `millpond-bench peer`, run as a program.

use millpond_bench::record::{RunRecord, Status};

use super::support::program::{
    assert_goals_have_figures, bench, lock_page_cache, successful_record,
};

#[test]
#[ignore = "long"]
fn a_node_is_measured_beside_plain_quinn() {
    let _page_cache = lock_page_cache();
    let flags = ["--quick", "--runs", "2", "--duration", "20ms", "--json"];
    let record: RunRecord = successful_record(&bench("peer", &flags));
    let ids: Vec<_> = record.figures.iter().map(|row| row.id()).collect();
    let figures: Vec<_> = ids.iter().map(|id| id.replacen("peer/", "", 1)).collect();
    assert_goals_have_figures("peer", &figures);
    assert_eq!(
        ids,
        [
            "peer/quic/1m-4/throughput",
            "peer/quic/1m-4/cpu",
            "peer/quic/128k-4/throughput",
            "peer/quic/4k-1/p50",
            "peer/quic/1m-40/p99",
            "peer/tcp/1m-4/throughput",
            "peer/tcp/1m-4/cpu",
            "peer/tcp/128k-4/throughput",
            "peer/tcp/4k-1/p50",
            "peer/tcp-clear/1m-4/throughput",
            "peer/tcp-clear/1m-4/cpu",
            "peer/local/1m-4/throughput",
            "peer/local/quic-1m-4/throughput",
            "peer/local/quic-128k-4/throughput",
            "peer/local/quic-4k-1/p50",
        ]
    );
    for row in &record.figures {
        assert_eq!(row.status, Status::Measured, "{:?}", row.note);
        assert!(row.ratio.as_ref().unwrap().median > 0.0);
        assert_eq!(row.proof.ufs_requests, Some(0));
        assert_eq!(
            (row.proof.mismatches, row.proof.verified_bytes),
            (Some(0), Some(64 << 20))
        );
    }
}
