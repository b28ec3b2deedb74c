//! `muster foreman`: runs the foreman of a site.

use clap::Args;
use muster_deploy::defaults::{FOREMAN_PORT, cache_bytes};
use muster_node::catalog::NamePattern;
use muster_node::daemon::{self, ForemanOptions, UrlPolicy};
use muster_node::pools::{PoolParent, pools_of};
use muster_node::site_rules::{RulesWatch, Weight};
use muster_proto::Role;
use muster_proto::diagnostic::CommandError;
use muster_session::connect::address::given_address;
use muster_study::dirs;
use muster_transport::catalog::addresses::wildcard_address;

use crate::args::values::{parse_name, parse_size};
use crate::args::{DaemonArgs, DiscoveryArgs, LinkArgs, NoCatalog, NoParent};

/// Run a foreman, which schedules the workers of a site
#[derive(Args, Debug)]
pub struct ForemanArgs {
    /// Name of the site
    #[arg(long, value_name = "NAME", value_parser = parse_name)]
    site: String,
    /// Masters or foremen to take work from [default: found through the catalog]
    #[arg(long = "parent", value_name = "ADDR:PORT", value_delimiter = ',')]
    parents: Vec<String>,
    /// Serve registered projects whose whole name matches this regular expression [default: all, unless --parent is
    /// given]
    #[arg(long, value_name = "REGEX")]
    projects: Option<NamePattern>,
    /// Name of the foreman [default: its previous name, or a name derived from the host name]
    #[arg(long, value_parser = parse_name)]
    name: Option<String>,
    #[command(flatten)]
    data: muster_deploy::options::offered_data::OfferedDataArgs,
    #[command(flatten)]
    site_grace: crate::args::SiteGraceArgs,
    /// Set a project's share of the site relative to other projects, for example --weight genome=3
    #[arg(long, value_name = "PROJECT=N", value_parser = parse_weight)]
    weight: Vec<(String, Weight)>,
    /// Size limit of the file cache [default: 50 GiB, or 5 GiB in a home directory on a file
    /// server; less if free space is low]
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    cache: Option<u64>,
    /// Where to download large files from: `parent` gets all files from the master or foreman that
    /// sent the task. `url` does the same, but uses curl for inputs that have a URL
    #[arg(
        long,
        value_name = "url|parent",
        default_value = "url",
        value_parser = parse_file_source
    )]
    file_source: UrlPolicy,
    #[command(flatten)]
    discovery: DiscoveryArgs,
    #[command(flatten)]
    links: LinkArgs,
    #[command(flatten)]
    pub daemon: DaemonArgs,
}

/// Runs a foreman until it is told to exit.
pub fn foreman(args: &ForemanArgs) -> Result<(), CommandError> {
    let data = args.data.offers()?;
    let discovery = args.discovery.discovery(&args.daemon.keys.dir()?);
    let mut parents = args.parents.clone();
    if args.projects.is_some() && discovery.is_none() && parents.is_empty() {
        return Err(NoCatalog.into());
    }
    // If no option says where to get work, dial the masters from the invitation token with which
    // this host joined. They may not be registered in a catalog.
    if parents.is_empty() && !args.discovery.is_given() && args.projects.is_none() {
        parents = args.daemon.joined_parent_addresses()?;
    }
    if parents.is_empty() && discovery.is_none() {
        let option = "--parent ADDR:PORT";
        return Err(NoParent { option }.into());
    }
    // Enable discovery even without a catalog, because a parent may announce a catalog later. The
    // exception is an embedded foreman.
    let discovery = discovery
        .or_else(|| (!args.daemon.is_embedded()).then(|| args.discovery.without_catalog()));
    let state_dir = match &args.daemon.state_dir {
        Some(dir) => dir.clone(),
        None => dirs::state()?.join("foremen").join(&args.site),
    };
    let rules = RulesWatch::open(state_dir.clone(), args.weight.clone())?;
    let listen = wildcard_address(FOREMAN_PORT);
    let options = args.daemon.options_with_scratch(state_dir, listen)?;
    let cache_dir =
        options.scratch_dir.clone().unwrap_or_else(|| options.state_dir.join(daemon::STORE_DIR));
    let cache_bytes_max = args.cache.unwrap_or_else(|| cache_bytes(&cache_dir));
    let parents = parents.iter().map(|text| given_address(text));
    let projects = match &args.projects {
        Some(projects) => Some(projects.clone()),
        None => args.parents.is_empty().then(NamePattern::match_all),
    };
    let pools = (!args.daemon.is_embedded()).then(|| PoolParent {
        pools: pools_of(&options.state_dir),
        site: args.site.clone(),
        role: Role::Foreman,
        keys: options.keys_dir.clone(),
        listen: options.listen.unwrap_or(listen),
        port_file: options.state_dir.join("port"),
    });
    daemon::run_foreman(&ForemanOptions {
        keeps_task_log: !args.daemon.is_embedded(),
        common: args.links.apply(options),
        site_grace: args.site_grace.grace(),
        site: args.site.clone(),
        name: args.name.clone(),
        parents: parents.collect::<Result<_, _>>()?,
        discovery: discovery.map(|discovery| (discovery, projects)),
        cache_bytes_max,
        urls: args.file_source,
        rules,
        data,
        pools,
    })?;
    Ok(())
}

fn parse_weight(text: &str) -> Result<(String, Weight), String> {
    let (project, weight) = text.split_once('=').ok_or("write it as PROJECT=N")?;
    let parsed: Result<Weight, _> = weight.parse();
    Ok((parse_name(project)?, parsed.map_err(|error| error.to_string())?))
}

fn parse_file_source(text: &str) -> Result<UrlPolicy, String> {
    match text {
        "url" => Ok(UrlPolicy::Download),
        "parent" => Ok(UrlPolicy::Ignore),
        _ => Err("expected `url` or `parent`".to_owned()),
    }
}
