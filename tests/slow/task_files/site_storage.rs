//! Tests reading inputs from a site's storage (a directory or an object store), and writing outputs
//! to it with `--output-to`. For example, `nd:results/x` is the file `x` in the storage that the
//! site `nd` calls `results`. The tests inspect the storage directly.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use muster_testkit::require_program;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, Running, is_soak, sh};
use crate::rng::Rng;
use crate::wait::{LONG, SOON, until_true};

#[test]
fn x12_output_is_stored_from_any_site_without_a_copy_at_the_master() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut upper = site(&fixture, "upper", &master.address(), "");
    let mut storage_site = writable_site(&fixture, &upper.address());
    let mut other = site(&fixture, "other", &master.address(), "");
    let parents = [
        ("nd", storage_site.address()),
        ("upper", upper.address()),
        ("other", other.address()),
        ("home", master.address()),
    ];
    let run = |line: String| fixture.run(format!("submit --wait {line}"), LONG).ended_with(0);

    // Run the task at the storage's site, at its parent site, at an unrelated site, and directly
    // under the master.
    for (name, parent) in parents {
        let mut worker = worker(&fixture, name, &parent);
        let script = sh("mkdir -p d/e; head -c 3000000 /dev/urandom > d/e/big; cksum < d/e/big");
        let producer = run(format!("--json --output-to d=nd:results/{name} {script}")).last_json();

        let sum = fixture.cksum_of(&format!("results/{name}/e/big"));
        let has_sum = |text: &str| text.split_whitespace().next() == sum.split_whitespace().next();
        assert!(has_sum(producer["stdout"].as_str().unwrap()), "{producer}");
        assert_eq!(producer["stored"][0]["place"], format!("nd:results/{name}/e/big"));
        assert_eq!(producer["stored"][0]["bytes"], 3_000_000);
        let digest = producer["stored"][0]["digest"].as_str().unwrap();
        until_true("the master has no copy", SOON, || {
            files_below(&master.state_dir()).iter().all(|(file, _)| !digest.ends_with(file))
        });
        for input in [
            format!("--input-from {}:d", producer["task"]),
            format!("--input nd:results/{name}/e/big=d/e/big"),
            format!("--input nd:results/{name}=d"),
        ] {
            let read = run(format!("--json {input} {}", sh("cksum < d/e/big"))).last_json();
            assert!(has_sum(read["stdout"].as_str().unwrap()), "{read}");
        }
        worker.stop();
    }
    assert!(!fixture.work().join("d").exists());
}

#[test]
fn failed_write_is_retried_without_rerunning_the_task() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut storage_site = writable_site(&fixture, &master.address());
    let run = |line: &str, exit| fixture.run(line, LONG).ended_with(exit);
    let script = sh(&format!("echo >> {}; echo made > o", fixture.work().join("ledger").display()));
    let task = |name: &str| format!("--output-to o=nd:results/{name} {script}");
    for name in ["a", "b", "c"] {
        run(&format!("submit {}", task(name)), 0);
    }
    storage_site.stop();
    // Restart the site with read-only storage, so that the tasks run but their writes fail.
    let mut storage_site = site(&fixture, "nd", &master.address(), "--data results=results");
    let mut first_worker = worker(&fixture, "nd", &storage_site.address());
    run("wait all", 1);
    first_worker.stop();
    storage_site.kill();
    let mut storage_site =
        site(&fixture, "nd", &master.address(), "--writable-data results=results");
    wait_for_site(&fixture, "nd", "no such file");
    let _worker = worker(&fixture, "nd", &storage_site.address());

    // Repeat the three writes in three ways: by waiting, by resuming and by retrying.
    run("wait 1", 0);
    run(&format!("run --on p --resume-failed {}", task("b")), 0);
    run("retry", 0);
    run("wait last", 0);

    for name in ["a", "b", "c"] {
        assert_eq!(fixture.read(&format!("results/{name}")), "made\n");
        run(&format!("run --on p --resume-changed {}", task(name)), 0);
    }
    // Each run adds one line, so each of the three tasks ran only once.
    assert_eq!(fixture.read("ledger"), "\n\n\n");
}

#[test]
fn u2_a_resume_compares_the_inputs_at_a_site() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut storage_site = writable_site(&fixture, &master.address());
    let _worker = worker(&fixture, "nd", &storage_site.address());
    for name in ["a", "b", "all/x"] {
        fixture.write(&format!("results/{name}"), "1");
    }
    let line = |option: &str| {
        let inputs = "--input nd:results/{}=in --input nd:results/all/";
        format!("run --on p -k {option} {inputs} {} ::: a b", sh("echo {}$(cat in all/*)"))
    };
    let run = |option: &str| fixture.run(line(option), LONG).ended_with(0);

    // Each task prints its name, the contents of its own file, and those of the files in `all`.
    assert_eq!(run("--dry-run").stdout.lines().count(), 2);
    assert_eq!(run("").stdout, "a11\nb11\n");
    assert_eq!(run("--resume-changed").stdout, "");
    fixture.write("results/b", "2");
    assert_eq!(run("--resume").stdout, "b21\n");
    fixture.write("results/all/y", "3");
    assert_eq!(run("--resume-changed").stdout, "a113\nb213\n");

    // While the site is unreachable, the resume fails without marking any task as failed.
    storage_site.stop();
    let while_unreachable = fixture.run(line("--resume-changed"), LONG);
    assert_ne!(while_unreachable.code, Some(0));
    let _restarted_site =
        site(&fixture, "nd", &master.address(), "--writable-data results=results");
    wait_for_site(&fixture, "nd", "no such file");
    assert_eq!(run("--resume-changed --dry-run").stdout, "");
}

#[test]
fn u2_a_resume_repeats_the_tasks_whose_outputs_have_left_the_storage() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut storage_site = writable_site(&fixture, &master.address());
    let _worker = worker(&fixture, "nd", &storage_site.address());
    let run = |option: &str, text: &str, names: &str| {
        let script = sh(&format!("echo {text} > o; echo {{}}"));
        let line =
            format!("run --on p -k {option} --output-to o=nd:results/{{}}/o {script} ::: {names}");
        fixture.run(line, LONG)
    };
    // Each task is named after what happens to its stored output. Another task overwrites
    // `replaced`, the user changes `edited`, and `copied` is rewritten with the same bytes.
    let resume = |option: &str| run(option, "first", "kept deleted replaced edited copied");
    resume("").ended_with(0);

    fs::remove_dir_all(fixture.work().join("results/deleted")).unwrap();
    run("", "second", "replaced").ended_with(0);
    fixture.write("results/edited/o", "other\n");
    fixture.write("results/copied/o", "first\n");

    // The command fails because of `edited`: Muster does not overwrite the user's changes.
    let resumed = resume("--resume").ended_with(1);
    let is_reported_changed =
        |name| resumed.stderr.contains(&format!("nd:results/{name}/o was changed"));
    assert_eq!(["edited", "copied", "kept"].map(is_reported_changed), [true, false, false]);
    assert_eq!(resumed.stdout, "deleted\nreplaced\n");
    assert_eq!(resume("--keep-outdated").ended_with(0).stdout, "");
    assert_eq!(
        ["deleted", "replaced", "edited"].map(|name| fixture.read(&format!("results/{name}/o"))),
        ["first\n", "first\n", "other\n"]
    );
    fs::remove_file(fixture.work().join("results/edited/o")).unwrap();
    assert_eq!(resume("--resume-changed").ended_with(0).stdout, "edited\n");
    assert_eq!(resume("--resume-changed").ended_with(0).stdout, "");
}

#[test]
fn output_directory_may_be_empty_but_not_missing() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut storage_site = writable_site(&fixture, &master.address());
    let _worker = worker(&fixture, "nd", &storage_site.address());
    let run = |command: &str| {
        fixture.run(format!("submit --wait --output-to d=nd:results/d {command}"), LONG)
    };

    run("mkdir d").ended_with(0);
    run("mkdir e").ended_with(1);
}

#[test]
fn a_submit_is_refused_if_the_object_store_refuses_the_key_of_the_site() {
    if !require_program("object store", "rclone") {
        return;
    }
    let mut fixture = Fixture::new();
    let _server = serve_bucket(&mut fixture);
    fixture.write("s3/bucket/in/x", "1");
    let mut master = Daemon::master(&fixture, "p");
    let options = "--remote-data results=test:bucket --writable-data results";
    let _site = site(&fixture, "a", &master.address(), options);
    wait_for_site(&fixture, "a", "no such file");
    let submit = || fixture.run("submit --output-to d=a:results/in true", LONG);
    submit().ended_with(0);

    let configuration = fixture.path("rclone.conf");
    let settings = fs::read_to_string(&configuration).unwrap();
    fs::write(configuration, settings.replace(SECRET, "another")).unwrap();

    let refused = submit();
    assert!(refused.stderr.contains("refuses access"), "{}", refused.stderr);
    assert_ne!(refused.code, Some(0));
}

#[test]
fn a_directory_of_objects_is_an_input_unless_a_task_will_write_there() {
    if !require_program("object store", "rclone") {
        return;
    }
    let mut fixture = Fixture::new();
    let _server = serve_bucket(&mut fixture);
    fixture.write("s3/bucket/in/x", "1");
    fixture.write("s3/bucket/in/d/y", "2");
    let mut master = Daemon::master(&fixture, "p");
    let mut a = site(
        &fixture,
        "a",
        &master.address(),
        "--remote-data results=test:bucket --writable-data results",
    );
    let _worker = worker(&fixture, "a", &a.address());
    wait_for_site(&fixture, "a", "no such file");
    let read = || fixture.run("submit --wait --input a:results/in cat in/x in/d/y", LONG);

    assert_eq!(read().ended_with(0).stdout.lines().last(), Some("12"));
    fixture.run("submit --output-to o=a:results/in/d/z sleep 2000", LONG).ended_with(0);
    assert!(read().stderr.contains("will write this file"));
}

#[test]
fn a_foreman_reports_at_its_start_why_it_cannot_read_a_remote() {
    if !require_program("object store", "rclone") {
        return;
    }
    let mut fixture = Fixture::new();
    let _server = serve_bucket(&mut fixture);
    let configuration = fixture.path("rclone.conf");
    let settings = fs::read_to_string(&configuration).unwrap();
    fs::write(configuration, settings.replace(SECRET, "another")).unwrap();
    let mut master = Daemon::master(&fixture, "p");

    let mut foreman = site(&fixture, "a", &master.address(), "--remote-data d=test:bucket");

    // Wait until the foreman is ready.
    foreman.address();
    let log = foreman.log();
    assert!(log.contains("cannot read the data d") && log.contains("403"), "{log}");
}

#[test]
fn arguments_in_output_to_are_not_treated_as_patterns() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut storage_site = writable_site(&fixture, &master.address());
    let _worker = worker(&fixture, "nd", &storage_site.address());
    let outputs = "--output-to {}.o=nd:results/names/ --output-to p=nd:results//places/{}";
    let script = sh("echo 1 > {}.o; echo 2 > p");

    let line = format!("submit --wait {outputs} {script} ::: ./a u[1] s*");
    fixture.run(line, LONG).ended_with(0);

    for name in ["a", "u[1]", "s*"] {
        assert_eq!(fixture.read(&format!("results/names/{name}.o")), "1\n");
        assert_eq!(fixture.read(&format!("results/places/{name}")), "2\n");
    }
}

#[test]
fn x12_a_write_that_would_lose_a_file_is_refused() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    let mut storage_site = writable_site(&fixture, &master.address());
    let line = |place: &str, text: &str| {
        format!("--output-to o={place} {}", sh(&format!("echo {text} > o")))
    };
    let refused = |line: String, reason: &str| {
        let result = fixture.run(format!("submit --wait {line}"), LONG);
        assert!(result.stderr.contains(reason), "{line}: {}", result.stderr);
    };
    fixture.write("results/mine", "by hand");
    for text in ["first", "second"] {
        fixture.run(format!("submit {}", line("nd:results/x", text)), SOON).ended_with(0);
    }

    refused("--input nd:results/x true".to_owned(), "will write this file");
    let _worker = worker(&fixture, "nd", &storage_site.address());
    // The two queued tasks write different contents to `x`, so one fails. A task that is submitted
    // afterwards may replace `x`.
    let both = fixture.run("wait all", LONG).ended_with(1);
    assert!(both.stderr.contains("has written another file there"), "{}", both.stderr);
    fixture.run(format!("submit --wait {}", line("nd:results/x", "later")), LONG).ended_with(0);
    refused(line("nd:results/mine", "x"), "Muster did not write");
    refused(line("nd:results/mine", "x"), "gets o with --input site:");
    refused(line("nd:results/{/}", "{}") + " ::: a/s b/t c/s", "tasks 1 and 3 would both write");
    refused(line("nd:result/x", "x"), "no writable data");
    refused(line("dn:results/x", "x"), "no foreman");
    refused(line("nd:results/../x", "x"), "write it as");
    refused(line("nd:results/x", "{}") + " ::: a b", "placeholder");
    fs::write(storage_site.state_dir().join("site.toml"), "writers = ['guest']").unwrap();
    storage_site.kill_and_start();
    wait_for_site(&fixture, "nd", "do not let this person");

    assert_eq!([fixture.read("results/x"), fixture.read("results/mine")], ["later\n", "by hand"]);
}

#[test]
fn x12_objects_bypass_the_master_despite_crashes() {
    if !require_program("object store", "rclone") {
        return;
    }
    let (count, bytes) = if is_soak() { (200, 5_000_000) } else { (16, 1_500_000) };
    let mut fixture = Fixture::new();
    let mut rng = Rng::new(1);
    let _server = serve_bucket(&mut fixture);
    for number in 1..=count {
        fixture.write(&format!("s3/bucket/in/{number}"), rng.bytes(bytes));
    }
    let mut master = Daemon::master(&fixture, "p");
    let options = "--remote-data results=test:bucket --writable-data results";
    let mut sites = ["a", "b"].map(|name| site(&fixture, name, &master.address(), options));
    let mut workers =
        [0, 1].map(|index| worker(&fixture, ["a", "b"][index], &sites[index].address()));
    wait_for_site(&fixture, "a", "no such file");
    let script = sh(
        "sleep 1; name=$(cat /proc/sys/kernel/random/uuid); echo $name | cat - in > out; echo $name",
    );
    let files = "--input a:results/in/{}=in --output-to out=a:results/out/{}";

    fixture.run(format!("submit --array 1-{count} {files} {script}"), LONG).ended_with(0);
    let written = || files_below(&fixture.work().join("s3/bucket/out")).len();
    let mut master_bytes = 0;
    // After each fifth of the tasks, crash one process: the worker and the foreman of site `a`, and
    // then those of site `b`.
    for step in 1..=5 {
        until_true("more objects are written", LONG, || {
            master_bytes = stored_bytes(&master).max(master_bytes);
            written() >= step * count / 5
        });
        match step {
            1 | 3 => workers[step / 2].kill_and_start(),
            2 | 4 => sites[step / 4].kill_and_start(),
            _ => {}
        }
    }
    let outcomes = fixture.run("wait --json all", LONG).ended_with(0).json_lines();

    assert_eq!((outcomes.len(), written(), master_bytes), (count, count, 0));
    for outcome in &outcomes {
        let object = |dir| {
            fs::read(fixture.work().join(format!("s3/bucket/{dir}/{}", outcome["task"]))).unwrap()
        };
        assert!(
            object("out")
                == [outcome["stdout"].as_str().unwrap().as_bytes(), &object("in")].concat(),
            "{outcome}"
        );
    }
    let has_run = |site| outcomes.iter().any(|outcome| outcome["site"] == site);
    assert!(has_run("a") && has_run("b"));
    assert!(sites.iter().all(|site| !site.log().contains(SECRET)));
}

/// Starts a foreman with `--share none`, so that its files must cross the network.
fn site<'a>(fixture: &'a Fixture, name: &str, parent: &str, options: &str) -> Daemon<'a> {
    let line =
        format!("foreman --site {name} --name {name} --parent {parent} --share none {options}");
    Daemon::listening(fixture, &format!("foreman-{name}"), line)
}

fn writable_site<'a>(fixture: &'a Fixture, parent: &str) -> Daemon<'a> {
    fs::create_dir(fixture.work().join("results")).unwrap();
    let foreman = site(fixture, "nd", parent, "--writable-data results=results");
    wait_for_site(fixture, "nd", "no such file");
    foreman
}

/// Waits until the master can reach `site`, by repeating an invalid submit until the site itself
/// rejects it with `reason`. For "no such file", the submit has a missing input. For any other
/// reason, it has an output that the site's rules forbid.
fn wait_for_site(fixture: &Fixture, site: &str, reason: &str) {
    let option = if reason == "no such file" { "--input " } else { "--output-to o=" };
    until_true("the site answers", SOON, || {
        fixture
            .run(format!("submit {option}{site}:results/none true"), SOON)
            .stderr
            .contains(reason)
    });
}

fn worker<'a>(fixture: &'a Fixture, site: &str, parent: &str) -> Daemon<'a> {
    let line = format!("worker {parent} --site {site} --name w-{site} --cores 2 --share none");
    Daemon::mute(fixture, &format!("worker-{site}"), line)
}

/// Serves the directory `s3` as an S3 store on loopback, and configures it as the rclone remote
/// `test` for all later processes.
fn serve_bucket(fixture: &mut Fixture) -> Running {
    let address = muster_testkit::reserve_address();
    let configuration = fixture.path("rclone.conf");
    let settings = format!(
        "[test]\ntype = s3\nprovider = Rclone\nenv_auth = false\nendpoint = http://{address}\naccess_key_id = dummykey\nsecret_access_key = {SECRET}\n"
    );
    fs::write(&configuration, settings).unwrap();
    fs::create_dir_all(fixture.work().join("s3/bucket/in")).unwrap();
    fixture
        .set_prefix(vec!["env".to_owned(), format!("RCLONE_CONFIG={}", configuration.display())]);
    let mut server = Command::new("rclone");
    server
        .args(["serve", "s3", "s3", "--log-file=server.log"])
        .args([format!("--addr={address}"), format!("--auth-key=dummykey,{SECRET}")]);
    server.env("RCLONE_CONFIG", configuration).current_dir(fixture.work());
    let server = Running::start(server);
    until_true("the object store listens", SOON, || TcpStream::connect(&address).is_ok());
    server
}

/// Returns the total size of the files in a daemon's store, recognised by their long digest names.
fn stored_bytes(daemon: &Daemon<'_>) -> u64 {
    let files = files_below(&daemon.state_dir().join("files"));
    files.iter().filter(|file| file.0.len() > 60).map(|file| file.1).sum()
}

/// Returns the name and the length of each file below a directory.
fn files_below(dir: &Path) -> Vec<(String, u64)> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        match entry.metadata() {
            Ok(metadata) if metadata.is_file() => {
                files.push((entry.file_name().into_string().unwrap(), metadata.len()))
            }
            Ok(_) | Err(_) => files.extend(files_below(&entry.path())),
        }
    }
    files
}

const SECRET: &str = "dummysecret";
