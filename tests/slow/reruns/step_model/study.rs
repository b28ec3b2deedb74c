//! What the user wants: the present commands, sample sheet and input files of one directory.

use std::collections::BTreeMap;

use muster_proto::rng::Rng;

/// The names that samples can have.
pub const SAMPLES: [&str; 4] = ["a", "b", "c", "d"];
/// A task fails if its command or any file that it reads contains this word.
pub const BAD: &str = "bad";

pub struct Study {
    /// The steps, each after its predecessor.
    pub steps: Vec<Step>,
    pub sheet: Vec<Sample>,
    /// The present version of each input file and program.
    pub versions: BTreeMap<String, String>,
    /// Holds for all steps, because files do not pass between sandboxes and in-place tasks.
    pub is_in_place: bool,
}

/// A line of the sample sheet.
#[derive(Clone, Debug, PartialEq)]
pub struct Sample {
    pub name: &'static str,
    pub genome: String,
}

pub struct Step {
    /// The name of the program, and the extension of the outputs.
    pub name: &'static str,
    /// Whether the command has `--step`.
    pub is_named: bool,
    pub source: Source,
    /// The index of the step whose outputs this step reads.
    pub predecessor: Option<usize>,
    /// Whether each row waits for all rows of the predecessor.
    pub waits_for_all: bool,
    pub has_checkpoints: bool,
    /// A value in the command that changes the results.
    pub parameter: u64,
    /// A value in the command that changes no result.
    pub priority: u64,
    /// The options that say where the tasks run and what they see.
    file_options: &'static str,
    output_option: &'static str,
    is_parameter_in_variable: bool,
    is_shell_command: bool,
}

/// Where a step gets its arguments.
#[derive(Clone, Copy, PartialEq)]
pub enum Source {
    Sheet,
    /// A file with the names of the samples, in the opposite order of the sheet.
    ReversedList,
    CommandLine,
    /// The step has one row, which merges all outputs of its predecessor.
    Merge,
}

/// One wanted task.
pub struct Row {
    pub output: String,
    /// The command as it is typed in bash.
    pub command: String,
    /// The command, the arguments, and the versions of the files that no task makes.
    pub definition: String,
    /// The outputs of the rows that this row waits for, sorted.
    pub predecessors: Vec<String>,
}

impl Study {
    /// Draws the pipeline `align`, `call`, `merge`, with the branch `stats`. All steps but the
    /// first are optional.
    pub fn draw(rng: &mut Rng) -> Study {
        let sample = |name| Sample { name, genome: "g0".to_owned() };
        let mut study = Study {
            steps: Vec::new(),
            sheet: SAMPLES.into_iter().take(rng.between(2, 3) as usize).map(sample).collect(),
            versions: BTreeMap::new(),
            is_in_place: rng.permille(400),
        };
        let named_permille = *rng.pick(&[0, 500, 1000, 1000]);
        let lists = [Source::Sheet, Source::Sheet, Source::ReversedList, Source::CommandLine];
        for (name, permille) in [("align", 1000), ("call", 650), ("merge", 650), ("stats", 200)] {
            if !rng.permille(permille) {
                continue;
            }
            let previous = study.steps.len().checked_sub(1);
            let (source, predecessor) = match name {
                "align" => (Source::Sheet, None),
                "call" => (*rng.pick(&lists), previous),
                "merge" => (Source::Merge, previous),
                // `here` reaches only the previous command, so a branch needs a name.
                _ => (*rng.pick(&lists), study.steps[0].is_named.then_some(0)),
            };
            let file_options: &[_] = if study.is_in_place {
                &["--in-place", "--in-place --input ref"]
            } else {
                &["", "--sandbox", "--input ref"]
            };
            study.steps.push(Step {
                name,
                is_named: rng.permille(named_permille),
                source,
                predecessor,
                waits_for_all: source == Source::Merge || rng.permille(200),
                has_checkpoints: rng.permille(250),
                parameter: 0,
                priority: 0,
                file_options: rng.pick::<&str>(file_options),
                output_option: rng.pick::<&str>(&["--output", "--output-on-success"]),
                is_parameter_in_variable: rng.permille(250),
                is_shell_command: rng.permille(300),
            });
        }
        let inputs = SAMPLES.map(|sample| format!("{sample}.in"));
        let others = study.steps.iter().map(|step| step.name).chain(["ref"]).map(str::to_owned);
        study.versions = others.chain(inputs).map(|file| (file, "v0".to_owned())).collect();
        study
    }

    /// Returns the options and the command of a step, as they follow `muster submit`.
    pub fn command_line(&self, index: usize) -> String {
        let step = &self.steps[index];
        let names = Vec::from_iter(self.sheet.iter().map(|sample| sample.name)).join(" ");
        let (sample, arguments) = match step.source {
            Source::Sheet => ("{sample}", String::new()),
            Source::ReversedList => ("{}", ":::: names".to_owned()),
            Source::CommandLine => ("{}", format!("::: {names}")),
            Source::Merge => ("all", String::new()),
        };
        let output = step.output(sample);
        let predecessor = step.predecessor.map(|earlier| &self.steps[earlier]);
        let named_merge_source =
            predecessor.filter(|earlier| earlier.is_named && step.source == Source::Merge);
        let inputs = match named_merge_source {
            Some(earlier) => format!("{{@{}}}", earlier.name),
            None => self.inputs(step, sample).join(" "),
        };
        let after = if step.waits_for_all { "--after" } else { "--after-each" };
        let dependency = match predecessor {
            Some(earlier) if !earlier.is_named => format!("{after} here"),
            Some(earlier) if named_merge_source.is_none() => format!("{after} @{}", earlier.name),
            Some(_) | None => String::new(),
        };
        let command = step.command(sample, "{genome}", &inputs);
        let parts = [
            (step.is_named, format!("--step {}", step.name)),
            (true, format!("{dependency} {} {} {output}", step.file_options, step.output_option)),
            (step.has_checkpoints, format!("--checkpoint {output}.chk")),
            (step.priority > 0, format!("--priority {}", step.priority)),
            (step.is_parameter_in_variable, format!("--env LEVEL={}", step.parameter)),
            (step.source == Source::Sheet, "--from-csv samples.csv".to_owned()),
            (step.is_shell_command, format!("'{command}' {arguments}")),
            (!step.is_shell_command, format!("-- {command} {arguments}")),
        ];
        let present = parts.iter().filter(|(is_present, _)| *is_present);
        Vec::from_iter(present.flat_map(|(_, text)| text.split_whitespace())).join(" ")
    }

    /// Returns the wanted rows of all steps, each after its predecessors.
    pub fn all_rows(&self) -> Vec<Row> {
        (0..self.steps.len()).flat_map(|index| self.rows(index)).collect()
    }

    /// Returns the wanted rows of a step, in the order of its arguments.
    pub fn rows(&self, index: usize) -> Vec<Row> {
        let step = &self.steps[index];
        let row = |sample: &Sample| self.row(step, sample);
        match step.source {
            Source::Sheet | Source::CommandLine => self.sheet.iter().map(row).collect(),
            Source::ReversedList => self.sheet.iter().rev().map(row).collect(),
            Source::Merge => vec![row(&Sample { name: "all", genome: String::new() })],
        }
    }

    fn row(&self, step: &Step, sample: &Sample) -> Row {
        let inputs = self.inputs(step, sample.name);
        let mut command = step.command(sample.name, &sample.genome, &inputs.join(" "));
        if step.is_parameter_in_variable {
            command = format!("LEVEL={} {command}", step.parameter);
        }
        let files = inputs.iter().map(String::as_str).chain([step.name, step.declared_input()]);
        let versions = Vec::from_iter(files.filter_map(|file| self.versions.get(file)));
        let mut predecessors = match step.predecessor {
            Some(earlier) if step.waits_for_all => self.outputs(earlier),
            Some(_) => inputs.clone(),
            None => Vec::new(),
        };
        predecessors.sort();
        let definition = format!("{command} {versions:?}");
        Row { output: step.output(sample.name), command, definition, predecessors }
    }

    /// Returns the files that the command of a row names as its inputs.
    fn inputs(&self, step: &Step, sample: &str) -> Vec<String> {
        match step.predecessor {
            Some(earlier) if step.source == Source::Merge => self.outputs(earlier),
            Some(earlier) => vec![self.steps[earlier].output(sample)],
            None => vec![format!("{sample}.in")],
        }
    }

    pub fn outputs(&self, index: usize) -> Vec<String> {
        self.rows(index).into_iter().map(|row| row.output).collect()
    }

    /// Returns a bash script that runs every row whose predecessors have succeeded, like `make -k`.
    /// Only the successful rows leave an output.
    pub fn clean_script(&self) -> String {
        let line = |row: Row| {
            let tests = row.predecessors.iter().map(|output| format!("[ -e {output} ] && "));
            format!("{}{} || rm -f {}\n", String::from_iter(tests), row.command, row.output)
        };
        self.all_rows().into_iter().map(line).collect()
    }

    /// Returns the shell command that writes the sheet and the list of names.
    pub fn sheet_command(&self) -> String {
        let lines = self.sheet.iter().map(|sample| format!(" {},{}", sample.name, sample.genome));
        let names = self.sheet.iter().rev().map(|sample| format!(" {}", sample.name));
        format!(
            "printf '%s\\n' sample,genome{} > samples.csv; printf '%s\\n'{} > names",
            String::from_iter(lines),
            String::from_iter(names)
        )
    }

    /// Returns the shell command that writes the present version of an input file or a program.
    pub fn file_command(&self, file: &str) -> String {
        let version = &self.versions[file];
        match self.steps.iter().find(|step| step.name == file) {
            Some(step) => format!(
                "program {file} version={version} declared={} saves={}",
                step.declared_input(),
                step.has_checkpoints
            ),
            None => format!("echo {version} > {file}"),
        }
    }
}

impl Step {
    pub fn output(&self, sample: &str) -> String {
        format!("{sample}.{}", self.name)
    }

    fn command(&self, sample: &str, genome: &str, inputs: &str) -> String {
        let parameter = if self.is_parameter_in_variable { 0 } else { self.parameter };
        let genome = if self.source == Source::Sheet { genome } else { "" };
        format!("./{} {} p{parameter}{genome} {inputs}", self.name, self.output(sample))
    }

    /// Returns the file that only `--input` names, or an empty string.
    fn declared_input(&self) -> &'static str {
        if self.file_options.ends_with("ref") { "ref" } else { "" }
    }
}
