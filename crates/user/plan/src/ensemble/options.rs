//! Parses the task options that may contain placeholders: environment variables, inputs and
//! outputs. For example, the `{}` in `--output {}.out` stands for each task's argument.

use std::collections::BTreeSet;

use muster_proto::task::{OutputLocation, WHOLE_DIRECTORY};

use super::argument_sources::ParsedArguments;
use super::input::{InputOption, InputOptionKind};
use super::{EnsembleError, EnsembleSpec, OutputOption};
use crate::arguments::{
    ArgumentSources, CommandPattern, InvalidArguments, PlaceholderText, check_notation,
    check_operators,
};
use crate::sandbox_path::is_current_dir;

/// Returns the environment variables with placeholders in their values if `has_placeholders` is
/// true, and the variables without placeholders if it is false.
pub(super) fn parse_variables(
    spec: &EnsembleSpec,
    sources: &ArgumentSources,
    has_placeholders: bool,
) -> impl Iterator<Item = (String, PlaceholderText)> {
    let variables = spec.settings.environment.iter();
    let variables =
        variables.map(|(name, value)| (name.clone(), PlaceholderText::new(value, sources)));
    variables.filter(move |(_, value)| value.has_placeholders() == has_placeholders)
}

/// Returns the values of all options that name files.
pub(super) fn file_option_values(spec: &EnsembleSpec) -> impl Iterator<Item = &str> {
    let options = &spec.options;
    let inputs = [&options.input, &options.unpack, &options.piece, &spec.result_paths];
    let urls = options.url.iter().flat_map(|(name, url)| [name, url]);
    let inputs = inputs.into_iter().flatten().chain(urls).map(String::as_str);
    let destinations = options.output_to.iter().map(|(_, destination)| destination.as_str());
    let renamed = spec.map.iter().flat_map(|map| &map.renamed_outputs);
    let destinations = destinations.chain(renamed.map(|(_, path)| path.as_str()));
    inputs.chain(options.outputs().map(|output| output.name)).chain(destinations)
}

/// Returns the values of the other options that may contain placeholders: `--env`, resources and
/// time limits.
pub(super) fn other_option_values(spec: &EnsembleSpec) -> impl Iterator<Item = &str> {
    let variables = spec.options.env.iter();
    let variables = variables.filter_map(|assignment| Some(assignment.split_once('=')?.1));
    variables.chain(spec.row_options.iter().map(|(_, text)| text.as_str()))
}

/// Checks the placeholders in the command and its options, and the cells of a table that they use.
pub(super) fn check_placeholders(
    spec: &EnsembleSpec,
    command: &CommandPattern,
    arguments: &ParsedArguments,
) -> Result<(), EnsembleError> {
    let ParsedArguments { words, sources, table, .. } = arguments;
    let parse = |text| PlaceholderText::new(text, sources);
    // A file name cannot contain `{%}`, the slot number, which is unknown until the task starts.
    if let Some(text) = file_option_values(spec).find(|text| parse(text).has_slot()) {
        return Err(InvalidArguments::SlotOfFile(text.to_owned()).into());
    }
    let texts =
        Vec::from_iter(file_option_values(spec).chain(other_option_values(spec)).map(parse));
    let is_set = |name: &str| {
        spec.settings.environment.iter().any(|(declared, _)| declared == name)
            || std::env::vars_os().any(|(exported, _)| exported == name)
    };
    check_notation(command, &texts, sources, &is_set)?;
    check_operators(command, words)?;
    if let Some((table, first_column)) = table {
        let positions = texts.iter().flat_map(PlaceholderText::used_positions);
        let positions = positions.chain(command.used_positions());
        // With `-N`, a task's arguments pass through all columns several times.
        let used = BTreeSet::from_iter(positions.map(|position| position % sources.column_count()));
        table.check(|column| used.contains(&(first_column + column)))?;
    }
    Ok(())
}

pub(super) fn input_options(spec: &EnsembleSpec, sources: &ArgumentSources) -> Vec<InputOption> {
    let parse = |kind| move |text: &String| InputOption::parse(kind, text, sources);
    let paths = spec.options.input.iter().map(parse(InputOptionKind::Path));
    let archives = spec.options.unpack.iter().map(parse(InputOptionKind::Archive));
    let pieces = spec.options.piece.iter().map(parse(InputOptionKind::Piece));
    let urls = spec.options.url.iter();
    let urls = urls.map(|(name, url)| InputOption::from_url(name, url, sources));
    let software = spec.options.software.iter();
    let software = software.map(|path| InputOption::of_software(path));
    let options = paths.chain(archives).chain(pieces).chain(urls);
    options.chain(software).collect()
}

pub(super) fn output_options(spec: &EnsembleSpec, sources: &ArgumentSources) -> Vec<OutputOption> {
    let outputs = spec
        .options
        .outputs()
        .filter(|output| !(is_current_dir(output.name) && spec.settings.in_place.is_some()));
    let outputs = outputs.map(|output| OutputOption {
        name: PlaceholderText::new(
            if is_current_dir(output.name) && output.location == OutputLocation::Master {
                WHOLE_DIRECTORY
            } else {
                output.name
            },
            sources,
        ),
        need: spec.options.output_need(),
        when: output.when,
        location: output.location,
    });
    outputs.collect()
}

/// Returns `[output name, destination]` for each `--output-to` option.
pub(super) fn destination_options(
    spec: &EnsembleSpec,
    sources: &ArgumentSources,
) -> Vec<[PlaceholderText; 2]> {
    let texts = spec.options.output_to.iter();
    texts
        .map(|(name, destination)| {
            [name, destination].map(|text| PlaceholderText::new(text, sources))
        })
        .collect()
}
