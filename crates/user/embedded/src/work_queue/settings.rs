//! The settings of Muster's Work Queue-compatible API.
//!
//! A setting applies to the whole queue or to one category. For each task, the settings are
//! converted to a `Template`.

use std::collections::BTreeMap;

use muster_plan::library::{cores_milli, default_template, parse_command};
use muster_proto::allocation::AllocationMode;
use muster_proto::task::{Algorithm, Command, Policy, Template};
use muster_proto::{Resources, Span};
use muster_session::queue::CallError;

use super::TaskSpec;
use super::limitations::parameter_limitation;
use super::task_spec::MIB;

/// Resource amounts, keyed by their Work Queue names. `memory` and `disk` are in MB, and times in
/// seconds.
pub type Amounts = BTreeMap<String, f64>;

/// How a category's resource amounts apply to its tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Bound {
    /// The minimum allocation.
    Min,
    /// Work Queue's "first allocation": the default for a task that requests nothing.
    First,
    /// The maximum allocation, and the default if `First` is not set.
    Max,
}

/// The settings of a queue. In methods with an optional category, `None` sets the queue-wide value.
#[derive(Debug, Default)]
pub struct Settings {
    algorithm: Option<Algorithm>,
    is_lifo: bool,
    hungry_minimum: Option<u64>,
    queue_wide: CategorySettings,
    categories: BTreeMap<String, CategorySettings>,
}

#[derive(Debug, Default)]
struct CategorySettings {
    bounds: BTreeMap<Bound, Amounts>,
    fast_abort: Option<f64>,
    /// The name of the allocation mode; `None` for `FIXED`.
    allocation: Option<&'static str>,
}

impl Settings {
    /// Sets the default `WORK_QUEUE_SCHEDULE_*` algorithm.
    pub fn set_algorithm(&mut self, number: i32) -> Result<(), CallError> {
        self.algorithm = parse_algorithm(number)?;
        Ok(())
    }

    /// Sets the task order to a `WORK_QUEUE_TASK_ORDER_*` value.
    pub fn set_task_order(&mut self, order: i32) -> Result<(), CallError> {
        if !(0..=1).contains(&order) {
            return Err(CallError::invalid(format!(
                "{order} is not one of WORK_QUEUE_TASK_ORDER_*"
            )));
        }
        self.is_lifo = order == 1;
        Ok(())
    }

    /// Sets the multiple of the mean run time after which attempts are aborted. Zero disables
    /// aborting, and a negative value selects the queue-wide setting.
    pub fn set_fast_abort(&mut self, category: Option<String>, multiplier: f64) {
        self.scope_mut(category).fast_abort = (multiplier >= 0.0).then_some(multiplier);
    }

    /// Sets a category's `WORK_QUEUE_ALLOCATION_MODE_*`. The bucketing modes are treated as
    /// `MAX_THROUGHPUT`.
    pub fn set_mode(&mut self, category: String, mode: i32) -> Result<(), CallError> {
        self.scope_mut(Some(category)).allocation = match mode {
            0 => None,
            1 => Some("max"),
            2 => Some("min-waste"),
            3..=8 => Some("max-throughput"),
            _ => {
                return Err(CallError::invalid(format!(
                    "{mode} is not one of WORK_QUEUE_ALLOCATION_MODE_*"
                )));
            }
        };
        Ok(())
    }

    /// Sets the minimum, default or maximum resources.
    pub fn set_bound(&mut self, category: Option<String>, bound: Bound, amounts: &Amounts) {
        self.scope_mut(category).bounds.insert(bound, valid_amounts(amounts));
    }

    /// Sets a tuning parameter, and returns whether the name is known. The parameters listed in the
    /// `limitations` module are known but have no effect.
    pub fn tune(&mut self, name: &str, value: f64) -> bool {
        match name {
            "fast-abort-multiplier" => self.set_fast_abort(None, value),
            "hungry-minimum" => self.hungry_minimum = Some(value as u64),
            _ => return parameter_limitation(name).is_some(),
        }
        true
    }

    /// Returns the number of waiting tasks below which the API's `hungry` call always tells the
    /// application to submit more tasks.
    pub(super) fn hungry_minimum(&self) -> u64 {
        self.hungry_minimum.unwrap_or(10)
    }

    /// Returns a task's resources: its request, with defaults and bounds from its category and the
    /// queue.
    pub(super) fn allocate(&self, task: &TaskSpec) -> Amounts {
        let mut amounts = valid_amounts(&task.resources);
        // In any mode other than `FIXED`, allocations are based on measured usage. Ignore `First`
        // in those modes, so that it does not limit the allocations.
        let defaults: &[Bound] = match self.allocation(task) {
            None => &[Bound::First, Bound::Max],
            Some(_) => &[Bound::Max],
        };
        let amounts_for = |bound: &'static Bound| {
            self.scopes(task).filter_map(move |scope| scope.bounds.get(bound)).flatten()
        };
        for (name, value) in defaults.iter().flat_map(amounts_for) {
            amounts.entry(name.clone()).or_insert(*value);
        }
        for (name, minimum) in amounts_for(&Bound::Min) {
            let amount = amounts.entry(name.clone()).or_default();
            *amount = amount.max(*minimum);
        }
        for (name, maximum) in amounts_for(&Bound::Max) {
            amounts.entry(name.clone()).and_modify(|amount| *amount = amount.min(*maximum));
        }
        let has_gpus = amounts.get("gpus").is_some_and(|gpus| *gpus > 0.0);
        amounts.entry("cores".to_owned()).or_insert(if has_gpus { 0.0 } else { 1.0 });
        amounts
    }

    /// Returns the template of the task `id`.
    pub(super) fn template(
        &self,
        now_ms: u64,
        id: u64,
        task: &TaskSpec,
        allocated: &Amounts,
    ) -> Result<Template, CallError> {
        let amount = |name: &str| allocated.get(name).copied().unwrap_or(0.0);
        let until_deadline =
            task.end_ms.map(|end_ms| end_ms.saturating_sub(now_ms).div_ceil(1_000).max(1) as f64);
        let limits =
            [task.time_limit_s, Some(amount("wall_time")), until_deadline].into_iter().flatten();
        let limit =
            limits.filter(|limit| *limit > 0.0 && *limit < TIME_LIMIT_MAX_S).reduce(f64::min);
        let fast_abort =
            self.scopes(task).find_map(|scope| scope.fast_abort).filter(|factor| *factor > 0.0);
        let default_algorithm = if task.preferred.is_empty() {
            Algorithm::FirstCome
        } else {
            Algorithm::PreferredHosts
        };
        let mut template = Template {
            environment: self.environment(task),
            resources: Resources {
                cores_milli: cores_milli(amount("cores"))?,
                gpus: amount("gpus") as u32,
                memory_bytes: (amount("memory") * MIB) as u64,
                disk_bytes: (amount("disk") * MIB) as u64,
            },
            policy: Policy {
                priority: self.priority(id, task.priority),
                retries: 0,
                wall_max: limit.map(|limit| Span((limit * 1e6).round() as u64)),
                fast_abort_percent: fast_abort
                    .map(|factor| (factor.clamp(1.0, 1e3) * 100.0).round() as u32),
                algorithm: parse_algorithm(task.algorithm)?
                    .or(self.algorithm)
                    .unwrap_or(default_algorithm),
                preferred: task.preferred.clone(),
            },
            category: task.category.clone(),
            features: task
                .features
                .iter()
                .flat_map(|feature| feature.split_ascii_whitespace())
                .map(str::to_owned)
                .collect(),
            allocation: self.allocation(task).and_then(AllocationMode::named).unwrap_or_default(),
            ..default_template()
        };
        if let Some(call) = &task.call {
            template.command = Command::Call(parse_command(&call.server)?);
        }
        Ok(template)
    }

    fn environment(&self, task: &TaskSpec) -> Vec<(String, String)> {
        let variables = task.environment.clone();
        variables.into_iter().filter_map(|(name, value)| Some((name, value?))).collect()
    }

    /// Converts a Work Queue priority to an integer. Normally the result is in thousandths. In LIFO
    /// order, the priority is rounded and the task id breaks ties, so that newer tasks rank higher.
    fn priority(&self, id: u64, priority: f64) -> i32 {
        if self.is_lifo {
            (priority.round() * LIFO_TASKS + id as f64 % LIFO_TASKS) as i32
        } else {
            (priority * 1e3).round() as i32
        }
        .clamp(-PRIORITY_MAX, PRIORITY_MAX)
    }

    fn allocation(&self, task: &TaskSpec) -> Option<&'static str> {
        self.categories.get(&task.category)?.allocation
    }

    /// Returns the settings of a task's category, followed by the queue-wide settings.
    fn scopes(&self, task: &TaskSpec) -> impl Iterator<Item = &CategorySettings> {
        self.categories.get(&task.category).into_iter().chain([&self.queue_wide])
    }

    fn scope_mut(&mut self, category: Option<String>) -> &mut CategorySettings {
        match category {
            Some(name) => self.categories.entry(name).or_default(),
            None => &mut self.queue_wide,
        }
    }
}

/// Keeps only the supported resources, and drops negative amounts, which mean "unset".
fn valid_amounts(amounts: &Amounts) -> Amounts {
    let mut amounts = amounts.clone();
    amounts.retain(|name, value| {
        *value >= 0.0 && ["cores", "memory", "disk", "gpus", "wall_time"].contains(&name.as_str())
    });
    amounts
}

fn parse_algorithm(number: i32) -> Result<Option<Algorithm>, CallError> {
    Ok(Some(match number {
        0 => return Ok(None),
        1 => Algorithm::FirstCome,
        2 => Algorithm::CachedFiles,
        3 => Algorithm::FastestTime,
        4 => Algorithm::Random,
        5 => Algorithm::WorstFit,
        6 => Algorithm::PreferredHosts,
        _ => {
            return Err(CallError::invalid(format!(
                "{number} is not one of WORK_QUEUE_SCHEDULE_*"
            )));
        }
    }))
}

const PRIORITY_MAX: i32 = 2_000_000_000;
/// Number of consecutive tasks that get distinct priorities in LIFO order.
const LIFO_TASKS: f64 = 1e6;
/// Time limits of this many seconds (about thirty years) or more count as unlimited.
const TIME_LIMIT_MAX_S: f64 = 1e9;

#[cfg(test)]
mod tests {
    use super::*;

    fn template(settings: &Settings, category: &str) -> Template {
        let task = TaskSpec { category: category.to_owned(), ..TaskSpec::default() };
        settings
            .template(0, 1, &task, &settings.allocate(&task))
            .expect("the settings give a valid template")
    }

    #[test]
    fn category_fast_abort_overrides_the_queue_default() {
        let mut settings = Settings::default();
        assert!(settings.tune("fast-abort-multiplier", 3.0));
        for (category, multiplier) in [("never", 0.0), ("own", 1.5), ("as all", -1.0)] {
            settings.set_fast_abort(Some(category.to_owned()), multiplier);
        }
        let percentages = ["never", "own", "as all", "other"]
            .map(|name| template(&settings, name).policy.fast_abort_percent);
        // Zero disables aborting. A negative or missing multiplier selects the queue's 3.0.
        assert_eq!(percentages, [None, Some(150), Some(300), Some(300)]);
    }

    #[test]
    fn gpu_only_task_gets_no_cores() {
        let mut settings = Settings::default();
        settings.set_bound(
            Some("gpu".to_owned()),
            Bound::First,
            &[("gpus".to_owned(), 1.0)].into(),
        );
        assert_eq!(
            ["gpu", "other"].map(|name| template(&settings, name).resources.cores_milli),
            [0, 1_000]
        );
    }
}
