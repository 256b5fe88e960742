//! The requests for which the save of a long file waits.

use std::fs::{self, File};
use std::io::Write as _;
use std::time::{Duration, UNIX_EPOCH};

use millpond_s3_fixture::S3Op;

use crate::mount::support::{Rig, S3Server, wait_for};

#[test]
fn close_waits_only_for_the_upload_and_stat_shows_the_time_of_the_store() {
    let s3 = S3Server::start();
    let Some(rig) = Rig::with("s3://data", s3.options(), |it| it.read_only = false) else {
        return;
    };
    let mut file = File::create(rig.path("model.pt")).unwrap();
    s3.reset_counters();
    file.write_all(&vec![7; 20 << 20]).unwrap();
    wait_for("two parts", || s3.counters().put_bytes == 16 << 20);
    // The store dates the object to the beginning of its upload, and not to its last write.
    s3.faults().set_latency(Duration::from_millis(500));
    file.write_all(b"end").unwrap();
    let holds = [S3Op::Head, S3Op::List].map(|op| s3.faults().hold(Some(op)));
    nix::unistd::close(file).unwrap();
    // One to begin, three parts, and one to complete.
    assert_eq!(s3.counters().writes, 5);

    wait_for("the lookup", || holds.iter().any(|it| it.waiting() > 0));
    s3.faults().clear();
    let stored = s3.object("data", "model.pt").unwrap().last_modified;
    let shown = fs::metadata(rig.path("model.pt")).unwrap().modified();
    let [stored, shown] = [stored, shown.unwrap()].map(|it| it.duration_since(UNIX_EPOCH).unwrap());
    assert_eq!(shown.as_millis(), stored.as_millis());
}
