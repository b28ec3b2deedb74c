//! Stores the cells of a wavefront computation, and runs the user's program to compute a cell from
//! its left, lower and diagonal neighbours. The user supplies row 0 and column 0, the *borders*.
//!
//! Throughout this file, `size` is `[width, height]` without the borders. `start` holds the user's
//! coordinates for cell (1, 1). For example, with `[10, 20]`, cell (2, 1) appears as `11 20` in
//! input and result lines.

use std::fs;
use std::path::{Path, PathBuf};

use crate::wavefront::WavefrontBlock;
use muster_plan::arguments::plain_text;
use muster_proto::os_text;
use muster_session::FileError;

use crate::engine::jobs::ChildProcesses;
use crate::engine::matrix::Matrix;

/// The cell values, including the borders.
#[derive(Debug)]
pub struct WavefrontTable {
    size: [usize; 2],
    start: [usize; 2],
    pub values: Values,
}

/// Where the cell values are stored.
#[derive(Debug)]
pub enum Values {
    /// In memory, in row-major order.
    Memory(Vec<Option<Box<[u8]>>>),
    /// In one file per cell, such as `R.2.1` for cell (2, 1).
    Files,
}

impl WavefrontTable {
    /// Creates a table that stores its values in files. Fails if a border file is missing.
    pub fn of_files(size: [usize; 2]) -> Result<WavefrontTable, FileError> {
        let columns = (0..=size[0]).map(|x| (x, 0));
        let rows = (0..=size[1]).map(|y| (0, y));
        for (x, y) in columns.chain(rows) {
            let path = value_file(x, y);
            fs::metadata(&path).map_err(|source| FileError::new(path, source))?;
        }
        Ok(WavefrontTable { size, start: [1, 1], values: Values::Files })
    }

    /// Reads the borders from `input`, and adds the result lines of an earlier run.
    pub fn read(
        input: &Path,
        previous_results: &[u8],
        size: [usize; 2],
        start: [usize; 2],
    ) -> Result<WavefrontTable, FileError> {
        let borders = fs::read(input).map_err(|source| FileError::new(input, source))?;
        let mut table = WavefrontTable {
            size,
            start,
            values: Values::Memory(vec![None; (size[0] + 1) * (size[1] + 1)]),
        };
        table.add(&os_text::decode(&plain_text(&borders)));
        table.add(previous_results);
        Ok(table)
    }

    pub fn is_known(&self, x: usize, y: usize) -> bool {
        match &self.values {
            Values::Memory(values) => values[self.cell_index(x, y)].is_some(),
            Values::Files => x == 0 || y == 0,
        }
    }

    fn cell_index(&self, x: usize, y: usize) -> usize {
        y * (self.size[0] + 1) + x
    }

    /// Parses lines of the form `X Y VALUE` and stores the values. Invalid lines are skipped.
    pub fn add(&mut self, lines: &[u8]) {
        for line in lines.split(|byte| *byte == b'\n') {
            let line = line.trim_ascii_start();
            let mut fields = line.splitn(3, |byte| b" \t,;".contains(byte));
            // Parses the next field as a user's coordinate, and converts it to a table coordinate.
            let mut coordinate = |axis: usize| -> Option<usize> {
                let coordinate: usize = str::from_utf8(fields.next()?).ok()?.parse().ok()?;
                let coordinate = (coordinate + 1).checked_sub(self.start[axis])?;
                Some(coordinate).filter(|coordinate| *coordinate <= self.size[axis])
            };
            let (Some(x), Some(y)) = (coordinate(0), coordinate(1)) else {
                continue;
            };
            let index = self.cell_index(x, y);
            if let (Values::Memory(values), Some(value)) = (&mut self.values, fields.next()) {
                values[index] = Some(value.trim_ascii_end().into());
            }
        }
    }

    fn value(&self, x: usize, y: usize) -> &[u8] {
        match &self.values {
            Values::Memory(values) => values[self.cell_index(x, y)].as_deref().unwrap_or_default(),
            Values::Files => &[],
        }
    }

    /// Returns the values of the left, the lower and the diagonal neighbour.
    pub fn neighbours(&self, x: usize, y: usize) -> [Box<[u8]>; 3] {
        [(x - 1, y), (x, y - 1), (x - 1, y - 1)].map(|(x, y)| self.value(x, y).into())
    }

    /// Returns the cells to the left of and below a block, as `X Y VALUE` lines.
    pub fn borders(&self, block: WavefrontBlock) -> Vec<u8> {
        let left = block.x - 1;
        let below = block.y - 1;
        let row = (left..block.x + block.width).map(|x| (x, below));
        let column = (block.y..block.y + block.height).map(|y| (left, y));
        let lines = row.chain(column).map(|(x, y)| {
            let [user_x, user_y] = [x + self.start[0] - 1, y + self.start[1] - 1];
            [format!("{user_x} {user_y} ").as_bytes(), self.value(x, y), b"\n"].concat()
        });
        lines.collect::<Vec<_>>().concat()
    }

    /// Returns the values without the borders.
    pub fn matrix(&self) -> Matrix {
        let name = |number: usize| number.to_string();
        let cells = (1..=self.size[0]).flat_map(|x| {
            (1..=self.size[1]).map(move |y| {
                let value = self.value(x, y);
                (!value.is_empty()).then(|| String::from_utf8_lossy(value).into_owned())
            })
        });
        Matrix {
            names: self.size.map(|size| (1..=size).map(name).collect()),
            cells: cells.collect(),
        }
    }
}

/// The program that computes a cell.
#[derive(Debug)]
pub struct CellFunction {
    program: PathBuf,
    start: [usize; 2],
}

impl CellFunction {
    /// Creates the function. `start` gives the coordinates that the program receives for the first
    /// cell.
    pub fn new(program: PathBuf, start: [usize; 2]) -> CellFunction {
        CellFunction { program, start }
    }

    pub fn program(&self) -> &Path {
        &self.program
    }

    /// Computes a cell from its neighbours' values. Returns either an `X Y VALUE` line or an error
    /// message.
    pub fn compute(
        &self,
        x: usize,
        y: usize,
        neighbours: &[Box<[u8]>; 3],
        processes: &ChildProcesses,
    ) -> (Vec<u8>, Option<String>) {
        let [x, y] = [x + self.start[0] - 1, y + self.start[1] - 1];
        match self.call(x, y, neighbours, processes) {
            Ok(value) => ([format!("{x} {y} ").as_bytes(), &value, b"\n"].concat(), None),
            Err(reason) => (Vec::new(), Some(format!("cell {x} {y}: {reason}"))),
        }
    }

    fn call(
        &self,
        x: usize,
        y: usize,
        neighbours: &[Box<[u8]>; 3],
        processes: &ChildProcesses,
    ) -> Result<Vec<u8>, String> {
        let to_message = |error: std::io::Error| error.to_string();
        let directory = tempfile::tempdir().map_err(to_message)?;
        muster_store::create_private(directory.path()).map_err(to_message)?;
        let mut arguments = vec![x.to_string().into(), y.to_string().into()];
        // The program gets one file each for the left, lower and diagonal neighbour.
        for (name, value) in ["xfile", "yfile", "dfile"].iter().zip(neighbours) {
            let file = directory.path().join(name);
            fs::write(&file, [value, &b"\n"[..]].concat()).map_err(to_message)?;
            arguments.push(file.into_os_string());
        }
        let output = processes.call(&self.program, arguments, None)?;
        let value = output.trim_ascii_end();
        if value.contains(&b'\n') {
            Err("the function printed more than one line".to_owned())
        } else {
            Ok(value.to_vec())
        }
    }

    /// Computes a cell's file from its neighbours' files. Returns an empty output, because the
    /// value goes to the file, and an error message if the computation failed.
    pub fn compute_file(
        &self,
        x: usize,
        y: usize,
        processes: &ChildProcesses,
    ) -> (Vec<u8>, Option<String>) {
        let files = [value_file(x - 1, y), value_file(x, y - 1), value_file(x - 1, y - 1)];
        let output = processes.call(&self.program, files, None);
        let result = output.and_then(|output| {
            fs::write(value_file(x, y), output).map_err(|error| error.to_string())
        });
        (Vec::new(), result.err().map(|reason| format!("cell {x} {y}: {reason}")))
    }
}

fn value_file(x: usize, y: usize) -> PathBuf {
    format!("R.{x}.{y}").into()
}
