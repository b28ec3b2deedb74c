//! Reads the results that a built-in scenario states in its description.

pub const HOUR: f64 = 3_600.0;

/// Reads a number from a scenario's description. For example, returns 3.5 for the unit "days" and
/// the text "# Results: about 3.5 days".
pub fn stated_result(text: &str, unit: &str) -> f64 {
    let (_, results) = text.split_once("# Results:").unwrap();
    let (before, _) = results.split_once(unit).unwrap();
    before.split_whitespace().last().unwrap().parse().unwrap()
}
