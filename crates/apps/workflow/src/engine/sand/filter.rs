//! The filter step of `muster sand`, which finds pairs of reads that may overlap.
//!
//! The reads are split into groups, and each pair of groups is compared as one block of work.

use std::fs;
use std::io::{BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use muster_node::runtime::SystemError;
use muster_proto::diagnostic::{CommandError, ExitCode};
use muster_sand::filter::{KmerSettings, candidates, write_candidates};
use muster_sand::reads::{Read, read_all, read_packed, write_packed};
use muster_session::FileError;

use super::ordered::{Block, BlockSource, OrderedOutput, run_blocks};
use super::{open, reads_error};
use crate::engine::jobs::{ChildProcesses, JobFile, WorkflowJob};
use crate::engine::{Place, Reporter};

/// The options of the filter step.
#[derive(Debug)]
pub struct FilterOptions {
    /// The file of reads from `muster sand compress`.
    pub reads: PathBuf,
    /// The file to which the candidate pairs are written.
    pub output: PathBuf,
    /// The number of reads in a group.
    pub block_size: u32,
    /// Which pieces of the reads (k-mers) are compared.
    pub pieces: KmerOptions,
    /// The file that records progress. By default it is next to the output.
    pub checkpoint: Option<PathBuf>,
    /// Where blocks are computed.
    pub place: Place,
}

/// Which k-mers of reads are compared.
#[derive(Debug)]
pub struct KmerOptions {
    /// The k-mer length in bases.
    pub k: u32,
    /// The number of consecutive k-mers from which one representative (the minimizer) is chosen.
    pub window: u32,
    /// A file with k-mers that are ignored.
    pub repeats: Option<PathBuf>,
}

impl KmerOptions {
    fn load_settings(&self) -> Result<KmerSettings, FileError> {
        let mut kmer_settings = KmerSettings {
            length: self.k,
            window: self.window as usize,
            repeats: Default::default(),
        };
        if let Some(file) = &self.repeats {
            let result = kmer_settings.add_repeats(open(file)?);
            result.map_err(|source| FileError::new(file, source))?;
        }
        Ok(kmer_settings)
    }
}

/// Compares the reads of one file with each other, or with the reads of a second file. Returns the
/// pairs.
///
/// # Errors
/// Fails if a file cannot be read.
pub fn compare_files(
    first: &Path,
    second: Option<&Path>,
    options: &KmerOptions,
) -> Result<Vec<u8>, FileError> {
    let kmer_settings = options.load_settings()?;
    let read = |path: &Path| read_all(&mut open(path)?).map_err(|error| reads_error(path, error));
    let first = read(first)?;
    let second = second.map(read).transpose()?.unwrap_or_default();
    Ok(find_candidates(&first, &second, &kmer_settings))
}

fn find_candidates(first: &[Read], second: &[Read], kmer_settings: &KmerSettings) -> Vec<u8> {
    let pairs = candidates(first, second, kmer_settings);
    let mut output = Vec::new();
    // Writing to a `Vec` cannot fail.
    write_candidates(&mut output, &pairs, [first, second], kmer_settings).ok();
    output
}

/// Finds the pairs among all reads.
///
/// # Errors
/// Fails if a file cannot be used, or the master cannot be reached.
pub fn run(options: &FilterOptions, reporter: &dyn Reporter) -> Result<ExitCode, CommandError> {
    let kmer_settings = Arc::new(options.pieces.load_settings()?);
    let mut input = open(&options.reads)?;
    let mut reads = Vec::new();
    while let Some(read) =
        read_packed(&mut input).map_err(|error| reads_error(&options.reads, error))?
    {
        reads.push(read);
    }
    let groups: Vec<Arc<[Read]>> =
        reads.chunks(options.block_size as usize).map(Arc::from).collect();
    let packed = if options.place.is_local() {
        Vec::new()
    } else {
        groups.iter().map(|group| pack(group)).collect()
    };
    let mut source = GroupPairs {
        options,
        kmer_settings,
        groups,
        packed,
        next: (0, 0),
        current_exe: std::env::current_exe().map_err(SystemError)?,
    };
    let KmerOptions { k, window, repeats } = &options.pieces;
    let output = OrderedOutput {
        path: &options.output,
        progress: options.checkpoint.as_deref(),
        // Keep this exact format, so that existing progress files still match.
        resume_key: format!(
            "{} {} PieceArgs {{ k: {k}, window: {window}, repeats: {repeats:?} }}",
            file_stamp(&options.reads)?,
            options.block_size,
        ),
        trailer: b"EOF\n",
    };
    run_blocks(&options.place, &mut source, &output, reporter)
}

/// Returns a file's path, size and modification time as one string.
pub(super) fn file_stamp(path: &Path) -> Result<String, FileError> {
    let metadata = fs::metadata(path).map_err(|source| FileError::new(path, source))?;
    let modified = metadata.modified().ok();
    let modified = modified.and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
    Ok(format!("{:?} {} {}", path, metadata.len(), modified.unwrap_or_default().as_nanos()))
}

fn pack(reads: &[Read]) -> Arc<[u8]> {
    let mut packed = BufWriter::new(Vec::new());
    for read in reads {
        // Writing to a `Vec` cannot fail.
        write_packed(&mut packed, read, None).ok();
    }
    packed.flush().ok();
    packed.into_inner().unwrap_or_default().into()
}

/// Yields one block for each pair of groups, including each group with itself.
struct GroupPairs<'a> {
    options: &'a FilterOptions,
    kmer_settings: Arc<KmerSettings>,
    groups: Vec<Arc<[Read]>>,
    /// The groups in the packed format, for upload to workers.
    packed: Vec<Arc<[u8]>>,
    /// The indices of the next two groups to compare. With three groups, the order is
    /// (0, 0), (1, 0), (2, 0), (1, 1), (2, 1), (2, 2).
    next: (usize, usize),
    current_exe: PathBuf,
}

impl BlockSource for GroupPairs<'_> {
    fn next(&mut self) -> Result<Option<Block>, CommandError> {
        let (later, earlier) = self.next;
        if earlier == self.groups.len() {
            return Ok(None);
        }
        self.next = if later + 1 < self.groups.len() {
            (later + 1, earlier)
        } else {
            (earlier + 1, earlier + 1)
        };
        if !self.options.place.is_local() {
            return Ok(Some(Block::Remote(Box::new(self.build_job(later, earlier)))));
        }
        let first = Arc::clone(&self.groups[later]);
        let second = (later != earlier).then(|| Arc::clone(&self.groups[earlier]));
        let kmer_settings = Arc::clone(&self.kmer_settings);
        Ok(Some(Block::Local(Box::new(move |_: &ChildProcesses| {
            let second = second.as_deref().unwrap_or_default();
            (find_candidates(&first, second, &kmer_settings), None)
        }))))
    }
}

impl GroupPairs<'_> {
    fn build_job(&self, later: usize, earlier: usize) -> WorkflowJob {
        let packed = |group: usize, sandbox_name| {
            JobFile::bytes(Arc::clone(&self.packed[group]), sandbox_name)
        };
        let kmer_options = &self.options.pieces;
        let mut command =
            format!("./muster sand filter-kernel -k {} -w {}", kmer_options.k, kmer_options.window);
        let mut inputs =
            vec![JobFile::path(&self.current_exe, "muster"), packed(later, "first.cfa")];
        if let Some(repeats) = &kmer_options.repeats {
            command += " -r repeats";
            inputs.push(JobFile::path(repeats, "repeats"));
        }
        command += " first.cfa";
        if later != earlier {
            command += " second.cfa";
            inputs.push(packed(earlier, "second.cfa"));
        }
        WorkflowJob::of_block(command, inputs, "sand-filter")
    }
}
