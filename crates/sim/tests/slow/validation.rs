//! Checks the models that `muster sim validate` and `muster bench wide-area` compare with real runs.

use std::convert::Infallible;

use muster_proto::Span;
use muster_sim::scenario::Scenario;
use muster_sim::validation::wide_area::{WideAreaLink, WorkShape, predict_seconds};
use muster_sim::validation::{
    HostParameters, Model, WORKERS, Workload, WorkloadKind, WorkloadTasks,
};

const HOST: HostParameters = HostParameters {
    fsync_us: 300,
    latency_us: 150,
    bytes_per_s: 100_000_000,
    start_us: 2_000,
    script_us: 4_000,
    back_us: 120_000,
};

#[test]
fn makespan_is_close_to_sleep_time_per_slot() {
    for kind in WorkloadKind::ALL {
        let workload = Workload::new(kind, None, 0);
        let Ok(tasks) = WorkloadTasks::new(&workload, |_, _| Ok::<_, Infallible>(()));
        let model = Model::new(&workload, &HOST, |n| format!("site-{n}"));
        let report = model.run(&tasks, 0).expect("the scenario is valid");
        let losses: u64 = report.losses.values().sum();
        let total_sleep_s: f64 =
            workload.sleep_times.iter().map(|sleep_time| sleep_time.as_secs_f64()).sum();
        let lower_bound_s = total_sleep_s / f64::from(WORKERS * workload.cores);
        assert_eq!(report.received, workload.sleep_times.len() as u64, "{kind:?}");
        assert!(
            (lower_bound_s..lower_bound_s + 3.0).contains(&report.makespan_s),
            "{kind:?}: expected just over {lower_bound_s} s, got {}",
            report.makespan_s
        );
        assert_eq!(losses > 0, !workload.kills.is_empty(), "{kind:?}");
        assert_eq!(report.assigned, report.submitted + losses, "{kind:?}");
    }
}

#[test]
fn the_files_of_a_model_are_a_scenario_and_its_trace() {
    for kind in WorkloadKind::ALL {
        let workload = Workload::new(kind, Some(20), 0);
        let model = Model::new(&workload, &HOST, |n| format!("site-{n}"));
        let [(_, toml), (trace, run_times)] = model.files();
        let mut read = |file: &str| {
            if file == trace {
                Ok(run_times.to_owned())
            } else {
                Err(format!("no trace is called {file}"))
            }
        };
        let scenario = Scenario::load(toml, &[], &mut read).expect("the scenario is valid");
        assert_eq!(scenario.pools.len(), WORKERS as usize);
    }
}

/// Relates to guarantee F8 in `docs/reference/guarantees.md`: a site continues chains of tasks
/// without waiting for its master.
#[test]
fn f8_simulated_makespan_is_close_to_lower_bound() {
    let host = HostParameters {
        fsync_us: 300,
        latency_us: 150,
        bytes_per_s: 500_000_000,
        start_us: 2_000,
        script_us: 4_000,
        back_us: 0,
    };
    let link = WideAreaLink { round_trip: Span::millis(100), bytes_per_s: 12_500_000 };
    for shape in WorkShape::ALL {
        let Ok(work) = shape.work(&host, |_, _| Ok::<_, Infallible>(()));

        let seconds = predict_seconds(&work, &host, link).expect("the scenario is valid");

        let ratio = seconds / shape.makespan_lower_bound(link).as_secs_f64();
        assert!((1.0..1.35).contains(&ratio), "{shape:?}: {ratio}");
    }
}
