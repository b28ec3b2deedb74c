//! Tests the error messages for invalid scenarios. Each block of `errors.txt` breaks the valid
//! scenario `SMALL`, either with an edit (the lines `- old` and `+ new`) or with an override (`set
//! key=value`). The block's last line, `! message`, is the expected error.

use super::*;

const ERRORS: &str = include_str!("errors.txt");

#[test]
fn each_error_has_its_message() {
    // The first block is the file's introduction.
    let blocks = ERRORS.split("\n\n").skip(1);
    for block in blocks {
        let lines: Vec<String> = block.lines().map(|line| line.replace("\\n", "\n")).collect();
        let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
        let (text, set, message) = match lines[..] {
            [old, new, message] => {
                let old = &old[2..];
                let new = new.strip_prefix("+ ").unwrap_or_default();
                assert!(SMALL.contains(old), "{old:?} is not in the small scenario");
                (SMALL.replacen(old, new, 1), Vec::new(), message)
            }
            [set, message] => {
                let set = set.strip_prefix("set ").and_then(|set| set.split_once('='));
                (SMALL.to_owned(), to_overrides(&[set.expect(block)]), message)
            }
            _ => panic!("{block}"),
        };
        let error = Scenario::load(&text, &set, &mut read_fixture_file).expect_err(block);
        assert_eq!(format!("! {error}"), message, "for {block}");
    }
}

fn read_fixture_file(name: &str) -> Result<String, String> {
    match name {
        "words.csv" => Ok("seconds\n60\nsoon\nlater\n".to_owned()),
        "wide.csv" => Ok("job,runtime\n1,60\n2,90\n".to_owned()),
        _ => Err("No such file or directory".to_owned()),
    }
}
