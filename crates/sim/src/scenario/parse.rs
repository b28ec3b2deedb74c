//! Parses a TOML document into a [`Scenario`], with one function for each table.
//!
//! The caller may pass *overrides*: pairs of a key and a value that take precedence over the file.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;

use toml::de::DeTable;

use super::overrides::{OverrideSet, ParsedOverride};
use super::table_reader::TableReader;
use super::validate::{Reference, ReferenceKind, validate};
use super::*;

/// An error in a scenario, with its location.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{message}", line.map(|line| format!("line {line}: ")).unwrap_or_default())]
pub struct InvalidScenario {
    /// The 1-based line in the TOML, or `None` if the error concerns the whole scenario or an
    /// override.
    pub line: Option<usize>,
    /// A one-sentence description of the error.
    pub message: String,
}

impl InvalidScenario {
    /// Makes an error from a TOML syntax error.
    pub(super) fn invalid_toml(text: &str, error: &toml::de::Error) -> Self {
        Self {
            line: error.span().map(|span| line_of(text, span.start)),
            message: format!("this is no TOML: {}", error.message().replace('\n', ", ")),
        }
    }
}

/// The location of a value.
#[derive(Clone, Copy, Debug)]
pub(super) enum SourceLocation<'d> {
    /// The whole scenario.
    Whole,
    /// A line of the file.
    Line(usize),
    /// An override, as text.
    Override(&'d str),
}

impl SourceLocation<'_> {
    /// Makes an error at this location.
    pub fn error(self, message: String) -> InvalidScenario {
        match self {
            SourceLocation::Whole => InvalidScenario { line: None, message },
            SourceLocation::Line(line) => InvalidScenario { line: Some(line), message },
            SourceLocation::Override(text) => {
                InvalidScenario { line: None, message: format!("in {text}: {message}") }
            }
        }
    }
}

/// State that is shared by all tables while a scenario is loaded.
pub(super) struct LoadContext<'d> {
    /// The byte offset of each newline in the scenario.
    line_ends: Vec<usize>,
    pub overrides: OverrideSet<'d>,
    /// Loads a file that the scenario refers to.
    read: &'d mut dyn FnMut(&str) -> Result<String, String>,
    files: BTreeMap<String, String>,
    /// The key and location of each `[[key]]` table, in the order in which they were read.
    pub entry_locations: Vec<(&'static str, SourceLocation<'d>)>,
    /// References to other tables by name, which are validated after parsing.
    pub references: Vec<Reference<'d>>,
    /// Notes about the skipped rows in tables of hosts and of measured times.
    pub skipped_rows: BTreeSet<String>,
}

impl<'d> LoadContext<'d> {
    /// Returns the line of the byte range `span`. If the `enclosing` value comes from an override,
    /// returns the location of that override instead.
    pub fn locate(&self, enclosing: SourceLocation<'d>, span: Range<usize>) -> SourceLocation<'d> {
        match enclosing {
            SourceLocation::Override(text) => SourceLocation::Override(text),
            SourceLocation::Whole | SourceLocation::Line(_) => {
                let lines_before = self.line_ends.partition_point(|end| *end < span.start);
                SourceLocation::Line(1 + lines_before)
            }
        }
    }

    /// Returns the text of a file, which is read only once.
    pub fn read_file(&mut self, name: &str) -> Result<String, String> {
        if let Some(cached) = self.files.get(name) {
            return Ok(cached.clone());
        }
        let text = (self.read)(name)?;
        self.files.insert(name.to_owned(), text.clone());
        Ok(text)
    }
}

impl fmt::Debug for LoadContext<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Reader").finish_non_exhaustive()
    }
}

/// Returns the 1-based line number of a byte offset in `text`.
pub(super) fn line_of(text: &str, at: usize) -> usize {
    let before = text.as_bytes().iter().take(at);
    1 + before.filter(|byte| **byte == b'\n').count()
}

/// See [`Scenario::load`].
pub(super) fn load(
    text: &str,
    override_pairs: &[(String, String)],
    read: &mut dyn FnMut(&str) -> Result<String, String>,
) -> Result<Scenario, InvalidScenario> {
    let document =
        DeTable::parse(text).map_err(|error| InvalidScenario::invalid_toml(text, &error))?;
    let parsed_overrides: Vec<ParsedOverride<'_>> =
        override_pairs.iter().map(ParsedOverride::new).collect();
    let ends = text.bytes().enumerate().filter(|(_, byte)| *byte == b'\n');
    let mut context = LoadContext {
        line_ends: ends.map(|(at, _)| at).collect(),
        overrides: OverrideSet::new(&parsed_overrides),
        read,
        files: BTreeMap::new(),
        entry_locations: Vec::new(),
        references: Vec::new(),
        skipped_rows: BTreeSet::new(),
    };
    let mut scenario = scenario(TableReader::root(&mut context, document.get_ref()))?;
    context.overrides.check_all_used()?;
    totals::resolve_totals(&mut scenario)?;
    validate(&scenario, &context.entry_locations, &context.references)?;
    scenario.sites.retain(|site| site.count > 0);
    scenario.notes.extend(context.skipped_rows);
    Ok(scenario)
}

fn scenario(mut keys: TableReader<'_, '_>) -> Result<Scenario, InvalidScenario> {
    // `variants` is parsed separately, and is not part of a `Scenario`.
    keys.ignore("variants");
    let about = keys.text("about")?.unwrap_or_default();
    let span = keys.nonzero_duration("span")?;
    let costs = Costs::read(&mut keys)?;
    let has_peer_transfers = keys.boolean("peer_transfers")?.unwrap_or(true);
    // `[claims]` holds published results, to compare with the simulated results.
    let mut claim_keys = keys.table("claims")?;
    let claims = claim_keys.numbers(&CLAIM_NAMES)?.into_iter().collect();
    claim_keys.finish()?;
    let mut disks = keys.table("disk")?;
    let fsync = disks.dist("fsync")?.unwrap_or_else(DiskSpec::fsync);
    disks.finish()?;
    let masters = keys.each("master", "name", master)?;
    let sites = keys.each("site", "name", site)?;
    let pools = keys.each("pool", "name", pool)?;
    let mut notes = BTreeSet::new();
    let mut work = Vec::new();
    for (table, (spec, work_notes)) in
        keys.each("work", "category", |keys| work_keys::read(keys, &pools))?.into_iter().enumerate()
    {
        work.push(WorkSpec { table, ..spec });
        notes.extend(work_notes);
    }
    let events = keys.each("event", "label", event)?;
    keys.reject_unknown_keys()?;
    for (list, is_empty) in
        [("master", masters.is_empty()), ("pool", pools.is_empty()), ("work", work.is_empty())]
    {
        if is_empty {
            return Err(keys.missing_table_error(list));
        }
    }
    keys.finish()?;
    Ok(Scenario {
        about,
        span,
        published_figures: claims,
        masters,
        work,
        sites,
        pools,
        events,
        disk: DiskSpec { fsync },
        costs,
        has_peer_transfers,
        notes: notes.into_iter().map(str::to_owned).collect(),
    })
}

fn master(mut keys: TableReader<'_, '_>) -> Result<MasterSpec, InvalidScenario> {
    let spec = MasterSpec {
        name: keys.require("name", TableReader::name)?,
        count: keys.count("count", 1..=MASTERS_MAX)?.unwrap_or(1),
        link: link(keys.table("link")?, LinkSpec::default())?,
        latency_min: keys.table("link")?.duration("latency")?.unwrap_or_default(),
        processor_speed: keys.number("processor_speed", SPEED_MIN..=SPEED_MAX)?.unwrap_or(1.0),
        weight: keys.number("weight", 0.001..=WEIGHT_MAX)?,
        task_cost: keys.duration("task_cost")?.unwrap_or_default(),
    };
    keys.finish().map(|()| spec)
}

fn site(mut keys: TableReader<'_, '_>) -> Result<SiteSpec, InvalidScenario> {
    let spec = SiteSpec {
        name: keys.require("name", TableReader::name)?,
        count: keys.count("count", 0..=SITES_MAX)?.unwrap_or(1),
        parent: keys.reference("under", ReferenceKind::Above)?,
        link: link(keys.table("link")?, LinkSpec::default())?,
        shares_link: keys.boolean("shares_link")?.unwrap_or(false),
        reserve_hours: keys.number("reserve_hours", 0.0..=24.0)?.unwrap_or(0.0),
        lan: link(keys.table("lan")?, LinkSpec::lan())?,
        processor_speed: keys.number("processor_speed", SPEED_MIN..=SPEED_MAX)?.unwrap_or(1.0),
        cache: keys.bytes("cache")?.unwrap_or(SiteSpec::CACHE),
        task_cost: keys.duration("task_cost")?.unwrap_or_default(),
    };
    keys.finish().map(|()| spec)
}

fn link(mut keys: TableReader<'_, '_>, defaults: LinkSpec) -> Result<LinkSpec, InvalidScenario> {
    let spec = LinkSpec {
        latency: keys.duration("latency")?.unwrap_or(defaults.latency),
        bandwidth: keys.rate("bandwidth")?.unwrap_or(defaults.bandwidth),
        loss: keys.number("loss", 0.0..=LOSS_MAX)?.unwrap_or(defaults.loss),
    };
    keys.finish().map(|()| spec)
}

fn pool(mut keys: TableReader<'_, '_>) -> Result<PoolSpec, InvalidScenario> {
    let hosts = keys.host_times("hosts")?;
    let total_workers = keys.count("total_workers", 1..=WORKERS_MAX)?;
    let machines = match &hosts {
        // If `machines` is omitted, each worker gets its own machine. The number of workers per
        // site is not known yet, so store 0, which `resolve_totals` replaces later.
        None if total_workers.is_some() => keys.count("machines", 1..=WORKERS_MAX)?.unwrap_or(0),
        Some(hosts) => u32::try_from(hosts.hosts().len()).unwrap_or(WORKERS_MAX),
        None => keys.require("machines", |keys, key| keys.count(key, 1..=WORKERS_MAX))?,
    };
    let spec = PoolSpec {
        name: keys.require("name", TableReader::name)?,
        kind: keys.one_of("kind", &PoolKind::ALL)?.unwrap_or(PoolKind::Condor),
        site: keys.reference(
            "site",
            total_workers.map_or(ReferenceKind::Sites, |_| ReferenceKind::SitesOrNone),
        )?,
        link: if keys.has("link") {
            Some(link(keys.table("link")?, LinkSpec::default())?)
        } else {
            None
        },
        machines,
        total_workers,
        unavailable_share: keys.number("unused", 0.0..=UNAVAILABLE_SHARE_MAX)?.unwrap_or(0.0),
        speed: if keys.has("speed") { Some(speed(keys.table("speed")?)?) } else { None },
        cores: keys.count("cores", 1..=CORES_MAX)?.unwrap_or(1),
        gpus: keys.count("gpus", 0..=GPUS_MAX)?.unwrap_or(0),
        memory: keys.bytes("memory")?.unwrap_or(PoolSpec::MEMORY),
        disk: keys.bytes("disk")?.unwrap_or(PoolSpec::DISK),
        initial_workers: keys.count("at_once", 0..=WORKERS_MAX)?.unwrap_or(0),
        request_interval: keys.nonzero_dist("every")?,
        opens_at: keys.duration("from")?.unwrap_or_default(),
        queue_wait: keys.dist("queue")?,
        eviction: keys.nonzero_dist("eviction")?,
        walltime: keys.nonzero_duration("walltime")?,
        eviction_notice: keys.duration("notice")?,
        hours: keys.daily_hours("hours")?,
        outages: if keys.has("outages") { Some(outages(keys.table("outages")?)?) } else { None },
        hosts,
        restart_period: keys.dist("stays")?,
        on_demand: on_demand_options(&mut keys)?,
    };
    keys.finish().map(|()| spec)
}

fn outages(mut keys: TableReader<'_, '_>) -> Result<OutageSpec, InvalidScenario> {
    let spec = OutageSpec {
        interval: keys.require("every", TableReader::nonzero_dist)?,
        duration: keys.require("lasts", TableReader::dist)?,
    };
    keys.finish().map(|()| spec)
}

/// Reads the options of a pool that starts workers on demand. Returns `None` without `max_workers`.
fn on_demand_options(
    keys: &mut TableReader<'_, '_>,
) -> Result<Option<OnDemandSpec>, InvalidScenario> {
    let Some(max_workers) = keys.count("max_workers", 1..=WORKERS_MAX)? else {
        if keys.has("size_jobs") {
            return Err(keys.table_error("has `size_jobs`, which needs `max_workers`"));
        }
        return Ok(None);
    };
    let hours = |hours: u64| Duration(muster_proto::Span::secs(hours * 3_600));
    Ok(Some(OnDemandSpec {
        max_workers,
        sizes_jobs: keys.boolean("size_jobs")?.unwrap_or(false),
        min_workers: keys.count("min_workers", 0..=max_workers)?.unwrap_or(0),
        backlog: keys.count("backlog", 1..=WORKERS_MAX)?.unwrap_or(2),
        queue_time: keys.nonzero_duration("max_queue_time")?.unwrap_or(hours(24)),
        idle: keys
            .nonzero_duration("idle_timeout")?
            .unwrap_or(Duration(muster_proto::Span::secs(300))),
        refusal_chance: keys.number("refuses", 0.0..=1.0)?.unwrap_or(0.0),
        silence_chance: keys.number("silent", 0.0..=SILENCE_MAX)?.unwrap_or(0.0),
    }))
}

fn speed(mut keys: TableReader<'_, '_>) -> Result<SpeedDistribution, InvalidScenario> {
    let spec = SpeedDistribution {
        mean: keys.require("mean", |keys, key| keys.number(key, SPEED_MIN..=SPEED_MAX))?,
        sd: keys.number("sd", 0.0..=SPEED_MAX)?.unwrap_or(0.0),
    };
    keys.finish().map(|()| spec)
}

fn event(mut keys: TableReader<'_, '_>) -> Result<EventSpec, InvalidScenario> {
    let at = keys.require("at", TableReader::duration)?;
    let label = keys.text("label")?.unwrap_or_default();
    let action_kind = keys.require("do", |keys, key| keys.one_of(key, &ACTION_KINDS))?;
    let action = match action_kind {
        ActionKind::Add | ActionKind::Remove => {
            let pool =
                keys.require("pool", |keys, key| keys.reference(key, ReferenceKind::Pool))?;
            let workers = keys.require("workers", |keys, key| keys.count(key, 1..=WORKERS_MAX))?;
            match action_kind {
                ActionKind::Remove => EventAction::Remove { pool, workers },
                ActionKind::Add | ActionKind::Cut | ActionKind::Crash | ActionKind::Suspend => {
                    EventAction::Add { pool, workers }
                }
            }
        }
        ActionKind::Cut => EventAction::Cut {
            site: keys.require("site", |keys, key| keys.reference(key, ReferenceKind::OneSite))?,
            duration: keys.require("lasts", TableReader::nonzero_duration)?,
        },
        ActionKind::Crash | ActionKind::Suspend => {
            let name =
                keys.require("name", |keys, key| keys.reference(key, ReferenceKind::OneProcess))?;
            let duration = keys.require("lasts", TableReader::nonzero_duration)?;
            if matches!(action_kind, ActionKind::Crash) {
                EventAction::Crash { name, duration }
            } else {
                EventAction::Suspend { name, duration }
            }
        }
    };
    keys.finish().map(|()| EventSpec { at, label, action })
}

/// The kind of an event, from its key `do`.
#[derive(Clone, Copy, Debug)]
enum ActionKind {
    Add,
    Remove,
    Cut,
    Crash,
    Suspend,
}

const ACTION_KINDS: [(ActionKind, &str); 5] = [
    (ActionKind::Add, "add"),
    (ActionKind::Remove, "remove"),
    (ActionKind::Cut, "cut"),
    (ActionKind::Crash, "crash"),
    (ActionKind::Suspend, "suspend"),
];
/// The report values for which a scenario's `[claims]` table may state a published value.
const CLAIM_NAMES: [&str; 8] = [
    "assigned",
    "received",
    "mean_minutes",
    "sd_minutes",
    "workers",
    "machines",
    "busy_cpu_days",
    "makespan_s",
];
/// Maximum number of masters, limited by the memory of the simulating machine.
const MASTERS_MAX: u32 = 1_000;
/// Maximum number of sites: ten times as many as in `million.toml`.
const SITES_MAX: u32 = 10_000;
/// Maximum number of workers: ten times as many as in `million.toml`.
const WORKERS_MAX: u32 = 10_000_000;
/// Maximum number of tasks: ten times as many as in `million.toml`.
pub(super) const TASKS_MAX: u32 = 100_000_000;
/// Maximum number of cores: more than any machine has, and few enough that millicores fit in 32
/// bits.
pub(super) const CORES_MAX: u32 = 10_000;
/// Maximum packet loss. At this rate, each packet is already sent ten times on average.
const LOSS_MAX: f64 = 0.9;
/// Maximum probability that a batch system's reply is lost. Above it, a pool learns almost nothing
/// about its jobs.
const SILENCE_MAX: f64 = 0.5;
/// Maximum fair-share weight, the same as for real projects.
const WEIGHT_MAX: f64 = 1_000_000.0;
/// Maximum share of unavailable machines. Below 1, so that a pool has some machines.
const UNAVAILABLE_SHARE_MAX: f64 = 0.99;
/// Minimum speed relative to the reference machine.
const SPEED_MIN: f64 = 0.01;
/// Maximum speed relative to the reference machine.
const SPEED_MAX: f64 = 100.0;
/// The maximum number of GPUs of a worker or task.
pub(super) const GPUS_MAX: u32 = 1_000;
