//! Prints the output of one task at a time, in order of completion or of submission.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;

use muster_session::StreamContents;
use muster_session::receive::download::TaskStreams;

use super::spilled_streams::SpilledStreams;

/// Copies each task's standard output and error to this process's streams.
#[derive(Debug)]
pub struct Streams {
    order: Order,
    /// Cleared when the reader closes the pipe.
    is_stdout_open: bool,
}

#[derive(Debug)]
enum Order {
    /// In the order in which tasks end.
    Completion,
    /// In row order, where a task's row is its position in the arguments.
    Submitted {
        /// The next row to print.
        next: u64,
        /// Output from tasks that finished before their turn.
        early: BTreeMap<u64, TaggedStreams>,
        /// The streams that do not fit in `early`.
        spilled: SpilledStreams,
    },
}

/// A task's output, and the prefix for each of its lines.
#[derive(Debug, Default)]
pub struct TaggedStreams {
    pub written: TaskStreams,
    pub tag: String,
}

/// Prefixes each line with a tag.
struct TagWriter<'a, W> {
    out: W,
    tag: &'a str,
    is_line_start: bool,
}

impl<'a, W: Write> TagWriter<'a, W> {
    fn new(out: W, tag: &'a str) -> Self {
        let is_line_start = true;
        TagWriter { out, tag, is_line_start }
    }
}

impl<W: Write> Write for TagWriter<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.tag.is_empty() {
            return self.out.write(bytes);
        }
        for line in bytes.split_inclusive(|byte| *byte == b'\n') {
            if self.is_line_start {
                self.out.write_all(self.tag.as_bytes())?;
            }
            self.out.write_all(line)?;
            self.is_line_start = line.ends_with(b"\n");
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

impl Streams {
    /// Returns whether standard output still has a reader.
    pub fn is_stdout_open(&self) -> bool {
        self.is_stdout_open
    }

    /// Prints in the order in which tasks end.
    pub fn in_completion_order() -> Streams {
        Streams { order: Order::Completion, is_stdout_open: true }
    }

    /// Prints in row order. Buffered output may spill to files in `dir`.
    pub fn in_order(dir: &Path) -> Streams {
        Streams {
            order: Order::Submitted {
                next: 0,
                early: BTreeMap::new(),
                spilled: SpilledStreams::new(dir),
            },
            is_stdout_open: true,
        }
    }

    /// Adds the output of the task in `row`, and prints all output that is now in order.
    ///
    /// # Errors
    /// Fails on a write error other than a closed pipe.
    pub fn add(&mut self, row: u64, output: TaggedStreams) -> io::Result<()> {
        let Order::Submitted { next, early, spilled } = &mut self.order else {
            return self.print(output);
        };
        if row != *next && early.len() >= EARLY_ROWS_MAX {
            return spilled.insert(row, output);
        }
        early.insert(row, output);
        while let Some(output) = self.take_next_row()? {
            self.print(output)?;
        }
        Ok(())
    }

    /// Prints all buffered output, skipping unfinished rows. Call this after a timeout or Ctrl-C.
    ///
    /// # Errors
    /// Fails on a write error other than a closed pipe.
    pub fn print_remaining(&mut self) -> io::Result<()> {
        while let Order::Submitted { next, early, spilled } = &self.order
            && (early.range(*next..).next().is_some() || !spilled.is_empty())
        {
            // Fill the unfinished row with empty output, which releases the rows behind it.
            self.add(*next, TaggedStreams::default())?;
        }
        Ok(())
    }

    /// Takes the streams of the next row, if its task has ended.
    fn take_next_row(&mut self) -> io::Result<Option<TaggedStreams>> {
        let Order::Submitted { next, early, spilled } = &mut self.order else {
            return Ok(None);
        };
        let next_output = match early.remove(next) {
            Some(output) => Some(output),
            None => spilled.take(*next)?,
        };
        *next += u64::from(next_output.is_some());
        Ok(next_output)
    }

    fn print(&mut self, tagged: TaggedStreams) -> io::Result<()> {
        let TaggedStreams { written, tag } = tagged;
        if self.is_stdout_open && !is_empty(&written.stdout) {
            let mut stdout = io::stdout().lock();
            let result = written
                .stdout
                .write_to(&mut TagWriter::new(&mut stdout, &tag))
                .and_then(|()| stdout.flush());
            match result {
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
                    self.is_stdout_open = false
                }
                Err(error) => return Err(error),
                Ok(()) => {}
            }
        }
        if is_empty(&written.stderr) {
            return Ok(());
        }
        match written.stderr.write_to(&mut TagWriter::new(&mut io::stderr().lock(), &tag)) {
            Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(error),
            Ok(()) | Err(_) => Ok(()),
        }
    }
}

fn is_empty(text: &StreamContents) -> bool {
    matches!(text, StreamContents::Memory(bytes) if bytes.is_empty())
}

/// Maximum number of rows buffered in memory. Each has two streams of up to 4 KiB.
const EARLY_ROWS_MAX: usize = 4_096;
