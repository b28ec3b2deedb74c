//! The option that sets how long a master or foreman waits for a disconnected site.

use clap::Args;
use muster_node::daemon::SiteGrace;
use muster_plan::task_options::values::{parse_name, parse_time};
use muster_proto::Span;

/// The `--site-grace` option.
#[derive(Args, Clone, Debug)]
pub struct SiteGraceArgs {
    /// How long to wait for a disconnected site before running its tasks elsewhere. Applies to all
    /// sites unless you name one; may be repeated. By default, Muster waits as long as it would take
    /// to redo a task's unsaved work, but at least 46s and at most 1h
    #[arg(long, value_name = "[SITE=]TIME", value_parser = parse_site_grace)]
    site_grace: Vec<(Option<String>, Span)>,
}

impl SiteGraceArgs {
    /// Returns the configured grace times. A later value overrides an earlier one.
    pub fn grace(&self) -> SiteGrace {
        let mut grace = SiteGrace::default();
        for (site, time) in &self.site_grace {
            match site {
                Some(site) => grace.sites.extend([(site.clone(), *time)]),
                None => grace.all = Some(*time),
            }
        }
        grace
    }
}

fn parse_site_grace(text: &str) -> Result<(Option<String>, Span), String> {
    match text.split_once('=') {
        Some((site, time)) => Ok((Some(parse_name(site)?), parse_time(time)?)),
        None => Ok((None, parse_time(text)?)),
    }
}
