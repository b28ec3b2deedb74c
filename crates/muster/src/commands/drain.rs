//! `muster drain` and `muster undrain`: stop and resume starting tasks on hosts, workers and sites.

mod date;
mod place;

use clap::Args;
use muster_host::clock::wall_ms;
use muster_proto::Span;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::wire::{DrainChange, DrainWindow};
use muster_report::text_table::Align::Left;
use muster_report::text_table::TextTable;

use crate::args::values::parse_span;
use crate::output::{format_minutes, print};
use date::parse_date;
use muster_report::escape::escape_control;
use place::PlaceArgs;

/// Stop starting tasks on a host, worker or site, for a set time or until `muster undrain`
///
/// Running tasks continue. Before a scheduled drain begins, a task starts there only if it is
/// expected to finish in time. The estimate is the task's --time-limit or, if it has no limit,
/// twice the usual run time of its category.
///
/// A drain applies to one project. To drain for all projects, use --site on the foreman's host. Run
/// the command without names to list the drains.
#[derive(Args, Debug)]
pub struct DrainArgs {
    /// Hosts, workers or sites
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Duration of the drain, for example 2h [default: until `muster undrain`]
    #[arg(long = "for", value_name = "TIME", value_parser = parse_span, requires = "names")]
    span: Option<Span>,
    /// Start time of the drain in `date -d` syntax, for example 'Fri 18:00' [default: now]
    #[arg(long, value_name = "DATE", value_parser = parse_date, requires = "names")]
    from: Option<u64>,
    #[command(flatten)]
    place: PlaceArgs,
}

/// Allow tasks to start again on drained hosts, workers or sites
#[derive(Args, Debug)]
pub struct UndrainArgs {
    /// Hosts, workers or sites, named as in `muster drain`
    #[arg(value_name = "NAME", required = true)]
    names: Vec<String>,
    #[command(flatten)]
    place: PlaceArgs,
}

/// Adds a drain for each name, and prints all drains.
pub fn drain(args: &DrainArgs) -> Result<ExitCode, CommandError> {
    let begins_ms = args.from.unwrap_or_else(wall_ms);
    let ends_ms = args.span.map_or(u64::MAX, |span| begins_ms.saturating_add(span.0 / 1_000));
    change(&args.place, DrainChange::Add, &args.names, begins_ms, ends_ms)
}

/// Removes drains, and prints the remaining drains.
pub fn undrain(args: &UndrainArgs) -> Result<ExitCode, CommandError> {
    // Drains are removed by name, so the begin and end times are placeholders.
    change(&args.place, DrainChange::Remove, &args.names, 0, 0)
}

/// Adds or removes the drains of `names`, and prints the resulting list. An `ends_ms` of `u64::MAX`
/// means "until `muster undrain`".
fn change(
    target: &PlaceArgs,
    change: DrainChange,
    names: &[String],
    begins_ms: u64,
    ends_ms: u64,
) -> Result<ExitCode, CommandError> {
    let windows = names.iter().map(|name| DrainWindow { name: name.clone(), begins_ms, ends_ms });
    let result = target.change(change, windows.collect())?;
    if change == DrainChange::Add && !names.is_empty() {
        let known = result.known_names.as_ref();
        for name in names.iter().filter(|name| known.is_some_and(|known| !known.contains(*name))) {
            eprintln!(
                "muster: warning: no worker, host or site has the name {} now; `muster workers` lists them",
                escape_control(name)
            );
        }
        eprintln!("{}", result.scope_message);
    }
    for (name, site) in &result.drained_by_sites {
        if names.is_empty() || change == DrainChange::Remove && names.contains(name) {
            let name = escape_control(name);
            eprintln!(
                "muster: the site {site} has drained {name} for all projects; `muster undrain --site {site} \
                 {name}` on the host of its foreman ends the drain"
            );
        }
    }
    print(&table(&result.windows, wall_ms()))
}

fn table(windows: &[DrainWindow], now_ms: u64) -> String {
    let windows = windows.iter().filter(|window| window.ends_ms > now_ms);
    let mut table = TextTable::new([Left; 3]);
    table.row([&"drained", &"begins", &"ends"]);
    for window in windows {
        let begins = match window.begins_ms.saturating_sub(now_ms) {
            0 => "now".to_owned(),
            ms => format!("in {}", format_minutes(ms)),
        };
        let ends = match window.ends_ms {
            u64::MAX => "at undrain".to_owned(),
            ends => format!("in {}", format_minutes(ends - now_ms)),
        };
        table.row([&window.name, &begins, &ends]);
    }
    table.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_when_drains_begin_and_end() {
        let hour = 3_600_000;
        let window = |name: &str, begins_ms, ends_ms| DrainWindow {
            name: name.to_owned(),
            begins_ms,
            ends_ms,
        };
        let windows = [
            window("ended", 0, 10 * hour),
            window("node7", 9 * hour, u64::MAX),
            window("campus", 12 * hour, 40 * hour),
        ];
        let table = table(&windows, 10 * hour);
        let rows: Vec<Vec<&str>> =
            table.lines().skip(1).map(|line| line.split_whitespace().collect()).collect();
        assert_eq!(
            rows,
            [vec!["node7", "now", "at", "undrain"], vec!["campus", "in", "2h00m", "in", "1d06h"]]
        );
    }
}
