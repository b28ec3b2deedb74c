//! Tests of parsing, overriding and validating scenarios. Most of them start from `SMALL`, at the
//! end of this file.
//!
//! `bad` tests invalid input, and `month` is a reference model for the `folding-at-work` scenario.

mod bad;
mod month;

use muster_proto::Span;
use muster_proto::task::Algorithm;

use super::*;

#[test]
fn a_scenario_is_read_with_its_defaults() {
    let scenario = Scenario::parse(SMALL).unwrap();
    assert_eq!(scenario.about, "small");
    assert_eq!(scenario.span, Some(Duration(Span::secs(86_400))));
    // The file calls `published_figures` "claims", and `initial_workers` "at_once".
    assert_eq!(scenario.published_figures["assigned"], 10.0);
    assert_eq!(scenario.masters[0].count, 1);
    assert_eq!(scenario.masters[0].link.latency.0, Span::millis(20));
    let site = &scenario.sites[0];
    assert_eq!((site.name.as_str(), site.count), ("campus", 2));
    assert_eq!(site.link.latency.0, Span::millis(40));
    assert_eq!(site.link.bandwidth, Rate(125_000_000));
    assert_eq!(site.lan.bandwidth, Rate(1_250_000_000));
    let pool = &scenario.pools[0];
    assert_eq!(pool.kind, PoolKind::Condor);
    assert_eq!((pool.cores, pool.initial_workers, pool.request_interval.as_ref()), (1, 5, None));
    let exponential = Dist::Exponential { mean: Duration(Span::secs(3_600)) };
    assert_eq!(pool.eviction, Some(exponential));
    let work = &scenario.work[0];
    assert_eq!(work.run_time, Dist::Fixed(Duration(Span::secs(300))));
    assert_eq!(work.algorithm, Some(Algorithm::CachedFiles));
    assert_eq!(work.shared_inputs, [Bytes(64 << 20), Bytes(100)]);
    assert!(
        matches!(&scenario.events[0].action, EventAction::Cut { site, .. } if site == "campus1")
    );
    assert_eq!(scenario.disk.fsync.mean(), Span(280));
}

#[test]
fn all_built_in_scenarios_and_variants_parse() {
    for (name, text) in SHIPPED {
        assert_eq!(shipped(name), Some(text));
        let scenario = Scenario::parse(text).unwrap_or_else(|error| panic!("{name}: {error}"));
        assert!(!scenario.about.is_empty() && text.starts_with('#'), "{name}");
        for (variant, overrides) in Scenario::variants(text).unwrap() {
            let varied = Scenario::load(text, &overrides, &mut no_files);
            varied.unwrap_or_else(|error| panic!("{name}, {variant}: {error}"));
        }
    }
    assert_eq!(shipped("folding"), None);
}

#[test]
fn flat_vs_hierarchy_variants_have_equal_worker_counts() {
    let text = shipped("flat-vs-hierarchy").unwrap();
    let variants = Scenario::variants(text).unwrap();
    let names: Vec<&str> = variants.iter().map(|(name, _)| name.as_str()).collect();
    assert_eq!(names, ["flat", "foremen-2", "foremen-8", "foremen-64", "three-levels"]);
    for (name, overrides) in &variants {
        let scenario = Scenario::load(text, overrides, &mut no_files).unwrap();
        assert_eq!(count_workers(&scenario), 512, "{name}");
        // There is one `[[site]]` table per level of foremen.
        let expected = usize::from(name != "flat") + usize::from(name == "three-levels");
        assert_eq!(scenario.sites.len(), expected, "{name}");
    }
}

#[test]
fn million_variants_have_ten_tasks_per_worker() {
    let text = shipped("million").unwrap();
    for (name, overrides) in Scenario::variants(text).unwrap() {
        let scenario = Scenario::load(text, &overrides, &mut no_files).unwrap();
        // Each variant is named after its number of workers.
        assert_eq!(count_workers(&scenario).to_string(), name);
        let masters = u64::from(scenario.masters[0].count);
        assert_eq!(masters * scenario.work[0].tasks, 10 * count_workers(&scenario));
    }
}

#[test]
fn dotted_override_sets_one_table_and_bare_override_sets_all() {
    let load = |overrides: &[(&str, &str)]| {
        Scenario::load(SMALL, &to_overrides(overrides), &mut no_files).unwrap()
    };
    let scenario = load(&[
        ("span", "2d"),
        ("work.md.run", "{ uniform = { low = \"1s\", high = \"3s\" } }"),
        ("site.campus.link.latency", "7ms"),
        ("pool.condor.eviction.exponential.mean", "5h"),
        ("pool.condor.speed.mean", "2"),
        ("fast_abort", "1.5"),
        ("event.X.lasts", "9h"),
    ]);
    assert_eq!(scenario.span, Some(Duration(Span::secs(172_800))));
    assert_eq!(scenario.work[0].run_time.mean(), Span::secs(2));
    assert_eq!(scenario.sites[0].link.latency.0, Span::millis(7));
    assert_eq!(scenario.masters[0].link.latency.0, Span::millis(20));
    let eviction = scenario.pools[0].eviction.as_ref();
    assert_eq!(eviction.map(Dist::mean), Some(Span::secs(18_000)));
    let speed = scenario.pools[0].speed.unwrap();
    assert_eq!((speed.mean, speed.sd), (2.0, 0.0));
    assert_eq!(scenario.work[0].fast_abort, Some(1.5));

    let scenario = load(&[("bandwidth", "1MB/s"), ("site.campus.lan.bandwidth", "2MB/s")]);
    assert_eq!(scenario.masters[0].link.bandwidth, Rate(1_000_000));
    assert_eq!(scenario.sites[0].link.bandwidth, Rate(1_000_000));
    assert_eq!(scenario.sites[0].lan.bandwidth, Rate(2_000_000));
}

#[test]
fn bare_override_skips_tables_that_have_no_use_for_the_key() {
    let text = format!(
        "{SMALL}[[pool]]\nname = \"cloud\"\nmachines = 4\nmax_workers = 4\n\
         [[work]]\nlist = \"run_time\\n60\\n\"\n[disk]\nfsync = \"1ms\"\n"
    );
    let overrides = [("backlog", "7"), ("tasks", "3"), ("disk", "50GB"), ("lasts", "3h")];

    let scenario = Scenario::load(&text, &to_overrides(&overrides), &mut no_files).unwrap();

    let backlogs = scenario.pools.iter().map(|pool| pool.on_demand.map(|spec| spec.backlog));
    assert_eq!(Vec::from_iter(backlogs), [None, Some(7)]);
    assert_eq!(Vec::from_iter(scenario.work.iter().map(|work| work.tasks)), [3, 1]);
    assert_eq!(scenario.pools[0].disk, Bytes(50_000_000_000));
    assert_eq!(scenario.disk.fsync.mean(), Span::millis(1));
    assert!(scenario.pools[0].outages.is_none());
}

#[test]
fn override_creates_an_optional_table() {
    let overrides = to_overrides(&[("costs.task", "1ms")]);
    for text in [SMALL.to_owned(), format!("costs = \"measured\"\n{SMALL}")] {
        let scenario = Scenario::load(&text, &overrides, &mut no_files).unwrap();
        assert_eq!(scenario.costs, Some(Costs { task: Span::millis(1), ..Costs::MEASURED }));
    }
}

#[test]
fn later_override_wins_and_none_removes_a_key() {
    let load = |overrides: &[(&str, &str)]| {
        Scenario::load(SMALL, &to_overrides(overrides), &mut no_files).unwrap()
    };
    let scenario = load(&[("machines", "7"), ("pool.condor.machines", "8"), ("machines", "9")]);
    assert_eq!(scenario.pools[0].machines, 9);
    let scenario = load(&[("span", "none"), ("eviction", "none"), ("cores", "none")]);
    // `cores` falls back to its default of 1.
    assert_eq!((scenario.span, scenario.pools[0].cores), (None, 1));
    assert_eq!(scenario.pools[0].eviction, None);
}

#[test]
fn a_trace_that_two_settings_use_is_read_once() {
    let mut reads = 0;
    let text = SMALL.replace("run = \"5min\"", "run = { trace = \"times.csv\" }").replace(
        "{ exponential = { mean = \"1h\" } }",
        "{ trace = { file = \"times.csv\", column = \"60\" } }",
    );
    let scenario = Scenario::load(&text, &[], &mut |name| {
        reads += 1;
        assert_eq!(name, "times.csv");
        Ok("60\n120\n".to_owned())
    })
    .unwrap();
    assert_eq!(scenario.work[0].run_time.mean(), Span::secs(90));
    let eviction = scenario.pools[0].eviction.as_ref();
    // The eviction setting treats the first row, `60`, as the column's name.
    assert_eq!(eviction.map(Dist::mean), Some(Span::secs(120)));
    assert_eq!(reads, 1);
}

#[test]
fn sites_with_count_zero_are_dropped() {
    let text = SMALL.replace("name = \"campus\"", "name = \"campus\"\nunder = \"region\"")
        + "\n[[site]]\nname = \"region\"\ncount = 0\n";
    let overrides = [("site.campus.under", "none")];
    let scenario = Scenario::load(&text, &to_overrides(&overrides), &mut no_files).unwrap();
    assert_eq!(scenario.sites.len(), 1);
    // A bare key sets the count of both sites and of the master, so `region` is kept.
    let overrides = [("count", "3")];
    let scenario = Scenario::load(&text, &to_overrides(&overrides), &mut no_files).unwrap();
    let counts: Vec<u32> = scenario.sites.iter().map(|site| site.count).collect();
    assert_eq!((counts, scenario.masters[0].count), (vec![3, 3], 3));
}

#[test]
fn sweep_is_the_cartesian_product() {
    let runs = |specs: &[&str]| {
        let specs: Vec<String> = specs.iter().map(|spec| (*spec).to_owned()).collect();
        sweep(&specs)
    };
    assert_eq!(runs(&[]).unwrap(), [vec![]]);
    assert_eq!(
        runs(&["fast_abort=1.5, 2", "machines=1,2"]).unwrap(),
        [
            to_overrides(&[("fast_abort", "1.5"), ("machines", "1")]),
            to_overrides(&[("fast_abort", "1.5"), ("machines", "2")]),
            to_overrides(&[("fast_abort", "2"), ("machines", "1")]),
            to_overrides(&[("fast_abort", "2"), ("machines", "2")]),
        ]
    );
    let gamma = "{ gamma = { mean = \"2h\", sd = \"1h\" } }";
    let spec = format!("work.md.run=1h,{gamma}");
    let values: Vec<String> =
        runs(&[&spec]).unwrap().concat().into_iter().map(|(_, value)| value).collect();
    assert_eq!(values, ["1h", gamma]);
    for (spec, message) in [
        ("machines", "the change `machines` must be written as key=value"),
        ("=1", "the change `=1` lacks a key or a value"),
        ("machines=1,,2", "the change `machines=1,,2` lacks a key or a value"),
    ] {
        assert_eq!(runs(&[spec]).unwrap_err().to_string(), message);
    }
    // Two keys with 40 values each make 1600 runs.
    let many = format!("a={}", vec!["1"; 40].join(","));
    let error = runs(&[&many, &many]).unwrap_err();
    assert!(error.message.ends_with("makes more than 1000 runs"), "{error}");
}

#[test]
fn variants_keep_their_order_and_their_values() {
    let text = "[variants.two]\npool.condor.machines = 2\nrun = { exponential = { mean = \"1h\" } }\n\
                [variants.one]\n\"work.md.run\" = \"5 min\"\n";
    assert_eq!(
        Scenario::variants(text).unwrap(),
        [
            (
                "two".to_owned(),
                to_overrides(&[
                    ("pool.condor.machines", "2"),
                    ("run", "{ exponential = { mean = \"1h\" } }")
                ])
            ),
            ("one".to_owned(), to_overrides(&[("work.md.run", "\"5 min\"")])),
        ]
    );
    assert_eq!(Scenario::variants("about = \"x\"").unwrap(), []);
    let error = Scenario::variants("x = 1\nvariants = 3").unwrap_err();
    assert_eq!(error.line, Some(2));
}

fn to_overrides(overrides: &[(&str, &str)]) -> Vec<(String, String)> {
    overrides.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

fn count_workers(scenario: &Scenario) -> u64 {
    let site_count = |pool: &PoolSpec| match &pool.site {
        None => 1,
        Some(name) => {
            let site = scenario.sites.iter().find(|site| site.name == *name);
            site.map_or(0, |site| u64::from(site.count))
        }
    };
    let pools = scenario.pools.iter();
    pools.map(|pool| site_count(pool) * u64::from(pool.initial_workers)).sum()
}

fn no_files(name: &str) -> Result<String, String> {
    Err(format!("{name} is not there"))
}

/// A small scenario with one table of most kinds. The tests of bad input depend on its line
/// numbers.
const SMALL: &str = r#"about = "small"
span = "24h"
[claims]
assigned = 10
[[master]]
name = "top"
[[site]]
name = "campus"
count = 2
link = { latency = "40ms" }
[[pool]]
name = "condor"
site = "campus"
machines = 10
at_once = 5
eviction = { exponential = { mean = "1h" } }
[[work]]
category = "md"
tasks = 100
run = "5min"
algorithm = "files"
shared_inputs = ["64MiB", 100]
[[event]]
at = "2h"
label = "X"
do = "cut"
site = "campus1"
lasts = "1h"
"#;
