use super::*;

fn usual() -> JobKind {
    JobKind {
        priority: 0,
        category: "jobs".to_owned(),
        cores: 1,
        ..JobKind::default()
    }
}

/// Returns each kind as text, with the submits, run times and files of its jobs in seconds and bytes.
fn list(text: &str) -> Vec<String> {
    let list = read(text, &usual()).expect("a list");
    let job = |job: &ListedTask| {
        let seconds = |span: Span| span.as_secs_f64();
        let (at, run) = (seconds(job.at), seconds(job.run_time));
        match (job.input_bytes, job.output_bytes) {
            (0, 0) => format!(" {at}+{run}"),
            (input, output) => format!(" {at}+{run}({input},{output})"),
        }
    };
    let kinds = list.iter();
    let kinds = kinds.map(|(kind, jobs)| {
        let jobs: String = jobs.iter().map(job).collect();
        format!(
            "{} {} {}:{jobs}",
            kind.category, kind.cores, kind.memory_bytes
        )
    });
    kinds.collect()
}

#[test]
fn a_table_has_the_columns_that_its_heading_names() {
    assert_eq!(list("run\n60\n1.5\n"), ["jobs 1 0: 0+60 0+1.5"]);
    let text = "\
id, Submit Time, Run time, Cores, Memory, Category, Input, Output
# measured in May
a, 100, 1h, 8, 2GB, dock it, 5MB, 10
b, 160, 90, , , dock it, ,

c, 40, 30, 8, 2000000000, dock it, ,
";
    assert_eq!(
        list(text),
        [
            "dock_it 1 0: 160+90",
            "dock_it 8 2000000000: 40+30 100+3600(5000000,10)"
        ]
    );
}

#[test]
fn errors_name_the_column_or_the_row() {
    let said = |text: &str| read(text, &usual()).unwrap_err().to_string();
    assert_eq!(said(""), "has no jobs with a run time");
    assert_eq!(said("run\n"), "has no jobs with a run time");
    assert_eq!(
        said("id,cores\n1,2\n"),
        "has no column with run times: its first row must have a heading such as run_time"
    );
    assert_eq!(
        said("run,cores\n60,1\nlong,1\n"),
        "has \"long\" in row 3 where a run time, in seconds or with a unit, should be"
    );
    assert_eq!(
        said("run,cores\n60,0\n"),
        "has \"0\" in row 2 where a number of cores should be"
    );
}

#[test]
fn logs_of_the_parallel_workloads_archive_are_read() {
    let text = "\
; Version: 2.2
; Computer: a cluster
1 10 5 3600 4 -1 -1 4 7200 -1 1 3 1 7 1 1 -1 -1
2 20 -1 -1 1 -1 -1 1 600 -1 5 3 1 7 1 1 -1 -1
3 30 0 60 -1 -1 1000 2 600 -1 1 3 1 -1 1 1 -1 -1
";
    assert_eq!(
        list(text),
        ["jobs 2 2048000: 30+60", "program7 4 0: 10+3600"],
        "the second was cancelled before it ran"
    );
}

#[test]
fn transactions_logs_of_work_queue_are_read() {
    let text = "\
# time manager_pid MANAGER START|END time_from_origin
1000000 77 MANAGER START 0
2000000 77 TASK 1 WAITING dock FIRST_RESOURCES {\"cores\":[2,\"cores\"],\"memory\":[100,\"MB\"]}
2500000 77 TASK 2 WAITING dock FIRST_RESOURCES {}
3000000 77 TASK 1 RUNNING  127.0.0.1:9  FIRST_RESOURCES {\"cores\":[2,\"cores\"]}
9000000 77 TASK 1 WAITING_RETRIEVAL  127.0.0.1:9
9500000 77 TASK 1 RETRIEVED SUCCESS 0  {} {\"wq_input_size\":[3,\"MB\"],\"wq_output_size\":[1,\"MB\"]}
9600000 77 TASK 1 DONE SUCCESS 0  {} {}
";
    assert_eq!(list(text), ["dock 2 100000000: 2+6(3000000,1000000)"]);
}
