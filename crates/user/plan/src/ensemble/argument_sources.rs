//! Reads the argument lists of a run from its command line, from files, and from standard input.

use std::io::{self, Read};

use muster_proto::os_text;
use muster_proto::os_text::local_path;
use muster_study::records::run_record::ArgumentFiles;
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
    pub files: ArgumentFiles,
}

/// Splits the command line of `spec`, and reads its argument lists.
pub(super) fn parse_arguments(spec: &EnsembleSpec) -> Result<ParsedArguments, EnsembleError> {
    if let Some(map) = &spec.map {
        return Ok(ParsedArguments {
            words: spec.command.clone(),
            sources: map.sources()?,
            table: None,
            files: ArgumentFiles::new(),
        });
    }
    if spec.is_verbatim {
        return Ok(ParsedArguments {
            words: spec.command.clone(),
            sources: ArgumentSources::default(),
            table: None,
            files: ArgumentFiles::new(),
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
    let mut files = ArgumentFiles::new();
    let (command, command_line_groups) =
        split_command_line(&spec.command, &mut |file| read(spec, file, &mut files), &parse_list)?;
    let mut read_argument_file = |file: &str| {
        read(spec, file, &mut files).map_err(|source| InvalidArguments::File {
            file: if file == "-" { "standard input" } else { file }.to_owned(),
            source,
        })
    };
    let command = join_expressions(command);
    let mut groups = Vec::new();
    if let Some(array) = &spec.array {
        groups.push(Group::from(Column::parse_array(array)?));
    }
    if let Some(file) = &spec.each_line {
        groups.push(Group::from(parse_list(&read_argument_file(file)?)));
    }
    let table = spec
        .from_csv
        .as_ref()
        .map(|file| read_table(spec, file, &read_argument_file(file)?, &command));
    let table = table.transpose()?;
    groups.extend(table.as_ref().map(Table::to_group));
    groups.extend(command_line_groups);
    if groups.is_empty()
        && (spec.recorded_files.contains_key("-")
            || spec.may_read_stdin && takes_standard_input(spec, &command)?)
    {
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
    Ok(ParsedArguments { words: command, sources, table, files })
}

fn read_table(
    spec: &EnsembleSpec,
    file: &str,
    contents: &str,
    command: &[String],
) -> Result<Table, InvalidArguments> {
    let text = decode_text(&os_text::decode(contents))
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

/// Reads a file of arguments, and adds it to `files`. `-` is standard input.
fn read(spec: &EnsembleSpec, file: &str, files: &mut ArgumentFiles) -> io::Result<String> {
    let can_read_again = file != "-" && !file.starts_with("/dev/") && local_path(file).is_file();
    let text = if let Some(recorded) = spec.recorded_files.get(file).filter(|_| !can_read_again) {
        recorded.clone()
    } else {
        let mut bytes = Vec::new();
        match file {
            "-" => io::stdin().read_to_end(&mut bytes)?,
            _ => std::fs::File::open(local_path(file))?.read_to_end(&mut bytes)?,
        };
        os_text::encode(&bytes).into_owned()
    };
    files.insert(file.to_owned(), text.clone());
    Ok(text)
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
