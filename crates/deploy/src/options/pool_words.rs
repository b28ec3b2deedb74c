//! Turns the definition of a pool back into the options that create it.

use muster_pool::{BatchSystem, Definition};

use crate::options::overlay::OverlayName;

/// Returns the pool options that differ from their defaults, as `--name=value`. `overlay` is the
/// default of the command that will read them.
pub fn pool_words(pool: &Definition, overlay: OverlayName) -> Vec<String> {
    let usual = Definition::new("", "", pool.system.clone());
    let hosts = pool.system.hosts().map(|hosts| hosts.len() as u32);
    let usual_max = hosts
        .or(pool.nodes.filter(|nodes| *nodes > 1))
        .unwrap_or(usual.max_workers);
    let number = |value: u32, usual: u32| (value != usual).then(|| value.to_string());
    let time = |ms: u64, usual: u64| (ms != usual).then(|| with_unit(ms, &TIME_UNITS));
    let size = |bytes: u64| with_unit(bytes, &SIZE_UNITS);
    let nodes = if pool.has_nodes_of_options {
        None
    } else {
        pool.nodes
    };
    let values = [
        ("max-workers", number(pool.max_workers, usual_max)),
        ("min-workers", number(pool.min_workers, usual.min_workers)),
        ("backlog", number(pool.backlog, usual.backlog)),
        ("nodes", nodes.map(|nodes| nodes.to_string())),
        (
            "max-queue-time",
            time(pool.queue_time_ms, usual.queue_time_ms),
        ),
        (
            "time-limit",
            pool.time_limit_ms.map(|ms| with_unit(ms, &TIME_UNITS)),
        ),
        (
            "idle-timeout",
            pool.has_own_idle_timeout()
                .then(|| with_unit(pool.idle_ms, &TIME_UNITS)),
        ),
        (
            "cores",
            pool.cores_milli
                .map(|milli| milli.div_ceil(1_000).to_string()),
        ),
        ("memory", pool.memory_bytes.map(size)),
        ("gpus", pool.gpus.map(|gpus| gpus.to_string())),
        ("disk", pool.disk_bytes.map(size)),
        ("prolog", pool.prolog.clone()),
        ("epilog", pool.epilog.clone()),
        ("wrap", pool.wrap.clone()),
        ("job-dir", pool.job_dir.clone()),
        ("scratch", pool.scratch.clone()),
        ("address", pool.parent.clone()),
        ("for", pool.person.clone()),
    ];
    let mut words = Vec::from_iter(
        values
            .into_iter()
            .filter_map(|(name, value)| Some(format!("--{name}={}", value?))),
    );
    words.extend(flags_and_lists(pool, overlay));
    words
}

/// Returns the options that take no value or may be repeated, and the batch system's options.
fn flags_and_lists(pool: &Definition, overlay: OverlayName) -> Vec<String> {
    let mut words = Vec::from_iter(pool.features.iter().map(|name| format!("--feature={name}")));
    words.extend(
        pool.counted
            .iter()
            .map(|(name, amount)| format!("--resource={name}={amount}")),
    );
    words.extend(pool.no_memory.then(|| "--no-memory".to_owned()));
    words.extend(pool.protection.clone());
    words.extend(
        pool.worker_options
            .iter()
            .find(|option| *option == "--pin")
            .cloned(),
    );
    if pool.overlay != overlay.worker_option() {
        let option = pool.overlay.as_deref().unwrap_or("--overlay=auto");
        words.push(option.to_owned());
    }
    if !pool.options.is_empty() {
        words.push("--".to_owned());
        words.extend(pool.options.clone());
    }
    words
}

/// Returns the arguments of the `muster pool add` that creates a pool at a site.
pub fn pool_add_words(site: &str, pool: &Definition) -> Vec<String> {
    let mut words = vec![pool.system.name().to_owned()];
    if let BatchSystem::Ssh { hosts } = &pool.system {
        words.extend(hosts.clone());
    } else if let BatchSystem::Command {
        submit,
        list,
        cancel,
    } = &pool.system
    {
        words.extend([
            format!("--submit={submit}"),
            format!("--list={list}"),
            format!("--cancel={cancel}"),
        ]);
    } else if let BatchSystem::Ec2(ec2) = &pool.system {
        words.push(format!("--program-url={}", ec2.program_url));
        words.push(format!("--program-sha256={}", ec2.program_sha256));
        words.extend(ec2.is_spot.then(|| "--spot".to_owned()));
        words.extend(
            ec2.tags
                .iter()
                .map(|(key, value)| format!("--tag={key}={value}")),
        );
    }
    words.extend([format!("--site={site}"), format!("--name={}", pool.name)]);
    words.extend(pool_words(pool, OverlayName::Auto));
    words
}

/// Writes an amount exactly, in the largest unit that divides it.
fn with_unit(amount: u64, units: &[(&str, u64)]) -> String {
    let unit = units.iter().find(|(_, size)| amount.is_multiple_of(*size));
    unit.map_or_else(
        || amount.to_string(),
        |(name, size)| format!("{}{name}", amount / size),
    )
}

const TIME_UNITS: [(&str, u64); 5] = [
    ("d", 86_400_000),
    ("h", 3_600_000),
    ("m", 60_000),
    ("s", 1_000),
    ("ms", 1),
];
const SIZE_UNITS: [(&str, u64); 4] = [("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10), ("B", 1)];
