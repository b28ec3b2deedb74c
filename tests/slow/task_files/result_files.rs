//! Tests that outputs are downloaded to the right place, and that the user is told if they are not.

use std::fs;

use crate::daemon::Daemon;
use crate::fixture::{Fixture, sh};
use crate::wait::SOON;

#[test]
fn patterns_match_in_directories_and_follow_no_link() {
    let fixture = Fixture::new();
    let script =
        sh("ls out; mkdir -p out/a out/b/c hidden; echo 1 > out/a/stats; echo 2 > out/b/c/stats; \
         echo 3 > out/b/c/x.log; echo 4 > y.log; echo 5 > hidden/stats; \
         ln -s ../hidden out/link; ln -s . out/loop");
    let line = format!("run --output out/*/stats --output-on-success **/*.log -- {script}");
    let result = fixture.run(line, SOON).ended_with(0);
    assert!(result.stderr.contains("lead elsewhere: out/link, out/loop\n"), "{result:?}");
    assert_eq!(
        ["out/a/stats", "out/b/c/x.log", "y.log"].map(|name| fixture.read(name)),
        ["1\n", "3\n", "4\n"]
    );
    for name in ["out/b/c/stats", "out/link", "out/loop"] {
        assert!(!fixture.work().join(name).exists(), "{name}");
    }
}

#[test]
fn pattern_warns_only_if_it_matches_in_no_task() {
    for (command, argument, arguments) in [
        ("run -q", "{}", "::: 1 2 3"),
        ("run -q --in-place", "{}", "::: 1 2 3"),
        ("exec --sandbox", "2", ""),
    ] {
        let fixture = Fixture::new();
        // Only the task with argument 2 matches the first pattern, and no task matches the second.
        let script = sh(&format!("[ {argument} != 2 ] || mkdir -p out/a/empty2"));
        let line = format!(
            "{command} --output out/*/empty{argument} --output **/*.none -- {script} {arguments}"
        );
        let result = fixture.run(line, SOON).ended_with(0);
        assert_eq!(
            result.stderr, " warning: the output pattern '**/*.none' matched nothing in any task\n",
            "{command}"
        );
    }
}

#[test]
fn outputs_can_be_saved_next_to_their_inputs() {
    let fixture = Fixture::new();
    for name in ["one", "two"] {
        fs::create_dir(fixture.path(name)).unwrap();
        fs::write(fixture.path(name).join("a.txt"), name).unwrap();
    }
    let absolute = fixture.path("one/a.txt");
    let line = "run -q --output copy --output-dir {//} -- cp {} copy ::: ../two/a.txt";
    fixture.run(format!("{line} {}", absolute.display()), SOON).ended_with(0);
    assert_eq!(fixture.read("../one/copy"), "one");
    assert_eq!(fixture.read("../two/copy"), "two");
}

#[test]
fn paths_and_names_of_inputs_may_contain_equals_signs() {
    let fixture = Fixture::new();
    fs::create_dir(fixture.work().join("lr=1")).unwrap();
    fixture.write("lr=1/conf", "abc");
    fixture.write("lr", "another file");
    fs::copy("/bin/cat", fixture.work().join("lr=1/cat")).unwrap();
    // `=` also separates a local path from its name in the sandbox. `lr=1/conf` must not be read as
    // the file `lr` under the name `1/conf`.
    for (line, expected) in [
        ("--input lr={}/conf -- sh -c 'cat */conf'", "abc"),
        ("--input lr={}/conf=n={} -- cat n={}", "abc"),
        ("--piece lr={}/conf:1-2 -- sh -c 'cat */conf'", "bc"),
        ("--piece lr=1/conf:0-0=n=1 -- cat n={}", "a"),
        ("--env A={} -- lr=1/cat lr={}/conf", "abc"),
    ] {
        let result = fixture.run(format!("run -q {line} ::: 1"), SOON).ended_with(0);
        assert_eq!(result.stdout, expected, "{line}");
    }
}

#[test]
fn symlink_to_a_non_output_directory_is_copied() {
    let fixture = Fixture::new();
    let script = sh(
        "mkdir -p out/own real/sub; echo 1 > real/sub/a; echo 2 > out/own/b; ln -s . real/loop; \
         ln -s /etc real/outside; ln -s ../real out/copied; ln -s own out/linked",
    );
    let result = fixture.run(format!("run --output out -- {script}"), SOON).ended_with(0);
    assert_eq!(fixture.read("out/copied/sub/a") + &fixture.read("out/linked/b"), "1\n2\n");
    assert!(fixture.work().join("out/linked").is_symlink());
    for name in ["out/copied/loop", "out/copied/outside"] {
        assert!(!fixture.work().join(name).exists() && result.stderr.contains(name), "{result:?}");
    }
}

#[test]
fn chains_of_symlinks_within_an_output_stay_links() {
    let fixture = Fixture::new();
    // Each link sorts before the link that it leads through.
    let script = sh("mkdir -p out/v1; cd out; echo 1 > v1/f; ln -s v1 latest; ln -s latest best; \
         ln -s latest/f file; ln -s v1/f x.so.1; ln -s x.so.1 x.so; ln -s cycle cycle");
    let result = fixture.run(format!("run --output out -- {script}"), SOON).ended_with(0);
    for name in ["out/best", "out/file", "out/x.so"] {
        assert!(fixture.work().join(name).is_symlink(), "{name}: {result:?}");
    }
    for name in ["out/best/f", "out/file", "out/x.so"] {
        assert_eq!(fixture.read(name), "1\n");
    }
    assert!(result.stderr.contains("out/cycle"), "{result:?}");
}

#[test]
fn after_each_with_a_shorter_list_takes_files_from_their_producer() {
    let fixture = Fixture::new();
    let mut master = Daemon::master(&fixture, "p");
    fixture.write("b.mid", "old");
    let first_step = format!("submit --output {{}}.mid {} ::: a b", sh("echo new {} > {}.mid"));
    fixture.run(first_step, SOON).ended_with(0);

    // By position, the only task follows task `a`. It must still get `b.mid` from task `b`, instead
    // of the old local file.
    fixture.run("submit --after-each last cat {} ::: b.mid", SOON).ended_with(0);

    let _worker = Daemon::worker(&fixture, "w", &master.address(), 1);
    assert_eq!(fixture.run("wait all", SOON).ended_with(0).stdout, "new b\n");
}
