//! The events of the demo.
//!
//! The events A to E are those of Work Queue's published Replica Exchange run, which went from 100
//! workers to 250, 400, 300 and 150. Here there are 5, 13, 20, 15 and 8.

use std::time::Duration;

use muster_embedded::embedded::ChildProcess;
use muster_proto::diagnostic::CommandError;
use muster_report::amounts::bytes;
use muster_session::ClientError;
use muster_transport::catalog::find_project::find_project;
use muster_transport::catalog::{CatalogClient, CatalogError};
use tokio::time::{sleep, timeout};

use super::evidence::Lookups;
use super::exchange::TEMPERATURES;
use super::processes::{Processes, REPLICAS};
use super::{Demo, EXCHANGE, SCAN, SITES, scan};

pub async fn run(demo: &Demo<'_>, processes: &mut Processes) -> Result<(), CommandError> {
    let [sge, condor, ec2] = SITES;
    demo.narrate(
        "",
        &format!("{REPLICAS} replicas form a Raft catalog, in which 3 foremen find 2 masters"),
    );
    demo.narrate("", "the masters lease tasks to the foremen in batches, over QUIC");
    demo.narrate("", &format!("exchange starts: a protein at {TEMPERATURES} temperatures"));
    demo.narrate("A", "5 workers join at sge");
    processes.add_workers(sge, 5)?;
    pause(4).await;

    demo.narrate("B", "8 workers join at condor");
    processes.add_workers(condor, 8)?;
    watch_straggler(demo).await;
    pause(1).await;
    let size = bytes(scan::INPUT_BYTES as f64);
    demo.narrate("", &format!("scan starts: {} tasks that read one file of {size}", scan::TASKS));
    demo.is_scan_due.set(true);
    pause(5).await;

    demo.narrate("C", "5 workers join at condor, and 2 at ec2");
    processes.add_workers(condor, 5)?;
    processes.add_workers(ec2, 2)?;
    pause(3).await;
    let replica = kill_catalog_leader(demo, processes).await?;
    pause(4).await;
    restart_scan_master(demo, processes).await?;
    pause(2).await;
    demo.narrate("", &format!("{replica} restarts, and rejoins the catalog"));
    processes.catalog.replica(&replica).map(ChildProcess::restart).transpose()?;
    pause(2).await;

    demo.narrate("D", "all 5 workers leave sge");
    processes.remove_workers(sge, 5).await;
    pause(6).await;

    demo.narrate("E", "6 workers leave condor, and 1 leaves ec2");
    processes.remove_workers(condor, 6).await;
    processes.remove_workers(ec2, 1).await;
    pause(4).await;
    demo.is_script_over.set(true);
    Ok(())
}

/// Waits for the first round, in which one task hangs.
async fn watch_straggler(demo: &Demo<'_>) {
    until(|| {
        let evidence = demo.evidence.borrow();
        !evidence.energies.is_empty() || !evidence.exchange.failures.is_empty()
    })
    .await;
    let straggler = demo.evidence.borrow().straggler.clone();
    if let Some(straggler) = straggler.filter(|straggler| straggler.was_aborted) {
        let delay = straggler.delay;
        let text = format!("a task hung; fast abort moved it to another worker after {delay:.1} s");
        demo.narrate("1", &text);
    }
}

/// Kills the leader, and looks up the projects. Returns the name of the dead replica.
async fn kill_catalog_leader(
    demo: &Demo<'_>,
    processes: &mut Processes,
) -> Result<String, CatalogError> {
    let catalog =
        CatalogClient::new(processes.catalog.addresses.clone(), processes.credentials.clone());
    let killed_leader = loop {
        match leader(&catalog).await? {
            Some(leader) => break leader,
            None => sleep(POLL_INTERVAL).await,
        }
    };
    demo.narrate("2", &format!("the catalog's leader, {killed_leader}, is killed"));
    processes.catalog.replica(&killed_leader).into_iter().for_each(ChildProcess::kill);
    let killed_at = demo.clock.now();
    let mut delay = None;
    let mut correct_count = 0;
    for project in [EXCHANGE, SCAN].into_iter().cycle().take(LOOKUPS as usize) {
        // A lookup that fails has already waited for an election, so the next would fail too.
        let Ok(found) = find_project(&catalog, project, PATIENCE).await else { break };
        delay.get_or_insert(demo.clock.now() - killed_at);
        correct_count += u32::from(found == [processes.daemon(project).address]);
    }
    let new_leader = leader(&catalog).await.ok().flatten();
    catalog.close().await;
    if let Some((leader, delay)) = new_leader.as_ref().zip(delay) {
        demo.narrate(
            "",
            &format!("{leader} is the new leader; lookups worked again after {delay:.1} s"),
        );
    }
    let delay = delay.unwrap_or(0.0);
    let lookups = Lookups {
        killed_leader: killed_leader.clone(),
        new_leader,
        delay,
        count: LOOKUPS,
        correct_count,
    };
    demo.evidence.borrow_mut().lookups = Some(lookups);
    Ok(killed_leader)
}

/// Returns the name of the catalog's leader, or `None` during an election.
async fn leader(catalog: &CatalogClient) -> Result<Option<String>, CatalogError> {
    let leader = catalog.status(PATIENCE).await?.leader;
    let members = catalog.members(PATIENCE).await?;
    Ok(members
        .into_iter()
        .find(|member| Some(member.node) == leader)
        .map(|member| member.peer.name))
}

async fn restart_scan_master(
    demo: &Demo<'_>,
    processes: &mut Processes,
) -> Result<(), CommandError> {
    // A site that has finished a task has the input. If one never does, a check reports it.
    let has_input = |site: &&str| demo.evidence.borrow().scan.count_at(site) > 0;
    let _waited = timeout(PATIENCE, until(|| SITES.iter().all(has_input))).await;
    demo.narrate("3", "the master of scan is killed; the sites continue with the tasks they hold");
    let master = &mut processes.daemon(SCAN).process;
    master.kill();
    let killed_at = demo.clock.now();
    pause(5).await;
    demo.narrate("4", "the master of scan restarts from its journal");
    master.restart()?;
    while demo.scan_client.status().await?.sites.len() < SITES.len() {
        sleep(POLL_INTERVAL).await;
    }
    demo.narrate("", "all sites are linked to it again");
    demo.evidence.borrow_mut().outage = killed_at..demo.clock.now();
    Ok(())
}

/// Records the numbers of connected workers, until the master of the exchange is unreachable.
pub async fn count_workers(demo: &Demo<'_>) -> ClientError {
    let mut polled_at = demo.clock.now();
    loop {
        let gap = demo.clock.now() - std::mem::replace(&mut polled_at, demo.clock.now());
        if gap > GAP_MAX_S {
            let text =
                format!("the demo stood still for {gap:.0} s; if a check fails, run it again");
            demo.narrate("", &text);
        }
        let status = match demo.exchange_client.status().await {
            Ok(status) => status,
            Err(error) => return error,
        };
        let counts = SITES.map(|site| {
            let links = status.links.iter().filter(|link| link.is_below && link.peer.site == site);
            links.map(|link| u64::from(link.slots)).sum()
        });
        if demo.evidence.borrow().connected_workers() != counts {
            demo.evidence.borrow_mut().workers.push((demo.clock.now(), counts));
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Waits until `condition` holds.
pub async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(POLL_INTERVAL).await;
    }
}

async fn pause(seconds: u64) {
    sleep(Duration::from_secs(seconds)).await;
}

/// The number of lookups after the death of the catalog's leader.
const LOOKUPS: u32 = 10;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A longer gap between two polls means that the demo was suspended, or the host is overloaded.
const GAP_MAX_S: f64 = 5.0;

/// How long the script waits for something that normally takes a second.
const PATIENCE: Duration = Duration::from_secs(20);
