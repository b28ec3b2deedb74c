//! Compares every file in one set with every file in another set.
//!
//! The pairs form a table: the first set's files (its members) are the columns, and the second
//! set's are the rows. The table is split into blocks. Each block is computed either by a local
//! thread or by a `muster` process on a worker. Results are appended to the output file as they
//! arrive, so repeating the command resumes an interrupted run.

mod compare;
mod sets;

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::pairs::{PairBlock, Pairs, cells};
use muster_node::runtime::SystemError;
use muster_plan::arguments::QuotedWords;
use muster_proto::Span;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::text::escape::escape_control;
use muster_session::FileError;

use crate::engine::jobs::{BlockEvent, Blocks, ChildProcesses, JobEnd, JobFile, WorkflowJob};
use crate::engine::matrix::{Matrix, MatrixFormat};
use crate::engine::result_file::ResultWriter;
use crate::engine::{Place, Reporter, Unsupported};

use compare::{CompareFunction, PairResult, parse_results, read_block, write_block};
use sets::Sets;

/// The options of an all-pairs comparison.
#[derive(Debug)]
pub struct AllPairsOptions {
    /// The files that list the members of both sets.
    pub sets: [PathBuf; 2],
    /// The program that compares two files, or `BITWISE` for the built-in comparison.
    pub function: String,
    /// Extra arguments for the program.
    pub extra_args: QuotedWords,
    /// Additional files that the program needs.
    pub input_files: Vec<PathBuf>,
    /// The file for the results. Without it they go to standard output.
    pub output: Option<PathBuf>,
    /// Whether each pair is compared in one order only.
    pub symmetric: bool,
    /// Whether results show full paths instead of base names.
    pub whole_names: bool,
    /// The duration of one comparison in seconds, or `None` to measure it.
    pub estimated_time: Option<f64>,
    /// Number of members of the first set per block. By default it is derived from the comparison
    /// time.
    pub width: Option<usize>,
    /// Number of members of the second set per block. By default it is derived from the comparison
    /// time.
    pub height: Option<usize>,
    /// Where blocks are computed.
    pub place: Place,
}

/// Compares the pairs listed in the file `block`. This is what runs on a worker. Returns the
/// encoded results, and the error message of the first comparison that failed.
///
/// # Errors
/// Fails if a set, the block or the program cannot be read.
pub fn compute_block(
    options: &AllPairsOptions,
    block: &Path,
) -> Result<(Vec<u8>, Option<String>), FileError> {
    let (_, comparison) = read_sets(options)?;
    let text = fs::read(block).map_err(|source| FileError::new(block, source))?;
    Ok(comparison.compute(&read_block(&text), &ChildProcesses::default()))
}

/// Compares all pairs that are not in the output yet.
///
/// # Errors
/// Fails if a file cannot be used, or the master cannot be reached.
pub fn run(options: &AllPairsOptions, reporter: &dyn Reporter) -> Result<ExitCode, CommandError> {
    let (sets, comparison) = read_sets(options)?;
    let format = options.output.as_deref().and_then(MatrixFormat::of);
    // Results are appended as lines of text. If the output is a matrix, the lines go to a separate
    // file and are converted at the end.
    let lines_path = match (&options.output, format) {
        (Some(output), Some(_)) => Some(partial_results_path(output)),
        (output, _) => output.clone(),
    };
    let (mut results, mut previous_results) = ResultWriter::open(lines_path.as_deref())?;
    // Every comparison uses these files.
    let shared_files = options.input_files.iter().map(PathBuf::as_path).chain(comparison.program());
    let previous_inputs = Vec::from_iter(
        sets.files_with_results(&previous_results).into_iter().chain(shared_files.clone()),
    );
    let members = sets.members.iter().flatten().map(|member| &*member.path);
    // Discard the previous results if a file from which they were computed has changed.
    results.restart_if_outdated(
        &mut previous_results,
        &previous_inputs,
        &Vec::from_iter(members.chain(shared_files)),
        reporter,
    )?;
    let [width, height] = sets.members.each_ref().map(Vec::len);
    if width.saturating_mul(height) > PAIRS_MAX {
        return Err(Unsupported(format!("a table of more than {PAIRS_MAX} pairs")).into());
    }
    let mut pairs = Pairs::new(width, height);
    if options.symmetric {
        // Skip the pair (b, a) wherever (a, b) is compared.
        pairs.take_mirrored(&sets.indices_in_other_set());
    }
    // `open` counts the pairs that still need comparing, and `take` marks a pair as done.
    let total = pairs.open();
    for pair in sets.results(&previous_results) {
        pairs.take(pair.column, pair.row);
    }
    if pairs.open() < total {
        let done_count = total - pairs.open();
        let file = lines_path.as_deref().unwrap_or(Path::new("")).display();
        reporter.message(&format!(
            "resuming: {done_count} of {total} pairs are already in {file}; delete that file to compare \
             them again"
        ));
    }
    let run = AllPairsRun {
        options,
        reporter,
        sets: &sets,
        comparison: Arc::new(comparison),
        blocks: Blocks::open(&options.place, reporter)?,
        results,
        total_pairs: pairs.open(),
        pairs,
        running: Default::default(),
        seconds_per_pair: options.estimated_time,
        pairs_without_result: 0,
        first_failure: None,
    };
    let exit = run.run()?;
    if let (ExitCode::Success, Some(output), Some(format)) = (exit, &options.output, format) {
        let lines_path = partial_results_path(output);
        let text = fs::read(&lines_path).map_err(|source| FileError::new(&lines_path, source))?;
        build_matrix(&sets, &text, options.symmetric).write(output, format)?;
        fs::remove_file(&lines_path).map_err(|source| FileError::new(&lines_path, source))?;
    }
    Ok(exit)
}

fn read_sets(options: &AllPairsOptions) -> Result<(Sets, CompareFunction), FileError> {
    let [first, second] = &options.sets;
    let sets = Sets::read([first, second], options.whole_names)?;
    let comparison = CompareFunction::new(&options.function, &options.extra_args.words, &sets)?;
    Ok((sets, comparison))
}

/// Returns the path of the file that collects result lines until the matrix is complete.
fn partial_results_path(output: &Path) -> PathBuf {
    output.with_added_extension("lines")
}

/// Builds the output matrix from the result lines in `text`. Unlike the table of pairs, the matrix
/// has one row for each member of the first set.
fn build_matrix(sets: &Sets, text: &[u8], is_symmetric: bool) -> Matrix {
    let names =
        [0, 1].map(|set| sets.members[set].iter().map(|member| member.name.clone()).collect());
    let width = sets.members[1].len();
    let mut cells = vec![None; sets.members[0].len() * width];
    for pair in sets.results(text) {
        let result =
            String::from_utf8_lossy(pair.text).replace(char::from(NEWLINE_PLACEHOLDER), "\n");
        cells[pair.column * width + pair.row] = Some(result);
    }
    // In a symmetric comparison, fill each missing cell (a, b) from its mirror (b, a). That needs
    // the index of file b in the first set, and the index of file a in the second set.
    let [index_in_second, index_in_first] = sets.indices_in_other_set();
    for index in (0..cells.len()).filter(|_| is_symmetric) {
        if let (None, Some(first), Some(second)) =
            (&cells[index], index_in_first[index % width], index_in_second[index / width])
        {
            cells[index] = cells[first * width + second].clone();
        }
    }
    Matrix { names, cells }
}

struct AllPairsRun<'a> {
    options: &'a AllPairsOptions,
    reporter: &'a dyn Reporter,
    sets: &'a Sets,
    comparison: Arc<CompareFunction>,
    blocks: Blocks,
    results: ResultWriter,
    /// Number of pairs that this run has to compare.
    total_pairs: usize,
    pairs: Pairs,
    /// The blocks being computed, by block number.
    running: BTreeMap<u64, PairBlock>,
    /// The estimated duration of one comparison.
    seconds_per_pair: Option<f64>,
    /// Number of pairs in finished blocks that produced no result.
    pairs_without_result: usize,
    first_failure: Option<String>,
}

impl AllPairsRun<'_> {
    fn run(mut self) -> Result<ExitCode, CommandError> {
        let mut number = 0;
        let mut done = 0;
        loop {
            while self.blocks.has_room()
                && (self.seconds_per_pair.is_some() || self.running.len() < INITIAL_BLOCKS_MAX)
            {
                let (width, height) = self.block_size();
                let Some(block) = self.pairs.next_block(width, height) else {
                    break;
                };
                number += 1;
                self.start(number, &block)?;
                self.running.insert(number, block);
            }
            if self.blocks.is_finished() {
                break;
            }
            match self.blocks.next()? {
                BlockEvent::Ended(end) => done += self.handle_block_end(&end)?,
                BlockEvent::TimedOut => {}
                BlockEvent::Interrupted => {
                    self.reporter.message(&format!(
                        "interrupted after {done} of {} pairs; run the same command again to \
                         resume",
                        self.total_pairs
                    ));
                    return Ok(ExitCode::Interrupted);
                }
            }
            self.reporter.progress(&format!("{done} of {} pairs", self.total_pairs));
        }
        self.reporter.clear_progress();
        let Some(failure) = &self.first_failure else {
            self.reporter.message(&format!("{done} pairs compared"));
            return Ok(ExitCode::Success);
        };
        self.reporter.message(&format!(
            "{done} pairs compared; {} have no result. First failure: {}. Run the same command \
             again to retry those pairs",
            self.pairs_without_result,
            escape_control(failure.trim())
        ));
        Ok(ExitCode::Failed)
    }

    /// Returns the width and height of the next block. A local block should take a quarter of a
    /// second. A block on a worker should take a minute. If there are few pairs, blocks are made
    /// smaller, but a block on a worker still takes at least one second.
    fn block_size(&self) -> (usize, usize) {
        let (target_seconds, min_seconds) =
            if self.options.place.is_local() { (0.25, 0.0) } else { (60.0, 1.0) };
        // Cap the block size, so that workers do not sit idle while a few large blocks finish.
        let max_pairs = self.total_pairs as f64 / BLOCKS_MIN;
        let pair_count = self.seconds_per_pair.map_or(INITIAL_BLOCK_PAIRS, |seconds| {
            let seconds = seconds.max(1e-6);
            max_pairs.min(target_seconds / seconds).max(min_seconds / seconds).max(1.0)
        });
        let side = pair_count.sqrt().max(1.0);
        let width = self.options.width.unwrap_or(side as usize);
        let height = (pair_count / width.max(1) as f64).ceil() as usize;
        (width, self.options.height.unwrap_or(height))
    }

    fn start(&mut self, number: u64, block: &PairBlock) -> Result<(), CommandError> {
        if !self.options.place.is_local() {
            let program = std::env::current_exe().map_err(SystemError)?;
            let job = self.build_job(&program, block);
            return self.blocks.submit(number, job);
        }
        let comparison = Arc::clone(&self.comparison);
        let block = block.clone();
        let compute = move |processes: &ChildProcesses| comparison.compute(&block, processes);
        self.blocks.compute(number, Box::new(compute));
        Ok(())
    }

    /// Builds the job that computes a block on a worker with a copy of this executable.
    fn build_job(&self, program: &Path, block: &PairBlock) -> WorkflowJob {
        let mut inputs = vec![JobFile::path(program, "muster")];
        // Only the block's members are uploaded, so they are renumbered from 0. For example,
        // columns 40 to 42 become columns 0 to 2 on the worker.
        let used_members = members_of(block);
        for set in [0, 1] {
            let mut list = String::new();
            for member in used_members[set].iter().map(|member| &self.sets.members[set][*member]) {
                list += &format!("{}\n", member.sandbox_name);
                inputs.push(JobFile::path(&member.path, &member.sandbox_name));
            }
            inputs.push(JobFile::bytes(list.into_bytes(), ["A.list", "B.list"][set]));
        }
        let renumber =
            |set: usize, member: usize| used_members[set].partition_point(|used| *used < member);
        let renumber_row = |(row, columns): &(usize, Range<usize>)| {
            let start = renumber(0, columns.start);
            (renumber(1, *row), start..start + columns.len())
        };
        let block: PairBlock = block.iter().map(renumber_row).collect();
        inputs.push(JobFile::bytes(write_block(&block), "pairs"));
        let function = match self.comparison.program() {
            None => self.options.function.clone(),
            Some(program) => {
                let name = program.file_name().unwrap_or_default().to_string_lossy();
                inputs.push(JobFile::path(program, &name));
                format!("./{name}")
            }
        };
        for file in &self.options.input_files {
            let name = file.file_name().unwrap_or_default().to_string_lossy();
            inputs.push(JobFile::path(file, &name));
        }
        inputs.sort_by(|left, right| left.sandbox_name.cmp(&right.sandbox_name));
        inputs.dedup_by(|left, right| left.sandbox_name == right.sandbox_name);
        let arguments = [
            "--extra-args",
            &self.options.extra_args.text,
            "--block",
            "pairs",
            "A.list",
            "B.list",
            &function,
        ];
        let arguments: Vec<String> =
            arguments.iter().map(|word| muster_proto::text::shell::quote(word)).collect();
        let command = format!("./muster allpairs {}", arguments.join(" "));
        WorkflowJob::of_block(command, inputs, "allpairs")
    }

    /// Appends a result, which may have several lines. For matrix output, the result must stay on
    /// one line, so its line breaks become `NEWLINE_PLACEHOLDER`. Otherwise, a continuation line
    /// that looks like another pair's result is indented by one space, so that a resumed run does
    /// not skip that pair.
    fn write_result(&self, result: &[u8], text: &mut Vec<u8>) {
        let writes_matrix = self.options.output.as_deref().and_then(MatrixFormat::of).is_some();
        let mut lines = result.strip_suffix(b"\n").unwrap_or(result).split(|byte| *byte == b'\n');
        text.extend(lines.next().unwrap_or_default());
        for line in lines {
            text.push(if writes_matrix { NEWLINE_PLACEHOLDER } else { b'\n' });
            text.extend(
                (!writes_matrix && self.sets.results(line).next().is_some()).then_some(b' '),
            );
            text.extend(line);
        }
        text.push(b'\n');
    }

    /// Writes a finished block's results and updates the time estimate. Returns the number of
    /// results.
    fn handle_block_end(&mut self, end: &JobEnd) -> Result<usize, CommandError> {
        let block = self.running.remove(&end.number).unwrap_or_default();
        let total = cells(&block).count();
        let used_members = members_of(&block);
        let mut text = Vec::new();
        let mut done = 0;
        for PairResult { column, row, text: result } in parse_results(&end.stdout) {
            // A worker numbers only the members of its block, so map its numbers back to the set.
            let find_member = |set: usize, number: usize| {
                let member = if self.options.place.is_local() {
                    number
                } else {
                    *used_members[set].get(number)?
                };
                self.sets.members[set].get(member)
            };
            let (Some(first), Some(second)) = (find_member(0, column), find_member(1, row)) else {
                continue;
            };
            done += 1;
            text.extend(format!("{}\t{}\t", first.name, second.name).as_bytes());
            self.write_result(result, &mut text);
        }
        self.results.write(&text)?;
        self.pairs_without_result += total.saturating_sub(done);
        if let Some(failure) = &end.failure {
            let stderr = String::from_utf8_lossy(&end.stderr).into_owned();
            let text = if stderr.trim().is_empty() { failure.clone() } else { stderr };
            self.first_failure.get_or_insert(text);
        }
        if done > 0 && end.wall > Span::ZERO && self.options.estimated_time.is_none() {
            let seconds = end.wall.as_secs_f64() / done as f64;
            self.seconds_per_pair =
                Some(self.seconds_per_pair.map_or(seconds, |previous| previous.midpoint(seconds)));
        }
        Ok(done)
    }
}

/// Returns the sorted indices of the members that a block uses from each set.
fn members_of(block: &PairBlock) -> [Vec<usize>; 2] {
    let mut members = [Vec::new(), Vec::new()];
    for (column, row) in cells(block) {
        members[0].push(column);
        members[1].push(row);
    }
    for members in &mut members {
        members.sort_unstable();
        members.dedup();
    }
    members
}

/// Replaces newlines within a result until the matrix is written.
const NEWLINE_PLACEHOLDER: u8 = 0x1e;
/// The maximum number of pairs in one run. Each pair takes a byte of memory.
const PAIRS_MAX: usize = 1_000_000_000;
/// Number of pairs per block until the first timing is known.
const INITIAL_BLOCK_PAIRS: f64 = 9.0;
/// The maximum number of concurrent blocks until the first timing is known.
const INITIAL_BLOCKS_MAX: usize = 8;
/// The pairs are split into at least this many blocks, unless remote blocks would get too short.
const BLOCKS_MIN: f64 = 200.0;
