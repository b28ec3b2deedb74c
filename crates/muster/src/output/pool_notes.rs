//! Tells a waiting user what keeps tasks waiting: pools that start no worker, or a full disk.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use muster_frontend::Client;
use muster_report::escape::escape_control;
use tokio::time::sleep;

/// Prints each such note of the master once. It never completes.
///
/// A status costs the master and its foremen time for each worker, so a large federation is asked
/// less often.
pub async fn print_pool_notes(client: &Client) -> Infallible {
    let (mut printed, mut interval) = (BTreeSet::new(), INTERVAL);
    loop {
        sleep(interval).await;
        // The command itself learns of a lost master.
        let Ok(status) = client.status().await else {
            continue;
        };
        let workers: u64 = status.sites.iter().map(|site| site.below).sum();
        interval = if workers + status.links.len() as u64 > FEW_WORKERS {
            2 * INTERVAL
        } else {
            INTERVAL
        };
        for note in status.obstacles().map(ToString::to_string) {
            if printed.len() < NOTES_MAX && printed.insert(note.clone()) {
                eprintln!(" {}", escape_control(&note));
            }
        }
    }
}

const INTERVAL: Duration = Duration::from_secs(2);
const FEW_WORKERS: u64 = 100;
const NOTES_MAX: usize = 100;
