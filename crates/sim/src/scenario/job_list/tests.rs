//! Tests for reading a scenario's job list from a table or from another system's log.
//!
//! "Accounting records" are the output of Slurm's `sacct`. They also have rows for the steps within
//! a job, such as `1.batch`, which must be skipped. Every list here has the name `t`.

use super::*;

fn default_kind() -> JobKind {
    JobKind { priority: 0, category: "jobs".to_owned(), cores: 1, ..JobKind::default() }
}

/// Parses a job list and formats each job. For example, `7 dock 4 1024: 10+60` is job 7 in the
/// category `dock`, with 4 cores and 1024 bytes of memory. It is submitted at 10 s and runs for 60
/// s. Any other settings follow, such as `gpus=2`.
fn describe_jobs(text: &str) -> Vec<String> {
    let list = read("t", text, &default_kind()).expect("the job list is valid");
    let describe = |job: &ListedTask| {
        let kind = &list.kinds[job.kind];
        let at = job.at.as_secs_f64();
        let run = job.run_time.as_secs_f64();
        let parts = [
            Some(format!(
                "{} {} {} {}: {at}+{run}",
                job.id, kind.category, kind.cores, kind.memory_bytes
            )),
            job.input_bytes.map(|bytes| format!(" in={bytes}")),
            job.output_bytes.map(|bytes| format!(" out={bytes}")),
            (kind.gpus > 0).then(|| format!(" gpus={}", kind.gpus)),
            kind.time_limit.map(|limit| format!(" limit={}", limit.as_secs_f64())),
            kind.submitter.as_ref().map(|name| format!(" by {name}")),
        ];
        parts.into_iter().flatten().collect()
    };
    list.jobs.iter().map(describe).collect()
}

#[test]
fn columns_are_matched_by_header_name() {
    assert_eq!(describe_jobs("run\n60\n1.5\n"), ["1 jobs 1 0: 0+60", "2 jobs 1 0: 0+1.5"]);
    let text = "\
id, Submit Time, Run time, Cores, Memory, Category, Input, Output
# measured in May
a, 100, 1h, 8, 2GB, dock it, 5MB, 10
b, 160, 90, , , dock it, ,,,

c, 40, 30, 8, 2000000000, dock it, ,
";
    assert_eq!(
        describe_jobs(text),
        [
            "a dock_it 8 2000000000: 100+3600 in=5000000 out=10",
            "b dock_it 1 0: 160+90",
            "c dock_it 8 2000000000: 40+30",
        ]
    );
}

#[test]
fn errors_name_the_column_or_the_row() {
    let error_for = |text: &str| read("t", text, &default_kind()).unwrap_err().to_string();
    assert_eq!(error_for(""), "has no jobs with a run time");
    assert_eq!(error_for("run\n"), "has no jobs with a run time");
    assert_eq!(
        error_for("id,cores\n1,2\n"),
        "has no column with run times: its first row must have a heading such as run_time"
    );
    assert_eq!(
        error_for("run,cores\n60,0\n"),
        "has \"0\" in row 2 where a number of cores should be, and 1 of its 1 rows cannot be read"
    );
}

/// Damages each row of each format in several ways. The other rows must give the same jobs as a
/// file without that row, and the user must learn of the skipped row.
#[test]
fn a_damaged_row_is_skipped_and_counted() {
    let swf = |n| format!("{n} 0 5 60 4 -1 -1 4 7200 -1 1 3 1 7 1 1 -1 -1");
    type WriteRow<'a> = &'a dyn Fn(u32) -> String;
    let formats: [(&str, &str, WriteRow<'_>); 5] = [
        (",", "id,run,cores", &|n| format!("{n},60,4")),
        (",", "JobID,Elapsed,AllocTRES", &|n| format!("{n},1:00,cpu=4")),
        ("|", "JobID|Elapsed|JobName|User|WorkDir", &|n| format!("{n}|1:00|fit|first|/work")),
        (",", "Seq,JobRuntime,Command", &|n| format!("{n},60,fit")),
        (" ", &swf(9), &swf),
    ];
    for (separator, header, row) in formats {
        let file =
            |second: &str| format!("{header}\n{}\n{second}\n{}\n{}\n", row(1), row(3), row(4));
        let whole = row(2);
        let (without_last, last) = whole.rsplit_once(separator).unwrap();
        let surplus = format!("{whole}{separator}{last}");
        let invalid = whole.replace("60", "long").replace("1:00", "long");
        for damaged in [without_last, &surplus, &invalid] {
            assert_eq!(describe_jobs(&file(damaged)), describe_jobs(&file("")), "{damaged}");
            let notes = read("t", &file(damaged), &default_kind()).unwrap().description.concat();
            assert!(notes.contains("cannot be read: 1 (the file has "), "{notes}");
            assert!(notes.contains(" in row 3"), "{notes}");
        }
        let notes = read("t", &file(&whole), &default_kind()).unwrap().description.concat();
        assert!(!notes.contains("cannot be read"), "{notes}");
    }
}

#[test]
fn accounting_records_with_unquoted_commas_are_refused() {
    let text = "JobID,Elapsed,AllocTRES\n1,1:00,cpu=4,mem=8G\n2,1:00,cpu=4,mem=8G\n3,0:00,\n";
    let error = read("t", text, &default_kind()).unwrap_err().to_string();
    assert!(error.starts_with("has 4 instead of 3 cells in row 2, and 2 of its 3 rows"), "{error}");
    assert!(error.contains("sacct -P"), "{error}");
}

#[test]
fn the_only_column_of_free_text_may_contain_the_separator() {
    let text = "JobID|SubmitLine|Elapsed\n1|sbatch --wrap a|b|1:00\n";
    assert_eq!(describe_jobs(text), ["1 jobs 1 0: 0+60"]);
}

#[test]
fn jobs_that_were_still_running_are_mentioned() {
    for text in [
        "JobID|Elapsed|State\n1|1:00|COMPLETED\n2|0:30|RUNNING\n",
        "JobID|Elapsed|End\n1|1:00|2026-01-01T00:01:00\n2|0:30|Unknown\n",
        "JobID|Start|End\n1|2026-01-01T00:00:00|2026-01-01T00:01:00\n2|2026-01-01T00:00:00|Unknown\n",
    ] {
        let note = read("t", text, &default_kind()).unwrap().description.pop().unwrap();
        assert!(note.contains("were still running") && note.ends_with(": 1"), "{note}");
    }
}

#[test]
fn logs_of_the_parallel_workloads_archive_are_read() {
    // The relevant columns are 1 (job), 2 (submit time), 4 (run time), 7 (KiB per core), 8 (cores),
    // 9 (time limit), 12 (user) and 14 (program). -1 means unknown.
    let text = "\
; Version: 2.2
; Computer: a cluster
1 10 5 3600 4 -1 -1 4 7200 -1 1 3 1 7 1 1 -1 -1
2 20 -1 -1 1 -1 -1 1 600 -1 5 3 1 7 1 1 -1 -1
3 30 0 60 -1 -1 1000 2 600 -1 1 3 1 -1 1 1 -1 -1
";
    assert_eq!(
        describe_jobs(text),
        [
            "1 program7 4 0: 10+3600 limit=7200 by user3",
            "3 jobs 2 2048000: 30+60 limit=600 by user3"
        ],
        "job 2 is skipped because it never ran"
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
    assert_eq!(describe_jobs(text), ["1 dock 2 100000000: 2+6 in=3000000 out=1000000"]);
}

#[test]
fn accounting_records_count_each_job_that_ran_once() {
    let text = "\
JobID|JobName|User|Submit|Start|Elapsed|AllocCPUS|ReqMem|Timelimit|AllocTRES|State|MaxRSS
1|\"a|b|first|2024-02-28T23:59:00|2024-02-29T00:00:00|1-00:00:03|4|1K|2-00:00:00|cpu=4,gres/gpu:a=2,gres/gpu=2|COMPLETED|
1.batch|batch||2024-02-29T00:00:00|2024-02-29T00:00:00|1-00:00:03|4|||cpu=4|COMPLETED|10496K
1.0|sleep||2024-02-29T00:00:00|2024-02-29T00:00:00|00:00:02|4|||cpu=4|COMPLETED|1656K
2_1|wrap|second|2024-03-01T00:00:00|2024-03-01T00:00:00|00:01:11|2|1Kc|00:01:00|cpu=2|TIMEOUT|
2_[2-9]|wrap|second|2024-03-01T00:00:00|Unknown|00:00:00|2|1Kc|00:01:00||PENDING|
3|wrap|second|2024-03-01T00:00:00|None|00:00:00|0|0?|Partition_Limit||CANCELLED by 0|
4|wrap|second|2024-03-01T00:00:00|2024-03-01T00:00:00|00:00:00|1|0?|UNLIMITED|cpu=1,mem=3K|FAILED|
";
    let expected = [
        "1 _a_b 4 1024: 0+86403 gpus=2 limit=172800 by first",
        // `1Kc` is 1 KiB per core. The 60 s limit is raised to the recorded run time.
        "2_1 wrap 2 2048: 86460+71 limit=71 by second",
        "4 wrap 1 3072: 86460+0 by second",
    ];
    assert_eq!(describe_jobs(text), expected);
    assert_eq!(describe_jobs(&text.replace('\n', "|\r\n")), expected);
    let description = read("t", text, &default_kind()).unwrap().description;
    assert!(description[0].contains("AllocCPUS (cores)"), "{description:?}");
    assert_eq!(description[1..3], ["t: columns ignored: MaxRSS", "t: job steps skipped: 2"]);
}

#[test]
fn accounting_records_may_have_other_columns() {
    for text in [
        "JobIDRaw,ElapsedRaw,ReqCPUS,TimelimitRaw\n1,90,4,2\n1.extern,90,4,\n",
        // The last row is a job step, because its `Timelimit` is empty.
        "Start|End|NCPUS|Timelimit\n2026-12-31T23:59:00|2027-01-01T00:00:30|4|02:00\n5|9|4|\n",
    ] {
        assert_eq!(describe_jobs(text), ["1 jobs 4 0: 0+90 limit=120"]);
    }
    let error = |text| read("t", text, &default_kind()).unwrap_err();
    assert_eq!(error("JobID|AllocCPUS\n1|4\n"), InvalidJobs::NoElapsed);
    assert_eq!(error("JobName|Elapsed\na|1\nbatch|1\n"), InvalidJobs::UnknownSteps);
    // This table is not from `sacct`, so `7.0` is not skipped as a step.
    assert_eq!(describe_jobs("JobID,run_time,User\n7.0,5,first\n"), ["1 jobs 1 0: 0+5"]);
}

#[test]
fn a_job_log_gives_the_last_run_of_each_task_in_the_order_of_submission() {
    // Task 10 fails and is rerun. The line of task 11 is incomplete.
    let text = "Seq\tHost\tStarttime\tJobRuntime\tSend\tReceive\tExitval\tSignal\tCommand\n\
        10\tw\t1790000000.1\t     0.500\t0\t0\t1\t0\t\"fit\t10\n\
        9\tw\t1790000000.0\t     2.000\t0\t7\t0\t0\tfit 9\n\
        11\tw\t17900\n\
        10\tw\t1790000100.0\t     3.000\t0\t0\t0\t0\t\"fit\t10\n";
    assert_eq!(describe_jobs(text), ["9 jobs 1 0: 0+2 out=7", "10 jobs 1 0: 0+3"]);
}

#[test]
fn the_first_date_is_time_zero() {
    assert_eq!(parse_instant("2001-09-09T03:46:40+02:00"), Some(Span::secs(1_000_000_000)));
    assert_eq!(
        describe_jobs("submit,run\n2026-05-02 00:00:01,1e1\n,1:30\n2026-05-01,0\n"),
        ["1 jobs 1 0: 86401+10", "2 jobs 1 0: 0+90", "3 jobs 1 0: 0+0"]
    );
}

#[test]
fn counts_may_have_the_decimal_point_that_pandas_writes() {
    assert_eq!(describe_jobs("run,cores,task_gpus\n60,4.0,2.0\n"), ["1 jobs 4 0: 0+60 gpus=2"]);
    assert!(read("t", "run,cores\n60,4.5\n", &default_kind()).is_err());
}

#[test]
fn ignored_columns_suggest_the_task_prefix() {
    let list = read("t", "runtime,user,gpus\n600,first,4\n", &default_kind()).unwrap();
    assert_eq!(list.description[1], "t: columns ignored: user, gpus");
    assert!(list.description[2].contains("task_gpus, task_submitter"));
}

#[test]
fn settings_that_the_rows_override_or_lack_are_reported() {
    let wide = JobKind { cores: 2, ..default_kind() };
    let last_line = |text| read("t", text, &wide).unwrap().description.pop().unwrap();
    assert_eq!(
        last_line("run,cores\n5,1\n5,2\n5,\n"),
        "t: rows that override the `cores` or `memory` of the scenario: 1"
    );
    assert!(last_line("Seq,JobRuntime,Send\n1,5,0\n").starts_with("t: tasks without file sizes"));
}

#[test]
fn a_job_on_several_nodes_is_divided_only_if_it_fits_no_worker() {
    let text = "JobID|Elapsed|AllocTRES\n1|1:00|cpu=13,mem=8G,node=2\n2|1:00|cpu=4,mem=1G,node=2\n";
    let mut list = read("t", text, &default_kind()).unwrap();
    list.split_by_node(&|kind| kind.cores <= 8);
    // `(job ID, cores, GiB of memory)` for each task.
    let tasks = list.jobs.iter().map(|job| {
        let kind = &list.kinds[job.kind];
        (&*job.id, kind.cores, kind.memory_bytes >> 30)
    });
    assert_eq!(Vec::from_iter(tasks), [("1", 7, 4), ("1", 6, 4), ("2", 4, 1)]);
    assert_eq!(list.kinds.len(), 3);
}

#[test]
fn likely_mistakes_are_reported() {
    let describe = |text| read("t", text, &default_kind()).map(|list| list.description.concat());
    assert_eq!(
        describe("JobID  Elapsed\n------ -------\n1  1:00\n"),
        Err(InvalidJobs::AlignedSacct)
    );
    assert!(describe("run,memory\n5,4000\n").unwrap().contains("less than 1 MB"));
    assert!(describe("Seq,JobRuntime,Exitval\n1,5,2\n").unwrap().contains("failed tasks"));
}
