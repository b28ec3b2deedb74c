//! Builds the command for a Makeflow rule that runs another workflow file (a nested workflow).

use std::collections::BTreeMap;
use std::io;

use crate::makeflow::log::name_hash;
use crate::makeflow::{Action, Makeflow};
use muster_proto::text::shell::quote;

/// The number of rules that start each nested workflow, by its file and directory.
pub type NestedUses<'a> = BTreeMap<(&'a str, Option<&'a str>), usize>;

/// Counts the rules that start each nested workflow.
pub fn count_nested(makeflow: &Makeflow) -> NestedUses<'_> {
    let mut counts = BTreeMap::new();
    for rule in &makeflow.rules {
        if let Action::Workflow { file, directory, .. } = &rule.action {
            *counts.entry((file.as_str(), directory.as_deref())).or_default() += 1;
        }
    }
    counts
}

/// Returns the arguments that start `muster makeflow` on this host.
pub fn own_program() -> io::Result<Vec<String>> {
    let program = std::env::current_exe()?;
    let mut argv = vec![program.display().to_string()];
    // An executable named `makeflow`, such as the copy on a worker, needs no subcommand.
    if !program.ends_with("makeflow") {
        argv.push("makeflow".to_owned());
    }
    Ok(argv)
}

/// Returns a rule's shell command. If the rule runs a nested workflow, the command is `argv` (the
/// Makeflow program) followed by that workflow's arguments.
pub fn nested_command(
    mut argv: Vec<String>,
    makeflow: &Makeflow,
    rule_index: u32,
    uses: &NestedUses<'_>,
) -> String {
    let rule = &makeflow.rules[rule_index as usize];
    let (file, directory, arguments) = match &rule.action {
        Action::Command(command) => return command.clone(),
        Action::Workflow { file, directory, arguments } => (file, directory, arguments),
    };
    // Rules that run the same workflow file need separate logs.
    if uses[&(file.as_str(), directory.as_deref())] > 1 {
        let first_output = rule.outputs.first();
        let log_id =
            first_output.map_or(rule_index.into(), |output| name_hash(makeflow.name(output)));
        argv.push(format!("--makeflow-log={file}.{log_id:x}.makeflowlog"));
    }
    if let Some(directory) = directory {
        argv.extend(["-X".to_owned(), directory.to_owned()]);
    }
    if let Some(arguments) = arguments {
        // The arguments are a JSON object. Each field becomes a variable in JX, Makeflow's
        // JSON-based workflow language.
        argv.push("--jx".to_owned());
        let fields: Option<serde_json::Map<String, serde_json::Value>> =
            serde_json::from_str(arguments).ok();
        for (name, value) in fields.into_iter().flatten() {
            argv.extend(["--jx-define".to_owned(), format!("{name}={value}")]);
        }
    }
    argv.push(file.to_owned());
    let argv: Vec<String> = argv.iter().map(|argument| quote(argument)).collect();
    argv.join(" ")
}
