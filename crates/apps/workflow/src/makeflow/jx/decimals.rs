//! Formats floating-point numbers for JX, Makeflow's expression language.

/// The format of floating-point numbers. A workflow keeps its format across runs, because file
/// names depend on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Decimals {
    /// Like C's `%.16g`, as Makeflow does: `1`, `0.3`, `1e-05`.
    #[default]
    AsMakeflow,
    /// Like JSON: `1.0`, `0.30000000000000004`, `0.00001`.
    AsJson,
}

/// Formats a number like C's `%e`, with an exponent of at least two digits.
pub(super) fn format_scientific(number: f64, precision: usize) -> String {
    let (digits, exponent) = split_exponent(number, precision);
    format!("{digits}e{exponent:+03}")
}

/// Formats a number like C's `%g`, with `significant` significant digits.
pub(super) fn format_general(number: f64, significant: usize) -> String {
    let precision = significant.max(1) - 1;
    let (digits, exponent) = split_exponent(number, precision);
    let trim_zeros = |digits: &str| {
        let shorter = digits.trim_end_matches('0').trim_end_matches('.');
        if digits.contains('.') { shorter } else { digits }.to_owned()
    };
    // `%g` uses fixed notation for exponents from -4 to `precision`, and otherwise scientific.
    match usize::try_from(precision as i64 - exponent) {
        Ok(places) if exponent >= -4 => trim_zeros(&format!("{number:.places$}")),
        Ok(_) | Err(_) => format!("{}e{exponent:+03}", trim_zeros(&digits)),
    }
}

fn split_exponent(number: f64, precision: usize) -> (String, i64) {
    let text = format!("{number:.precision$e}");
    let (digits, exponent) = text.split_once('e').unwrap_or((&text, "0"));
    (digits.to_owned(), exponent.parse().unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatting_matches_makeflow() {
        let numbers = [1.0, 0.1 * 3.0, 1e-5, 0.0001, 1e15, 1e16, -1.0 / 3.0, 0.0];
        let expected = "1 0.3 1e-05 0.0001 1000000000000000 1e+16 -0.3333333333333333 0";
        assert_eq!(numbers.map(|number| format_general(number, 16)).join(" "), expected);
        assert_eq!(format_general(1_234_567.0, 6), "1.23457e+06");
    }
}
