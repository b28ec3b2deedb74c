//! Tests for simulating a job list in CSV. The simulator must run exactly these tasks. A person's
//! rows with equal submit times are submitted in row order, except that a row follows the
//! predecessor named in its `after` column.

use muster_proto::rng::Rng;

use crate::common::*;

#[test]
fn simulated_tasks_match_the_job_list() {
    for (seed, count) in (0..).zip([1, 7, 40, 40, 40, 40, 90, 300]) {
        let rows = random_rows(seed, count);

        let report = simulate_with_files(SCENARIO, &[("jobs.csv", &to_table(&rows))]);

        assert_eq!((report.submitted, report.received), (count, count), "seed {seed}");
        let sum = |field: fn(&Row) -> u64| rows.iter().map(field).sum::<u64>();
        let core_s = sum(|row| row.cores * row.run_s);
        assert_near(report.core_days.busy * 86_400.0, core_s as f64, 1e-9);
        // Each input and output crosses the link between the master and site `s` once.
        let link = report.links.iter().find(|link| link.lower == "s").unwrap();
        assert_eq!(link.files_down, sum(|row| row.input_bytes), "seed {seed}");
        assert_eq!(link.files_up, sum(|row| row.output_bytes), "seed {seed}");
        for person in PEOPLE {
            let mut expected = Vec::from_iter(rows.iter().filter(|row| row.person == person));
            expected.sort_by_key(|row| row.submit_s);
            let mut actual =
                Vec::from_iter(report.tasks.iter().filter(|task| task.submitter == person));
            actual.sort_unstable_by_key(|task| task.task);
            assert_eq!(
                Vec::from_iter(actual.iter().map(|task| (
                    &task.id,
                    task.cores as u64,
                    task.memory_bytes
                ))),
                Vec::from_iter(expected.iter().map(|row| (&row.id, row.cores, row.memory_bytes))),
                "seed {seed}"
            );
            for (task, row) in actual.iter().zip(expected) {
                assert_eq!(task.submitted_s as u64, row.submit_s, "seed {seed}");
                // Workers are named `SITE-POOL-NUMBER`.
                assert!(task.worker.starts_with("s-p-"), "{task:?}");
            }
        }
    }
}

#[test]
fn row_is_submitted_right_after_a_predecessor_listed_later() {
    // `a` is listed first but waits for `c`, so it is submitted after `c`. `c` fails, so `a` does
    // too.
    let table = "id,run_time,after,fails\na,1,c,\nb,1,,\nc,1,,1\nd,1,,\n";

    let mut tasks = simulate_with_files(SCENARIO, &[("jobs.csv", table)]).tasks;

    tasks.sort_unstable_by_key(|task| task.task);
    assert_eq!(
        Vec::from_iter(tasks.iter().map(|task| (&*task.id, task.outcome))),
        [("b", "done"), ("c", "failed"), ("a", "failed"), ("d", "done")]
    );
}

#[test]
fn people_who_take_turns_to_submit_get_all_their_results() {
    let rows = (0..900).map(|row| format!("{row},5,{}\n", PEOPLE[row % 3]));
    let table = format!("submit,run_time,task_submitter\n{}", String::from_iter(rows));

    let report = simulate_with_files(SCENARIO, &[("jobs.csv", &table)]);

    assert_eq!((report.received, report.tasks.len()), (900, 900));
}

#[test]
fn a_job_after_a_pause_of_months_still_runs() {
    let report = simulate_with_files(SCENARIO, &[("jobs.csv", "submit,run_time\n0,1\n70d,1\n")]);
    assert_eq!(report.received, 2);
}

struct Row {
    id: String,
    submit_s: u64,
    run_s: u64,
    cores: u64,
    memory_bytes: u64,
    input_bytes: u64,
    output_bytes: u64,
    person: &'static str,
    /// The `id` of the predecessor, or empty if there is none.
    after: String,
}

fn random_rows(seed: u64, count: u64) -> Vec<Row> {
    let mut rng = Rng::new(seed);
    let mut rows: Vec<Row> = Vec::new();
    for number in 0..count {
        // Depending on the seed, use one to three submit times, and either one or three people.
        let submit_s = 100 * rng.below(1 + seed % 3);
        let person = PEOPLE[rng.below(1 + seed % 2 * 2) as usize];
        // The index is usually out of range, so most rows have no predecessor.
        let predecessor = rows.get(rng.below(4 * count) as usize);
        let predecessor =
            predecessor.filter(|row| row.person == person && row.submit_s <= submit_s);
        rows.push(Row {
            after: predecessor.map(|row| row.id.clone()).unwrap_or_default(),
            id: format!("sample{}", count - number),
            submit_s,
            run_s: rng.between(1, 60),
            cores: 1 << rng.below(3),
            memory_bytes: rng.between(1, 4_000) << 20,
            input_bytes: rng.below(20) * 100_000,
            output_bytes: rng.below(3) * 50_000,
            person,
        });
    }
    rows
}

fn to_table(rows: &[Row]) -> String {
    let lines = rows.iter().map(|row| {
        let Row {
            id,
            submit_s,
            run_s,
            cores,
            memory_bytes: memory,
            input_bytes: input,
            output_bytes: output,
            person,
            after,
        } = row;
        format!("{id},{submit_s},{run_s},{cores},{memory},{input},{output},{person},{after}\n")
    });
    format!(
        "id,submit,run_time,cores,memory,input,output,task_submitter,after\n{}",
        String::from_iter(lines)
    )
}

const PEOPLE: [&str; 3] = ["owner", "第二", "第三"];
/// `own_input` and `output` set default file sizes, to check that a row's sizes override them.
const SCENARIO: &str = "master = [{ name = 'm' }]\nsite = [{ name = 's' }]\n\
    pool = [{ name = 'p', site = 's', total_workers = 4, cores = 16, memory = '64GB' }]\n\
    work = [{ from = 'jobs.csv', own_input = '1MB', output = '1MB' }]";
