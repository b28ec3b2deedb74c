//! Fuzz targets for the text formats that users write: workflows, `#SBATCH` lines and command
//! placeholders.

use muster_plan::arguments::{
    ArgumentSources, Column, CommandPattern, Group, PlaceholderText, Shell, Table, TableOptions,
    check_notation, check_operators, names_in_braces, plain_text,
};
use muster_proto::os_text;
use muster_workflow::makeflow::jx::{Decimals, External, Variables, evaluate};
use muster_workflow::makeflow::{Graph, Makeflow, from_json, parse};

/// Checks that a workflow in JX (Makeflow's JSON with expressions) is either rejected or can be
/// sorted topologically.
pub fn jx(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    let value = evaluate(&text, &Variables::new(), &SameText(&text), Decimals::AsMakeflow);
    match value.map(|value| from_json(&value)) {
        Ok(Ok(workflow)) => check_order(&workflow),
        Ok(Err(error)) => assert!(!error.to_string().is_empty()),
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

/// A file system in which each file has the same text.
struct SameText<'a>(&'a str);

impl External for SameText<'_> {
    fn read(&self, _: &str) -> Result<String, String> {
        Ok(self.0.to_owned())
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, String> {
        Ok(vec![directory.to_owned(), "file".to_owned()])
    }
}

/// Checks that a workflow in Make syntax is either rejected or can be sorted topologically.
pub fn makeflow(input: &[u8]) {
    let environment_variable = |name: &str| (name == "HOME").then(|| "a $B \"c".to_owned());
    match parse(&String::from_utf8_lossy(input), &environment_variable) {
        Ok(workflow) => check_order(&workflow),
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

/// Checks that the topological order of an acyclic workflow contains each rule once.
fn check_order(workflow: &Makeflow) {
    if let Ok(graph) = Graph::of(workflow) {
        let mut order = graph.order();
        order.sort_unstable();
        assert!(order.into_iter().eq((0..).take(workflow.rules.len())));
    }
}

/// Checks that a script's directives are either rejected with a message, or unaffected by lines
/// after the first command.
pub fn sbatch(input: &[u8]) {
    match muster_slurm::read_directives(input) {
        Ok(options) => {
            let longer = [input, b"\ntrue\n#SBATCH --no-such-option"].concat();
            assert_eq!(muster_slurm::read_directives(&longer).ok(), Some(options));
        }
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

/// Checks that filling placeholders never panics, and that `{}` expands to the unchanged argument.
///
/// The first line of the input is the command. The rest supplies its arguments, and is parsed in
/// turn as lines, NUL-terminated values, an array specification and a CSV table.
pub fn placeholders(input: &[u8]) {
    let text = os_text::encode(input);
    let (line, rest) = text.split_once('\n').unwrap_or((&text, "a/b.c"));
    let columns = [
        Some(Column::parse_lines(&plain_text(rest.as_bytes()))),
        Some(Column::parse_nul_ended(rest)),
        Column::parse_array(rest).ok(),
    ];
    let groups = columns.into_iter().flatten().map(|column| Group::of(vec![column]));
    let names = Vec::from_iter(names_in_braces(line));
    let table = Table::read("table.csv", rest, &TableOptions::default(), &names);
    let groups = groups.chain(table.iter().map(Table::to_group));
    drop(table.as_ref().map(|table| table.check(|_| true)));
    for mut sources in groups.flat_map(|group| ArgumentSources::new(vec![group])) {
        // For half of the inputs, enable the extra placeholders of GNU parallel's `--plus`.
        if input.len().is_multiple_of(2) {
            sources.enable_plus();
        }
        let arguments = Vec::from_iter(line.split(' ').map(str::to_owned));
        let patterns = [
            CommandPattern::new(&arguments, &sources),
            CommandPattern::shell_line(line, Shell::default(), &sources),
        ];
        for pattern in &patterns {
            drop((check_notation(pattern, &[], &sources, &|_| false), pattern.shared_words()));
            drop(check_operators(pattern, &arguments));
        }
        let row_indices = [0, sources.len().saturating_sub(1)];
        for row in row_indices.into_iter().filter_map(|index| sources.row(index)) {
            for pattern in &patterns {
                drop((pattern.fill(&row), pattern.row_words(&row)));
            }
            PlaceholderText::new(line, &sources).fill_local(&row, &row);
            if let [value] = &row.values[..] {
                assert_eq!(PlaceholderText::new("{}", &sources).fill(&row), *value);
            }
        }
    }
}
