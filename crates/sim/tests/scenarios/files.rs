//! Scenarios with files, whose transfers can be worked out by hand.

use muster_sim::run::{FileReport, LinkReport, RunReport};

use crate::common::*;

pub(super) const SITES: &str = r#"
about = "Two sites with four workers each, and files."
[[master]]
name = "m"
link = { latency = "1ms", bandwidth = "100MB/s" }
[[site]]
name = "campus"
count = 2
link = { latency = "10ms", bandwidth = "10MB/s" }
[[work]]
category = "c"
tasks = 80
run = "30s"
shared_inputs = ["100MB"]
own_input = "1MB"
output = "2MB"
[[pool]]
name = "p"
site = "campus"
kind = "slurm"
machines = 4
at_once = 4
"#;

/// Returns the traffic between a parent (`upper`) and its children (`lower`). `files_down` and
/// `files_up` are in bytes. Naming one pool twice gives the traffic among its workers.
fn link_report(report: &RunReport, upper: &str, lower: &str) -> LinkReport {
    let mut links = report.links.iter();
    let found = links.find(|link| (&*link.upper, &*link.lower) == (upper, lower));
    found.cloned().unwrap_or_default()
}

#[test]
fn a_shared_file_crosses_to_each_site_once() {
    let report = simulate(SITES, 3);
    assert!(report.is_complete);
    let output_bytes = 80 * 2_000_000;
    let master_to_sites = link_report(&report, "m", "campus");
    // Subtract one copy of the shared file per site, which leaves the 1 MB inputs of the 80 tasks.
    // Allow a few extra transfers: some of the last tasks move to the other site, which then
    // fetches their inputs again.
    let input_transfers = (master_to_sites.files_down - 2 * 100_000_000) / 1_000_000;
    assert!((80..=84).contains(&input_transfers), "{input_transfers}");
    assert_eq!(master_to_sites.files_up, output_bytes);
    let sites_to_workers = link_report(&report, "campus", "p");
    // Two workers of each site fetch the shared file from the foreman, and the others from their
    // peers.
    assert_eq!(sites_to_workers.files_down, 4 * 100_000_000 + 80 * 1_000_000);
    assert_eq!(sites_to_workers.files_up, output_bytes);
    assert_eq!(link_report(&report, "p", "p").files_down, 4 * 100_000_000);
    let copy_counts = |file: &FileReport| (file.to_masters, file.to_foremen, file.to_workers);
    let files: Vec<_> = report.files.iter().map(copy_counts).collect();
    assert_eq!(
        files,
        [(0, 2, 8), (80, 80, 0), (0, input_transfers, 80)],
        "shared, results, own inputs"
    );
    let bytes_by_file = report.files.iter().map(|file| file.crossed_bytes).sum::<u64>();
    let bytes_by_link = report.links.iter().map(|link| link.files_down + link.files_up);
    assert_eq!(bytes_by_file, bytes_by_link.sum::<u64>());
    let foreman = report.caches.iter().find(|cache| cache.level == "foreman");
    let foreman = foreman.expect("foremen have caches");
    assert_eq!(foreman.misses, 2 + input_transfers);
    // Transferring 100 MB at 10 MB/s delays the first start, and 10 rounds of 30 s follow.
    assert!((310.0..335.0).contains(&report.makespan_s), "{}", report.makespan_s);
    assert_attempts_add_up(&report);
}

/// A foreman forwards a file while it is still arriving, so two 10 MB/s links in series take little
/// longer than one (guarantee X6).
#[test]
fn foreman_forwards_a_file_while_it_arrives() {
    let lan = "link = { latency = \"10ms\", bandwidth = \"10MB/s\" }\nlan = { latency = \"1ms\", bandwidth = \"10MB/s\" }";
    let text = SITES
        .replace("link = { latency = \"10ms\", bandwidth = \"10MB/s\" }", lan)
        .replace("at_once = 4", "at_once = 1")
        .replace("tasks = 80", "tasks = 2")
        .replace("own_input = \"1MB\"\n", "");
    let report = simulate(&text, 3);
    assert!(report.is_complete);
    // Expect 10 s to transfer the input through the foreman, plus 30 s of work.
    assert!((40.0..42.0).contains(&report.makespan_s), "{}", report.makespan_s);
    assert_attempts_add_up(&report);
}

#[test]
fn broadcast_time_barely_grows_with_worker_count() {
    let makespan = |workers: u32| {
        let text = SITES
            .replace("count = 2", "count = 1")
            .replace(
                "bandwidth = \"10MB/s\" }",
                "bandwidth = \"10MB/s\" }\nlan = { latency = \"1ms\", bandwidth = \"10MB/s\" }",
            )
            .replace("tasks = 80", &format!("tasks = {workers}"))
            .replace("own_input = \"1MB\"\noutput = \"2MB\"\n", "")
            .replace(
                "machines = 4\nat_once = 4",
                &format!("machines = {workers}\nat_once = {workers}"),
            );
        let report = simulate(&text, 3);
        assert!(report.is_complete);
        assert_eq!(link_report(&report, "campus", "p").files_down, 2 * 100_000_000);
        assert_attempts_add_up(&report);
        report.makespan_s
    };
    // The foreman and each worker serve two transfers at once over a 10 MB/s link, so the 100 MB
    // file takes 20 s. The tasks then take 30 s.
    let few = makespan(2);
    let many = makespan(200);
    assert!((50.0..51.0).contains(&few), "{few}");
    assert!((50.0..52.0).contains(&many), "{many}");
}

#[test]
fn sites_share_the_link_of_their_master() {
    let text = SITES
        .replace("100MB/s", "15MB/s")
        .replace("shared_inputs = [\"100MB\"]\n", "")
        .replace("own_input = \"1MB\"\noutput = \"2MB\"", "own_input = \"150MB\"")
        .replace("tasks = 80", "tasks = 2")
        .replace("at_once = 4", "at_once = 1");
    let report = simulate(&text, 3);
    // Each site could fetch its 150 MB in 15 s, but the master sends only 15 MB/s in total. The two
    // files therefore take 20 s, and the tasks another 30 s.
    assert!((50.0..51.0).contains(&report.makespan_s), "{}", report.makespan_s);
}

#[test]
fn direct_workers_share_files_and_are_slowed_by_packet_loss() {
    let transfer_time_s = |loss: f64| {
        let link_toml =
            format!("link = {{ latency = \"20ms\", bandwidth = \"10MB/s\", loss = {loss} }}\n");
        let pool = |name: &str| {
            format!("[[pool]]\nname = \"{name}\"\nmachines = 8\nat_once = 8\n{link_toml}")
        };
        let text = TWO_WORKERS[..TWO_WORKERS.find("[[pool]]").expect("a pool")]
            .replace("tasks = 10", "tasks = 16\nshared_inputs = [\"100MB\"]")
            + &pool("here")
            + &pool("there");
        let report = simulate(&text, 1);
        let sent = ["here", "there"].map(|pool| link_report(&report, "m", pool).files_down);
        // Two workers of each pool fetch the shared file from the master, and the others from their
        // peers.
        assert_eq!(sent, [2 * 100_000_000; 2]);
        // Subtract the tasks' run time.
        report.makespan_s - 60.0
    };
    // Two copies of 100 MB take 20 s at 10 MB/s, and 25 s if a fifth of the packets are lost.
    let clean = transfer_time_s(0.0);
    let lossy = transfer_time_s(0.2);
    assert!((20.0..21.0).contains(&clean), "{clean}");
    assert!((25.0..26.0).contains(&lossy), "{lossy}");
}

/// Runs twenty groups of fifty tasks on twenty workers. Each group shares a different input.
#[test]
fn tasks_are_placed_on_workers_that_cache_their_files() {
    let copies = |site: &str, workers: u32| {
        let mut text = format!("about = \"Groups.\"\n[[master]]\nname = \"m\"\n{site}");
        for _ in 0..20 {
            text += "[[work]]\ncategory = \"g\"\ntasks = 50\nshared_inputs = [\"2GB\"]\nalgorithm = \"files\"\n\
                     run = { gamma = { mean = \"10min\", sd = \"3min\" } }\n";
        }
        text += &format!(
            "[[pool]]\nname = \"p\"\ndisk = \"100GB\"\nmachines = 20\nat_once = {workers}\n"
        );
        if !site.is_empty() {
            text += "site = \"s\"\n";
        }
        let report = simulate(&text, 1);
        assert!(report.is_complete);
        report.files.iter().map(|file| file.to_workers).sum::<u64>()
    };
    // Expect one copy of the input per group. A worker that finishes its group helps with another
    // group, which takes an extra copy.
    for (site, workers) in [("", 20), ("[[site]]\nname = \"s\"\ncount = 2\n", 10)] {
        let copies = copies(site, workers);
        assert!((20..=40).contains(&copies), "{copies}");
    }
}
