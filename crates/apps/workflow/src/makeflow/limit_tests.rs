//! Tests the size limits of Makeflow workflows, both in Make syntax and in the JX expression
//! language. Exceeding a limit must give an error that names it, and large workflows within the
//! limits must be accepted.

use serde_json::{Value, json};

use super::jx::{External, Variables};
use super::limits::*;
use super::*;

#[test]
fn oversized_jx_error_names_the_limit() {
    let nest_in_lists =
        |text: &str, depth| format!("{}{text}{}", "[".repeat(depth), "]".repeat(depth));
    // Sets `a` to `first`, and then 200 times to `next`. With `a + a`, the size doubles each time.
    let redefine = |first: &str, next: &str| {
        let redefinitions = format!(r#", "a": {next}"#).repeat(200);
        format!(r#"{{"define": {{"a": {first}{redefinitions}}}}}"#)
    };
    let for_clause = " for i in range(1000)";
    for (text, limit) in [
        (r#"[fetch("self"), fetch("self")]"#.to_owned(), JX_FETCH_DEPTH),
        (nest_in_lists(r#"fetch("self")"#, 120), JX_RECURSION),
        (format!("[1{}]", " for i in [1]".repeat(10_000)), JX_RECURSION),
        (nest_in_lists("1", 100_000), JX_DEPTH),
        (format!("a{}", "[0]".repeat(100_000)), JX_DEPTH),
        (format!("a{}", ".len()".repeat(100_000)), JX_DEPTH),
        ("(".repeat(50) + "a" + &("[0]".repeat(50) + ")").repeat(50), JX_DEPTH),
        (redefine("1", "[a]"), JX_DEPTH),
        (redefine("1", "[a, a]"), JX_BYTES),
        (redefine("[1]", "a + a"), JX_ITEMS),
        (redefine(r#""x""#, "a + a"), TEXT_BYTES),
        (redefine(r#""x""#, "join(range(1000), a)"), TEXT_BYTES),
        (redefine(r#""x""#, r#"template("{a}{a}")"#), TEXT_BYTES),
        (redefine(r#""x""#, r#"format("%s%s", a, a)"#), TEXT_BYTES),
        ("range(0, -10000001, -1)".to_owned(), JX_ITEMS),
        (format!("[1{for_clause}{for_clause}{for_clause}]"), JX_ITEMS),
        (format!("[[[1{for_clause}]{for_clause}]{for_clause}]"), JX_BYTES),
    ] {
        let message = evaluate(&text).expect_err("the text exceeds a limit").message;
        assert!(
            message.ends_with(&limit.message()) && message.len() < 200,
            "{text:.60}: {message}"
        );
    }
}

#[test]
fn large_jx_within_limits_evaluates_correctly() {
    for (text, value) in [
        ("1+".repeat(100_000) + "1", json!(100_001)),
        (
            // The inner `n` (1) hides the outer `n` (9999), so the list is small.
            "[[m for n in [1] for m in range(n) for k in range(n)] for n in [9999]]".to_owned(),
            json!([[0]]),
        ),
        ("10 - 2 - 3 * 2 / 3".to_owned(), json!(6)),
        ("false and missing and missing or true".to_owned(), json!(true)),
        (
            "range(5, 0, -2) + range(0) + range(3, 1) + range(0, 4, 2)".to_owned(),
            json!([5, 3, 1, 0, 2]),
        ),
        ("len([l[i] for l in [range(100000)] for i in l])".to_owned(), json!(100_000)),
        (
            // `project` evaluates `a` in each object. The empty object falls back to the outer `a`.
            r#"[project([{"a": 1}, {}], a) for a in [2]]"#.to_owned(),
            json!([[1, 2]]),
        ),
    ] {
        assert_eq!(evaluate(&text), Ok(value), "{text:.60}");
    }
}

#[test]
fn a_million_rules_are_within_the_limits_of_jx() {
    let rule = r#"{"command": "./simulate --seed " + i, "inputs": ["simulate"], "outputs": ["out." + i], "resources": {"cores": 1}}"#;
    assert_eq!(evaluate(&format!("len([{rule} for i in range(1000000)])")), Ok(json!(1_000_000)));
}

#[test]
fn oversized_expansion_error_names_the_limit() {
    // Defines a variable `A` of 2^times bytes.
    let doubled = |times| format!("A=x\n{}", "A=$(A)$(A)\n".repeat(times));
    for (text, limit) in [
        (doubled(45), TEXT_BYTES),
        (format!("A=x\n{}", "A+=$(A)\n".repeat(45)), TEXT_BYTES),
        (format!("A=x\no:\n{}\ttrue\n", "@A+=$(A)\n".repeat(45)), TEXT_BYTES),
        (format!("A=x\n{}o: $A\n\ttrue\n", "A+=$A\n".repeat(23)), RULE_FILES),
        (doubled(20) + &"o:\n\techo $A\n".repeat(2_000), EXPANDED_BYTES),
    ] {
        let error = parse(&text, &|_| None).map(drop).expect_err("the text exceeds a limit");
        assert_eq!(error.message, limit.message(), "{text:.60}");
    }
}

#[test]
fn a_variable_may_be_built_by_many_assignments() {
    for (line, count) in [("A+=a-file-name\n", 200_000), ("A=$A a-file-name\n", 15_000)] {
        let text = format!("A=\n{}o: $A\n\ttrue\n", line.repeat(count));
        assert_eq!(parse(&text, &|_| None).unwrap().rules[0].inputs.len(), count);
    }
}

/// Evaluates JX. Every `fetch` returns `text` itself, so that tests can build fetch cycles.
fn evaluate(text: &str) -> Result<Value, SyntaxError> {
    jx::evaluate(text, &Variables::new(), &SameText(text), jx::Decimals::default())
}

struct SameText<'a>(&'a str);

impl External for SameText<'_> {
    fn read(&self, _: &str) -> Result<String, String> {
        Ok(self.0.to_owned())
    }

    fn list(&self, _: &str) -> Result<Vec<String>, String> {
        Ok(Vec::new())
    }
}
