//! Tests that the Rust, Python and C libraries offer each task option of `muster submit` under the
//! same name.

use clap::{Args, Command};
use muster_client::Task;
use muster_plan::task_options::OptionValue;

use crate::args::{AfterArgs, TaskArgs};

const RUST_SOURCE: &str = include_str!("../../../../client/src/library/task.rs");
const PYTHON_SOURCE: &str = include_str!("../../../../python/python/muster/_task.py");
const C_HEADER: &str = include_str!("../../../../capi/include/muster.h");

const MULTI_TASK_REASON: &str =
    "it makes many tasks of one command, for which a program has a loop";

/// Options that do not apply to a library's `Task`, each with the reason.
const EXEMPT: [(&str, &str); 13] = [
    ("array", MULTI_TASK_REASON),
    ("each-line", MULTI_TASK_REASON),
    ("from-csv", MULTI_TASK_REASON),
    ("null", MULTI_TASK_REASON),
    ("colsep", MULTI_TASK_REASON),
    ("header", MULTI_TASK_REASON),
    ("verbatim", MULTI_TASK_REASON),
    ("decimal-comma", MULTI_TASK_REASON),
    ("link", MULTI_TASK_REASON),
    ("plus", MULTI_TASK_REASON),
    ("max-args", MULTI_TASK_REASON),
    ("step", "a single task has no record; Python's `map` has it"),
    ("after-each", "for one task it is `after`; Python's `map` has it"),
];

#[test]
fn each_option_exists_in_each_language() {
    let signature = between(PYTHON_SOURCE, "def __init__(", ") -> None:");
    let c_header_options = between(C_HEADER, "Sets the option that", "int muster_task_set_option");
    let mut missing = Vec::new();
    for option in options() {
        if EXEMPT.iter().any(|(exempt, _)| *exempt == option) {
            continue;
        }
        let name = option.replace('-', "_");
        // Two Rust methods have other names, because `Task::shell` (a constructor) and
        // `Task::output_to` (a local path) are already taken.
        let method = match name.as_str() {
            "shell" => "with_shell",
            "output_to" => "output_to_site",
            name => name,
        };
        let set_result = Task::default().set(&option, &OptionValue::Flag(true));
        let is_known_to_c =
            !set_result.is_err_and(|error| error.to_string().contains("has no option"));
        let languages = [
            ("Rust", RUST_SOURCE.contains(&format!("pub fn {method}("))),
            ("Python", signature.contains(&format!(" {name}: "))),
            ("C", is_known_to_c),
            ("muster.h", c_header_options.split_whitespace().any(|word| word == option)),
        ];
        let lacking = languages.into_iter().filter(|(_, is_supported)| !is_supported);
        missing.extend(lacking.map(|(language, _)| format!("--{option} in {language}")));
    }
    assert!(missing.is_empty(), "add these, or a reason to EXEMPT: {missing:?}");
}

#[test]
fn each_exempt_option_exists() {
    let options = options();
    for (name, reason) in EXEMPT {
        assert!(options.iter().any(|option| option == name), "{name}: {reason}");
    }
}

/// Returns the long names of the options that describe tasks.
fn options() -> Vec<String> {
    let command = AfterArgs::augment_args(TaskArgs::augment_args(Command::new("submit")));
    let names = command.get_arguments().filter_map(|option| option.get_long());
    // Add `--output-dir` by hand, because it is declared in `ReceiveArgs`.
    names.chain(["output-dir"]).map(str::to_owned).collect()
}

fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(start).expect("the source contains the start marker");
    rest.split_once(end).expect("the source contains the end marker").0
}
