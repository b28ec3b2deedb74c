//! The types of the values in a scenario file. Each checks its bounds while it is deserialised, so
//! that an error has the line and key of the value.

use std::fmt::{self, Display};
use std::marker::PhantomData;
use std::str::FromStr;

use muster_proto::limits::{FILES_PER_TASK_MAX, PREFERRED_MAX};
use muster_proto::nodes::NODES_MAX;
use muster_proto::task::Algorithm;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Error, IntoDeserializer, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use toml::Value;

use super::overrides::REMOVE;
use super::{Bytes, DailyHours, Duration, Rate, SHAPE_MAX, SHAPE_MIN};

/// Implements `Deserialize` with a function from a TOML value to the type or an error message.
macro_rules! deserialize_with {
    ($type:ty, $convert:expr) => {
        impl<'de> Deserialize<'de> for $type {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let convert: fn(&Value) -> Result<Self, String> = $convert;
                convert(&Value::deserialize(deserializer)?).map_err(Error::custom)
            }
        }
    };
}

/// Defines a type for the numbers within bounds.
macro_rules! bounded {
    ($name:ident, $number:ty, $noun:literal, $bounds:expr) => {
        #[derive(Clone, Copy, Debug)]
        pub(super) struct $name(pub $number);

        deserialize_with!($name, |value| {
            let bounds = $bounds;
            let number = value.clone().try_into::<$number>().ok();
            number.filter(|number| bounds.contains(number)).map(Self).ok_or_else(|| {
                let noun = $noun;
                format!("must be a {noun} from {} to {}, not {value}", bounds.start(), bounds.end())
            })
        });
    };
}

// Limited by the memory of the simulating machine.
bounded!(MasterCount, u32, "whole number", 1..=1_000);
// Ten times as many as in `million.toml`.
bounded!(SiteCount, u32, "whole number", 0..=10_000);
bounded!(WorkerCount, u32, "whole number", 1..=WORKERS_MAX);
bounded!(WorkerCountOrZero, u32, "whole number", 0..=WORKERS_MAX);
bounded!(TaskCount, u32, "whole number", 1..=TASKS_MAX);
bounded!(Cores, u32, "whole number", 1..=CORES_MAX);
bounded!(Gpus, u32, "whole number", 0..=GPUS_MAX);
bounded!(Nodes, u32, "whole number", 1..=NODES_MAX);
bounded!(Retries, u16, "whole number", 0..=u16::MAX);
bounded!(Priority, i32, "whole number", i32::MIN..=i32::MAX);
bounded!(Probability, f64, "number", 0.0..=1.0);
// At the upper bound, each packet is already sent ten times on average.
bounded!(PacketLoss, f64, "number", 0.0..=0.9);
// If more replies are lost, a pool learns almost nothing about its jobs.
bounded!(ReplyLoss, f64, "number", 0.0..=0.5);
// Below 1, so that a pool has some machines.
bounded!(UnavailableShare, f64, "number", 0.0..=0.99);
// The same as for real projects.
bounded!(Weight, f64, "number", 0.001..=1e6);
// Relative to the reference machine.
bounded!(Speed, f64, "number", 0.01..=100.0);
bounded!(SpeedDeviation, f64, "number", 0.0..=100.0);
bounded!(ReserveHours, f64, "number", 0.0..=24.0);
bounded!(WeibullShape, f64, "number", SHAPE_MIN..=SHAPE_MAX);
// Far above any useful value, and small enough to store as a percentage.
bounded!(StragglerFactor, f64, "number", 1.0..=10_000.0);
// Above any published result, and small enough to be an exact integer in an `f64`.
bounded!(Claim, f64, "number", 0.0..=1e15);

deserialize_with!(Duration, |value| parse_text(value, Duration::EXAMPLE));
deserialize_with!(Rate, |value| parse_text(value, Rate::EXAMPLE));
deserialize_with!(DailyHours, |value| parse_text(value, "hours of the day in quotes"));
deserialize_with!(Bytes, parse_bytes);

/// A duration above zero.
#[derive(Clone, Copy, Debug)]
pub(super) struct PositiveDuration(pub Duration);

deserialize_with!(PositiveDuration, |value| match parse_text(value, Duration::EXAMPLE)? {
    zero if zero == Duration::default() => Err(format!("must be longer than 0, and is {value}")),
    duration => Ok(Self(duration)),
});

/// A name that is short enough to be part of a worker's name.
#[derive(Clone, Debug)]
pub(super) struct Name(pub String);

deserialize_with!(Name, |value| {
    let is_name = |name: &&str| {
        muster_proto::peer::is_name(name) && name.len() <= NAME_BYTES_MAX && *name != REMOVE
    };
    value.as_str().filter(is_name).map(|name| Self(name.to_owned())).ok_or_else(|| {
        format!(
            "must be a name of 1 to {NAME_BYTES_MAX} letters, digits, dots, dashes and \
             underscores, no dot or dash in front, not {value}"
        )
    })
});

/// The sizes of a task's files, each above zero.
#[derive(Clone, Debug, Default)]
pub(super) struct FileSizes(pub Vec<Bytes>);

deserialize_with!(FileSizes, |value| {
    let Some(files) = value.as_array().filter(|files| files.len() < FILES_PER_TASK_MAX) else {
        return Err(format!(
            "must be a list of fewer than {FILES_PER_TASK_MAX} sizes, such as [\"64MiB\", \"2KiB\"]"
        ));
    };
    let sizes: Vec<Bytes> = files.iter().map(parse_bytes).collect::<Result<_, _>>()?;
    if sizes.contains(&Bytes(0)) {
        return Err("must hold sizes above 0".to_owned());
    }
    Ok(Self(sizes))
});

/// Preferred sites or machines, written as one name or a list.
#[derive(Clone, Debug, Default)]
pub(super) struct PreferredNames(pub Vec<String>);

deserialize_with!(PreferredNames, |value| {
    let names = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
    if names.len() > PREFERRED_MAX {
        return Err(format!("may have at most {PREFERRED_MAX} sites and machines"));
    }
    let names = names.iter().map(|name| parse_text(name, "a name in quotes"));
    names.collect::<Result<_, _>>().map(Self)
});

/// A scheduling algorithm, under its name on the command line.
#[derive(Clone, Copy, Debug)]
pub(super) struct NamedAlgorithm(pub Algorithm);

deserialize_with!(NamedAlgorithm, |value| {
    let found = Algorithm::ALL.iter().find(|(_, name)| value.as_str() == Some(name));
    found.map(|(algorithm, _)| Self(*algorithm)).ok_or_else(|| {
        format!("must be one of {}, not {value}", Algorithm::ALL.map(|(_, name)| name).join(", "))
    })
});

/// A value with a short form in quotes and a long form as a table. Unlike an untagged enum, this
/// keeps the positions and messages of the errors inside.
#[derive(Debug)]
pub(super) enum ShortOrLong<S, L> {
    Short(S),
    Long(L),
}

impl<'de, S: Deserialize<'de>, L: Deserialize<'de>> Deserialize<'de> for ShortOrLong<S, L> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(FormVisitor(PhantomData))
    }
}

struct FormVisitor<S, L>(PhantomData<(S, L)>);

impl<'de, S: Deserialize<'de>, L: Deserialize<'de>> Visitor<'de> for FormVisitor<S, L> {
    type Value = ShortOrLong<S, L>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a quoted string or a table")
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Self::Value, E> {
        S::deserialize(text.into_deserializer()).map(ShortOrLong::Short)
    }

    fn visit_map<A: MapAccess<'de>>(self, table: A) -> Result<Self::Value, A::Error> {
        L::deserialize(MapAccessDeserializer::new(table)).map(ShortOrLong::Long)
    }
}

fn parse_text<T: FromStr<Err: Display>>(value: &Value, expected: &str) -> Result<T, String> {
    let text = value.as_str().ok_or_else(|| format!("must be {expected}, not {value}"))?;
    text.parse().map_err(|cause: T::Err| cause.to_string())
}

fn parse_bytes(value: &Value) -> Result<Bytes, String> {
    let quoted_number = value.as_integer().map(|number| Value::String(number.to_string()));
    parse_text(quoted_number.as_ref().unwrap_or(value), Bytes::EXAMPLE)
}

/// The maximum number of workers: ten times as many as in `million.toml`.
pub(super) const WORKERS_MAX: u32 = 10_000_000;
/// The maximum number of tasks: ten times as many as in `million.toml`.
pub(super) const TASKS_MAX: u32 = 100_000_000;
/// The maximum number of cores: more than any machine has, and few enough that millicores fit in 32
/// bits.
pub(super) const CORES_MAX: u32 = 10_000;
/// The maximum number of GPUs of a worker or task.
pub(super) const GPUS_MAX: u32 = 1_000;
/// The maximum length of a name. A worker's name, such as `campus12-condor-345678`, must have space
/// for a site name, a pool name and two numbers.
const NAME_BYTES_MAX: usize = 24;
/// The longest site number (5 digits) plus the longest worker number (8 digits).
const DIGITS_MAX: usize = 5 + 8;
// Two names, two numbers and two dashes must fit in a worker's name.
const _: () = assert!(2 * NAME_BYTES_MAX + DIGITS_MAX + 2 <= muster_proto::limits::NAME_BYTES_MAX);
