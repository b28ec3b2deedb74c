//! Converts a pool's stored definition back into the command-line arguments that would create it.

use muster_pool::{BatchSystem, Definition, ProgramUrl};

use crate::options::kubernetes::KubernetesOptions;
use crate::options::overlay::OverlayName;

/// Returns the pool options that differ from their defaults, as `--name=value`. `default_overlay`
/// is the default for `--overlay` in the command that will parse them.
pub fn pool_arguments(pool: &Definition, default_overlay: OverlayName) -> Vec<String> {
    let default = Definition::new("", "", pool.system.clone());
    let hosts = pool.system.hosts().map(|hosts| hosts.len() as u32);
    let default_max_workers =
        hosts.or(pool.nodes.filter(|nodes| *nodes > 1)).unwrap_or(default.max_workers);
    let changed_number = |value: u32, default: u32| (value != default).then(|| value.to_string());
    let changed_time =
        |ms: u64, default: u64| (ms != default).then(|| format_with_unit(ms, &TIME_UNITS));
    let format_size = |bytes: u64| format_with_unit(bytes, &SIZE_UNITS);
    // Omit `--nodes` if the node count came from the batch system's options after `--`.
    let nodes = if pool.has_nodes_of_options { None } else { pool.nodes };
    let values = [
        ("max-workers", changed_number(pool.max_workers, default_max_workers)),
        ("min-workers", changed_number(pool.min_workers, default.min_workers)),
        ("backlog", changed_number(pool.backlog, default.backlog)),
        ("nodes", nodes.map(|nodes| nodes.to_string())),
        ("max-task-nodes", pool.max_task_nodes.map(|nodes| nodes.to_string())),
        ("max-queue-time", changed_time(pool.queue_time_ms, default.queue_time_ms)),
        ("time-limit", pool.time_limit_ms.map(|ms| format_with_unit(ms, &TIME_UNITS))),
        (
            "idle-timeout",
            pool.has_own_idle_timeout().then(|| format_with_unit(pool.idle_ms, &TIME_UNITS)),
        ),
        ("cores", pool.cores_milli.map(|milli| milli.div_ceil(1_000).to_string())),
        ("memory", pool.memory_bytes.map(format_size)),
        ("gpus", pool.gpus.map(|gpus| gpus.to_string())),
        ("disk", pool.disk_bytes.map(format_size)),
        ("prolog", pool.prolog.clone()),
        ("epilog", pool.epilog.clone()),
        ("wrap", pool.wrap.clone()),
        ("job-dir", pool.job_dir.clone()),
        ("scratch", pool.scratch.clone()),
        ("address", pool.parent.clone()),
        ("for", pool.person.clone()),
    ];
    let mut arguments = Vec::from_iter(
        values.into_iter().filter_map(|(name, value)| Some(format!("--{name}={}", value?))),
    );
    if let BatchSystem::Kubernetes(settings) = &pool.system {
        arguments.extend(KubernetesOptions::of(settings).to_arguments());
        if let Some(ProgramUrl { url, sha256 }) = &settings.program {
            arguments
                .extend([format!("--program-url={url}"), format!("--program-sha256={sha256}")]);
        }
    }
    arguments.extend(flags_and_lists(pool, default_overlay));
    arguments
}

/// Returns the options that take no value or may be repeated, and the batch system's options.
fn flags_and_lists(pool: &Definition, default_overlay: OverlayName) -> Vec<String> {
    let mut arguments =
        Vec::from_iter(pool.features.iter().map(|name| format!("--feature={name}")));
    arguments
        .extend(pool.counted.iter().map(|(name, amount)| format!("--resource={name}={amount}")));
    arguments.extend(pool.no_memory.then(|| "--no-memory".to_owned()));
    arguments.extend(pool.protection.clone());
    arguments.extend(pool.worker_options.iter().find(|option| *option == "--pin").cloned());
    if pool.overlay != default_overlay.worker_option() {
        let option = pool.overlay.as_deref().unwrap_or("--overlay=auto");
        arguments.push(option.to_owned());
    }
    if !pool.options.is_empty() {
        arguments.push("--".to_owned());
        arguments.extend(pool.options.clone());
    }
    arguments
}

/// Returns the arguments with which `muster pool add` would recreate `pool` at `site`.
pub fn pool_add_arguments(site: &str, pool: &Definition) -> Vec<String> {
    let mut arguments = vec![pool.system.name().to_owned()];
    if let BatchSystem::Ssh { hosts } = &pool.system {
        arguments.extend(hosts.clone());
    } else if let BatchSystem::Command(commands) = &pool.system {
        arguments.extend([
            format!("--submit={}", commands.submit),
            format!("--list={}", commands.list),
            format!("--cancel={}", commands.cancel),
        ]);
        arguments.extend(commands.logs.iter().map(|logs| format!("--logs={logs}")));
        for (word, state) in &commands.states {
            arguments.push(format!("--state={word}={}", format!("{state:?}").to_lowercase()));
        }
        arguments.extend(commands.is_relocatable.then(|| "--relocatable".to_owned()));
    } else if let BatchSystem::Ec2(ec2) = &pool.system {
        arguments.push(format!("--program-url={}", ec2.program_url));
        arguments.push(format!("--program-sha256={}", ec2.program_sha256));
        arguments.extend(ec2.is_spot.then(|| "--spot".to_owned()));
        arguments.extend(ec2.tags.iter().map(|(key, value)| format!("--tag={key}={value}")));
    }
    arguments.extend([format!("--site={site}"), format!("--name={}", pool.name)]);
    arguments.extend(pool_arguments(pool, OverlayName::Auto));
    arguments
}

/// Formats an amount without rounding, in the largest unit that divides it evenly.
fn format_with_unit(amount: u64, units: &[(&str, u64)]) -> String {
    let unit = units.iter().find(|(_, size)| amount.is_multiple_of(*size));
    unit.map_or_else(|| amount.to_string(), |(name, size)| format!("{}{name}", amount / size))
}

const TIME_UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];
const SIZE_UNITS: [(&str, u64); 4] = [("G", 1 << 30), ("M", 1 << 20), ("K", 1 << 10), ("B", 1)];
