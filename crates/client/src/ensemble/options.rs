//! Parses the options of an ensemble: its arguments, inputs and outputs.

use std::io::Read;

use muster_proto::os_text;
use rustix::fs::FileType;

use super::input::{InputOption, InputOptionKind};
use super::{EnsembleError, EnsembleSpec, OutputOption};
use crate::arguments::{self, ArgumentSources, Column, Group, InvalidArguments, PlaceholderText};
use crate::sandbox_path::local_path;

/// Returns the words of the command, and the arguments that follow it or that options name.
pub(super) fn parse_arguments(
    spec: &EnsembleSpec,
) -> Result<(Vec<String>, ArgumentSources), EnsembleError> {
    let mut read = |file: &str| {
        let mut bytes = Vec::new();
        match file {
            "-" => std::io::stdin().read_to_end(&mut bytes)?,
            _ => std::fs::File::open(local_path(file))?.read_to_end(&mut bytes)?,
        };
        Ok(os_text::encode(&bytes).into_owned())
    };
    if spec.is_verbatim {
        return Ok((spec.command.clone(), ArgumentSources::default()));
    }
    let is_null_separated = spec.argument_options.is_null_separated;
    let parse_list = |text: &str| match is_null_separated {
        true => Column::parse_nul_ended(text),
        false => Column::parse_lines(text),
    };
    let mut groups = Vec::new();
    if let Some(array) = &spec.array {
        groups.push(Group::from(Column::parse_array(array)?));
    }
    let read_option = |file: &String| {
        read(file).map_err(|source| InvalidArguments::File {
            file: file.clone(),
            source,
        })
    };
    if let Some(file) = &spec.each_line {
        groups.push(Group::from(parse_list(&read_option(file)?)));
    }
    if let Some(file) = &spec.from_csv {
        groups.push(Group::parse_table(file, &read_option(file)?)?);
    }
    let (command, more) = arguments::split_command_line(&spec.command, &mut read, &parse_list)?;
    groups.extend(more);
    if groups.is_empty() && spec.may_read_stdin {
        groups.extend(stdin_arguments(&command, &mut read, &parse_list)?);
    }
    let options = &spec.argument_options;
    if let Some(separator) = &options.separator {
        groups
            .iter_mut()
            .for_each(|group| group.split_values(separator));
    }
    if options.has_header {
        groups.iter_mut().for_each(Group::take_names);
    }
    if let Some(count) = options.arguments_per_task {
        groups
            .iter_mut()
            .for_each(|group| group.take_several(count));
    }
    if options.is_linked {
        let columns = groups.drain(..).flat_map(|group| group.columns).collect();
        groups.push(Group::of(columns));
    }
    Ok((command, ArgumentSources::new(groups)?))
}

/// Returns the lines of standard input as arguments, if that is a pipe and the command has a placeholder for them. Without one, the
/// pipe may be meant for another reader, such as the loop that contains the command.
fn stdin_arguments(
    command: &[String],
    read: &mut dyn FnMut(&str) -> std::io::Result<String>,
    parse_list: &dyn Fn(&str) -> Column,
) -> Result<Option<Group>, EnsembleError> {
    let stdin = std::io::stdin();
    let Ok(found) = rustix::fs::fstat(&stdin) else {
        return Ok(None);
    };
    let kind = FileType::from_raw_mode(found.st_mode);
    if kind == FileType::RegularFile && found.st_size > 0 {
        return match rustix::fs::tell(&stdin) {
            Ok(0) => Err(InvalidArguments::UnusedInput.into()),
            Ok(_) | Err(_) => Ok(None),
        };
    }
    let one = ArgumentSources::new(vec![Group::from(Column::unnamed(Vec::new()))])?;
    let has_placeholder = |word: &String| PlaceholderText::new(word, &one).has_placeholders();
    // These have braces of their own.
    let program = command[0].rsplit('/').next().unwrap_or_default();
    let is_wanted = !matches!(program, "find" | "xargs" | "awk" | "parallel")
        && command.iter().any(has_placeholder);
    if kind != FileType::Fifo || !is_wanted {
        return Ok(None);
    }
    let text = read("-").map_err(|source| InvalidArguments::File {
        file: "standard input".to_owned(),
        source,
    })?;
    Ok(Some(Group::from(parse_list(&text))))
}

/// Returns the variables whose values have placeholders, or those without.
pub(super) fn own_variables(
    spec: &EnsembleSpec,
    sources: &ArgumentSources,
    has_placeholders: bool,
) -> impl Iterator<Item = (String, PlaceholderText)> {
    let parsed = spec.settings.environment.iter();
    let parsed = parsed.map(|(name, value)| (name.clone(), PlaceholderText::new(value, sources)));
    parsed.filter(move |(_, value)| value.has_placeholders() == has_placeholders)
}

/// Refuses braces that nearly name a column, and the slot where it is not known.
pub(super) fn check_placeholders(
    spec: &EnsembleSpec,
    words: &[String],
    sources: &ArgumentSources,
) -> Result<(), EnsembleError> {
    let files = [
        &spec.options.input,
        &spec.options.unpack,
        &spec.options.piece,
        &spec.options.output,
    ];
    let more = [
        &spec.options.output_on_success,
        &spec.options.output_on_failure,
        &spec.options.output_at_site,
        &spec.options.checkpoint,
    ];
    let files = files.into_iter().chain(more).flatten();
    for text in words.iter().chain(files.clone()) {
        if let Some((text, column)) = arguments::find_misspelt(text, sources) {
            return Err(InvalidArguments::Misspelt { text, column }.into());
        }
    }
    for text in files {
        if PlaceholderText::new(text, sources).has_slot() {
            return Err(InvalidArguments::SlotOfFile(text.clone()).into());
        }
    }
    Ok(())
}

pub(super) fn input_options(spec: &EnsembleSpec, sources: &ArgumentSources) -> Vec<InputOption> {
    if spec.settings.in_place.is_some() {
        // The files are where they are.
        return Vec::new();
    }
    let parse = |kind| move |text: &String| InputOption::parse(kind, text, sources);
    let paths = spec.options.input.iter().map(parse(InputOptionKind::Path));
    let archives = spec
        .options
        .unpack
        .iter()
        .map(parse(InputOptionKind::Archive));
    let pieces = spec.options.piece.iter().map(parse(InputOptionKind::Piece));
    let urls = spec.options.url.iter();
    let urls = urls.map(|(name, url)| InputOption::from_url(name, url, sources));
    let software = spec.options.software.iter();
    let software = software.map(|path| InputOption::of_software(path));
    let options = paths.chain(archives).chain(pieces).chain(urls);
    options.chain(software).collect()
}

pub(super) fn output_options(spec: &EnsembleSpec, sources: &ArgumentSources) -> Vec<OutputOption> {
    let outputs = spec.options.outputs().map(|output| OutputOption {
        name: PlaceholderText::new(output.name, sources),
        need: spec.options.output_need(),
        when: output.when,
        location: output.location,
    });
    outputs.collect()
}
