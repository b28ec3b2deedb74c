//! Minimal emulations of Slurm's `sacctmgr` and `sshare`, which list only a user name.
//!
//! Muster accepts any account name. Workflow systems validate account names against the list that
//! these commands print, but skip that check if the list is empty. The commands therefore list no
//! accounts.

use anyhow::{Result, ensure};
use clap::Parser;

use crate::CLUSTER;
use crate::host::user_name;
use crate::table::{Field, ListStyle, TableFormat, named, print};

/// List the user; Muster accepts any account
#[derive(Parser, Debug)]
pub struct ManagerArgs {
    /// list user [NAME] [format=FIELDS]
    #[arg(required = true)]
    words: Vec<String>,
    /// Accepted for compatibility and ignored
    #[arg(short = 's', long = "associations")]
    _associations: bool,
    #[command(flatten)]
    style: ListStyle,
}

/// List the user; Muster accepts any account
#[derive(Parser, Debug)]
pub struct ShareArgs {
    /// Only users are listed
    #[arg(short = 'U', long = "Users")]
    _only_users: bool,
    /// Show this user instead of yourself
    #[arg(short = 'u', long)]
    users: Option<String>,
    /// Fields to print
    #[arg(short = 'o', long, default_value = "Account,User")]
    format: String,
    #[command(flatten)]
    style: ListStyle,
}

pub fn sacctmgr(args: &ManagerArgs) -> Result<u8> {
    let arguments: Vec<String> =
        args.words.iter().map(|argument| argument.to_lowercase()).collect();
    let is_list = matches!(&arguments[..], [verb, what, ..] if ["list", "show"].contains(&verb.as_str()) && ["user", "assoc"].iter().any(|known| what.starts_with(known)));
    ensure!(
        is_list,
        "`{}` is not supported; Muster's sacctmgr supports only `list user`",
        args.words.join(" ")
    );
    let format = arguments
        .iter()
        .find_map(|argument| argument.strip_prefix("format="))
        .unwrap_or("User,Account");
    let names = args.words[2..]
        .iter()
        .map(|argument| argument.trim_start_matches("name=").trim_start_matches("user="));
    // The user name is the last argument that is neither a `key=value` pair nor a keyword.
    let name = names.rev().find(|argument| {
        !argument.contains('=')
            && !["where", "withassoc"].contains(&argument.to_lowercase().as_str())
    });
    print(
        &TableFormat::of_list(format, FIELDS)?
            .list(&[name.map_or_else(user_name, str::to_owned)], &args.style),
    )
}

pub fn sshare(args: &ShareArgs) -> Result<u8> {
    print(
        &TableFormat::of_list(&args.format, FIELDS)?
            .list(&[args.users.clone().unwrap_or_else(user_name)], &args.style),
    )
}

const FIELDS: &[Field<String>] = &[
    named("User", 10, String::clone),
    named("Cluster", 10, |_| CLUSTER.to_owned()),
    named("Account", 10, |_| String::new()),
    named("DefaultAccount", 10, |_| String::new()),
    named("Partition", 10, |_| String::new()),
    named("QOS", 20, |_| String::new()),
];
