//! Reads the argument lists of a run from its command line, from files, and from standard input.

use std::io::{self, Read};

use muster_proto::os_text;
use muster_proto::os_text::local_path;
use rustix::fs::FileType;

use super::options::{file_option_values, other_option_values};
use super::{EnsembleError, EnsembleSpec};
use crate::arguments::{
    ArgumentSources, Column, Group, HeaderPlace, InvalidArguments, Table, decode_text,
    has_list_placeholder, join_expressions, names_in_braces, split_command_line,
};

/// A command line, split into the command and its argument sources.
pub(super) struct ParsedArguments {
    /// The words of the command.
    pub words: Vec<String>,
    pub sources: ArgumentSources,
    /// The table of `--from-csv`, and the index of its first column in `sources`.
    pub table: Option<(Table, usize)>,
}

/// Splits the command line of `spec`, and reads its argument lists.
pub(super) fn parse_arguments(spec: &EnsembleSpec) -> Result<ParsedArguments, EnsembleError> {
    if let Some(map) = &spec.map {
        return Ok(ParsedArguments {
            words: spec.command.clone(),
            sources: map.sources()?,
            table: None,
        });
    }
    if spec.is_verbatim {
        return Ok(ParsedArguments {
            words: spec.command.clone(),
            sources: ArgumentSources::default(),
            table: None,
        });
    }
    let options = &spec.argument_options;
    let parse_list = |text: &str| {
        if options.is_null_separated {
            Column::parse_nul_ended(text)
        } else {
            Column::parse_lines(text)
        }
    };
    let (command, command_line_groups) = split_command_line(&spec.command, &mut read, &parse_list)?;
    let command = join_expressions(command);
    let mut groups = Vec::new();
    if let Some(array) = &spec.array {
        groups.push(Group::from(Column::parse_array(array)?));
    }
    if let Some(file) = &spec.each_line {
        groups.push(Group::from(parse_list(&read_argument_file(file)?)));
    }
    let table = spec.from_csv.as_ref().map(|file| read_table(spec, file, &command)).transpose()?;
    groups.extend(table.as_ref().map(Table::to_group));
    groups.extend(command_line_groups);
    if groups.is_empty() && spec.may_read_stdin && takes_standard_input(spec, &command)? {
        groups.push(Group::from(parse_list(&read_argument_file("-")?)));
    }
    for group in &mut groups {
        if let Some(separator) = &options.table.separator {
            group.split_values(separator);
        }
        match options.table.header {
            HeaderPlace::First => group.take_names(),
            HeaderPlace::Line(_) if spec.from_csv.is_none() => {
                return Err(InvalidArguments::HeaderLine.into());
            }
            HeaderPlace::Line(_) | HeaderPlace::Unknown | HeaderPlace::Absent => {}
        }
    }
    let earlier_groups = groups.iter().take_while(|group| !group.is_table);
    let table = table.zip(Some(earlier_groups.map(|group| group.columns.len()).sum()));
    if options.is_linked && !groups.is_empty() {
        groups = vec![Group::link(groups)];
    }
    let mut sources = ArgumentSources::new(groups)?;
    sources.set_combinations_per_task(options.arguments_per_task.unwrap_or(1));
    if options.has_plus {
        sources.enable_plus();
    }
    Ok(ParsedArguments { words: command, sources, table })
}

fn read_table(
    spec: &EnsembleSpec,
    file: &str,
    command: &[String],
) -> Result<Table, InvalidArguments> {
    let text = decode_text(&os_text::decode(&read_argument_file(file)?))
        .map_err(|source| InvalidArguments::File { file: file.to_owned(), source })?;
    let texts = command.iter().map(String::as_str);
    let texts = texts.chain(file_option_values(spec)).chain(other_option_values(spec));
    let used_names = Vec::from_iter(texts.flat_map(names_in_braces));
    let mut options = spec.argument_options.table.clone();
    // `--colsep` also splits the values of lists (`--each-line` or `:::`). If there is a list and
    // the separator does not occur in the table, assume that it is meant for the list only.
    let has_list =
        spec.each_line.is_some() || spec.command.iter().any(|word| word.starts_with(":::"));
    options.separator.take_if(|separator| has_list && !separator.is_in(&text));
    Table::read(file, &text, &options, &used_names)
}

/// Reads a file of arguments; `-` is standard input.
fn read(file: &str) -> io::Result<String> {
    let mut bytes = Vec::new();
    match file {
        "-" => io::stdin().read_to_end(&mut bytes)?,
        _ => std::fs::File::open(local_path(file))?.read_to_end(&mut bytes)?,
    };
    Ok(os_text::encode(&bytes).into_owned())
}

fn read_argument_file(file: &str) -> Result<String, InvalidArguments> {
    read(file).map_err(|source| InvalidArguments::File {
        file: if file == "-" { "standard input" } else { file }.to_owned(),
        source,
    })
}

/// Returns whether to read arguments from standard input.
///
/// Standard input must be a pipe. The command must also expect arguments, which shows in a
/// placeholder or in an option such as `--colsep`. Otherwise the pipe may be meant for another
/// reader, such as an enclosing shell loop.
fn takes_standard_input(spec: &EnsembleSpec, command: &[String]) -> Result<bool, InvalidArguments> {
    let stdin = io::stdin();
    let Ok(stat) = rustix::fs::fstat(&stdin) else {
        return Ok(false);
    };
    let kind = FileType::from_raw_mode(stat.st_mode);
    // Reject an unread file on standard input (`< file`), because it would be ignored.
    if kind == FileType::RegularFile && stat.st_size > 0 && rustix::fs::tell(&stdin) == Ok(0) {
        return Err(InvalidArguments::UnusedInput);
    }
    let options = &spec.argument_options;
    let has_list_option = options.is_null_separated
        || options.table.separator.is_some()
        || options.table.header == HeaderPlace::First
        || options.arguments_per_task.is_some();
    let has_placeholder = |word: &String| has_list_placeholder(word, options.has_plus);
    // Do not count `{}` as a placeholder for programs that use braces in their own syntax.
    let program = command[0].rsplit('/').next().unwrap_or_default();
    let program_uses_braces = matches!(program, "find" | "xargs" | "awk" | "parallel");
    let expects_arguments =
        has_list_option || !program_uses_braces && command.iter().any(has_placeholder);
    Ok(kind == FileType::Fifo && expects_arguments)
}
