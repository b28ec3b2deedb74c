//! The tables about sites and pools that pages and terminals share.

use muster_proto::wire::{CacheStatus, PoolTime, StatusReply};

use crate::amounts::{bytes, count, percent, seconds};
use crate::history::pool_label;
use crate::table::Table;

/// The workers of each site and pool, or those of one site.
pub fn pools(status: &StatusReply, site: Option<&str>) -> Table {
    let mut table = Table::new(
        "Workers by site and pool",
        ["site/pool", "workers", "hosts", "slots", "jobs queued"],
    );
    let pools = status.pools.iter();
    for pool in pools.filter(|pool| site.is_none_or(|site| pool.site == site)) {
        let numbers = [
            pool.size.workers,
            pool.size.hosts,
            pool.size.slots,
            pool.queued_jobs,
        ];
        let label = pool_label(&pool.site, &pool.name);
        table.push(
            [label]
                .into_iter()
                .chain(numbers.map(|number| count(number.into()))),
        );
    }
    table
}

/// All that a status says about one site: its pools, the time of their jobs, and its foremen.
pub fn site(status: &StatusReply, name: &str) -> Vec<Table> {
    let tables = [pools(status, Some(name)), pool_times(status, name)];
    let tables = tables.into_iter().chain(foremen(status, name));
    tables.filter(|table| !table.rows.is_empty()).collect()
}

fn pool_times(status: &StatusReply, site: &str) -> Table {
    let mut table = Table::new(
        "Time of the pools' jobs",
        [
            "pool",
            "in the queue",
            "with tasks",
            "idle",
            "without a worker",
        ],
    );
    let pools = status.pools.iter();
    for pool in pools.filter(|pool| pool.site == site && pool.time != PoolTime::default()) {
        let times = [
            pool.time.queued_s,
            pool.time.used_s,
            pool.time.idle_s,
            pool.time.lost_s,
        ];
        table.push(
            [pool.name.clone()]
                .into_iter()
                .chain(times.map(|time| seconds(time as f64))),
        );
    }
    table
}

fn foremen(status: &StatusReply, name: &str) -> impl Iterator<Item = Table> {
    let foremen = status
        .sites
        .iter()
        .filter(move |site| site.peer.site == name);
    foremen.map(|site| {
        let mut table = Table::new(format!("Foreman {}", site.peer.name), ["figure", "now"]);
        let mut row = |name: &str, value: String| table.push([name.to_owned(), value]);
        let cache = &site.cache;
        row("workers", count(site.below));
        row("slots", count(site.slots));
        row("tasks held", count(site.leased));
        row("results on their way", count(site.results));
        row(
            "files cached",
            format!("{} in {}", bytes(cache.bytes as f64), count(cache.files)),
        );
        row("requests served from the cache", hit_rate(cache));
        if let Some(link) = status.links.iter().find(|link| link.peer == site.peer) {
            row(
                "round trip to the master",
                format!("{:.1} ms", link.rtt_us as f64 / 1e3),
            );
            row("received from the master", bytes(link.sent_bytes as f64));
            row("sent to the master", bytes(link.received_bytes as f64));
        }
        row("sent to workers", bytes(site.sent_bytes as f64));
        row("received from workers", bytes(site.received_bytes as f64));
        row("memory", bytes(site.rss_bytes as f64));
        table
    })
}

/// The share of requests that needed no transfer of their own.
pub(super) fn hit_rate(cache: &CacheStatus) -> String {
    match cache.wanted {
        0 => "\u{2013}".to_owned(),
        wanted => percent(cache.hits.saturating_add(cache.joined) as f64 / wanted as f64),
    }
}
