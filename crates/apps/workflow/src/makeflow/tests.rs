//! Tests parsing and scheduling of Makeflow workflows, in Make-like syntax and in JX (JSON with
//! expressions).

use proptest::prelude::*;
use serde_json::json;

use super::jx::{External, Variables};
use super::*;

fn parse_workflow(text: &str) -> Result<Makeflow, SyntaxError> {
    parse(text, &|name| (name == "HOME").then(|| "/home".to_owned()))
}

fn first_rule(text: &str) -> Rule {
    parse_workflow(text).expect("the workflow is valid").rules.remove(0)
}

struct NoFiles;

impl External for NoFiles {
    fn read(&self, file: &str) -> Result<String, String> {
        Err(format!("{file} is not there"))
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, String> {
        Err(format!("{directory} is not there"))
    }
}

#[test]
fn parses_rule_files_variables_and_resources() {
    // `out->o` names the file `o` in the sandbox. `@N=3` overrides `N` for this rule only, after
    // `CORES` has been set to 2.
    let text =
        "N=2\nCATEGORY=map\nCORES=$(N)\nout->o: in\n@N=3\n\tcat in > o; echo $(N) \\$HOME $HOME\n";
    let makeflow = parse_workflow(text).expect("the workflow is valid");
    let rule = &makeflow.rules[0];
    assert_eq!(rule.command(), "cat in > o; echo 3 $HOME /home");
    assert_eq!(makeflow.name(&rule.outputs[0]), "out");
    assert_eq!(rule.outputs[0].sandbox_name.as_deref(), Some("o"));
    assert_eq!((&*rule.category, makeflow.resources(rule).cores), ("map", Some(2)));
    assert!(first_rule("a:\n\tLOCAL touch a\n").is_local);
}

#[test]
fn an_error_has_its_line_column_and_text() {
    // The rule on line 3 has no command.
    let error = parse_workflow("a: b\n\ttouch a\nx: y\n").unwrap_err();
    assert_eq!((error.line, &*error.text), (3, "x: y"), "{error}");
    let error = parse_workflow("a: $(NOTHING)\n\ttouch a\n").unwrap_err();
    assert_eq!((error.line, error.column), (1, 4), "{error}");
}

#[test]
fn jx_makes_a_rule_for_each_value() {
    let text = r#"{"define": {"n": 3}, "rules": [{"command": format("touch %d", i), "outputs": [format("%d", i)]} for i in range(n)]}"#;
    let value = jx::evaluate(text, &Variables::new(), &NoFiles, jx::Decimals::default())
        .expect("the JX text is valid");
    let makeflow = from_json(&value).expect("the workflow is valid");
    let commands: Vec<String> = makeflow.rules.iter().map(Rule::command).collect();
    assert_eq!(commands, ["touch 0", "touch 1", "touch 2"]);
    let overrides = Variables::from([("n".to_owned(), json!(1))]);
    let value = jx::evaluate(text, &overrides, &NoFiles, jx::Decimals::default())
        .expect("the JX text is valid");
    assert_eq!(value["rules"].as_array().map(Vec::len), Some(1));
}

#[test]
fn jx_refuses_logical_operators_on_numbers() {
    for text in ["5 and 3", "5 or 3"] {
        let result = jx::evaluate(text, &Variables::new(), &NoFiles, jx::Decimals::default());
        assert!(result.is_err(), "{text}");
    }
}

#[test]
fn jx_schema_names_the_types_of_fields() {
    for text in [r#"schema({"a": 1, "b": []})"#, r#"schema([{"a": 1, "b": []}])"#] {
        let schema = jx::evaluate(text, &Variables::new(), &NoFiles, jx::Decimals::default());
        assert_eq!(schema.ok(), Some(json!({"a": "integer", "b": "array"})), "{text}");
    }
}

#[test]
fn dependency_cycle_is_rejected() {
    let makeflow =
        parse_workflow("a: b\n\tcp b a\nb: a\n\tcp a b\n").expect("the workflow is valid");
    assert!(Graph::of(&makeflow).is_err());
}

#[test]
fn failed_rule_blocks_only_its_dependents() {
    // Rule 1 (b) depends on rule 0 (a). Rule 2 (c) is independent.
    let text = "a:\n\ttouch a\nb: a\n\ttouch b\nc:\n\ttouch c\n";
    let makeflow = parse_workflow(text).expect("the workflow is valid");
    let graph = Graph::of(&makeflow).expect("the dependency graph is valid");
    let mut schedule = Schedule::new(&makeflow, &graph, &[false; 3], Collection::None);
    assert_eq!(schedule.ready().collect::<Vec<_>>(), [0, 2]);
    schedule.start(0);
    schedule.fail(0);
    schedule.start(2);
    schedule.succeed(&makeflow, &graph, 2);
    assert_eq!(schedule.ready().count(), 0);
    // The counts are of waiting, running, complete and failed rules.
    assert_eq!(schedule.counts(), [1, 0, 1, 1]);
}

#[test]
fn input_named_twice_stays_until_its_last_reader_ends() {
    let makeflow = parse_workflow("a:\n\ttouch a\nb: a->x a->y\n\ttouch b\nc: a\n\ttouch c\n")
        .expect("the workflow is valid");
    let graph = Graph::of(&makeflow).expect("the dependency graph is valid");
    let mut schedule = Schedule::new(&makeflow, &graph, &[false; 3], Collection::AtCount(1));
    let deleted = [0, 1, 2].map(|rule| {
        schedule.start(rule);
        schedule.succeed(&makeflow, &graph, rule).len()
    });
    // The number of files deleted after each rule: `a` is deleted only after rule c.
    assert_eq!(deleted, [0, 0, 1]);
}

/// Generates random sequences of workflow tokens.
fn random_tokens() -> impl Strategy<Value = String> {
    let parts = [
        "a",
        "b ",
        ":",
        "=",
        "+=",
        "\n",
        "\t",
        "\\",
        "\"",
        "'",
        "$",
        "$(",
        ")",
        "${",
        "#",
        "@X",
        "export ",
        "LOCAL ",
        "MAKEFLOW ",
        "->",
        ".MAKEFLOW CATEGORY ",
        ".SIZE ",
        "CORES",
        "{",
        "}",
        "[",
        "]",
        ",",
        "\"rules\"",
        "for ",
        " in ",
        "range(",
        "1",
        "-",
        "é",
        "\u{0}",
        "if ",
        "let",
        "template(",
        "%d",
        "\r\n",
    ];
    proptest::collection::vec(proptest::sample::select(parts.to_vec()), 0..40)
        .prop_map(|parts| parts.concat())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3_000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn odd_texts_are_read_or_refused(text in random_tokens()) {
        if let Err(error) = parse_workflow(&text) {
            prop_assert!(error.line <= text.lines().count() + 1 && !error.to_string().is_empty());
        }
        if let Ok(value) = jx::evaluate(&text, &Variables::new(), &NoFiles, jx::Decimals::default()) {
            from_json(&value).ok();
        }
    }

    /// Each rule runs once, after the rules that produce its inputs.
    #[test]
    fn rules_run_in_an_order_that_their_files_allow(needs in proptest::collection::vec(proptest::collection::btree_set(0_usize..30, 0..4), 1..30)) {
        let rule = |(number, needs): (usize, &std::collections::BTreeSet<usize>)| {
            let needs: String = needs.iter().filter(|need| **need < number).map(|need| format!(" f{need}")).collect();
            format!("f{number}:{needs}\n\ttouch f{number}\n")
        };
        let text: String = needs.iter().enumerate().map(rule).collect();
        let makeflow = parse_workflow(&text).expect("the workflow is valid");
        let graph = Graph::of(&makeflow).expect("the dependency graph is valid");
        let mut schedule = Schedule::new(&makeflow, &graph, &vec![false; needs.len()], Collection::None);
        let mut done = vec![false; needs.len()];
        while let Some(rule) = schedule.ready().last() {
            for input in &makeflow.rules[rule as usize].inputs {
                let maker = graph.producer_of(&makeflow, input.file).expect("a rule");
                prop_assert!(done[maker as usize]);
            }
            schedule.start(rule);
            schedule.succeed(&makeflow, &graph, rule);
            prop_assert!(!std::mem::replace(&mut done[rule as usize], true));
        }
        prop_assert!(done.iter().all(|done| *done));
    }
}

#[test]
fn five_chains_of_six_steps_take_eight_rounds_on_four_slots() {
    let rule = |number: u32| {
        let input =
            if number.is_multiple_of(6) { String::new() } else { format!("f{}", number - 1) };
        format!("f{number}: {input}\n\ttouch f{number}\n")
    };
    let makeflow =
        parse_workflow(&String::from_iter((0..30).map(rule))).expect("the workflow is valid");
    let graph = Graph::of(&makeflow).expect("the dependency graph is valid");
    for (collection, expected_rounds) in [(Collection::None, 8), (Collection::AtCount(1), 12)] {
        let mut schedule = Schedule::new(&makeflow, &graph, &[false; 30], collection);
        let mut rounds = 0;
        while let round @ [_, ..] = &Vec::from_iter(schedule.ready().take(4))[..] {
            for rule in round {
                schedule.start(*rule);
                schedule.succeed(&makeflow, &graph, *rule);
            }
            rounds += 1;
        }
        assert_eq!(rounds, expected_rounds);
    }
}

#[test]
fn forecast_predicts_duration_critical_path_and_concurrency() {
    // Rule a takes 1 µs. Then b, c and d can run in parallel for 5 µs each, and finally e takes 2
    // µs.
    let text = "a:\n\ta\nb: a\n\tb\nc: a\n\tc\nd: a\n\td\ne: b c d\n\te\n";
    let makeflow = parse_workflow(text).expect("the workflow is valid");
    let graph = Graph::of(&makeflow).expect("the dependency graph is valid");
    let forecast = Forecast::new(&makeflow, &graph, &[1, 5, 5, 5, 2]);
    // The workflow's duration with one, two and three concurrent jobs.
    assert_eq!([1, 2, 3].map(|jobs| forecast.duration_us(jobs)), [18, 13, 8]);
    let (path, duration) = forecast.critical_path();
    assert_eq!((path.len(), duration, forecast.best_jobs()), (3, 8, 3));
}
