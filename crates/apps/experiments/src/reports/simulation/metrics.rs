//! The metrics by which simulation runs are compared, read from the JSON of their reports.
//!
//! A saved report may lack some metrics, which are then shown as unknown. In
//! reports, "top" means the masters, which are at the top of the hierarchy.

use std::collections::BTreeSet;

use serde_json::Value;

use super::estimate::Estimate;
use muster_report::amounts;

/// Describes where to find a number in a report and how to format it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Metric {
    /// The JSON pointer to the number.
    pub pointer: String,
    pub label: String,
    unit: Unit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unit {
    Count,
    Number,
    Seconds,
    Bytes,
    Share,
    Boolean,
}

impl Metric {
    fn new(pointer: &str, label: &str, unit: Unit) -> Metric {
        Metric { pointer: pointer.to_owned(), label: label.to_owned(), unit }
    }

    /// Returns the machine-readable name: the JSON pointer with dots as separators.
    pub fn name(&self) -> String {
        unescape_key(&self.pointer.trim_start_matches('/').replace('/', "."))
    }

    /// Returns the number in a report; a boolean is 1 or 0.
    pub fn value(&self, report: &Value) -> Option<f64> {
        let Some(value) = resolve_pointer(report, &self.pointer) else {
            // `losses` counts lost attempts by cause. It lists only the causes that occurred, so
            // treat a missing cause as zero.
            let is_loss = self.pointer.starts_with("/losses/");
            return (is_loss && report.get("losses").is_some()).then_some(0.0);
        };
        match value {
            Value::Bool(flag) => Some(f64::from(u8::from(*flag))),
            Value::Number(_) => value.as_f64(),
            Value::Null | Value::String(_) | Value::Array(_) | Value::Object(_) => None,
        }
    }

    /// Returns the mean over runs with different seeds, or `None` if any report lacks the metric.
    pub fn estimate(&self, runs: &[Value]) -> Option<Estimate> {
        let values: Option<Vec<f64>> = runs.iter().map(|report| self.value(report)).collect();
        Estimate::of(&values?)
    }

    /// Formats the number in a report, or the mean of several with its confidence interval.
    pub fn format(&self, runs: &[Value]) -> String {
        let sign = if self.is_lower_bound(runs) { "> " } else { "" };
        format!("{sign}{}", self.format_mean(runs))
    }

    /// Whether the true value is larger than the reported one. This applies to the makespan if a
    /// run stopped before its work was done.
    pub fn is_lower_bound(&self, runs: &[Value]) -> bool {
        self.pointer == "/makespan_s" && runs.iter().any(|run| run["is_complete"] == false)
    }

    fn format_mean(&self, runs: &[Value]) -> String {
        let Some(estimate) = self.estimate(runs) else {
            return amounts::UNKNOWN.to_owned();
        };
        let Estimate { mean, half_width, .. } = estimate;
        match half_width {
            None => self.format_one(mean),
            // Omit the interval if all runs agree to the digits that are shown.
            Some(half_width) if half_width <= NEGLIGIBLE_SPREAD * mean.abs() => {
                self.format_one(mean)
            }
            Some(_) if self.unit == Unit::Boolean => amounts::percent(mean),
            Some(half_width) if self.unit == Unit::Seconds => {
                let (unit_s, unit) = amounts::time_unit(mean);
                let [mean, half_width] = [mean, half_width].map(|s| amounts::number(s / unit_s));
                format!("{mean} ± {half_width} {unit}")
            }
            Some(half_width) => {
                format!("{} ± {}", self.format_one(mean), self.format_one(half_width))
            }
        }
    }

    fn format_one(&self, value: f64) -> String {
        match self.unit {
            Unit::Count => amounts::count(value.round() as u64),
            Unit::Number => amounts::number(value),
            Unit::Seconds => amounts::seconds(value),
            Unit::Bytes => amounts::bytes(value),
            Unit::Share => amounts::percent(value),
            Unit::Boolean => if value == 1.0 { "yes" } else { "no" }.to_owned(),
        }
    }

    /// Returns the quotient of the means of `runs` and `base`, if it is defined.
    pub fn ratio(&self, runs: &[Value], base: &[Value]) -> Option<f64> {
        match self.unit {
            _ if self.is_lower_bound(runs) || self.is_lower_bound(base) => None,
            Unit::Boolean => None,
            Unit::Count | Unit::Number | Unit::Seconds | Unit::Bytes | Unit::Share => {
                let ratio = self.estimate(runs)?.mean / self.estimate(base)?.mean;
                ratio.is_finite().then_some(ratio)
            }
        }
    }

    /// Returns whether the means of `runs` and `base` differ significantly, or `None` if there are
    /// too few runs to tell.
    ///
    /// Runs with the same seed share their random numbers, so the test uses the differences between
    /// such pairs of runs. With fewer than two pairs, it compares the two means instead.
    pub fn differs(&self, runs: &[Value], base: &[Value]) -> Option<bool> {
        if self.is_lower_bound(runs) || self.is_lower_bound(base) {
            return None;
        }
        let difference = |run: &Value| {
            let same_seed =
                base.iter().find(|other| other["seed"] == run["seed"] && other["seed"].is_u64())?;
            Some(self.value(run)? - self.value(same_seed)?)
        };
        match Estimate::of(&Vec::from_iter(runs.iter().filter_map(difference))) {
            Some(Estimate { mean, half_width: Some(half_width), .. }) => {
                Some(mean.abs() > half_width)
            }
            Some(_) | None => self.estimate(runs)?.differs_from(&self.estimate(base)?),
        }
    }
}

/// An interval below this share of its mean is smaller than the mean's third digit.
const NEGLIGIBLE_SPREAD: f64 = 0.000_5;

/// The time from the first submit to the last outcome.
pub fn makespan() -> Metric {
    Metric::new("/makespan_s", "Makespan", Unit::Seconds)
}

/// The share of core time spent in attempts whose results were accepted.
pub fn goodput() -> Metric {
    Metric::new("/goodput", "Goodput", Unit::Share)
}

/// The messages that masters sent and received.
pub fn master_messages() -> Metric {
    Metric::new("/top/messages", "Messages at the top", Unit::Count)
}

/// The bytes that masters sent and received.
pub fn master_bytes() -> Metric {
    Metric::new("/top/bytes", "Bytes at the top", Unit::Bytes)
}

/// The CPU time of the masters' state machines.
pub fn master_cpu_time() -> Metric {
    Metric::new("/top/brain_s", "Time to simulate the masters", Unit::Seconds)
}

/// Returns throughput, speed-up, efficiency, and the loads of masters, foremen and workers.
pub fn scaling_metrics() -> [Metric; 6] {
    [
        Metric::new("/throughput_per_s", "Results/s", Unit::Number),
        Metric::new("/speedup", "Speed-up", Unit::Number),
        Metric::new("/efficiency", "Efficiency", Unit::Share),
        master_load(),
        Metric::new("/foreman_load", "Foreman load", Unit::Share),
        Metric::new("/worker_load", "Worker load", Unit::Share),
    ]
}

/// The utilisation of the busiest master.
pub fn master_load() -> Metric {
    Metric::new("/master_load", "Master load", Unit::Share)
}

/// Returns the most common bottleneck among the runs.
pub fn most_common_bottleneck(runs: &[Value]) -> String {
    let names = || runs.iter().filter_map(|run| run["bottleneck"].as_str());
    let most_common = names().max_by_key(|name| names().filter(|other| other == name).count());
    most_common.unwrap_or(amounts::UNKNOWN).to_owned()
}

/// Returns the columns of a parameter sweep's table, ending with one column per loss cause.
pub fn sweep_metrics(reports: &[Value]) -> Vec<Metric> {
    let mut metrics = vec![
        Metric::new("/makespan_s", "makespan", Unit::Seconds),
        Metric::new("/is_complete", "all ended", Unit::Boolean),
        Metric::new("/received", "received", Unit::Count),
        Metric::new("/goodput", "goodput", Unit::Share),
        Metric::new("/core_days/lost", "lost core days", Unit::Number),
        Metric::new("/top/messages", "top messages", Unit::Count),
        Metric::new("/top/bytes", "top bytes", Unit::Bytes),
    ];
    metrics.extend(loss_metrics(reports));
    metrics
}

/// Returns the rows of a comparison, including one for each loss cause and each latency.
pub fn comparison_metrics(reports: &[Value]) -> Vec<Metric> {
    let mut metrics = vec![
        Metric::new("/submitted", "Tasks submitted", Unit::Count),
        Metric::new("/assigned", "Tasks assigned", Unit::Count),
        Metric::new("/received", "Results received", Unit::Count),
        Metric::new("/failed", "Tasks failed", Unit::Count),
    ];
    metrics.extend(loss_metrics(reports));
    metrics.extend([
        makespan(),
        Metric::new("/done/p50_s", "Half of the outcomes after", Unit::Seconds),
        Metric::new("/done/p95_s", "95 % of the outcomes after", Unit::Seconds),
        Metric::new("/done/p99_s", "99 % of the outcomes after", Unit::Seconds),
        Metric::new("/is_complete", "All tasks ended", Unit::Boolean),
        Metric::new("/execution_minutes/mean", "Execution time, average (min)", Unit::Number),
        Metric::new("/execution_minutes/sd", "Execution time, std. dev. (min)", Unit::Number),
        Metric::new("/workers", "Workers", Unit::Count),
        Metric::new("/machines", "Machines", Unit::Count),
        goodput(),
        Metric::new("/core_days/busy", "Core days, busy", Unit::Number),
        Metric::new("/core_days/lost", "Core days, lost", Unit::Number),
        Metric::new("/core_days/idle", "Core days, idle", Unit::Number),
        master_messages(),
        master_bytes(),
        Metric::new("/top/inputs", "Inputs at the top", Unit::Count),
        master_cpu_time(),
    ]);
    metrics.extend(scaling_metrics());
    metrics.extend(latency_metrics(reports));
    metrics.extend([
        Metric::new("/events", "Events", Unit::Count),
        Metric::new("/wall_s", "Simulated in", Unit::Seconds),
        Metric::new("/event_us", "Cost of an event (us)", Unit::Number),
    ]);
    metrics
}

/// Returns a metric for each cause of loss in any of the reports.
fn loss_metrics(reports: &[Value]) -> Vec<Metric> {
    let causes: BTreeSet<&String> = reports
        .iter()
        .filter_map(|report| report.get("losses")?.as_object())
        .flat_map(|losses| losses.keys())
        .collect();
    let metrics = causes.into_iter().map(|cause| {
        let label = match cause.as_str() {
            "open" => "open at the end".to_owned(),
            cause => format!("lost: {}", super::tables::loss_label(cause)),
        };
        Metric::new(&format!("/losses/{}", escape_key(cause)), &label, Unit::Count)
    });
    metrics.collect()
}

/// Returns a median latency metric for each hop in any of the reports.
fn latency_metrics(reports: &[Value]) -> Vec<Metric> {
    let mut hops: Vec<&str> = Vec::new();
    for report in reports {
        let latency = report.get("latency").and_then(Value::as_array);
        for hop in latency.into_iter().flatten() {
            let name = hop.get("hop").and_then(Value::as_str);
            hops.extend(name.filter(|name| !hops.contains(name)));
        }
    }
    let metrics = hops.into_iter().map(|hop| {
        let pointer = format!("/latency/{}/p50_s", escape_key(hop));
        Metric::new(&pointer, &format!("From {hop}, median"), Unit::Seconds)
    });
    metrics.collect()
}

/// Resolves a JSON pointer, but selects array elements by their `hop` field instead of by index.
/// For example, `/latency/lease to start/p50_s` reads the entry whose `hop` is "lease to start".
fn resolve_pointer<'a>(report: &'a Value, pointer: &str) -> Option<&'a Value> {
    let mut steps = pointer.split('/').skip(1).map(unescape_key);
    steps.try_fold(report, |node, step| match node {
        Value::Array(hops) => {
            hops.iter().find(|hop| hop.get("hop").and_then(Value::as_str) == Some(&step))
        }
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) | Value::Object(_) => {
            node.get(step)
        }
    })
}

/// Escapes a key for a JSON pointer (RFC 6901).
fn escape_key(key: &str) -> String {
    key.replace('~', "~0").replace('/', "~1")
}

/// Unescapes a key of a JSON pointer.
fn unescape_key(step: &str) -> String {
    step.replace("~1", "/").replace("~0", "~")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn metrics_tolerate_missing_fields() {
        let old = json!({"makespan_s": 7200.0, "losses": {"evicted": 3}});
        let new = json!({"makespan_s": 10_800.0, "is_complete": true, "losses": {"a/b": 1}});
        let reports = [old.clone(), new.clone()];
        assert_eq!(makespan().format(std::slice::from_ref(&old)), "2.00 h");
        assert_eq!(makespan().ratio(&reports[1..], &reports[..1]), Some(1.5));
        assert_eq!(goodput().format(&reports[..1]), "-");
        let metrics = comparison_metrics(&reports);
        let names: Vec<String> = metrics.iter().map(Metric::name).collect();
        assert!(names.contains(&"losses.evicted".to_owned()), "{names:?}");
        let hops = json!({"latency": [{"hop": "a to b", "p50_s": 2.0}]});
        let hop = comparison_metrics(&[old.clone(), hops.clone()]);
        let hop = hop.iter().find(|metric| metric.name() == "latency.a to b.p50_s");
        let hop = hop.expect("a hop is listed even if only one report has it");
        assert_eq!([hop.value(&old), hop.value(&hops)], [None, Some(2.0)]);
        // A cause that is absent from `losses` counts as 0. Without `losses`, it is unknown.
        let with_slash = metrics.iter().find(|metric| metric.name() == "losses.a/b");
        let with_slash = with_slash.expect("a loss cause with a slash in its name is listed");
        assert_eq!(
            [with_slash.value(&new), with_slash.value(&old), with_slash.value(&hops)],
            [Some(1.0), Some(0.0), None]
        );
    }

    #[test]
    fn runs_are_compared_in_pairs_by_seed_unless_they_are_incomplete() {
        let runs = |first_seed: u64, makespans_s: [f64; 3]| {
            Vec::from_iter(
                (first_seed..)
                    .zip(makespans_s)
                    .map(|(seed, span)| json!({"seed": seed, "makespan_s": span})),
            )
        };
        let base = runs(0, [100.0, 200.0, 300.0]);
        let better = [95.0, 194.0, 295.0];
        // With the same seeds, every run is about 5 s faster, which is significant.
        assert_eq!(makespan().differs(&runs(0, better), &base), Some(true));
        // Seeds 3 to 5 form no pairs with `base`, and 5 s is lost in the spread between runs.
        assert_eq!(makespan().differs(&runs(3, better), &base), Some(false));
        // The seeds match, but the differences (-5, +4 and -1 s) have no common direction.
        assert_eq!(makespan().differs(&runs(0, [95.0, 204.0, 299.0]), &base), Some(false));
        let mut incomplete = runs(0, better);
        incomplete[1]["is_complete"] = json!(false);
        assert_eq!(
            (makespan().differs(&incomplete, &base), makespan().ratio(&incomplete, &base)),
            (None, None)
        );
    }

    #[test]
    fn an_interval_below_the_shown_digits_is_omitted() {
        let runs =
            |spread: f64| [62e9, 62e9 + spread].map(|bytes| json!({"top": {"bytes": bytes}}));
        assert_eq!(master_bytes().format(&runs(3.0)), "62.0 GB");
        assert_eq!(master_bytes().format(&runs(2e8)), "62.1 GB ± 1.27 GB");
    }

    #[test]
    fn every_metric_resolves_in_a_full_report() {
        let report =
            serde_json::to_value(super::super::fixture::report()).expect("a report is JSON");
        let reports = [report.clone()];
        for metric in sweep_metrics(&reports).iter().chain(&comparison_metrics(&reports)) {
            assert!(metric.value(&report).is_some(), "{metric:?}");
        }
    }
}
