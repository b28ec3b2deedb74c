//! Computes a table in which each cell depends on its left, lower and diagonal neighbours.
//!
//! The values along the left and lower edges, called the borders, are the input. On workers, a
//! `muster` process computes each rectangular block of cells from that block's borders.

mod table;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::wavefront::{Wavefront, WavefrontBlock};
use muster_node::runtime::SystemError;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_proto::text::escape::escape_control;

use crate::engine::jobs::{BlockEvent, Blocks, ChildProcesses, JobEnd, JobFile, WorkflowJob};
use crate::engine::matrix::MatrixFormat;
use crate::engine::result_file::ResultWriter;
use crate::engine::{Place, Reporter, Unsupported, find_program};

use table::{CellFunction, Values, WavefrontTable};

/// The options of a wavefront computation.
#[derive(Debug)]
pub struct WavefrontOptions {
    /// The function that computes a cell, as the name or path of a program.
    pub function: String,
    /// The number of columns.
    pub width: usize,
    /// The number of rows.
    pub height: usize,
    /// The coordinates `[x, y]` that are passed to the program for the first cell.
    pub start: [usize; 2],
    /// The file with the border values. If `None`, the value of cell (X, Y) is in the file `R.X.Y`.
    pub input: Option<PathBuf>,
    /// The file to which results are appended, one per line; `-` is standard output.
    pub results: Option<PathBuf>,
    /// The `.csv` or `.npy` file for the finished table.
    pub output: Option<PathBuf>,
    /// The side length of a block on a worker. By default it is derived from the measured time per
    /// cell.
    pub block_size: Option<usize>,
    /// Where cells are computed.
    pub place: Place,
}

/// Computes the cells that are not known yet.
///
/// # Errors
/// Fails if a file cannot be used, or the master cannot be reached.
pub fn run(options: &WavefrontOptions, reporter: &dyn Reporter) -> Result<ExitCode, CommandError> {
    if options.width.saturating_mul(options.height) > CELLS_MAX {
        return Err(Unsupported(format!("a table of more than {CELLS_MAX} cells")).into());
    }
    let program = find_program(&options.function)?;
    let size = [options.width, options.height];
    let Some(input) = &options.input else {
        if !options.place.is_local() {
            let text =
                "files R.X.Y with workers; name a file with the borders, and one for the results";
            return Err(Unsupported(text.to_owned()).into());
        }
        let table = WavefrontTable::of_files(size)?;
        return compute(options, reporter, program, table, None);
    };
    // `None` means standard output. If only `output` is set, results go to `OUTPUT.lines`, so that
    // the run can be resumed.
    let results = match (&options.results, &options.output) {
        (Some(results), _) if results == Path::new("-") => None,
        (Some(results), _) => Some(results.clone()),
        (None, None) => None,
        (None, Some(output)) => {
            let mut name = output.clone().into_os_string();
            name.push(".lines");
            Some(name.into())
        }
    };
    let (mut file, mut previous_results) = ResultWriter::open(results.as_deref())?;
    let sources = [input.as_path(), &program];
    file.restart_if_outdated(&mut previous_results, &sources, &sources, reporter)?;
    let table = WavefrontTable::read(input, &previous_results, size, options.start)?;
    compute(options, reporter, program, table, Some(file))
}

fn compute(
    options: &WavefrontOptions,
    reporter: &dyn Reporter,
    program: PathBuf,
    table: WavefrontTable,
    results: Option<ResultWriter>,
) -> Result<ExitCode, CommandError> {
    let wavefront = Wavefront::new(options.width, options.height, |x, y| table.is_known(x, y));
    let run = Run {
        options,
        reporter,
        function: Arc::new(CellFunction::new(program, options.start)),
        initially_known: wavefront.known(),
        wavefront,
        blocks: Blocks::open(&options.place, reporter)?,
        table,
        results,
        running: BTreeMap::new(),
        seconds_per_cell: None,
        first_failure: None,
    };
    run.run()
}

struct Run<'a> {
    options: &'a WavefrontOptions,
    reporter: &'a dyn Reporter,
    function: Arc<CellFunction>,
    /// The number of cells that were known at the start.
    initially_known: usize,
    /// Tracks which cells are known and which block can be computed next.
    wavefront: Wavefront,
    /// Executes blocks, locally or on workers.
    blocks: Blocks,
    table: WavefrontTable,
    results: Option<ResultWriter>,
    /// The blocks being computed, by block number.
    running: BTreeMap<u64, WavefrontBlock>,
    /// The measured duration of one cell.
    seconds_per_cell: Option<f64>,
    first_failure: Option<String>,
}

impl Run<'_> {
    fn run(mut self) -> Result<ExitCode, CommandError> {
        let total = self.options.width * self.options.height;
        if self.initially_known > 0 {
            self.reporter.message(&format!(
                "resuming: {} of {total} cells are already in the results file; delete that file to \
                 compute them again",
                self.initially_known
            ));
        }
        let mut number = 0;
        loop {
            while self.blocks.has_room() {
                let side = self.block_side();
                let Some(block) = self.wavefront.next_block(side) else {
                    break;
                };
                number += 1;
                self.start(number, block)?;
                self.running.insert(number, block);
            }
            if self.blocks.is_finished() {
                break;
            }
            match self.blocks.next()? {
                BlockEvent::Ended(end) => self.handle_block_end(&end)?,
                BlockEvent::TimedOut => {}
                BlockEvent::Interrupted => {
                    self.reporter.message("interrupted; run the same command again to resume");
                    return Ok(ExitCode::Interrupted);
                }
            }
            self.reporter.progress(&format!("{} of {total} cells", self.wavefront.known()));
        }
        self.reporter.clear_progress();
        self.finish()
    }

    fn finish(&self) -> Result<ExitCode, CommandError> {
        let known = self.wavefront.known();
        let total = self.options.width * self.options.height;
        if let Some(failure) = &self.first_failure {
            let failure = escape_control(failure.trim());
            self.reporter.message(&format!(
                "{known} of {total} cells are known. First failure: {failure}. Fix the cause, then \
                 run the same command again to resume"
            ));
            return Ok(ExitCode::Failed);
        }
        if let Some(output) = &self.options.output {
            let format = MatrixFormat::of(output);
            let unknown = || {
                Unsupported(format!("{}: a table that is neither .csv nor .npy", output.display()))
            };
            self.table.matrix().write(output, format.ok_or_else(unknown)?)?;
        }
        if known < total {
            self.reporter.message(&format!(
                "{known} of {total} cells are known. The other cells depend on border cells that \
                 are missing from the input"
            ));
            return Ok(ExitCode::Failed);
        }
        self.reporter.message(&format!("all {total} cells are known"));
        Ok(ExitCode::Success)
    }

    /// Returns the side length of the next block. Local blocks are single cells.
    fn block_side(&self) -> usize {
        if self.options.place.is_local() {
            return 1;
        }
        let seconds = self.seconds_per_cell.unwrap_or(BLOCK_SECONDS);
        let side = (BLOCK_SECONDS / seconds.max(1e-6)).sqrt() as usize;
        // Keep at least 8 blocks along each side of the table. A block waits for its left and lower
        // neighbours, so a few large blocks would hardly run in parallel.
        let max = self.options.width.min(self.options.height) / 8;
        self.options.block_size.unwrap_or(side.clamp(1, max.max(1))).max(1)
    }

    fn start(&mut self, number: u64, block: WavefrontBlock) -> Result<(), CommandError> {
        if !self.options.place.is_local() {
            let job = self.build_job(block)?;
            return self.blocks.submit(number, job);
        }
        let function = Arc::clone(&self.function);
        let x = block.x;
        let y = block.y;
        let compute: crate::engine::jobs::Compute = match &self.table.values {
            Values::Files => {
                Box::new(move |processes: &ChildProcesses| function.compute_file(x, y, processes))
            }
            Values::Memory(_) => {
                let neighbours = self.table.neighbours(x, y);
                Box::new(move |processes: &ChildProcesses| {
                    function.compute(x, y, &neighbours, processes)
                })
            }
        };
        self.blocks.compute(number, compute);
        Ok(())
    }

    /// Builds the job that computes a block on a worker with a copy of this executable.
    fn build_job(&self, block: WavefrontBlock) -> Result<WorkflowJob, CommandError> {
        let program = std::env::current_exe().map_err(SystemError)?;
        let function = self.function.program();
        let name = function.file_name().unwrap_or_default().to_string_lossy();
        // Convert the block's first cell from table coordinates, which start at 1, to the user's.
        let start = [0, 1].map(|axis| self.options.start[axis] + [block.x, block.y][axis] - 1);
        let quoted_function = muster_proto::text::shell::quote(&format!("./{name}"));
        let command = format!(
            "./muster wavefront -j 1 --start {},{} {quoted_function} {} {} borders -",
            start[0], start[1], block.width, block.height
        );
        let inputs = vec![
            JobFile::path(&program, "muster"),
            JobFile::path(function, &name),
            JobFile::bytes(self.table.borders(block), "borders"),
        ];
        Ok(WorkflowJob::of_block(command, inputs, "wavefront"))
    }

    fn handle_block_end(&mut self, end: &JobEnd) -> Result<(), CommandError> {
        let Some(block) = self.running.remove(&end.number) else {
            return Ok(());
        };
        if let Some(file) = &mut self.results {
            file.write(&end.stdout)?;
        }
        self.table.add(&end.stdout);
        let cells = block.width * block.height;
        self.seconds_per_cell = Some(end.wall.as_secs_f64() / cells as f64);
        match &end.failure {
            None => self.wavefront.complete(block),
            Some(_) if self.blocks.is_interrupted() => {}
            Some(failure) => {
                let stderr = String::from_utf8_lossy(&end.stderr).into_owned();
                let text = if stderr.trim().is_empty() { failure.clone() } else { stderr };
                self.first_failure.get_or_insert(text);
            }
        }
        Ok(())
    }
}

/// The maximum number of cells in one run. Each takes some tens of bytes.
const CELLS_MAX: usize = 100_000_000;
/// The target duration of a block on a worker.
const BLOCK_SECONDS: f64 = 10.0;
