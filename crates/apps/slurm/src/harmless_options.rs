//! The `sbatch` and `srun` options that are ignored because they have no effect on a single-host
//! job.

use clap::{Arg, ArgAction};

/// Returns the ignored options, which are accepted but hidden from `--help`.
pub fn harmless_options() -> impl Iterator<Item = Arg> {
    OPTIONS.split_whitespace().map(|entry| {
        let (short, rest) = entry
            .split_once(',')
            .map_or((None, entry), |(short, rest)| (short.chars().next(), rest));
        let name = rest.trim_end_matches(['=', '?']);
        let option = Arg::new(name).long(name).short(short).hide(true).action(ArgAction::Append);
        match rest.chars().last() {
            Some('=') => option,
            Some('?') => option.num_args(0..=1).require_equals(true).default_missing_value(""),
            _ => option.num_args(0).default_missing_value(""),
        }
    })
}

/// Each entry is `[SHORT,]LONG`, followed by `=` for a required value or `?` for an optional value.
const OPTIONS: &str = "hint= ntasks-per-socket= cores-per-socket= sockets-per-node= B,extra-node-info= S,core-spec= thread-spec= \
    m,distribution= mem-bind= gpu-bind= gpu-freq= cpu-freq= gres-flags= s,oversubscribe O,overcommit contiguous spread-job use-min-nodes \
    switches= network= w,nodelist= prefer= L,licenses= tmp= time-min= priority= k,no-kill? get-user-env? propagate? profile= acctg-freq= \
    wait-all-nodes= ignore-pbs mcs-label= v,verbose";
