//! Tests of the live pages and metrics, with hostile names and large federations.

use muster_proto::reason::NoteKind;
use muster_proto::wire::{
    ActivitySummary, LinkStatus, Load, ReserveState, ReserveStatus, StatusReply, WaitingQueue,
};
use muster_proto::{MasterId, Peer, Role, Span};

use super::federation::{CatalogView, Federation};
use super::metrics::{MetricsFormat, metrics};
use super::*;

pub(super) fn project(status: StatusReply) -> LiveProject {
    let mut project = LiveProject { name: "p".to_owned(), ..LiveProject::default() };
    project.set_overview_and_status(0, status);
    project
}

/// Returns a status with 540 000 open tasks, and `workers` workers of 8 slots at the site `name`.
fn status(workers: u32, name: &str) -> StatusReply {
    let links = (0..workers).map(|number| LinkStatus {
        peer: Peer { role: Role::Worker, site: name.to_owned(), name: format!("w{number}") },
        is_below: true,
        slots: 8,
        leased: 8,
        sent_bytes: 1 << 30,
        received_bytes: 1 << 20,
        rtt_us: 300,
    });
    let mut status = StatusReply {
        links: links.collect(),
        losses: vec![("evicted".to_owned(), 3)],
        ..StatusReply::default()
    };
    (status.tasks.submitted, status.tasks.waiting, status.tasks.leased) =
        (1_000_000, 500_000, 40_000);
    status
}

/// Returns a status with 540 000 open tasks, and `done` successful tasks.
fn status_with_done(done: u32) -> StatusReply {
    let mut activity = ActivitySummary::default();
    activity.phases.queued = 540_000;
    activity.phases.done = done.into();
    StatusReply { activity: Some(Box::new(activity)), ..status(1, "a") }
}

#[test]
fn the_rate_and_the_expected_end_follow_the_last_minute() {
    let mut project = LiveProject::default();
    for second in 0..100_u32 {
        project.set_overview_and_status(u64::from(second) * 1_000, status_with_done(second * 90));
    }
    assert_eq!(project.rate(), Some(90.0));
    // 540 000 open tasks at 90 tasks per second.
    assert_eq!(project.remaining_s(), Some(6_000.0));

    // A single blocked task makes the end unpredictable.
    project.overview.queues.push(WaitingQueue {
        tasks: 1,
        last: TaskId(1),
        reason: muster_proto::reason::Sentence::Text(String::new()),
        is_blocked: true,
    });
    assert_eq!(project.remaining_s(), None);
}

#[test]
fn no_submit_is_expected_to_end_after_its_project() {
    let mut project = LiveProject::default();
    for second in 0..100_u32 {
        project.set_overview_and_status(u64::from(second) * 1_000, status_with_done(second * 90));
    }
    let submit = |done| SubmitProgress { open: 1_000, done, ..SubmitProgress::default() };

    // 1000 tasks were done in 99 s, so the other 1000 need 99 s too.
    assert_eq!(project.remaining_s_of(&submit(1_000)), Some(99.0));
    // At one task in 99 s the submit would need 99 000 s, but the whole project needs only 6000 s.
    assert_eq!(project.remaining_s_of(&submit(1)), Some(6_000.0));
}

#[test]
fn only_a_refused_foreman_marks_a_site_as_mismatched() {
    let peer = |role, site: &str| Peer { role, site: site.to_owned(), name: "x".to_owned() };
    let site_of = |refused| {
        let mismatch = muster_proto::reason::ReleaseMismatch {
            peer: refused,
            address: "192.0.2.1".to_owned(),
            release: "a".to_owned(),
            wire_version: 1,
            own_peer: peer(Role::Foreman, "near"),
            own_release: "b".to_owned(),
            own_wire_version: 2,
        };
        let kind = NoteKind::ReleaseMismatch(mismatch);
        let note = Sentence::from(Note { origin: Some(peer(Role::Foreman, "near")), kind });
        note.site().map(str::to_owned)
    };
    assert_eq!(site_of(peer(Role::Foreman, "far")).as_deref(), Some("far"));
    assert_eq!(site_of(peer(Role::Worker, "near")), None);
    assert_eq!(site_of(peer(Role::Catalog, "far")), None);
}

#[test]
fn cancelled_tasks_do_not_count_towards_the_rate() {
    let mut project = LiveProject::default();
    for second in 0..5 {
        let mut activity = ActivitySummary::default();
        (activity.phases.queued, activity.phases.cancelled) = (10 - second, second);
        let status = StatusReply { activity: Some(Box::new(activity)), ..StatusReply::default() };
        project.set_overview_and_status(second * 1_000, status);
    }
    assert_eq!(project.rate(), Some(0.0));
}

#[test]
fn overview_of_5000_workers_is_small_and_escapes_names() {
    let mut project = LiveProject::default();
    for second in 0..1_000_u32 {
        project.set_overview_and_status(
            u64::from(second) * 1_000,
            status(5_000, "<script>alert(1)</script>"),
        );
    }
    let page = pages::overview(&project, "");
    let page = page.as_str();
    assert!(page.len() < 200_000, "{} bytes", page.len());
    assert!(!page.contains("<script") && !page.contains("NaN") && page.contains("and 4990 more"));
}

#[test]
fn metrics_have_a_type_each_and_escaped_labels() {
    let status = status(1, "a\"b\\c\nd");
    let text = metrics(Some(&project(status.clone())), None, MetricsFormat::Prometheus);
    assert!(text.contains(r#"muster_slots{project="p",site="a\"b\\c\nd",name="w0"} 8"#), "{text}");
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let name: String =
            line.chars().take_while(|letter| *letter != '{' && *letter != ' ').collect();
        assert!(text.contains(&format!("# TYPE {name} ")), "{name}");
    }
    let open_metrics = metrics(Some(&project(status.clone())), None, MetricsFormat::OpenMetrics);
    assert!(
        open_metrics.ends_with("# EOF\n")
            && open_metrics.contains("# TYPE muster_attempts counter")
    );
}

#[test]
fn grafana_dashboard_queries_only_exported_metrics() {
    let dashboard = include_str!("../../../../../examples/monitoring/grafana.json");
    let sites = vec![SiteActivity::default()];
    let activity = Some(Box::new(ActivitySummary { sites, ..ActivitySummary::default() }));
    let text = metrics(
        Some(&project(StatusReply { activity, ..status(1, "a") })),
        None,
        MetricsFormat::Prometheus,
    );
    let dashboard: serde_json::Value = serde_json::from_str(dashboard).expect("JSON");
    let panels = dashboard["panels"].as_array().expect("the dashboard has a list of panels");
    assert_eq!(panels.len(), 6);
    for panel in panels {
        let query = panel["targets"][0]["expr"].as_str().expect("the panel has a query");
        let start = query.find("muster_").expect("the query uses a Muster metric");
        let name = query[start..].split('{').next().expect("the metric has a name");
        assert!(text.contains(&format!("\n{name}{{")), "{name}");
    }
}

#[test]
fn chart_shows_mean_per_site_and_zero_while_idle() {
    let mut project = LiveProject::default();
    // 30 days, of which the middle 10 are idle. Otherwise site a runs 30 tasks on average, and site
    // b 0.5.
    for hour in (1..=720_u64).filter(|hour| !(241..=480).contains(hour)) {
        let mut sample =
            LoadSample { at_ms: hour * 3_600_000, span_ms: 3_600_000, ..LoadSample::default() };
        sample.phases.done = hour;
        sample.add_run_time("a", 30 * 3_600_000);
        sample.add_run_time("b", 1_800_000);
        project.history.add(sample);
    }

    // Divide the history into three steps of 10 days.
    let steps = stream::Steps::of(&project, None, 3).expect("there are samples");
    let running = steps.running(project.history.samples());

    let rounded = |site: &str| {
        Vec::from_iter(running[site].iter().map(|mean| (mean * 100.0).round() / 100.0))
    };
    assert_eq!(rounded("a"), [30.0, 0.0, 30.0]);
    assert_eq!(rounded("b"), [0.5, 0.0, 0.5]);
}

fn site(name: &str, parent: &str) -> SiteActivity {
    SiteActivity {
        site: name.to_owned(),
        parent_site: parent.to_owned(),
        workers: 1,
        cores_milli: 8_000,
        loads: vec![(MasterId(1), Load { running: 1, cores_milli: 2_000, ..Load::default() })],
        ..SiteActivity::default()
    }
}

fn project_with(sites: Vec<SiteActivity>, notes: Vec<NoteKind>) -> LiveProject {
    let reserve = ReserveStatus {
        site: "a".to_owned(),
        state: ReserveState::Held,
        tasks: 9,
        ready_tasks: 7,
        span: None,
    };
    project(StatusReply {
        activity: Some(Box::new(ActivitySummary { sites, ..ActivitySummary::default() })),
        notes: notes.into_iter().map(Sentence::from).collect(),
        reserves: [reserve].into(),
        ..StatusReply::default()
    })
}

/// Returns the pages that show the sites of `project`. On the federation page, two projects share
/// these sites.
fn site_pages(project: &LiveProject) -> [String; 3] {
    let other = LiveProject { name: "q".to_owned(), ..project.clone() };
    let federation = pages::federation(&Federation::new(None, vec![project, &other]));
    [pages::overview(project, ""), pages::sites(project), federation]
        .map(|page| page.as_str().to_owned())
}

fn foreman_of_a() -> Peer {
    Peer { role: Role::Foreman, site: "a".to_owned(), name: "head".to_owned() }
}

#[test]
fn a_healthy_site_has_its_state_and_reserve_and_no_banner() {
    // Sites that name each other as their parent must not hang the diagram.
    let mut sites = vec![site("a", ""), site("b", "c"), site("c", "b")];
    sites[0].paused_pools = vec!["gpu".to_owned()];
    let project = project_with(sites, vec![NoteKind::LinkByTcp { peer: foreman_of_a() }]);

    for page in site_pages(&project) {
        assert!(
            page.contains(">linked by TCP, pool gpu paused<") && page.contains("7 tasks<"),
            "{page}"
        );
        for class in ["alert", "caution", "note"] {
            assert!(!page.contains(&format!("{class}\">")), "{page}");
        }
    }
}

/// Tries every combination of the notes that a broken link causes.
#[test]
fn a_site_that_is_cut_off_has_one_state_and_one_remedy() {
    let site_name = || "a".to_owned();
    // Each note explains those before it.
    let notes = [
        (
            NoteKind::ChildSilent { child: foreman_of_a(), tasks: 1, wait: Span::secs(9) },
            "link silent",
            "if it lasts",
        ),
        (NoteKind::SiteLost { site: site_name() }, "site lost", "site forget"),
        (
            NoteKind::NotReached {
                sites: vec![site_name()],
                addresses: Vec::new(),
                translated: None,
            },
            "link missing",
            "names the step",
        ),
        (
            NoteKind::TunnelDown { site: site_name(), reason: String::new(), needs_login: true },
            "tunnel needs login",
            "site add a",
        ),
    ];
    for subset in 1..1_usize << notes.len() {
        let chosen = notes.iter().enumerate().filter(|(n, _)| subset >> n & 1 == 1);
        let mut kinds = Vec::from_iter(chosen.map(|(_, (kind, ..))| kind.clone()));
        kinds.push(NoteKind::LinkLost { foreman: foreman_of_a() });
        kinds.rotate_left(subset % 2);
        let (_, state, remedy) = notes[subset.ilog2() as usize];
        let project = project_with(vec![SiteActivity { is_silent: true, ..site("a", "") }], kinds);

        assert_eq!(project.status.problems().count(), 1);
        for page in site_pages(&project) {
            assert_eq!(page.matches("<p class=\"alert\">").count(), 1, "{page}");
            assert!(!page.contains("<p class=\"note\">"), "{page}");
            assert!(page.contains(&format!(">{state}</td>")), "{state} in {page}");
            for (_, _, advice) in &notes {
                assert_eq!(page.contains(advice), *advice == remedy, "{advice} in {page}");
            }
        }
    }
}

#[test]
fn masters_that_notice_a_dead_site_at_different_times_give_one_remedy() {
    let silent = NoteKind::ChildSilent { child: foreman_of_a(), tasks: 1, wait: Span::secs(9) };
    let [early, late] = [NoteKind::SiteLost { site: "a".to_owned() }, silent].map(|note| {
        project_with(vec![SiteActivity { is_silent: true, ..site("a", "") }], vec![note])
    });

    for projects in [vec![&early, &late], vec![&late, &early]] {
        let page = pages::federation(&Federation::new(None, projects));

        let page = page.as_str();
        assert_eq!(page.matches("<p class=\"alert\">").count(), 1, "{page}");
        assert!(page.contains(">site lost</td>") && page.contains("site forget"), "{page}");
    }
}

#[test]
fn the_federation_names_a_replica_that_does_not_answer() {
    let project = project_with(vec![site("a", "")], Vec::new());
    let catalog = CatalogView { replicas: vec![("r1".to_owned(), None)], ..CatalogView::default() };

    let page = pages::federation(&Federation::new(Some(&catalog), vec![&project]));

    let page = page.as_str();
    assert!(page.contains("<p class=\"alert\">Replica r1") && !page.contains("None."), "{page}");
    // The site uses 2 of its 8 cores.
    assert!(page.contains("25.0 %"), "{page}");
}

#[test]
fn the_federation_links_to_the_unreachable_tasks_of_a_project() {
    let mut activity = ActivitySummary::default();
    activity.phases.unreachable = 17;
    let project =
        project(StatusReply { activity: Some(Box::new(activity)), ..StatusReply::default() });

    let page = pages::federation(&Federation::new(None, vec![&project]));

    let link = r#"href="./p/p/tasks?state=unreachable">17<"#;
    assert!(page.as_str().contains(link), "{}", page.as_str());
}

#[test]
fn chart_caption_mentions_master_downtime() {
    let caption = |times_s: [u64; 3]| {
        let mut project = LiveProject::default();
        for at_s in times_s {
            let mut sample =
                LoadSample { at_ms: at_s * 1_000, span_ms: 60_000, ..LoadSample::default() };
            sample.phases.running = 1;
            sample.add_run_time("a", 60_000);
            project.history.add(sample);
            project.overview.at_ms = at_s * 1_000;
        }
        let panels = stream::figure(&project, None);
        panels.expect("there are samples").description
    };

    // Each sample covers the 60 s before its time, so only the second list has a gap.
    assert!(!caption([60, 120, 180]).contains("was down"));
    assert!(caption([60, 120, 600]).contains("was down"));
}
