//! Parses the values of task options. Each error describes the valid syntax.

use muster_proto::Span;
use muster_proto::allocation::AllocationMode;
use muster_proto::counted::Counted;
use muster_proto::limits::COUNTED_MAX;
use muster_proto::nodes::{NODES_MAX, is_reserved_name};
use muster_proto::peer::is_name;
use muster_proto::task::Algorithm;
use muster_proto::text::quantity::{self, BYTES_MAX, InvalidValue, SPAN_MAX};

/// The default for `--speculate`, as a multiple of the mean run time.
pub const SPECULATE_DEFAULT: &str = "2";

const JOBS_MAX: u32 = 1_000_000;

/// Parses memory or disk space in bytes, capped at [`BYTES_MAX`].
pub fn parse_memory(text: &str) -> Result<u64, String> {
    match quantity::parse_memory(text) {
        Err(InvalidValue::TooLarge) => Ok(BYTES_MAX),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

/// Parses a positive duration, capped at [`SPAN_MAX`].
pub fn parse_time(text: &str) -> Result<Span, String> {
    match quantity::parse_span(text) {
        Err(InvalidValue::TooLong) => Ok(SPAN_MAX),
        parsed => parsed.map_err(|error| error.to_string()),
    }
}

/// Parses a grace period, which may be zero.
pub fn parse_grace(text: &str) -> Result<Span, String> {
    if quantity::parse_span(text) == Err(InvalidValue::ZeroTime) {
        return Ok(Span::ZERO);
    }
    parse_time(text)
}

/// Parses `--jobs`: a count such as `8`, or a share of this host's cores such as `50%`. Zero means
/// all cores.
pub fn parse_jobs(text: &str) -> Result<u32, String> {
    let syntax_error =
        || format!("expected a number up to {JOBS_MAX}, or a percentage of the cores such as 50%");
    let cores = muster_host::machine::cores();
    let jobs = match text.strip_suffix('%') {
        Some(percent) => {
            let percent = percent.parse::<f64>().ok();
            let percent = percent.filter(|percent| (0.0..=1e4).contains(percent));
            percent.map(|percent| (f64::from(cores) * percent / 100.0).ceil() as u32)
        }
        None => text.parse().ok(),
    };
    match jobs.filter(|jobs| *jobs <= JOBS_MAX).ok_or_else(syntax_error)? {
        0 => Ok(cores),
        jobs => Ok(jobs),
    }
}

/// Parses the name of a project, a site, a process or a feature.
pub fn parse_name(text: &str) -> Result<String, String> {
    if !is_name(text) {
        return Err(
            "a name must have 1 to 64 letters, digits, dots, underscores or dashes, and not begin \
             with a dot or dash"
                .to_owned(),
        );
    }
    Ok(text.to_owned())
}

/// The GPUs of a task: whole devices, or a share of one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct GpuAmount {
    /// The number of devices that the task sees.
    pub devices: u32,
    /// The task's share of a single device, in thousandths; 0 for exclusive use.
    pub share_milli: u32,
}

/// Parses a whole number of GPUs, or a fraction of one.
pub fn parse_gpus(text: &str) -> Result<GpuAmount, String> {
    match text.trim().parse::<f64>() {
        Ok(share) if (0.001..=0.999).contains(&share) => {
            // Round down, so that three tasks with a third each fit on one device. Adding `1e-6`
            // keeps a floating-point error from costing a whole thousandth.
            Ok(GpuAmount { devices: 1, share_milli: (share * 1e3 + 1e-6) as u32 })
        }
        Ok(count) if count.fract() == 0.0 && (0.0..=f64::from(u32::MAX)).contains(&count) => {
            Ok(GpuAmount { devices: count as u32, share_milli: 0 })
        }
        Ok(_) | Err(_) => {
            Err("expected a whole number, or a fraction of one GPU from 0.001 to 0.999".to_owned())
        }
    }
}

/// Parses the number of nodes of a task. Returns 0 for one node, so that `--nodes 1` gives the same
/// task as no option.
pub fn parse_nodes(text: &str) -> Result<u32, String> {
    match text.parse() {
        Ok(1) => Ok(0),
        Ok(nodes @ 2..=NODES_MAX) => Ok(nodes),
        _ => Err(format!("expected a whole number from 1 to {NODES_MAX}")),
    }
}

/// Parses `NAME=N`, an amount of a counted resource such as a licence. `N` defaults to 1.
pub fn parse_resource(text: &str) -> Result<(String, u32), String> {
    let (name, amount) = text.split_once('=').unwrap_or((text, "1"));
    if ["cores", "cpus", "gpu", "gpus", "memory", "mem", "disk"].contains(&name) {
        return Err("cores, GPUs, memory and disk have options of their own".to_owned());
    }
    if is_reserved_name(name) {
        return Err("this name is reserved for --nodes".to_owned());
    }
    let amount = amount.parse().ok().filter(|amount| *amount > 0);
    let amount =
        amount.ok_or("expected NAME=N with a whole number of at least 1, such as matlab=1")?;
    Ok((parse_name(name)?, amount))
}

/// Checks the limit on the number of counted resources per task, worker or project.
pub fn check_counted(resources: &Counted) -> Result<(), String> {
    resources
        .is_within()
        .then_some(())
        .ok_or_else(|| format!("the limit is {COUNTED_MAX} resource names"))
}

/// Parses an allocation mode.
pub fn parse_allocation(text: &str) -> Result<AllocationMode, String> {
    parse_choice(text, &AllocationMode::ALL)
}

/// Parses a worker selection algorithm.
pub fn parse_algorithm(text: &str) -> Result<Algorithm, String> {
    parse_choice(text, &Algorithm::ALL)
}

/// Parses a multiple of the mean run time into a percentage. Rejects values below 1, which would
/// make most attempts count as too slow.
pub fn parse_multiple(text: &str) -> Result<u32, String> {
    let multiple = text.parse::<f64>().ok();
    multiple
        .filter(|multiple| (1.0..=1000.0).contains(multiple))
        .map(|multiple| (multiple * 100.0).round() as u32)
        .ok_or_else(|| "expected a number from 1 to 1000, such as 1.5".to_owned())
}

/// Parses `NAME=URL`. Both may contain `=`; the last one before the URL's scheme separates them.
pub fn parse_named_url(text: &str) -> Result<(String, String), String> {
    let before_scheme = text.split_once("://").and_then(|(start, _)| start.rfind('='));
    let equals = before_scheme.or_else(|| text.find('='));
    let equals = equals.filter(|offset| *offset > 0);
    let pair = equals.map(|offset| (text[..offset].to_owned(), text[offset + 1..].to_owned()));
    pair.ok_or_else(|| "expected a name and = at the beginning".to_owned())
}

fn parse_choice<T: Copy>(text: &str, choices: &[(T, &str)]) -> Result<T, String> {
    let found = choices.iter().find(|(_, name)| *name == text);
    found.map(|(choice, _)| *choice).ok_or_else(|| {
        let names: Vec<&str> = choices.iter().map(|(_, name)| *name).collect();
        format!("expected one of {}", names.join(", "))
    })
}
