//! `millpond-bench field --peers`: Millpond beside other products that show a bucket as a directory.
//!
//! All products mount one S3 server, one after the other, and the same programs read and write the same files. Each
//! mount begins with an empty cache directory on the same disk. JuiceFS stores files in a format of its own, so its
//! files are copied to it first.
//!
//! | module | contains |
//! |---|---|
//! | `product` | the names of the products, their versions, and how to install them |
//! | `mounts` | the mounts of each product, with the same limits for all |
//! | `writes` | the operations that write |
//! | `table` | the table that compares the products, from the rows of a record |

mod mounts;
mod product;
mod table;
mod writes;

use std::time::Duration;

use anyhow::Result;

use super::fixture::FieldFixture;
use super::sequence::{self, MountKind};
use super::{FILES, FieldArgs, MIB, MountResults, READS, SCENARIO, missing_requirement};
use crate::measure::{Spread, interrupt};
use crate::record::{Better, Figure, Row, Status};
use crate::scenario::Context;
use crate::workload::verify;
use crate::writing::FileData;

use mounts::ProductMounts;

pub(crate) use product::Product;
pub(crate) use table::ProductTable;

/// First part of the names of all cases.
const PEERS: &str = "peers";
/// Case of the memory that a product uses.
const MEMORY: &str = "memory";
/// Figure of that case.
const RSS: &str = "rss";

/// A latency and a rate of the store, at which all products are measured.
#[derive(Debug)]
struct StoreSpeed {
    /// Part of the names of its cases.
    name: &'static str,
    /// Description for tables.
    title: &'static str,
    /// Time before each answer.
    latency: Duration,
    /// Limit of each body in bytes per second.
    bandwidth: Option<u64>,
}

impl StoreSpeed {
    /// Returns the first part of the names of the cases of `product`: `peers/s3-latency/rclone`.
    fn prefix(&self, product: Product) -> String {
        format!("{PEERS}/{}/{}", self.name, product.name())
    }
}

const SPEEDS: [StoreSpeed; 2] = [
    StoreSpeed {
        name: "no-latency",
        title: "at once",
        latency: Duration::ZERO,
        bandwidth: None,
    },
    // Latency and bandwidth are those of the shape `s3-same-region`. That option slows down Millpond's client, so other
    // products would not notice it.
    StoreSpeed {
        name: "s3-latency",
        title: "as S3",
        latency: Duration::from_millis(30),
        bandwidth: Some(85_000_000),
    },
];

/// An operation that all products are measured with.
struct ProductCase {
    case: &'static str,
    figure: Figure,
    /// Description for tables.
    title: &'static str,
}

const CASES: [ProductCase; 12] = [
    ProductCase::new("cold/dd", Figure::Throughput, "first read of a long file"),
    ProductCase::new("warm/dd", Figure::Throughput, "again, page cache dropped"),
    ProductCase::new("reread/dd", Figure::Throughput, "again"),
    ProductCase::new("warm/fio-4k-1job", READS, "4 KiB at random, O_DIRECT"),
    ProductCase::new("cold/small-1", FILES, "first read of small files, 1 worker"),
    ProductCase::new(
        "cold/small-8",
        FILES,
        "first read of small files, 8 workers",
    ),
    ProductCase::new("warm/small-1", FILES, "small files again, 1 worker"),
    ProductCase::new("warm/small-8", FILES, "small files again, 8 workers"),
    ProductCase::new("cold/ls-lR", Figure::Seconds, "first ls -lR"),
    ProductCase::new("warm/ls-lR", Figure::Seconds, "ls -lR again"),
    ProductCase::new(
        writes::LONG,
        Figure::Throughput,
        "a long file written, with fsync",
    ),
    ProductCase::new(writes::SMALL, FILES, "small files written, 8 workers"),
];

impl ProductCase {
    const fn new(case: &'static str, figure: Figure, title: &'static str) -> Self {
        Self {
            case,
            figure,
            title,
        }
    }
}

/// Measures the wanted cases of all products and returns their rows.
///
/// # Errors
/// If the data cannot be written, or when interrupted. Any other failure becomes a row that describes it.
pub(super) fn run(context: &Context, args: &FieldArgs) -> Result<Vec<Row>> {
    let wanted = |product: &Product| {
        let mut speeds = SPEEDS.iter();
        speeds.any(|speed| wants(context, speed, *product, case_names()))
    };
    let products: Vec<Product> = Product::ALL.into_iter().filter(wanted).collect();
    if products.is_empty() {
        return Ok(Vec::new());
    }
    if let Some(missing) = missing_requirement() {
        let mut rows = Vec::new();
        for speed in &SPEEDS {
            for product in &products {
                rows.extend(ProductResults::without(*product, &missing).rows(context, speed));
            }
        }
        return Ok(rows);
    }
    let fixture = FieldFixture::new(context, args)?;
    let mut contenders = Vec::new();
    for product in products {
        interrupt::check()?;
        contenders.push((product, prepare(&fixture, product)));
    }
    let data = FileData::new();
    let mut rows = Vec::new();
    for speed in &SPEEDS {
        rows.extend(measure(&fixture, speed, &contenders, &data)?);
    }
    Ok(rows)
}

/// The reason why figures are missing.
type Missing = (Status, String);

/// A product that can be mounted.
struct Contender<'a> {
    mounts: ProductMounts<'a>,
    version: Option<String>,
}

/// Prepares the mounts of `product`, or returns the reason why it cannot be measured.
fn prepare<'a>(fixture: &'a FieldFixture<'a>, product: Product) -> Result<Contender<'a>, Missing> {
    let version = product.version().map_err(|why| (Status::Impossible, why))?;
    let mounts = ProductMounts::prepare(fixture, product);
    let mounts = mounts.map_err(|error| (Status::Failed, format!("{error:#}")))?;
    Ok(Contender { mounts, version })
}

/// Measures all products in turn, on a store of the given speed, and returns their rows.
fn measure(
    fixture: &FieldFixture<'_>,
    speed: &StoreSpeed,
    contenders: &[(Product, Result<Contender<'_>, Missing>)],
    data: &FileData,
) -> Result<Vec<Row>> {
    let context = fixture.context;
    let begin = |(product, prepared): &(Product, Result<Contender<'_>, Missing>)| match prepared {
        Ok(contender) => ProductResults {
            notes: contender.version.iter().cloned().collect(),
            ..ProductResults::new(*product)
        },
        Err(missing) => ProductResults::without(*product, missing),
    };
    let mut results: Vec<ProductResults> = contenders.iter().map(begin).collect();
    for round in 0..context.runs {
        for turn in 0..contenders.len() {
            interrupt::check()?;
            // Another product begins each round, so that drift of the machine affects all alike.
            let index = (round + turn) % contenders.len();
            if let (_, Ok(contender)) = &contenders[index] {
                results[index].add_round(speed, &contender.mounts, data);
            }
        }
    }
    interrupt::check()?;
    let mut rows = Vec::new();
    for mut of_product in results {
        of_product.notes.extend(fixture.could_not_drop());
        rows.extend(of_product.rows(context, speed));
    }
    Ok(table::with_best_as_limit(&rows))
}

/// The results of one product on a store of one speed.
struct ProductResults {
    product: Product,
    found: MountResults,
    /// Peak memory in MiB of each round.
    memory: Vec<f64>,
    /// The reason why the last rounds are missing, or all.
    missing: Option<Missing>,
    /// Explanations of all figures, for the reader.
    notes: Vec<String>,
}

impl ProductResults {
    fn new(product: Product) -> Self {
        Self {
            product,
            found: MountResults::default(),
            memory: Vec::new(),
            missing: None,
            notes: Vec::new(),
        }
    }

    /// Returns the results of a product that cannot be measured.
    fn without(product: Product, missing: &Missing) -> Self {
        Self {
            missing: Some(missing.clone()),
            ..Self::new(product)
        }
    }

    /// Measures each wanted case once more. Does nothing after a failure, which the rows will describe.
    fn add_round(&mut self, speed: &StoreSpeed, mounts: &ProductMounts<'_>, data: &FileData) {
        if self.missing.is_none()
            && let Err(error) = self.measure_round(speed, mounts, data)
        {
            self.missing = Some((Status::Failed, format!("{error:#}")));
        }
    }

    fn measure_round(
        &mut self,
        speed: &StoreSpeed,
        mounts: &ProductMounts<'_>,
        data: &FileData,
    ) -> Result<()> {
        let fixture = mounts.fixture;
        let faults = fixture.store.faults();
        faults.set_latency(speed.latency);
        faults.set_bandwidth(speed.bandwidth);
        let name = speed.prefix(self.product);
        let kind = MountKind {
            fixture,
            name: &name,
            cases: &case_names().collect::<Vec<_>>(),
            start: &|| mounts.start(),
        };
        sequence::run(&kind, &mut self.found)?;
        let writes = [writes::LONG, writes::SMALL, MEMORY];
        if wants(fixture.context, speed, self.product, writes) {
            writes::run(mounts, data, &name, &mut self.found)?;
        }
        let peaks = self.found.memory.drain(..).map(|peak| peak.bytes);
        let peak = peaks.max().map(|bytes| bytes as f64 / MIB as f64);
        self.memory.extend(peak);
        Ok(())
    }

    /// Returns a row for each wanted case. Those without a figure say why.
    fn rows(&self, context: &Context, speed: &StoreSpeed) -> Vec<Row> {
        let prefix = speed.prefix(self.product);
        let (mut rows, mut without) = (Vec::new(), Vec::new());
        let mut add = |case: &str, figure: &str, row: Option<Row>| {
            let name = format!("{prefix}/{case}");
            if !context.wanted.wants(&name) {
                return;
            }
            match (row, &self.missing) {
                (Some(row), _) => rows.push(Row { case: name, ..row }),
                (None, Some((status, why))) => {
                    without.push(Row::unmeasured(SCENARIO, name, figure, *status, &**why));
                }
                (None, None) => {}
            }
        };
        for ProductCase { case, figure, .. } in &CASES {
            let samples = self.found.samples.get(case);
            // A product that failed in the middle has figures of only some rounds.
            let samples = samples.filter(|samples| samples.len() == context.runs);
            let row = samples.map(|samples| Row::measured(SCENARIO, *case, *figure, samples));
            add(case, figure.name(), row);
        }
        let memory = Some(&self.memory).filter(|memory| memory.len() == context.runs);
        let memory = memory.and_then(|memory| Spread::of(memory.iter().copied()));
        let memory =
            memory.map(|peak| Row::computed(SCENARIO, "", RSS, "MiB", Better::Lower, peak));
        add(MEMORY, RSS, memory);
        if !self.notes.is_empty() {
            for row in &mut rows {
                row.note = Some(self.notes.join("; "));
            }
        }
        verify::add_to_rows(&self.found.verified, &mut rows);
        rows.extend(without);
        rows
    }
}

/// Returns the names of all cases of a product.
fn case_names() -> impl Iterator<Item = &'static str> {
    CASES.iter().map(|measured| measured.case).chain([MEMORY])
}

/// Reports whether any of `cases` of a product is wanted.
fn wants(
    context: &Context,
    speed: &StoreSpeed,
    product: Product,
    cases: impl IntoIterator<Item = &'static str>,
) -> bool {
    let prefix = speed.prefix(product);
    let mut cases = cases.into_iter();
    cases.any(|case| context.wanted.wants(&format!("{prefix}/{case}")))
}
