//! Each row of the table of errors in `docs/reference/system-calls.md`: the answer of a store, and the errno
//! that a program gets through a mount.

use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use millpond_s3_fixture::{CUT, FailurePoint, S3Fixture, S3Op};
use parking_lot::Mutex;

use crate::mount::support::{Rig, S3Server, errno, fuse_is_usable};

const DOCUMENT: &str = include_str!("../../../../docs/reference/system-calls.md");

/// The deadline of calls. Retries end a twentieth before it, which has to outlast a busy CPU.
const DEADLINE: Duration = Duration::from_secs(30);

/// A call and the store's answer that makes it fail.
type Case = Box<dyn Fn(&S3Fixture, &Path) -> io::Result<()> + Sync>;

/// A row of the table, with the cases that show it.
struct Row {
    /// The answer, as the table in the document names it.
    answer: &'static str,
    error: (&'static str, i32),
    deadline: Duration,
    cases: Vec<Case>,
}

fn row(answer: &'static str, error: (&'static str, i32), cases: Vec<Case>) -> Row {
    Row {
        answer,
        error,
        deadline: DEADLINE,
        cases,
    }
}

fn case(call: impl Fn(&S3Fixture, &Path) -> io::Result<()> + Sync + 'static) -> Case {
    Box::new(call)
}

/// Runs `call` while the store answers every write like this.
fn answered(status: u16, code: &'static str, call: fn(&Path) -> io::Result<()>) -> Case {
    case(move |s3, dir| {
        if !code.is_empty() {
            s3.faults().set_code(code);
        }
        s3.faults().fail_all(status);
        call(dir)
    })
}

fn stat(dir: &Path) -> io::Result<()> {
    dir.join("file").metadata().map(drop)
}

fn read(dir: &Path) -> io::Result<()> {
    std::fs::read(dir.join("file")).map(drop)
}

fn remove(dir: &Path) -> io::Result<()> {
    std::fs::remove_file(dir.join("file"))
}

/// Makes a new file, applies `fault` and uploads the file. The name is not looked up again, so the
/// fault hits the upload itself.
fn write(s3: &S3Fixture, dir: &Path, fault: impl Fn(&S3Fixture)) -> io::Result<()> {
    let mut file = File::create_new(dir.join("new"))?;
    file.write_all(b"content")?;
    fault(s3);
    file.sync_all()
}

/// Uploads a new file while the store answers every request like this.
fn written(status: u16, code: &'static str) -> Case {
    case(move |s3, dir| {
        write(s3, dir, |s3| {
            if !code.is_empty() {
                s3.faults().set_code(code);
            }
            // Not a HEAD that the mount may still send for the new name: its answer has no body, and so no code.
            s3.faults().fail_next_of(S3Op::Write, u64::MAX, status);
        })
    })
}

fn table() -> Vec<Row> {
    vec![
        row(
            "404",
            ("ENOENT", libc::ENOENT),
            vec![
                answered(404, "", stat),
                case(|_, dir| dir.join("absent").metadata().map(drop)),
            ],
        ),
        row(
            "401, 403",
            ("EACCES", libc::EACCES),
            vec![
                answered(403, "", stat),
                answered(401, "", read),
                written(403, ""),
            ],
        ),
        row(
            "`InvalidObjectState`, `BlobArchived`: the object is archived",
            ("ENODATA", libc::ENODATA),
            vec![answered(403, "InvalidObjectState", read)],
        ),
        row(
            "409 or 412, to a new file of `O_EXCL`",
            ("EEXIST", libc::EEXIST),
            vec![
                case(|s3, dir| {
                    // The kernel's look-up finds the name free in the cache.
                    assert!(!dir.join("new").exists());
                    s3.put("data", "new", "another");
                    File::create_new(dir.join("new")).map(drop)
                }),
                case(|s3, dir| {
                    s3.faults().fail_next_of(S3Op::Write, u64::MAX, 409);
                    File::create_new(dir.join("new")).map(drop)
                }),
            ],
        ),
        row(
            "409 or 412, to a file that another client has written, or replaced while it is read",
            ("ESTALE", libc::ESTALE),
            vec![
                case(|s3, dir| write(s3, dir, |s3| drop(s3.put("data", "new", "another")))),
                case(|s3, dir| {
                    let mut file = File::options().append(true).open(dir.join("file"))?;
                    file.write_all(b"more")?;
                    s3.put("data", "file", "another");
                    file.sync_all()
                }),
                case(|s3, dir| {
                    let mut file = File::open(dir.join("file"))?;
                    s3.put("data", "file", "another");
                    io::copy(&mut file, &mut io::sink()).map(drop)
                }),
            ],
        ),
        row(
            "409 to another change, after retries",
            ("EIO", libc::EIO),
            vec![answered(409, "", remove)],
        ),
        row(
            "429, or 503 with `SlowDown`, after retries",
            ("EIO", libc::EIO),
            vec![
                answered(429, "", stat),
                answered(503, "SlowDown", read),
                written(503, "SlowDown"),
            ],
        ),
        row(
            "500, 502, 503, after retries",
            ("EIO", libc::EIO),
            vec![
                answered(500, "", stat),
                answered(502, "", read),
                written(503, "ServiceUnavailable"),
            ],
        ),
        row(
            "nothing: no connection, after retries",
            ("EIO", libc::EIO),
            vec![case(|s3, dir| {
                s3.faults().set_refuse_connections(true);
                // Existing connections break off, too.
                s3.faults().fail_at(0, u64::MAX, FailurePoint::Before, CUT);
                stat(dir)
            })],
        ),
        row(
            "bytes that break off, each time",
            ("ETIMEDOUT", libc::ETIMEDOUT),
            vec![case(|s3, dir| {
                s3.faults().cut_next(u64::MAX, 3);
                read(dir)
            })],
        ),
        row(
            "408, 504, after retries",
            ("ETIMEDOUT", libc::ETIMEDOUT),
            vec![answered(504, "", stat), written(408, "")],
        ),
        Row {
            deadline: Duration::from_millis(500),
            ..row(
                "nothing within the deadline",
                ("ETIMEDOUT", libc::ETIMEDOUT),
                vec![case(|s3, dir| {
                    let _gate = s3.faults().hold(None);
                    stat(dir)
                })],
            )
        },
        row(
            "413, `EntityTooLarge`, `MetadataTooLarge`",
            ("EFBIG", libc::EFBIG),
            vec![written(413, ""), written(400, "EntityTooLarge")],
        ),
        row(
            "414, `KeyTooLongError`",
            ("ENAMETOOLONG", libc::ENAMETOOLONG),
            vec![written(414, ""), written(400, "KeyTooLongError")],
        ),
        row(
            "507, `InsufficientCapacity`, `XMinioStorageFull`",
            ("ENOSPC", libc::ENOSPC),
            vec![written(507, ""), written(400, "XMinioStorageFull")],
        ),
        row(
            "`QuotaExceeded` and the like",
            ("EDQUOT", libc::EDQUOT),
            vec![written(403, "QuotaExceeded")],
        ),
        row(
            "405 to a change",
            ("EROFS", libc::EROFS),
            vec![
                written(405, ""),
                case(|s3, dir| {
                    s3.faults().fail_next_of(S3Op::Write, u64::MAX, 405);
                    remove(dir)
                }),
            ],
        ),
        row(
            "a lease that another client holds (`LeaseIdMissing`)",
            ("EBUSY", libc::EBUSY),
            vec![written(412, "LeaseIdMissing")],
        ),
        row(
            "a legal hold or a retention policy (`BlobImmutableDueToPolicy`, `RetentionPolicyNotMet` and the like)",
            ("EPERM", libc::EPERM),
            vec![
                written(409, "BlobImmutableDueToPolicy"),
                written(403, "RetentionPolicyNotMet"),
            ],
        ),
        row(
            "501 to a change",
            ("EOPNOTSUPP", libc::EOPNOTSUPP),
            vec![written(501, "")],
        ),
        row(
            "any other 3xx or 4xx",
            ("EINVAL", libc::EINVAL),
            vec![written(400, ""), answered(422, "", stat)],
        ),
    ]
}

/// Returns the first two cells of each row of the document's table.
fn documented() -> Vec<(&'static str, &'static str)> {
    let lines = DOCUMENT.lines();
    let table = lines.skip_while(|line| !line.starts_with("| the store answers |"));
    table
        .skip(2)
        .take_while(|line| line.starts_with('|'))
        .map(|line| {
            let mut cells = line.trim_matches('|').split('|').map(str::trim);
            let mut cell = || cells.next().unwrap_or_default();
            (cell(), cell().trim_matches('`'))
        })
        .collect()
}

#[test]
fn every_answer_of_a_store_gives_the_documented_errno() {
    let rows = table();
    let tested: Vec<_> = rows.iter().map(|row| (row.answer, row.error.0)).collect();
    assert_eq!(tested, documented());
    if !fuse_is_usable() {
        return;
    }
    let log = Log::start();
    let cases = rows
        .iter()
        .flat_map(|row| (0..row.cases.len()).map(move |number| (row, number)));
    let (retried, others): (Vec<_>, Vec<_>) = cases.partition(|(row, _)| {
        row.deadline == DEADLINE && matches!(row.error.1, libc::EIO | libc::ETIMEDOUT)
    });
    let fault = |(row, number)| check(row, number, log).err();
    let mut wrong: String = others.into_iter().filter_map(fault).collect();
    std::thread::scope(|scope| {
        // All at once, since they take until their deadline.
        let start = |case| scope.spawn(move || fault(case));
        let checks: Vec<_> = retried.into_iter().map(start).collect();
        wrong.extend(checks.into_iter().filter_map(|it| it.join().unwrap()));
    });
    assert!(wrong.is_empty(), "{wrong}");
}

/// Runs the case `number` of `row` on a mount of its own. The error says what was wrong.
fn check(row: &Row, number: usize, log: Log) -> Result<(), String> {
    let s3 = S3Server::start();
    s3.put("data", "file", vec![7_u8; 1000]);
    let mut options = s3.options();
    options.insert("max_retries".into(), "1".into());
    let rig = Rig::with_client(
        "s3://data",
        options,
        |client| {
            client.if_match = true;
            client.deadline = row.deadline;
        },
        |mount| mount.read_only = false,
    );
    let rig = rig.unwrap();
    let result = row.cases[number](&s3, rig.dir());
    let facts = format!("{result:?} after {:?}", s3.counters());
    let seen = errno(result);
    s3.faults().clear();
    if seen != row.error.1 {
        return Err(format!("\n{}, case {number}: {facts}", row.answer));
    }
    if seen == libc::EIO && !log.has(&s3.endpoint()) {
        return Err(format!("\n{}, case {number}: not logged", row.answer));
    }
    Ok(())
}

/// The warnings and errors that this process logs.
#[derive(Debug, Clone, Copy)]
struct Log;

static LOGGED: Mutex<String> = Mutex::new(String::new());

impl Log {
    /// Starts to collect what this process logs.
    fn start() -> Self {
        let subscriber = tracing_subscriber::fmt()
            .with_max_level(tracing::Level::WARN)
            .with_writer(|| Self);
        subscriber.init();
        Self
    }

    /// Reports whether the log has a failed request to `endpoint`.
    fn has(self, endpoint: &str) -> bool {
        let logged = LOGGED.lock();
        let mut lines = logged.lines();
        lines.any(|line| line.contains("request failed") && line.contains(endpoint))
    }
}

impl io::Write for Log {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        LOGGED.lock().push_str(&String::from_utf8_lossy(text));
        Ok(text.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
