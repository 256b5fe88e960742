//! `millpond-bench report`: a page that shows everything, loads nothing, and escapes all texts.

use std::fs;
use std::path::Path;

use millpond_bench::measure::Spread;
use millpond_bench::record::{Better, Figure, Row, RunRecord};
use millpond_bench::report::{self, ReportArgs};

use super::support::records::{record, rows, samples};

/// Saves the output, so that people can look at it after the test, if this user may write there.
fn keep(name: &str, text: &str) {
    let _ = fs::write(Path::new(env!("CARGO_TARGET_TMPDIR")).join(name), text);
}

fn html(records: &[RunRecord]) -> String {
    report::html(records).unwrap()
}

#[test]
fn the_page_shows_every_figure_and_what_is_missing() {
    let page = html(&[record("millpond", rows(1.0))]);
    keep("report-one.html", &page);
    let unbroken = page.replace("<wbr>", "");
    for case in rows(1.0) {
        assert!(unbroken.contains(&case.case), "{} is missing", case.case);
    }
    for words in [
        "not built",
        "FUSE passthrough is not built yet",
        "impossible here",
        "FAILED",
        "node 2 did not come up",
        "256 MiB verified",
        "0 UFS requests",
        "kernel pages dropped",
        "goals met",
        "✗",
        "✓",
        "prefers-color-scheme: dark",
        "id=\"time\"",
        "id=\"latency\"",
    ] {
        assert!(page.contains(words), "{words:?} is missing");
    }
    assert!(
        !page.contains("Read with care"),
        "a quiet release run needs no warning"
    );
}

#[test]
fn the_page_fetches_nothing() {
    let page = html(&[record("a", rows(1.0)), record("b", rows(1.1))]);
    for outside in [
        "http://", "https://", "src=", "url(", "@import", "<script", "<link",
    ] {
        assert!(!page.contains(outside), "{outside}");
    }
    assert!(page.contains("default-src 'none'"));
}

#[test]
fn text_of_a_run_stays_text() {
    let evil = "<script>alert('x')</script>\"'&";
    let mut all = rows(1.0);
    for row in &mut all {
        row.case = format!("{}{evil}", row.case);
        row.unit = evil.to_owned();
        row.note = Some(evil.to_owned());
        if let Some(limit) = &mut row.limit {
            limit.name = evil.to_owned();
        }
        row.detail.first_error = Some(evil.to_owned());
        row.detail.errors = 1;
    }
    let mut run = record(evil, all);
    run.noise.noisy = true;
    run.noise.why = vec![evil.to_owned()];
    run.settings.insert(evil.to_owned(), evil.to_owned());
    run.command = vec![evil.to_owned()];
    run.machine.cpu = evil.to_owned();
    for records in [vec![run.clone()], vec![run.clone(), run]] {
        assert!(!html(&records).contains("<script"));
        assert!(!report::markdown(&records).unwrap().contains("| <script"));
    }
}

#[test]
fn a_run_to_doubt_says_so_at_the_top() {
    let mut run = record("millpond", rows(1.0));
    run.noise.noisy = true;
    run.noise.why = vec!["other processes used 40 % of the CPU".to_owned()];
    run.tool.profile = "debug".to_owned();
    run.figures[0].proof.mismatches = Some(3);
    let page = html(&[run]);
    keep("report-noisy.html", &page);
    let top = &page[..page.find("<main").unwrap()];
    for words in [
        "Read with care",
        "other processes used 40 %",
        "debug build",
        "3 results were wrong",
    ] {
        assert!(top.contains(words), "{words:?} is missing");
    }
}

#[test]
fn several_runs_stand_side_by_side() {
    let runs = [
        record("millpond", rows(1.0)),
        record("another product", rows(0.6)),
        record("millpond", rows(1.2)),
    ];
    let page = html(&runs);
    keep("report-three.html", &page);
    for words in [
        "3 runs side by side",
        "millpond #1",
        "another product",
        "millpond #2",
        "run-2",
    ] {
        assert!(page.contains(words), "{words:?} is missing");
    }
    let markdown = report::markdown(&runs).unwrap();
    assert!(markdown.contains("| figure | millpond #1 | another product | millpond #2 |"));
}

#[test]
fn runs_without_figures_make_a_page_too() {
    assert!(html(&[record("empty", Vec::new())]).contains("empty"));
}

#[test]
fn every_line_of_a_markdown_table_has_as_many_cells() {
    let markdown = report::markdown(&[record("millpond", rows(1.0))]).unwrap();
    keep("report.md", &markdown);
    let cells = |line: &str| line.replace("\\|", "").matches('|').count();
    let mut last = None;
    for line in markdown.lines() {
        let is_table = line.starts_with('|');
        if is_table && let Some(before) = last {
            assert_eq!(cells(line), before, "{line}");
        }
        last = is_table.then(|| cells(line));
    }
    assert!(
        markdown.contains("| `herd.bytes` ★ | 1.000 | ≤ 1.00 | met |"),
        "{markdown}"
    );
    assert!(markdown.contains("not built"));
}

#[test]
fn the_command_reads_runs_and_writes_where_it_is_told() {
    let dir = tempfile::tempdir().unwrap();
    let (run, page) = (dir.path().join("run.json"), dir.path().join("page.html"));
    fs::write(
        &run,
        serde_json::to_string(&record("millpond", rows(1.0))).unwrap(),
    )
    .unwrap();
    let mut args = ReportArgs {
        runs: vec![run],
        out: Some(page.clone()),
        markdown: false,
    };
    let mut out = Vec::new();
    report::run(&args, &mut out).unwrap();
    assert!(String::from_utf8(out).unwrap().contains("page.html"));
    assert!(
        fs::read_to_string(&page)
            .unwrap()
            .starts_with("<!DOCTYPE html>")
    );

    args = ReportArgs {
        out: None,
        markdown: true,
        ..args
    };
    let mut out = Vec::new();
    report::run(&args, &mut out).unwrap();
    assert!(String::from_utf8(out).unwrap().contains("## millpond"));

    args.runs.push(dir.path().join("nowhere.json"));
    let error = format!("{:#}", report::run(&args, &mut Vec::new()).unwrap_err());
    assert!(error.contains("nowhere.json"), "{error}");
}

#[test]
fn a_chart_shows_each_product_or_names_the_case_that_is_missing() {
    let cases = [
        ("mtu-1500/default/4", 0.8),
        ("mtu-1500/juicefs/4", 0.4),
        ("mtu-1500/rclone/4", 0.2),
        ("loaders/data-set", 0.11),
        ("loaders/data-set/juicefs", 0.12),
        ("loaders/data-set/rclone", 0.13),
        ("loaders/model", 0.51),
        ("loaders/model/juicefs", 0.52),
        ("loaders/model/rclone", 0.53),
        ("mtu-1500/default/direct-4", 0.91),
        ("mtu-1500/juicefs/direct-4", 0.92),
        ("mtu-1500/rclone/direct-4", 0.93),
        ("loaders/direct", 0.41),
        ("loaders/direct/juicefs", 0.42),
        ("loaders/direct/rclone", 0.43),
        ("cold/long-reads/mount-alone", 0.3),
        ("cold/long-reads", 0.31),
        ("cold/long-reads/juicefs", 0.32),
        ("cold/long-reads/rclone", 0.33),
        ("cold/long-reads/gets", 0.34),
        ("cold/shuffled-files/mount-alone", 0.6),
        ("cold/shuffled-files", 0.61),
        ("cold/shuffled-files/juicefs", 0.62),
        ("cold/shuffled-files/rclone", 0.63),
        ("cold/shuffled-files/gets", 0.64),
        ("cold/model/mount-alone", 0.7),
        ("cold/model", 0.71),
        ("cold/model/juicefs", 0.72),
        ("cold/model/rclone", 0.73),
        ("cold/model/gets", 0.74),
    ];
    let dir = tempfile::tempdir().unwrap();
    let run = dir.path().join("run.json");
    let image = dir.path().join("speed.svg");
    let draw = |cases: &[(&str, f64)]| {
        let row = |&(case, gb): &(&str, f64)| {
            Row::measured("hosts", case, Figure::Throughput, &samples(gb))
        };
        let mut rows: Vec<_> = cases.iter().map(row).collect();
        for (way, value) in [("", 0.125), ("/juicefs", 0.25), ("/rclone", 0.5)] {
            let case = format!("eight-hosts/model{way}");
            for (figure, value) in [
                (Figure::Seconds.name(), 1000.0 * value),
                ("store-bytes", value),
            ] {
                let value = Spread::once(value);
                rows.push(Row::computed(
                    "hosts",
                    &case,
                    figure,
                    "",
                    Better::Lower,
                    value,
                ));
            }
        }
        let measured = record("millpond", rows);
        measured.save(&run).unwrap();
        let args = ReportArgs {
            runs: vec![run.clone()],
            out: Some(image.clone()),
            markdown: false,
        };
        report::run(&args, &mut Vec::new())
    };

    draw(&cases).unwrap();
    let chart = fs::read_to_string(&image).unwrap();
    assert!(chart.starts_with("<svg "), "{chart}");
    let texts = chart
        .split("</text>")
        .filter_map(|it| it.rsplit('>').next());
    let labels: Vec<u32> = texts.filter_map(|text| text.parse().ok()).collect();
    let panels: [&[u32]; 10] = [
        &[125, 250, 500],
        &[125, 250, 500],
        &[800, 400, 200],
        &[110, 120, 130],
        &[510, 520, 530],
        &[910, 920, 930],
        &[410, 420, 430],
        &[300, 310, 320, 330, 340],
        &[600, 610, 620, 630, 640],
        &[700, 710, 720, 730, 740],
    ];
    assert_eq!(labels, panels.concat());
    let bars = chart.split("<rect width=\"").skip(2);
    let widths = bars.map(|bar| bar.split('"').next().unwrap().parse().unwrap());
    let widths: Vec<f64> = widths.collect();
    assert!((widths[2] / widths[0] - 4.0).abs() < 0.05, "{widths:?}");

    let error = draw(&cases[..cases.len() - 1]).unwrap_err().to_string();
    assert!(error.contains("cold/model/gets"), "{error}");
    assert_eq!(fs::read_to_string(&image).unwrap(), chart);
}
