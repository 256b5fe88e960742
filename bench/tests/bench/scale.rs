//! `millpond-bench scale`: names of the rows, and costs of both sizes that can be compared.

use clap::Parser;
use millpond_bench::goals::Goals;
use millpond_bench::record::{Row, Status};
use millpond_bench::scale::{self, ScaleArgs};
use millpond_bench::scenario::Context;

use super::support::program::{bench, figures, successful_record};

/// Flags of a run that takes seconds, also in a debug build.
const SMALL: [&str; 10] = [
    "--factor",
    "3",
    "--size",
    "1MiB",
    "--files",
    "20",
    "--clients",
    "1",
    "--nodes",
    "1",
];

#[derive(Debug, Parser)]
struct Cli {
    #[command(flatten)]
    args: ScaleArgs,
}

async fn run(flags: &[&str]) -> anyhow::Result<Vec<Row>> {
    let common = ["scale", "--quick", "--runs", "1"];
    let args = Cli::try_parse_from(common.iter().chain(flags))?.args;
    let context = Context::new(&args.common)?;
    tokio::task::spawn_blocking(move || scale::run(&context, &args)).await?
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn each_cost_is_compared_with_that_of_the_smaller_size() {
    let rows = run(&SMALL).await.unwrap();
    for row in &rows {
        assert_eq!(row.status, Status::Measured, "{}: {:?}", row.id(), row.note);
        let is_count = ["names/", "samples/", "full-node/", "tier/grow"]
            .map(|case| row.case.starts_with(case));
        let has_limit = row.limit.is_some() || is_count.contains(&true);
        assert!(row.value.is_some() && has_limit, "{row:?}");
    }
    let find = |id: &str| {
        let row = rows.iter().find(|row| row.id() == id);
        row.unwrap_or_else(|| panic!("{id} was not measured"))
    };
    for case in [
        "data/cold",
        "directories/list",
        "clients/read",
        "nodes/view",
    ] {
        let cpu = find(&format!("scale/{case}/cpu"));
        assert!(cpu.ratio.as_ref().unwrap().median > 0.0, "{cpu:?}");
    }
    let requests = find("scale/data/cold/requests");
    assert!(requests.value.as_ref().unwrap().median > 0.0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn only_wanted_cases_are_measured() {
    let wanted = ["--case", "one-directory/list"];
    let rows = run(&[&SMALL[..], &wanted].concat()).await.unwrap();
    let ids: Vec<String> = rows.iter().map(Row::id).collect();
    let figures = ["cpu", "time", "memory", "requests"];
    assert_eq!(
        ids,
        figures.map(|figure| format!("scale/one-directory/list/{figure}"))
    );
}

#[test]
#[ignore = "long"]
fn the_goals_of_names_are_measured_and_loaded_names_cost_no_request() {
    let flags = ["--quick", "--runs", "1", "--case", "names", "--json"];
    let record = successful_record(&bench("scale", &flags));
    let (figures, goals) = (figures(&record), Goals::built_in().unwrap());
    for goal in goals.select(&["scale.names".to_owned()]).unwrap() {
        let row = figures[&format!("{}/{}", goal.case, goal.figure)];
        let value = row["value"]["median"].as_f64().unwrap();
        // The other goals need the full size.
        if goal.figure.ends_with("-requests") {
            assert!(value <= goal.value, "{row}");
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_tier_that_grows_during_an_epoch_does_not_read_the_store() {
    let rows = run(&["--case", "tier/grow"]).await.unwrap();
    assert!(rows[0].value.as_ref().unwrap().median <= 1.0, "{rows:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_new_file_costs_no_more_beside_clients_that_have_not_looked() {
    let flags = ["--case", "tier/create", "--clients", "3"];
    let rows = run(&flags).await.unwrap();
    assert!(rows[0].ratio.as_ref().unwrap().median <= 1.2, "{rows:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long"]
async fn a_restarted_node_serves_an_epoch_from_its_disk() {
    let rows = run(&["--case", "full-node", "--files", "200"])
        .await
        .unwrap();
    let share = rows.iter().find(|row| row.figure == "from-store");
    let share = share.and_then(|row| row.value.as_ref());
    assert!(share.is_some_and(|it| it.median <= 1.0), "{rows:?}");
}

#[tokio::test]
async fn flags_that_measure_nothing_are_refused() {
    for flags in [
        ["--factor", "1"],
        ["--size", "1KiB"],
        ["--files", "1"],
        ["--clients", "0"],
        ["--nodes", "100"],
    ] {
        let error = run(&flags).await.unwrap_err().to_string();
        assert!(error.contains(flags[0]), "{error}");
    }
}
