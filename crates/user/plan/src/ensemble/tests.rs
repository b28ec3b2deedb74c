//! Tests for building an ensemble.
//!
//! As in GNU Parallel, each argument after `:::` makes one task. `{}` stands for that argument, and
//! `{.}` for the argument without its extension. `:::+` gives each task a second argument.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use muster_proto::os_text;
use muster_proto::task::{InputFile, InputKind};

use super::*;
use crate::sandbox_name::{SandboxName, parse_name};

/// Builds an ensemble from a command line in which `@` stands for `dir`.
fn ensemble(dir: &Path, line: &[&str]) -> Result<Ensemble, EnsembleError> {
    let dir = dir.to_str().expect("the directory's path is UTF-8");
    let mut arguments = line.iter().map(|word| word.replace('@', dir));
    let mut spec = EnsembleSpec::default();
    spec.options.sandbox = true;
    while let Some(option) = arguments.next().filter(|word| word != "--") {
        let value = arguments.next().expect("an option has a value");
        match option.as_str() {
            "--input" => spec.options.input.push(value),
            "--unpack" => spec.options.unpack.push(value),
            "--piece" => spec.options.piece.push(value),
            "--output" => spec.options.output.push(value),
            "--url" => {
                let (name, url) = value.split_once('=').expect("a name and a URL");
                spec.options.url.push((name.to_owned(), url.to_owned()));
            }
            _ => panic!("the test helper does not support {option}"),
        }
    }
    spec.command = arguments.collect();
    Ensemble::new(&spec)
}

/// Returns each input's name and whether it is executable.
fn inputs(task: &TaskBody) -> Vec<(&str, bool)> {
    let inputs = task.inputs.iter();
    inputs.map(|input| (input.name.as_str(), is_executable(input))).collect()
}

fn is_executable(input: &InputFile) -> bool {
    match input.kind {
        InputKind::File(attributes) => attributes.is_executable(),
        InputKind::Program => true,
        InputKind::Data | InputKind::Archive => false,
    }
}

#[test]
fn paths_inside_the_current_directory_are_not_renamed() {
    // The path as typed, the argument that the command gets, and the name in the task's directory.
    for (path, word, name) in [
        ("a", "a", "a"),
        ("d/a b.txt", "d/a b.txt", "d/a b.txt"),
        ("./a", "./a", "a"),
        ("d//e/./a", "d//e/./a", "d/e/a"),
        ("-rf", "-rf", "-rf"),
        // A path that may lead outside the current directory is reduced to its base name.
        ("/x/y.txt", "y.txt", "y.txt"),
        ("../y.txt", "y.txt", "y.txt"),
        ("d/../y.txt", "y.txt", "y.txt"),
        ("größe/日本", "größe/日本", "größe/日本"),
    ] {
        let sandbox_name = SandboxName::of(path).expect(path);
        assert_eq!(
            (sandbox_name.word.as_str(), sandbox_name.name.as_str()),
            (word, name),
            "{path}"
        );
    }
    let name_with_newline = SandboxName::of("a\nb").expect("a name").name;
    assert_eq!(&*name_with_newline.as_bytes(), b"a\nb");
    let relative_path = SandboxName::of("../d/../y.txt").expect("a name").outside_name;
    assert_eq!(&*relative_path.expect("a name").as_bytes(), b"../y.txt");
    for invalid in ["/", ".", ".."] {
        assert!(SandboxName::of(invalid).is_err(), "{invalid:?}");
    }
    assert!(
        parse_name("/abs").is_err() && parse_name("a/../b").is_err() && parse_name("").is_err()
    );
}

#[test]
fn file_argument_is_uploaded_under_its_sandbox_name() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("a.dat"), "alpha").expect("a file");
    let line = ["--output", "{.}.sum", "--", "sum", "<{}>", ":::", "@/a.dat", "not a file"];
    let ensemble = ensemble(dir.path(), &line).expect("an ensemble");
    let mut input_files = InputFiles::default();
    let prepared = ensemble.tasks(&mut input_files, 0..10).expect("two tasks");
    let [file_task, text_task] = &prepared.value[..] else { panic!("two tasks") };
    assert_eq!(inputs(file_task), [("a.dat", false)]);
    assert_eq!(file_task.argv.iter().collect::<Vec<_>>(), ["sum", "<a.dat>"]);
    assert_eq!(file_task.outputs[0].name.as_str(), "a.sum");
    assert_eq!(file_task.inputs[0].file.bytes, 5);
    assert_eq!(inputs(text_task), []);
    assert_eq!(text_task.argv.iter().collect::<Vec<_>>(), ["sum", "<not a file>"]);
    let expected = Digest(*blake3::hash(b"alpha").as_bytes());
    assert_eq!(prepared.files, [(expected, dir.path().join("a.dat"))]);
    let second_batch =
        ensemble.tasks(&mut input_files, 0..1).expect("the first task is prepared again");
    assert_eq!(
        second_batch.files, prepared.files,
        "each batch lists the files that its tasks need"
    );
}

#[test]
fn input_files_and_directories_can_be_renamed() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::create_dir_all(dir.path().join("set/deep")).expect("directories");
    for file in ["set/x", "set/deep/y", "a=b", "1.cfg"] {
        fs::write(dir.path().join(file), file).expect("a file");
    }
    let line = [
        "--input",
        "@/set=data",
        "--input",
        // A file has this exact name, so here `=` does not rename.
        "@/a=b",
        "--input",
        "@/{}.cfg=cfg",
        "--",
        "true",
        ":::",
        "1",
    ];
    let ensemble = ensemble(dir.path(), &line).expect("an ensemble");
    let mut input_files = InputFiles::default();
    let template = ensemble.template(&mut input_files).expect("a template").value;
    let names: Vec<&str> = template.inputs.iter().map(|input| input.name.as_str()).collect();
    assert_eq!(names, ["a=b", "data", "data/deep/y", "data/x"]);
    let tasks = ensemble.tasks(&mut input_files, 0..1).expect("a task").value;
    assert_eq!(inputs(&tasks[0]), [("cfg", false)]);
}

#[test]
fn files_with_the_same_base_name_do_not_collide() {
    let dir = tempfile::tempdir().expect("a directory");
    for sub in ["p", "q", "r"] {
        fs::create_dir(dir.path().join(sub)).expect("a directory");
        // `r/x` has the same contents as `p/x`, and `q/x` differs.
        let text = if sub == "r" { "p" } else { sub };
        fs::write(dir.path().join(sub).join("x"), text).expect("a file");
    }
    let tasks = |second: &str| {
        let line = ["--output", "out", "--", "cmp", ":::", "@/p/x", ":::+", second];
        let ensemble = ensemble(dir.path(), &line).expect("an ensemble");
        ensemble.tasks(&mut InputFiles::default(), 0..1)
    };
    for other in ["@/q/x", "@/r/x"] {
        let task = &tasks(other).expect("a task").value[0];
        let arguments: Vec<&str> = task.argv.iter().collect();
        // The first file gets the base name, so the other file keeps its directory in its name.
        assert_eq!(arguments[1], "x");
        assert!(
            arguments[2].starts_with("../") && arguments[2].ends_with(&other[1..]),
            "{arguments:?}"
        );
        assert_eq!(task.inputs.len(), 2);
    }
    let line = ["--input", "@/p/x=one", "--input", "@/q/x=one", "--", "true"];
    let ensemble = ensemble(dir.path(), &line).expect("an ensemble");
    let error = ensemble.template(&mut InputFiles::default());
    let error = error.expect_err("two inputs cannot have the same name").to_string();
    assert!(error.contains("as one"), "{error}");
}

#[test]
fn unpack_uses_the_given_or_default_directory() {
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("data.tar.gz"), "packed").expect("a file");
    let line = ["--unpack", "@/data.tar.gz", "--unpack", "@/data.tar.gz=else/where", "--", "true"];
    let ensemble = ensemble(dir.path(), &line).expect("an ensemble");
    let template = ensemble.template(&mut InputFiles::default());
    let inputs = template.expect("a template").value.inputs;
    let names = inputs.iter().map(|input| (input.name.as_str(), input.kind));
    let names: Vec<_> = names.collect();
    assert_eq!(names, [("data", InputKind::Archive), ("else/where", InputKind::Archive)]);
}

#[test]
fn changing_one_file_of_a_large_directory_changes_one_archive() {
    const FILES: usize = 2_000;
    let dir = tempfile::tempdir().expect("a directory");
    let file = |n: usize| dir.path().join(format!("many/deep/{n}"));
    fs::create_dir_all(dir.path().join("many/deep")).expect("a directory");
    for n in 0..FILES {
        fs::write(file(n), n.to_string()).expect("a file");
    }
    fs::write(dir.path().join("many/large"), vec![7; 2 << 20]).expect("a file");
    // Prepares the uploads. Returns a map from each upload's digest to its number of archive
    // entries (0 for a plain file), and the number of uploads that are not in `known_digests`.
    let send = |known_digests: &BTreeSet<Digest>| {
        let ensemble = ensemble(dir.path(), &["--input", "@/many", "--", "true"]);
        let mut input_files = InputFiles::default();
        let ensemble = ensemble.expect("an ensemble");
        let template = ensemble.template(&mut input_files).expect("a template");
        let is_archive = |input: &&InputFile| input.kind == InputKind::Archive;
        let inputs = &template.value.inputs;
        assert!(inputs.iter().filter(is_archive).all(|input| input.name.as_str() == "many"));
        let entries = template.files.iter().map(|(digest, path)| {
            let matching_input = inputs.iter().find(|input| input.file.digest == *digest);
            match matching_input.expect("an input").kind {
                InputKind::Archive => {
                    let mut archive =
                        tar::Archive::new(fs::File::open(path).expect("the archive opens"));
                    (*digest, archive.entries().expect("an archive").count())
                }
                InputKind::Data | InputKind::Program | InputKind::File(_) => (*digest, 0),
            }
        });
        let uploads: BTreeMap<Digest, usize> = entries.collect();
        let new_count = uploads.keys().filter(|digest| !known_digests.contains(digest)).count();
        (uploads, new_count)
    };
    let digests_of = |uploads: &BTreeMap<Digest, usize>| uploads.keys().copied().collect();
    let (uploads, _) = send(&BTreeSet::new());
    // The two extra entries are the directories.
    assert_eq!(
        uploads.values().sum::<usize>(),
        FILES + 2,
        "each small file is in exactly one archive"
    );
    assert!((8..40).contains(&uploads.len()), "{} archives", uploads.len());
    assert_eq!(send(&digests_of(&uploads)).1, 0, "unchanged files produce identical archives");
    fs::write(file(700), "changed").expect("a file");
    let (uploads, new_count) = send(&digests_of(&uploads));
    assert_eq!(new_count, 1, "one file has changed");
    fs::remove_file(file(300)).expect("a file");
    let (_, new_count) = send(&digests_of(&uploads));
    assert!(new_count <= 2, "a deletion changes only the file's and the directory's archives");
}

#[test]
fn pieces_and_urls_become_input_files() {
    if !muster_testkit::require_program("", "curl") {
        return;
    }
    let dir = tempfile::tempdir().expect("a directory");
    fs::write(dir.path().join("data"), "0123456789").expect("a file");
    let url_option = format!("get=file://{}/data", dir.path().display());
    // A piece is an inclusive byte range of a file, written `PATH:FIRST-LAST=NAME`.
    let prepare = |piece| {
        let line = ["--piece", piece, "--url", &url_option, "--", "true", ":::", "2", "4"];
        let ensemble = ensemble(dir.path(), &line).expect("an ensemble");
        let mut input_files = InputFiles::default();
        let template = ensemble.template(&mut input_files)?;
        Ok((template.value.inputs, ensemble.tasks(&mut input_files, 0..2)?.value))
    };
    let digest = |text: &str| Digest(*blake3::hash(text.as_bytes()).as_bytes());
    let (shared, tasks) = prepare("@/data:{}-8=part").expect("pieces");
    assert_eq!(shared[0].file.digest, digest("0123456789"));
    for (task, text) in tasks.iter().zip(["2345678", "45678"]) {
        assert_eq!(inputs(task), [("part", false)]);
        assert_eq!(task.inputs[0].file.digest, digest(text));
    }
    for (invalid, expected_message) in
        [("@/data:{}-10", "ends before byte 10"), ("@/data:{}", "FIRST-LAST")]
    {
        let error: EnsembleError = prepare(invalid).expect_err("no such piece");
        assert!(error.to_string().contains(expected_message), "{error}");
    }
}

#[test]
fn escaping_or_conflicting_outputs_are_rejected() {
    let dir = tempfile::tempdir().expect("a directory");
    let prepare = |output: &str, output_dir: &str| {
        let line = ["--output", output, "--", "true", ":::", "a", "b"];
        let ensemble = ensemble(dir.path(), &line).expect("an ensemble");
        ensemble.check_outputs(&ensemble.parse_placeholders(output_dir))?;
        ensemble.template(&mut InputFiles::default())?;
        ensemble.tasks(&mut InputFiles::default(), 0..2).map(|_| ())
    };
    prepare("{}.out", ".").expect("each task has its own output name");
    // `{//}` is the argument's directory, which is the same for `a` and `b`.
    prepare("{//}.out", ".").expect_err("both tasks have the same output name");
    prepare("./{}.out", ".").expect("each task has its own output name");
    prepare("*.out", ".").expect("patterns are not checked for conflicts");
    prepare("out", "{}").expect("each task has its own output directory");
    for (output, output_dir) in
        [("out", "."), ("/tmp/{}", "."), ("../{}", "."), ("{}/../../x", ".")]
    {
        assert!(prepare(output, output_dir).is_err(), "{output}");
    }
}

#[test]
fn plain_command_is_one_task_with_program_name_as_category() {
    let dir = tempfile::tempdir().expect("a directory");
    let ensemble = ensemble(dir.path(), &["--", "/bin/true"]).expect("an ensemble");
    let mut files = InputFiles::default();
    let template = ensemble.template(&mut files).expect("a template").value;
    assert_eq!(template.category, "true");
    assert_eq!((ensemble.task_count(), template.inputs.len()), (1, 0));
    let tasks = ensemble.tasks(&mut files, 0..1).expect("one task").value;
    assert!(tasks[0].argv.is_empty(), "the task uses the template's command");
}

#[test]
fn files_named_by_a_script_or_option_are_uploaded_once() {
    let dir = tempfile::tempdir().expect("a directory");
    for file in ["ref.txt", "a.txt", "b c.txt"] {
        fs::write(dir.path().join(file), file).expect("a file");
    }
    // Build paths relative to the test's working directory, the package root.
    let current_dir = std::env::current_dir().expect("a directory");
    let path_to_root = "../".repeat(current_dir.components().count() - 1);
    let path =
        |name: &str| format!("{path_to_root}{}/{name}", dir.path().display()).replace("//", "/");
    let [reference, a, spaced] = ["ref.txt", "a.txt", "b c.txt"].map(path);
    let script = format!("cat {reference} {{}} '{spaced}' > out");
    let option = format!("--config={a}");
    let line = ["--output", "out", "--", "sh", "-c", &script, &option, ":::", &reference, "x"];
    let ensemble = ensemble(dir.path(), &line).expect("an ensemble");
    let mut input_files = InputFiles::default();
    let template = ensemble.template(&mut input_files).expect("the template is built").value;
    let names = |inputs: &[InputFile]| -> Vec<String> {
        let name = |input: &InputFile| os_text::display(input.name.as_str()).into_owned();
        inputs.iter().map(name).collect()
    };
    assert_eq!(names(&template.inputs), [a, spaced, reference]);
    let prepared = ensemble.tasks(&mut input_files, 0..2).expect("two tasks");
    // `reference` is also the first task's argument. It lies outside the current directory, so that
    // task also gets it under its base name. The second task's argument, `x`, is not a file.
    let per_task_inputs = prepared.value.iter().map(|task| names(&task.inputs));
    assert_eq!(Vec::from_iter(per_task_inputs), [vec!["ref.txt"], vec![]]);
}

#[test]
fn tasks_may_write_into_one_directory_but_not_one_file() {
    let dir = tempfile::tempdir().expect("a directory");
    let check = |output: &str, script: &str| {
        let line = ["--output", output, "--", "sh", "-c", script, ":::", "1", "2"];
        let ensemble = ensemble(dir.path(), &line).expect("an ensemble");
        ensemble.check_outputs(&ensemble.parse_placeholders(""))
    };
    assert!(check("made", "echo {} > made").is_err());
    assert!(check("made", "mkdir made; echo {} > made/{}").is_ok());
    assert!(check("made/", "./write {}").is_ok());
    assert!(check("made-{}", "echo {} > made-{}").is_ok());
}
