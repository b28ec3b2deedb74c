//! Host availability for a pool, read from a table with one row per time interval.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::Span;

use super::job_list::{InvalidJobs, parse_instant, time_origin};
use super::rows::{csv_records, numbered, read_rows};

/// The hosts of a pool, each with its sorted `(from, to)` intervals of availability.
#[derive(Clone, Debug, PartialEq)]
pub struct HostTimes(Arc<[Vec<(Span, Span)>]>);

impl HostTimes {
    /// Reads a table with the columns `host`, `from` and `to`. Times are seconds since the start,
    /// unless they have a unit. Also returns a note if rows were skipped.
    ///
    /// # Errors
    /// Fails if a column is missing, or most rows are invalid.
    pub fn read(text: &str) -> Result<(HostTimes, Option<String>), InvalidJobs> {
        let mut rows = numbered(csv_records(text));
        let header = rows.next().ok_or(InvalidJobs::Empty)?.cells;
        let column = |wanted: &'static str, example: &'static str| {
            let found = header.iter().position(|name| name.eq_ignore_ascii_case(example));
            found.ok_or(InvalidJobs::NoColumn { wanted, example })
        };
        let host = column("the names of hosts", "host")?;
        let from = column("the start times of their availability", "from")?;
        let to = column("the end times of their availability", "to")?;
        let mut hosts: BTreeMap<String, Vec<(Span, Span)>> = BTreeMap::new();
        let skipped = read_rows(&header, rows, |row| {
            let time = |column| {
                row.required(Some(column), "a time, in seconds or with a unit,", parse_instant)
            };
            let from = time(from)?;
            let to = time(to)?;
            if from < to {
                hosts.entry(row.text(Some(host)).to_owned()).or_default().push((from, to));
            }
            Ok(())
        })?;
        let earliest = hosts.values().flatten().map(|(from, _)| *from).min();
        // If the table has absolute dates, the earliest becomes time zero.
        let offset = time_origin(earliest.ok_or(InvalidJobs::Empty)?);
        let hosts = hosts.into_values().map(|mut times| {
            times.sort_unstable();
            let times = times.into_iter();
            times.map(|(from, to)| (from - offset, to - offset)).collect()
        });
        Ok((HostTimes(hosts.collect()), skipped))
    }

    /// Returns each host's periods of availability.
    pub fn hosts(&self) -> impl ExactSizeIterator<Item = &[(Span, Span)]> {
        self.0.iter().map(Vec::as_slice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_sorts_availability_intervals() {
        // The last row is an empty interval, which is dropped.
        let text = "host,from,to\nb,0,1h\na,7200,3h\na,10,20\na,5,5\n";
        let (times, _) = HostTimes::read(text).expect("the table is valid");
        let hosts: Vec<_> = times.hosts().collect();
        let secs = |from, to| (Span::secs(from), Span::secs(to));
        assert_eq!(hosts, [&[secs(10, 20), secs(7_200, 10_800)][..], &[secs(0, 3_600)]]);
        let error_for = |text| HostTimes::read(text).expect_err("the table is invalid").to_string();
        assert!(error_for("host,from\na,1\n").contains("a heading such as to"));
        assert!(error_for("host,from,to\na,1,late\n").starts_with("has \"late\" in row 2"));
    }
}
