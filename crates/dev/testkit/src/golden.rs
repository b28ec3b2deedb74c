//! Golden file checks, which ensure that stored formats do not change by accident.
//!
//! Set `MUSTER_GOLDEN=write` to create missing files. Existing files are never changed.

use std::fmt::Debug;
use std::fs;
use std::path::Path;

use muster_proto::machine::{InvalidRecord, Record};

/// Compares a text with a golden file. `advice` says what to do if they differ.
///
/// # Panics
/// Panics if the text differs from the file, or the file is missing.
pub fn assert_golden(path: &Path, actual: &str, advice: &str) {
    let may_write = std::env::var("MUSTER_GOLDEN").is_ok_and(|value| value == "write");
    if may_write && !path.exists() {
        fs::write(path, actual).expect("the golden file is written");
    }
    let path = path.display();
    let expected = fs::read_to_string(path.to_string())
        .unwrap_or_else(|_| panic!("{path} is missing; MUSTER_GOLDEN=write makes it"));
    assert_eq!(actual, expected, "{path} differs: {advice}");
}

/// Compares `bytes` with `tests/golden/NAME.hex` in the crate at `crate_dir`.
///
/// # Panics
/// Panics if the bytes differ from the file, or the file is missing.
pub fn assert_golden_bytes(crate_dir: &str, name: &str, bytes: &[u8]) {
    let digits: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let path = Path::new(crate_dir).join(format!("tests/golden/{name}.hex"));
    let advice = "stored journals hold these bytes. Give the record the next schema, and let the \
                  crate `muster-migrate` convert this one";
    assert_golden(&path, &(digits + "\n"), advice);
}

/// Returns the bytes of a golden file with one line of hexadecimal digits.
///
/// # Panics
/// Panics if the file is missing or contains anything but hexadecimal digits.
pub fn read_hex(path: &Path) -> Vec<u8> {
    let text = fs::read_to_string(path).expect("a golden file");
    let byte =
        |offset| u8::from_str_radix(&text[offset..offset + 2], 16).expect("hexadecimal digits");
    (0..text.trim_end().len()).step_by(2).map(byte).collect()
}

/// Encodes a journal record.
pub fn encode(record: &impl Record) -> Vec<u8> {
    let mut bytes = Vec::new();
    record.encode(&mut bytes);
    bytes
}

/// Checks that each record encodes to the bytes in its golden file, and decodes back. Also checks
/// that decoding rejects missing bytes, extra bytes and a schema (encoding version) above
/// `newest_schema`.
///
/// `records` pairs each record with its golden file's name, which ends in the file's schema.
///
/// # Panics
/// Panics if any record fails a check.
pub fn assert_records<R>(crate_dir: &str, records: Vec<(&str, R)>, newest_schema: u8)
where
    R: Record + Debug + PartialEq,
{
    for (name, record) in records {
        // An encoded record starts with its kind (byte 0) and its schema number (byte 1).
        let bytes = encode(&record);
        assert_golden_bytes(crate_dir, name, &bytes);
        assert_eq!(R::decode(&bytes), Ok(record), "{name}");
        let truncated = (0..bytes.len()).map(|length| bytes[..length].to_vec());
        let extended = [&bytes[..], &[0]].concat();
        for malformed in truncated.chain([extended]) {
            let decoded = R::decode(&malformed);
            let length = malformed.len();
            assert_eq!(decoded, Err(InvalidRecord::Malformed), "{name}, {length} bytes");
        }
        let kind = bytes[0];
        let schema = newest_schema + 1;
        let newer = [&[kind, schema], &bytes[2..]].concat();
        let expected_error = Err(InvalidRecord::Newer { kind, schema });
        assert_eq!(R::decode(&newer), expected_error, "{name}");
    }
    // An unknown kind must also be reported as coming from a newer release.
    let kind = 200;
    let schema = 1;
    let expected_error = Err(InvalidRecord::Newer { kind, schema });
    assert_eq!(R::decode(&[kind, schema]), expected_error);
}
