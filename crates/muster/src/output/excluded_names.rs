//! Warns about `--exclude` names that match nothing, because they may be typos.

use std::time::Duration;

use muster_embedded::own_workers::OwnWorkers;
use muster_host::output::print_warnings;
use muster_plan::task_options::host_list::describe_unknown;
use muster_session::Client;
use tokio::time::timeout;

/// Warns about names that match no worker, host or site of a running master. Skips the check if the
/// master has no workers or does not answer in time.
pub async fn warn_of_excluded(client: &Client, excluded: &[String]) {
    if excluded.is_empty() {
        return;
    }
    let request = async { tokio::try_join!(client.workers(), client.status()) };
    let Ok(Ok((page, status))) = timeout(ANSWER_TIMEOUT, request).await else {
        return;
    };
    if page.workers.is_empty() {
        return;
    }
    let sites = status.sites.into_iter().map(|site| site.peer.site);
    let workers = page.workers.into_iter();
    let names = workers.flat_map(|worker| [worker.host, worker.key.name, worker.key.site]);
    print_warnings(describe_unknown(excluded, &names.chain(sites).collect()));
}

/// Warns about names that match none of a local run's workers.
pub fn warn_of_excluded_here(workers: OwnWorkers, excluded: &[String]) {
    print_warnings(describe_unknown(excluded, &workers.names().flatten().collect()));
}

/// Timeout for fetching the master's worker list.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
