//! Writes a table of results as a CSV or NumPy file.

use std::fs;
use std::io;
use std::path::Path;

use muster_proto::text::csv;
use muster_session::FileError;

/// An output format, selected by file extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MatrixFormat {
    /// `.csv`: text, with names in the first row and column.
    Csv,
    /// `.npy`: 64-bit floats, with NaN for missing cells.
    Npy,
}

impl MatrixFormat {
    /// Returns the format for the extension of `path`, if it is supported.
    pub fn of(path: &Path) -> Option<MatrixFormat> {
        match path.extension()?.to_str()? {
            "csv" => Some(MatrixFormat::Csv),
            "npy" => Some(MatrixFormat::Npy),
            _ => None,
        }
    }
}

/// A table of results.
#[derive(Clone, Debug)]
pub struct Matrix {
    /// The row names and the column names.
    pub names: [Vec<String>; 2],
    /// The cells in row-major order.
    pub cells: Vec<Option<String>>,
}

impl Matrix {
    /// Writes the table.
    ///
    /// # Errors
    /// Fails if the file cannot be written, or a cell that must be numeric is not a number.
    pub fn write(&self, path: &Path, format: MatrixFormat) -> Result<(), FileError> {
        let bytes = match format {
            MatrixFormat::Csv => self.csv().into_bytes(),
            MatrixFormat::Npy => self.to_npy().map_err(|source| FileError::new(path, source))?,
        };
        fs::write(path, bytes).map_err(|source| FileError::new(path, source))
    }

    fn csv(&self) -> String {
        let [rows, columns] = &self.names;
        let header = columns.iter().map(|name| csv::text_cell(name.clone()));
        let header = [String::new()].into_iter().chain(header).collect();
        let cell = |cell: &Option<String>| match cell {
            Some(cell) if cell.parse::<f64>().is_ok() => cell.clone(),
            cell => csv::text_cell(cell.clone().unwrap_or_default()),
        };
        let row = |(name, cells): (&String, &[Option<String>])| {
            let name = csv::text_cell(name.clone());
            [name].into_iter().chain(cells.iter().map(cell)).collect()
        };
        let rows = rows.iter().zip(self.cells.chunks(columns.len().max(1)));
        csv::file([header].into_iter().chain(rows.map(row)))
    }

    /// Encodes NPY version 1.0: a Python-syntax header padded to a multiple of 64 bytes, then the
    /// numbers.
    fn to_npy(&self) -> io::Result<Vec<u8>> {
        let [rows, columns] = self.names.each_ref().map(Vec::len);
        let mut header =
            format!("{{'descr': '<f8', 'fortran_order': False, 'shape': ({rows}, {columns}), }}");
        // The header is preceded by its length (2 bytes) and ends with a newline (1 byte).
        let padding = 64 - (NPY_MAGIC.len() + 2 + header.len() + 1) % 64;
        header.extend(std::iter::repeat_n(' ', padding));
        header.push('\n');
        let mut bytes = NPY_MAGIC.to_vec();
        bytes.extend((header.len() as u16).to_le_bytes());
        bytes.extend(header.as_bytes());
        for (index, cell) in self.cells.iter().enumerate() {
            let value = match cell {
                None => Ok(f64::NAN),
                Some(text) => text.trim().parse::<f64>(),
            };
            let value = value.map_err(|_| {
                let [row, column] = [index / columns, index % columns];
                let row = &self.names[0][row];
                let column = &self.names[1][column];
                let text = cell.as_deref().unwrap_or_default();
                io::Error::other(format!(
                    "the result of {row} and {column} is not a number: {text:?}; write to a .csv \
                     file to keep text results"
                ))
            })?;
            bytes.extend(value.to_le_bytes());
        }
        Ok(bytes)
    }
}

const NPY_MAGIC: &[u8] = b"\x93NUMPY\x01\x00";

#[cfg(test)]
mod tests {
    use super::*;

    fn matrix(cells: [&str; 4]) -> Matrix {
        let names = ["=a", "b"].map(str::to_owned).to_vec();
        let cells = cells.map(|cell| Some(cell.to_owned()).filter(|cell| !cell.is_empty()));
        Matrix { names: [names.clone(), names], cells: cells.to_vec() }
    }

    #[test]
    fn csv_escapes_formulas() {
        let text = matrix(["-1.5", "=2", "", "x"]).csv();
        // A leading apostrophe keeps spreadsheets from evaluating the name `=a` and the cell `=2`.
        assert_eq!(text, ",'=a,b\r\n'=a,-1.5,'=2\r\nb,,x\r\n");
    }

    #[test]
    fn npy_data_is_aligned_and_must_be_numeric() {
        let bytes = matrix(["1", "2.5", "", "-3e2"]).to_npy().unwrap();
        // Four 8-byte numbers follow the padded header.
        assert_eq!(bytes.len() % 64, 32);
        assert_eq!(bytes[bytes.len() - 8..], (-300.0_f64).to_le_bytes());
        let error = matrix(["1", "x", "", ""]).to_npy().unwrap_err();
        assert!(error.to_string().contains("=a and b is not a number"), "{error}");
    }
}
