//! Loads a [`Scenario`]: parses the TOML, applies the overrides to the document, deserialises its
//! tables, and converts them to specifications with their defaults and files.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use muster_proto::Span;
use serde::Deserialize;
use toml::Spanned;
use toml::de::{DeTable, Deserializer};

use super::overrides::OverrideSet;
use super::tables::*;
use super::validate::{Reference, ReferenceKind, validate};
use super::values::{ShortOrLong, WORKERS_MAX};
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

/// An error message, with the position in the file or in the [`OverrideSet`] that it is about.
pub(super) type Problem = Spanned<String>;

/// The position of a problem that concerns the whole scenario.
pub(super) const NOWHERE: Range<usize> = usize::MAX..usize::MAX;

impl Scenario {
    /// Parses a scenario and applies overrides, of which later ones take precedence. `read` is
    /// called to load each file that the scenario refers to.
    ///
    /// An override's key has one of two forms:
    ///
    /// - A path, such as `span`, `pool.condor.eviction` or `site.campus.link.latency`. It selects
    ///   work by its `category`, an event by its `label`, and other tables by their `name`.
    /// - A bare key, such as `fast_abort` or `bandwidth`. It is set in every table that allows it,
    ///   except in distributions.
    ///
    /// The value is TOML or an unquoted string. The value `none` removes the key.
    ///
    /// # Errors
    /// Fails if the scenario or an override is invalid.
    pub fn load(
        text: &str,
        overrides: &[Override],
        read: &mut dyn FnMut(&str) -> Result<String, String>,
    ) -> Result<Self, InvalidScenario> {
        let mut document = parse_document(text)?;
        let mut overrides = OverrideSet::new(overrides, text.len());
        let mut loader = Loader {
            read,
            files: BTreeMap::new(),
            references: Vec::new(),
            notes: BTreeSet::new(),
            skipped_rows: BTreeSet::new(),
        };
        let result = overrides.apply(document.get_mut()).and_then(|()| {
            let table = ScenarioTable::deserialize(Deserializer::from(document));
            let table = table.map_err(|error| describe_error(&error))?;
            overrides.check_all_used()?;
            loader.build_scenario(table)
        });
        result.map_err(|problem| {
            let offset = problem.span().start;
            let message = problem.into_inner();
            match overrides.at(offset) {
                Some((key, value)) => {
                    InvalidScenario { line: None, message: format!("in {key}={value}: {message}") }
                }
                None => InvalidScenario { line: line_of(text, offset), message },
            }
        })
    }
}

pub(super) fn parse_document(text: &str) -> Result<Spanned<DeTable<'_>>, InvalidScenario> {
    DeTable::parse(text).map_err(|error| InvalidScenario {
        line: error.span().and_then(|span| line_of(text, span.start)),
        message: format!("invalid TOML: {}", error.message().replace('\n', ", ")),
    })
}

/// Returns the 1-based line number of a byte offset, if it is in `text`.
pub(super) fn line_of(text: &str, offset: usize) -> Option<usize> {
    let before = text.as_bytes().get(..offset)?;
    Some(1 + before.iter().filter(|byte| **byte == b'\n').count())
}

/// Moves the keys of an error to the front. The library shows them only in a last line, which has
/// the form ``in `pool.cores` ``.
fn describe_error(error: &toml::de::Error) -> Problem {
    let message = error.message();
    let text = error.to_string();
    let keys = text.strip_prefix(message).and_then(|rest| rest.trim().strip_prefix("in "));
    let prefix = keys.map(|keys| format!("{keys}: ")).unwrap_or_default();
    Problem::new(error.span().unwrap_or(NOWHERE), format!("{prefix}{message}"))
}

/// Returns the value of a key that the other keys of the table at `span` make necessary.
pub(super) fn require<T>(
    value: Option<T>,
    span: &Range<usize>,
    kind: &str,
    key: &str,
) -> Result<T, Problem> {
    value.ok_or_else(|| Problem::new(span.clone(), format!("`{kind}`: missing field `{key}`")))
}

/// Converts tables to specifications.
pub(super) struct Loader<'a> {
    /// Loads a file that the scenario refers to.
    read: &'a mut dyn FnMut(&str) -> Result<String, String>,
    files: BTreeMap<String, String>,
    /// References to other tables by name, which are validated at the end.
    references: Vec<Reference>,
    /// Remarks for the user about keys that have no effect, and about assumptions.
    pub notes: BTreeSet<&'static str>,
    /// Notes about the skipped rows in tables of hosts and of measured times.
    skipped_rows: BTreeSet<String>,
}

impl Loader<'_> {
    fn build_scenario(&mut self, table: ScenarioTable) -> Result<Scenario, Problem> {
        let spans = BTreeMap::from([
            ("master", Vec::from_iter(table.master.iter().map(Spanned::span))),
            ("site", Vec::from_iter(table.site.iter().map(Spanned::span))),
            ("pool", Vec::from_iter(table.pool.iter().map(Spanned::span))),
            ("work", Vec::from_iter(table.work.iter().map(Spanned::span))),
        ]);
        if let Some(kind) = ["master", "pool", "work"].iter().find(|kind| spans[*kind].is_empty()) {
            return Err(Problem::new(
                NOWHERE,
                format!("the scenario needs at least one [[{kind}]]"),
            ));
        }
        let fsync = self.build_dist("disk.fsync", table.disk.fsync)?;
        let sites = table.site.into_iter().map(|site| self.build_site(site.into_inner())).collect();
        let pools = table.pool.into_iter().map(|pool| self.build_pool(pool));
        let pools: Vec<PoolSpec> = pools.collect::<Result<_, _>>()?;
        let work = table.work.into_iter().enumerate();
        let work = work.map(|(index, work)| work_keys::build_work(self, index, work, &pools));
        let work = work.collect::<Result<_, _>>()?;
        let events = table.event.into_iter().map(|event| self.build_event(event));
        let events = events.collect::<Result<_, _>>()?;
        let claims = table.claims.into_iter().map(|(name, claim)| {
            if CLAIM_NAMES.contains(&name.get_ref().as_str()) {
                return Ok((name.into_inner(), claim.0));
            }
            let names = CLAIM_NAMES.join("`, `");
            let message = format!("`claims`: unknown field `{name}`, expected one of `{names}`");
            Err(Problem::new(name.span(), message))
        });
        let mut scenario = Scenario {
            about: table.about,
            span: table.span.map(|span| span.0),
            published_figures: claims.collect::<Result<_, _>>()?,
            masters: table.master.into_iter().map(|master| master.into_inner().into()).collect(),
            work,
            sites,
            pools,
            events,
            disk: DiskSpec { fsync: fsync.unwrap_or(DiskSpec::FSYNC) },
            costs: table.costs.map(Costs::from),
            has_peer_transfers: table.peer_transfers.unwrap_or(true),
            notes: self.notes.iter().map(|note| (*note).to_owned()).collect(),
        };
        totals::resolve_totals(&mut scenario)?;
        validate(&scenario, spans, &self.references)?;
        scenario.sites.retain(|site| site.count > 0);
        scenario.notes.extend(std::mem::take(&mut self.skipped_rows));
        Ok(scenario)
    }

    fn build_site(&mut self, site: SiteTable) -> SiteSpec {
        SiteSpec {
            name: site.name.0,
            count: site.count.map_or(1, |count| count.0),
            parent: site.under.map(|name| self.refer("site.under", ReferenceKind::Above, name)),
            link: site.link.or(LinkSpec::default()),
            shares_link: site.shares_link.unwrap_or(false),
            reserve_hours: site.reserve_hours.map_or(0.0, |hours| hours.0),
            lan: site.lan.or(LinkSpec::lan()),
            processor_speed: site.processor_speed.map_or(1.0, |speed| speed.0),
            cache: site.cache.unwrap_or(SiteSpec::CACHE),
            task_cost: site.task_cost.unwrap_or_default(),
        }
    }

    fn build_pool(&mut self, pool: Spanned<PoolTable>) -> Result<PoolSpec, Problem> {
        let span = pool.span();
        let pool = pool.into_inner();
        let on_demand = pool.on_demand()?;
        let hosts = pool.hosts.map(|file| {
            self.read_file("pool.hosts", &file, |text| {
                HostTimes::read(text).map_err(|cause| cause.to_string())
            })
        });
        let hosts = hosts.transpose()?;
        let machines = pool.machines.map(|machines| machines.0);
        let machines = match &hosts {
            Some(hosts) => u32::try_from(hosts.hosts().len()).unwrap_or(WORKERS_MAX),
            // If `machines` is omitted, each worker gets its own machine. The number of workers per
            // site is not known yet, so store 0, which `resolve_totals` replaces later.
            None if pool.total_workers.is_some() => machines.unwrap_or(0),
            None => require(machines, &span, "pool", "machines")?,
        };
        let site_kind =
            pool.total_workers.map_or(ReferenceKind::Sites, |_| ReferenceKind::SitesOrNone);
        let outages = match pool.outages {
            Some(outages) => self
                .build_interval("pool.outages.every", Some(outages.every))?
                .zip(self.build_dist("pool.outages.lasts", Some(outages.lasts))?),
            None => None,
        };
        Ok(PoolSpec {
            name: pool.name.0,
            kind: pool.kind.unwrap_or(PoolKind::Condor),
            site: pool.site.map(|name| self.refer("pool.site", site_kind, name)),
            link: pool.link.map(|link| link.or(LinkSpec::default())),
            machines,
            total_workers: pool.total_workers.map(|total| total.0),
            unavailable_share: pool.unused.map_or(0.0, |share| share.0),
            speed: pool.speed.map(|speed| SpeedDistribution {
                mean: speed.mean.0,
                sd: speed.sd.map_or(0.0, |sd| sd.0),
            }),
            cores: pool.cores.map_or(1, |cores| cores.0),
            gpus: pool.gpus.map_or(0, |gpus| gpus.0),
            memory: pool.memory.unwrap_or(PoolSpec::MEMORY),
            disk: pool.disk.unwrap_or(PoolSpec::DISK),
            initial_workers: pool.at_once.map_or(0, |workers| workers.0),
            request_interval: self.build_interval("pool.every", pool.every)?,
            opens_at: pool.from.unwrap_or_default(),
            queue_wait: self.build_dist("pool.queue", pool.queue)?,
            eviction: self.build_interval("pool.eviction", pool.eviction)?,
            walltime: pool.walltime.map(|walltime| walltime.0),
            eviction_notice: pool.notice,
            hours: pool.hours,
            outages: outages.map(|(interval, duration)| OutageSpec { interval, duration }),
            hosts,
            restart_period: self.build_dist("pool.stays", pool.stays)?,
            on_demand,
        })
    }

    fn build_event(&mut self, event: Spanned<EventTable>) -> Result<EventSpec, Problem> {
        let span = event.span();
        let event = event.into_inner();
        let workers = require(event.workers.map(|workers| workers.0), &span, "event", "workers");
        let duration = require(event.lasts.map(|lasts| lasts.0), &span, "event", "lasts");
        let (key, kind, name) = match event.action {
            ActionKind::Add | ActionKind::Remove => ("pool", ReferenceKind::Pool, event.pool),
            ActionKind::Cut => ("site", ReferenceKind::OneSite, event.site),
            ActionKind::Crash | ActionKind::Suspend => {
                ("name", ReferenceKind::OneProcess, event.name)
            }
        };
        let name = self.refer(&format!("event.{key}"), kind, require(name, &span, "event", key)?);
        let action = match event.action {
            ActionKind::Add => EventAction::Add { pool: name, workers: workers? },
            ActionKind::Remove => EventAction::Remove { pool: name, workers: workers? },
            ActionKind::Cut => EventAction::Cut { site: name, duration: duration? },
            ActionKind::Crash => EventAction::Crash { name, duration: duration? },
            ActionKind::Suspend => EventAction::Suspend { name, duration: duration? },
        };
        Ok(EventSpec { at: event.at, label: event.label.unwrap_or_default(), action })
    }

    /// Builds the distribution of the time between repeated events. Its mean must be above zero, so
    /// that simulated time advances.
    fn build_interval(
        &mut self,
        key: &str,
        value: Option<DistValue>,
    ) -> Result<Option<Dist>, Problem> {
        let span = value.as_ref().map_or(NOWHERE, Spanned::span);
        match self.build_dist(key, value)? {
            Some(dist) if dist.mean() < Span::millis(1) => {
                Err(Problem::new(span, format!("`{key}`: must be 1ms or longer on average")))
            }
            dist => Ok(dist),
        }
    }

    pub fn build_dist(
        &mut self,
        key: &str,
        value: Option<DistValue>,
    ) -> Result<Option<Dist>, Problem> {
        let Some(value) = value else {
            return Ok(None);
        };
        let span = value.span();
        let problem = |message: &str| Problem::new(span.clone(), format!("`{key}`: {message}"));
        let table = match value.into_inner() {
            ShortOrLong::Short(duration) => return Ok(Some(Dist::Fixed(duration))),
            ShortOrLong::Long(table) => table,
        };
        Ok(Some(match table {
            DistTable::Uniform { low, high } if low > high.0 => {
                return Err(problem("`low` must not be above `high`"));
            }
            DistTable::Gamma { mean, sd } | DistTable::Lognormal { mean, sd }
                if sd.0.as_secs_f64() > SPREAD_MAX * mean.0.0.as_secs_f64() =>
            {
                return Err(problem(&format!("`sd` must be at most {SPREAD_MAX} times `mean`")));
            }
            DistTable::Uniform { low, high } => Dist::Uniform { low, high: high.0 },
            DistTable::Exponential { mean } => Dist::Exponential { mean: mean.0 },
            DistTable::Weibull { mean, shape } => Dist::Weibull { mean: mean.0, shape: shape.0 },
            DistTable::Gamma { mean, sd } => Dist::Gamma { mean: mean.0, sd },
            DistTable::Lognormal { mean, sd } => Dist::Lognormal { mean: mean.0, sd },
            DistTable::Trace(trace) => {
                let (file, column) = match trace {
                    ShortOrLong::Short(file) => (file, None),
                    ShortOrLong::Long(trace) => (trace.file, Some(trace.column)),
                };
                Dist::Measured(self.read_file(key, &Spanned::new(span.clone(), file), |text| {
                    MeasuredTimes::read(text, column.as_deref()).map_err(|cause| cause.to_string())
                })?)
            }
        }))
    }

    /// Parses the file that `key` names. `parse` also returns a note about any skipped rows. Each
    /// file is read only once.
    pub fn read_file<T>(
        &mut self,
        key: &str,
        file: &Spanned<String>,
        parse: impl FnOnce(&str) -> Result<(T, Option<String>), String>,
    ) -> Result<T, Problem> {
        let name = file.get_ref();
        let problem = |cause| Problem::new(file.span(), format!("`{key}`: `{name}` {cause}"));
        if !self.files.contains_key(name) {
            let text =
                (self.read)(name).map_err(|cause| problem(format!("cannot be read: {cause}")))?;
            self.files.insert(name.clone(), text);
        }
        let (contents, skipped) = parse(&self.files[name]).map_err(problem)?;
        self.skipped_rows.extend(skipped.map(|note| format!("{name}: {note}")));
        Ok(contents)
    }

    /// Records that `key` refers to another table, and returns the name.
    pub fn refer(&mut self, key: &str, kind: ReferenceKind, name: Spanned<String>) -> String {
        self.references.push(Reference { key: key.to_owned(), kind, name: name.clone() });
        name.into_inner()
    }
}

impl From<MasterTable> for MasterSpec {
    fn from(master: MasterTable) -> Self {
        Self {
            name: master.name.0,
            count: master.count.map_or(1, |count| count.0),
            link: master.link.or(LinkSpec::default()),
            latency_min: master.link.latency.unwrap_or_default(),
            processor_speed: master.processor_speed.map_or(1.0, |speed| speed.0),
            weight: master.weight.map(|weight| weight.0),
            task_cost: master.task_cost.unwrap_or_default(),
        }
    }
}

impl LinkTable {
    /// Returns the link, with `defaults` for the missing keys.
    fn or(self, defaults: LinkSpec) -> LinkSpec {
        LinkSpec {
            latency: self.latency.unwrap_or(defaults.latency),
            bandwidth: self.bandwidth.unwrap_or(defaults.bandwidth),
            loss: self.loss.map_or(defaults.loss, |loss| loss.0),
        }
    }
}

impl PoolTable {
    /// Returns the options for starting workers on demand, or `None` without `max_workers`.
    fn on_demand(&self) -> Result<Option<OnDemandSpec>, Problem> {
        let Some(max_workers) = self.max_workers.map(|workers| workers.0) else {
            return Ok(None);
        };
        if let Some(workers) = self.min_workers.as_ref().filter(|min| min.get_ref().0 > max_workers)
        {
            let message = "`pool.min_workers`: must not be above `max_workers`";
            return Err(Problem::new(workers.span(), message.to_owned()));
        }
        Ok(Some(OnDemandSpec {
            max_workers,
            sizes_jobs: self.size_jobs.unwrap_or(false),
            min_workers: self.min_workers.as_ref().map_or(0, |workers| workers.get_ref().0),
            backlog: self.backlog.map_or(2, |jobs| jobs.0),
            queue_time: self.max_queue_time.map_or(Duration(Span::secs(86_400)), |time| time.0),
            idle: self.idle_timeout.map_or(Duration(Span::secs(300)), |time| time.0),
            refusal_chance: self.refuses.map_or(0.0, |chance| chance.0),
            silence_chance: self.silent.map_or(0.0, |chance| chance.0),
        }))
    }
}
