//! Tests that sites keep working while their master is suspended, crashed or unreachable for hours
//! (guarantee F8). Each site runs its reserve.
//!
//! A campaign is a simulated day of work. Each campaign is compared with the same campaign without
//! the outage. As a control, the campaign also runs without reserves, and must then finish far
//! fewer tasks.

use std::fmt::Write;
use std::ops::RangeInclusive;

use muster_proto::rng::Rng;
use muster_sim::run::RunReport;

use crate::common::simulate;

#[test]
fn f8_three_sites_keep_working_through_a_night_without_the_master() {
    let campaign = Campaign {
        workers_per_site: vec![2, 2, 2],
        run_minutes: 20,
        work_keys: "own_input = '20MB',shared_inputs = ['1GB'],output = '1MB'",
        ..Campaign::default()
    };
    campaign.assert_reserve_covers_outage();
}

#[test]
fn f8_seeded_absences_cost_few_slots_and_little_duplicate_work() {
    check_seeded_absences(1..=4);
}

/// A separate test, so that both cores share the seeds.
#[test]
fn f8_further_seeded_absences_cost_as_little() {
    check_seeded_absences(5..=8);
}

fn check_seeded_absences(seeds: RangeInclusive<u64>) {
    for seed in seeds {
        let mut rng = Rng::new(seed);
        let campaign = Campaign {
            seed,
            workers_per_site: (0..rng.between(2, 4)).map(|_| rng.between(1, 3)).collect(),
            run_minutes: rng.between(10, 45),
            spread_percent: rng.between(0, 50),
            has_second_submitter: rng.permille(500),
            crashes: rng.permille(500),
            work_keys: rng.pick::<&str>(&[
                "own_input = '50MB'",
                "own_input = '1MB',output = '20MB'",
                "own_input = '5MB',checkpoint = '1MB'",
            ]),
        };
        campaign.assert_reserve_covers_outage();
    }
}

#[test]
fn f8_site_runs_its_reserve_then_releases_its_batch_jobs() {
    let campaign = Campaign {
        workers_per_site: vec![2],
        run_minutes: 10,
        work_keys: "own_input = '1MB'",
        ..Campaign::default()
    };
    // Ask for a 12-hour reserve, and suspend the master for almost the whole day.
    let report = campaign
        .simulate_day(12, "[[event]],at = '2min',do = 'suspend',name = 'm',lasts = '1437min'");

    // The master is suspended before it has measured any run time, so it cannot convert 12 hours to
    // a number of tasks. The reserve then defaults to 32 tasks for each of the 8 slots.
    assert_eq!(report.received, 8 * 32);
    let idle_hours: f64 = report.pool_times.iter().map(|time| time.idle_h).sum();
    assert!(idle_hours < 1.0, "{idle_hours}");
}

/// A scenario with about 24 hours of tasks, and sites whose pools submit 4-hour batch jobs.
#[derive(Debug, Default)]
struct Campaign {
    seed: u64,
    /// The number of four-core workers at each site.
    workers_per_site: Vec<u64>,
    run_minutes: u64,
    /// The standard deviation of the run times, as a percentage of their mean.
    spread_percent: u64,
    has_second_submitter: bool,
    /// Whether the master crashes instead of being suspended. A foreman then also restarts during
    /// the outage.
    crashes: bool,
    /// Extra TOML keys of the `[[work]]` tables, separated by commas.
    work_keys: &'static str,
}

impl Campaign {
    fn assert_reserve_covers_outage(&self) {
        let outage = if self.crashes {
            "[[event]],at = '3h',do = 'crash',name = 'm',lasts = '8h',[[event]],at = '5h',do = 'crash',name = 's0',lasts = '1min'"
        } else {
            "[[event]],at = '3h',do = 'suspend',name = 'm',lasts = '8h'"
        };
        // The reference has neither a reserve nor an outage.
        let reference = self.simulate_day(0, "");
        let finished_share =
            |report: &RunReport| report.received as f64 / reference.received as f64;
        assert!(finished_share(&self.simulate_day(0, outage)) < 0.8, "{self:?}");

        // With a 12-hour reserve: no outage, the master's outage, and one site cut off.
        for (events, min_finished_share) in [
            ("", 0.98),
            (outage, 0.95),
            ("[[event]],at = '3h',do = 'cut',site = 's0',lasts = '8h'", 0.95),
        ] {
            let report = self.simulate_day(12, events);
            let core_days = &report.core_days;
            // Extra lost and idle time over the reference, as fractions of the useful core time.
            let wasted = (core_days.lost - reference.core_days.lost) / core_days.busy;
            let idle = (core_days.idle - reference.core_days.idle) / core_days.busy;
            let bytes_ratio = sent_bytes(&report) / sent_bytes(&reference);
            let summary = format!(
                "finished {:.3}, wasted {wasted:.3}, idle {idle:.3}, bytes {bytes_ratio:.3}",
                finished_share(&report)
            );
            println!("{summary} with {events:?}");
            assert!(
                finished_share(&report) >= min_finished_share
                    && wasted <= 0.05
                    && idle <= 0.05
                    && bytes_ratio <= 1.2,
                "{summary} with {events:?} in {self:?}"
            );
            assert_eq!(report.failed, 0);
        }
    }

    /// Runs the campaign for 24 hours. In `events` and the rest of the scenario's TOML, commas
    /// stand for newlines. The master is named `m`, and the sites `s0`, `s1` and so on.
    fn simulate_day(&self, reserve_hours: u32, events: &str) -> RunReport {
        let mut text = "span = '24h',[[master]],name = 'm',".to_owned();
        for (site, workers) in self.workers_per_site.iter().enumerate() {
            write!(
                text,
                "[[site]],name = 's{site}',reserve_hours = {reserve_hours},link.bandwidth = '100Mbit/s',cache = '100GB',\
                 [[pool]],name = 'p{site}',site = 's{site}',machines = 8,cores = 4,disk = '1TB',\
                 max_workers = {workers},queue = '5min',walltime = '4h',"
            ).unwrap();
        }
        let people = &["", "submitter = 'colleague'"][..=usize::from(self.has_second_submitter)];
        // Submit enough tasks to keep all four-core workers busy for 23 hours.
        let tasks = 4 * self.workers_per_site.iter().sum::<u64>() * 23 * 60
            / self.run_minutes
            / people.len() as u64;
        let mean = self.run_minutes * 60;
        let keys = self.work_keys;
        let deviation = mean * self.spread_percent / 100;
        for person in people {
            write!(text, "[[work]],category = 'c',tasks = {tasks},run.lognormal.mean = '{mean}s',run.lognormal.sd = '{deviation}s',{keys},{person},").unwrap();
        }
        simulate(&(text + events).replace(',', "\n"), self.seed)
    }
}

/// Returns the bytes that the master has sent to its sites.
fn sent_bytes(report: &RunReport) -> f64 {
    let to_sites = report.links.iter().filter(|link| link.upper == "m" && link.lower != "users");
    to_sites.map(|link| (link.bytes_down + link.files_down) as f64).sum()
}
