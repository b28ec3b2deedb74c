//! The dashboard's task list, with filters and pagination.

use muster_proto::TaskId;
use muster_proto::logs::task_record::{TaskRecord, TaskState};
use muster_proto::phase::Phase;
use muster_proto::text::quantity::counted;

use super::{address, information, link, nav_link, query_value, search_form};
use crate::history::{History, tables};
use crate::live::tables::{place_of, run_time_of};
use crate::markup::{Markup, all, tag, text};
use crate::table::Table;

/// The filter of the task list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskListFilter {
    pub phase_filter: PhaseFilter,
    /// The task ID at which the page starts.
    pub from: u64,
    /// Selects tasks with all of these words in their site, host, category, command or standard
    /// error.
    pub words: String,
    /// Selects tasks at this site. Ignored if empty.
    pub site: String,
    /// Selects tasks on this worker. Ignored if empty.
    pub worker: String,
    /// Selects the batch of submitted tasks that starts with this task.
    pub submit: Option<TaskId>,
    /// Selects tasks that failed with the same message as this task.
    pub failed_like: Option<TaskId>,
    /// Selects tasks that wait in the same queue as this task.
    pub queued_with: Option<TaskId>,
}

/// A filter on the phase of tasks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PhaseFilter {
    All,
    /// Tasks without an outcome.
    Open,
    /// Tasks in the given phase.
    In(Phase),
}

impl PhaseFilter {
    fn name(self) -> &'static str {
        match self {
            PhaseFilter::All => "all",
            PhaseFilter::Open => "open",
            PhaseFilter::In(phase) => phase.as_str(),
        }
    }

    fn all() -> impl Iterator<Item = PhaseFilter> {
        [PhaseFilter::All, PhaseFilter::Open].into_iter().chain(Phase::ALL.map(PhaseFilter::In))
    }
}

impl TaskListFilter {
    /// Parses a URL query string.
    pub fn of_query(query: &str) -> TaskListFilter {
        let value = |name| query_value(query, name).unwrap_or_default();
        let task = |name| value(name).parse().ok().map(TaskId);
        TaskListFilter {
            phase_filter: PhaseFilter::all()
                .find(|choice| choice.name() == value("state"))
                .unwrap_or(PhaseFilter::All),
            from: task("from").map_or(1, |task| task.0),
            words: value("words"),
            site: value("site"),
            worker: value("worker"),
            submit: task("submit"),
            failed_like: task("like"),
            queued_with: task("queue"),
        }
    }

    /// Returns whether a task matches the phase, site, worker and search terms.
    pub fn includes(&self, record: &TaskRecord) -> bool {
        let texts = || {
            let texts = [&record.site, &record.host, &record.category, &record.stderr];
            texts.into_iter().chain(&record.command)
        };
        let phase_matches = match self.phase_filter {
            PhaseFilter::All => true,
            PhaseFilter::Open => [TaskState::Waiting, TaskState::Running].contains(&record.state),
            PhaseFilter::In(phase) => record.phase() == phase,
        };
        let locations = [(&self.site, &record.site), (&self.worker, &record.host)];
        phase_matches
            && locations.iter().all(|(expected, actual)| expected.is_empty() || expected == actual)
            && (self.words.split_whitespace()).all(|word| texts().any(|text| text.contains(word)))
    }

    /// Returns the filter as query parameters. `controls` relies on their order: `state` is first
    /// and `words` is last.
    fn fields(&self) -> [(&'static str, String); 7] {
        let task = |task: Option<TaskId>| task.map(|task| task.0.to_string()).unwrap_or_default();
        [
            ("state", self.phase_filter.name().to_owned()),
            ("site", self.site.clone()),
            ("worker", self.worker.clone()),
            ("submit", task(self.submit)),
            ("like", task(self.failed_like)),
            ("queue", task(self.queued_with)),
            ("words", self.words.clone()),
        ]
    }

    /// Returns the URL of the page that has this filter and starts at task `from`.
    fn address(&self, from: u64) -> String {
        let fields = self.fields();
        let from = from.to_string();
        let fields = fields.iter().map(|(name, value)| (*name, value.as_str()));
        address("tasks", &Vec::from_iter(fields.chain([("from", from.as_str())])))
    }

    /// Renders the links and the search form that change the filter.
    fn controls(&self) -> Markup {
        let phase_links = PhaseFilter::all().map(|choice| {
            let other = TaskListFilter {
                phase_filter: choice,
                failed_like: None,
                queued_with: None,
                ..self.clone()
            };
            let label =
                if let PhaseFilter::In(phase) = choice { phase.label() } else { choice.name() };
            nav_link(&other.address(1), label, choice == self.phase_filter)
        });
        let fields = self.fields();
        // The search form preserves every parameter except `words`, which the user types.
        let preserved: Vec<(&str, &str)> =
            fields[..6].iter().map(|(name, value)| (*name, value.as_str())).collect();
        // These labels match the parameters after `state`, in the order of `fields`.
        let labels = [
            "site",
            "worker",
            "tasks submitted with task",
            "tasks that failed like task",
            "tasks queued with task",
        ];
        let active_filters =
            labels.iter().zip(&preserved[1..]).filter(|(_, (_, value))| !value.is_empty());
        let active_filters: Vec<String> = active_filters
            .map(|(description, (_, value))| format!("{description} {value}"))
            .collect();
        let filter_summary = (!active_filters.is_empty()).then(|| {
            // Keep only the first parameter, `state`.
            let all = link(&address("tasks", &preserved[..1]), "Show all");
            tag("p").holding([text(format!("Only {}. ", active_filters.join(", "))), all])
        });
        tag("div").holding([
            tag("nav").attr("aria-label", "Phases").holding(phase_links),
            search_form(
                "tasks",
                &preserved,
                "Site, worker, category, command or error",
                &self.words,
            ),
            filter_summary.unwrap_or_default(),
        ])
    }
}

/// Renders one page of tasks. `next` is the first task of the next page, if any.
pub fn tasks(
    filter: &TaskListFilter,
    records: &[TaskRecord],
    next: Option<u64>,
    notes: &[String],
) -> Markup {
    let caption =
        format!("{}, starting at task {}", counted(records.len(), "task"), filter.from.max(1));
    let mut table =
        Table::new(caption, ["task", "phase", "where", "run time", "attempts", "command"]);
    for (row, record) in records.iter().enumerate() {
        let id = record.task.0.to_string();
        table.link(row, 0, address("task", &[("id", &id)]));
        table.push([
            id,
            record.shown_phase(Phase::label).to_owned(),
            place_of(record),
            run_time_of(record),
            record.attempts.to_string(),
            tables::truncate_cell(&record.shown_command().join(" ")),
        ]);
    }
    let next_link = next.map(|next| tag("p").holding([link(&filter.address(next), "next tasks")]));
    all([
        filter.controls(),
        all(notes.iter().map(|note| information(note))),
        failure_summary(filter, records),
        table.html(),
        next_link.unwrap_or_default(),
    ])
}

/// Groups the failures on this page by message.
fn failure_summary(filter: &TaskListFilter, records: &[TaskRecord]) -> Markup {
    if filter.phase_filter != PhaseFilter::In(Phase::Failed) || records.is_empty() {
        return Markup::default();
    }
    let mut history = History::default();
    records.iter().for_each(|record| history.add_ended(record));
    let caption = "Failures on this page, grouped by message".to_owned();
    Table { caption, ..tables::failures(&history) }.html()
}
