//! Compares a slot that reuses its inputs with a shell in a freshly unpacked directory.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;

use muster_proto::HERE;
use muster_proto::rng::Rng;
use muster_proto::task::WHOLE_DIRECTORY;

use super::*;

/// Creates the user's files, and the archives from which the inputs are drawn.
const SETUP: &str = "
    mkdir -p data/a data/b data/ro data/empty loose
    for name in a/f0 a/f1 a/f2 b/f0 b/f1 ro/f0; do echo $name > data/$name; done
    echo loose > loose/f0; echo here > here0; ln -s a/f0 data/link; ln data/b/f0 data/b/twin
    chmod 750 data/b; chmod 555 data/ro; find . -exec touch -h -d @1500000000 {} +
    tar -cf data.tar --exclude twin -C data .; tar -cf twins.tar -C data .
    tar -cf here.tar here0 loose; tar -cf a.tar -C data/a .
    cp data.tar padded.tar; truncate -s 1M padded.tar";

/// What a task can do to its inputs. Some changes preserve sizes and modification times.
const CHANGES: [&str; 24] = [
    "true",
    "cat data/a/f1 top0 data/large > /dev/null",
    "echo new > new; mkdir -p made/empty data/a/made; mkdir -m 700 private; echo > private/f",
    "echo more >> data/a/f1; echo more >> top1; echo more >> loose/f0",
    "echo X | dd of=data/a/f2 conv=notrunc status=none; touch -d @1500000000 data/a/f2",
    "echo X | dd of=data/large conv=notrunc status=none; touch -d @1500000000 data/large",
    "python3 -c \"import mmap; f = open('top2', 'r+b'); m = mmap.mmap(f.fileno(), 0); m[0] = m[1]\"",
    "echo new > data/a/new; touch -d @1500000000 data/a",
    "rm data/b/f1 top3 here0; rmdir data/empty",
    "chmod 600 data/a/f0 top4; chmod 700 data/a; chmod 755 data/b",
    "chmod 555 data data/a",
    "chmod u+w data/ro; echo new > data/ro/new; rm -f data/ro/f0; chmod u-w data/ro",
    "mv data/a/f2 data/b/moved; mv top5 top6",
    "mv data/a x; mv data/b data/a; mv x data/b",
    "rm -r data/b; ln -s a data/b",
    "rm top0; mkdir top0; echo new > top0/f; rm -r loose; echo new > loose",
    "rm -r data/a; mkdir data/a; echo other > data/a/f0",
    "ln data/a/f0 second; echo more >> second",
    "if ln top7 $TMPDIR/x 2> /dev/null; then echo more >> $TMPDIR/x; rm $TMPDIR/x; else echo more >> top7; fi",
    "echo more >> data/b/f0",
    "ln -sfn b data/link",
    "echo partial > top1; kill -9 $$",
    // The opens overflow the queue of events.
    "for i in $(seq 9000); do : < top0; : < top1; done; echo more >> data/a/f0; echo new > data/b/new",
    "chmod -R u+w .; rm -r ./*",
];

/// A task's own inputs, which lie beside and inside the shared inputs.
const OWN_NAMES: [&str; 6] =
    ["own", "data/own", "data/ro/own", "new/deep/own", "../own", "loose/own"];

/// Prints everything that a task can see.
const LISTING: &str = "find . -mindepth 1 -printf '%p %y %m %l\\n' | sort; \
    find . -type f -printf '%p %T@\\n' | sort; find . -type f | sort | xargs -r cksum; \
    test ! -d data || stat -c %Y data data/*";

/// The mode and the contents of each path.
type Files = BTreeMap<PathBuf, (u32, Vec<u8>)>;

#[test]
fn tasks_see_pristine_inputs_and_return_their_changes() {
    for confinement in all_confinements() {
        let world = World::confined(&format!("reused-{confinement:?}"), confinement);
        let source = world.root.join("source");
        fs::create_dir(&source).expect("a directory");
        run_shell(&source, SETUP);
        let mut supervisor = world.supervisor(0);
        let shared = SharedSpec { umask: Some(0o022), ..SharedSpec::default() };
        supervisor.send(&ToSupervisor::Shared(shared.into()));
        let mut rng = Rng::new(7);
        let mut data_archive = "data.tar";
        for change in CHANGES.iter().cycle().take(4 * CHANGES.len()) {
            if rng.below(5) == 0 {
                data_archive = *rng.pick(&["data.tar", "twins.tar", "padded.tar"]);
            }
            let change =
                if data_archive == "twins.tar" && *change == CHANGES[19] { "true" } else { change };
            let inputs = draw_inputs(&world, &mut rng, data_archive);
            let names = Vec::from_iter(inputs.iter().map(|input| input.name.as_str()));
            let context = format!("{confinement:?}, {data_archive}, {names:?}: {change}");
            let reference = unpack_freshly(&world, &inputs);
            let mut delivered = read_files(&reference);
            let script = format!("{LISTING}; set -e; {change}");
            let expected_stdout = run_shell(&reference, &script);
            let mut execution = with_outputs(sh(&script), &[WHOLE_DIRECTORY]);
            execution.outputs[0].need = OutputNeed::Optional;
            execution.inputs.clone_from(&inputs);

            let finished = supervisor.run(&execution);

            assert_eq!(text(&finished.stderr), "", "{context}");
            assert_eq!(text(&finished.stdout), expected_stdout, "{context}: {:?}", finished.reason);
            assert!(finished.outputs.is_empty() || !CHANGES[..2].contains(&change), "{context}");
            deliver(&world, &finished, &mut delivered);
            for (path, file) in read_files(&reference) {
                assert!(delivered.get(&path) == Some(&file), "{context}: {path:?} is wrong");
            }
            assert!(
                inputs.iter().all(|input| world.store.verify(input.file.digest).is_ok_and(|ok| ok))
            );
        }
        world.close();
    }
}

#[test]
fn unchanged_inputs_are_placed_once_even_if_tasks_alternate() {
    let world = World::confined("placed-once", Confinement::Subreaper);
    let mut supervisor = world.supervisor(0);
    // Prints the ctime of a shared input, which tells when it was placed.
    let mut run_task = |(number, database): (usize, &str)| {
        let mut execution = sh("stat -c %.Z data/database; echo new > data/new; rm data/own");
        execution.inputs = vec![
            file(&world, "data/database", &database.repeat(1 << 20)),
            file(&world, "data/own", &number.to_string()),
        ];
        text(&supervisor.run(&execution).stdout).to_owned()
    };

    let databases = ["a", "a", "b", "a", "b", "a", "b"];
    let times = Vec::from_iter(databases.into_iter().enumerate().map(&mut run_task));

    assert!(!times[0].is_empty() && times[0] == times[1], "{times:?}");
    assert_eq!(times[3..5], times[5..7]);
    world.close();
}

fn draw_inputs(world: &World, rng: &mut Rng, data_archive: &str) -> Vec<InputFile> {
    let read = |name: &str| fs::read(world.root.join("source").join(name)).expect("an archive");
    let top = (0..8).map(|number| file(world, &format!("top{number}"), &format!("top {number}")));
    let mut inputs = Vec::from_iter(top);
    inputs.push(file(world, "data/large", &"0123456789".repeat(10_000)));
    inputs.push(archive(world, "data", &read(data_archive)));
    if data_archive == "padded.tar" {
        // A directory is shared through an overlay only if no other archive overlaps it.
        inputs.extend(["here0", "loose/f0"].map(|name| file(world, name, "single")));
    } else {
        inputs.push(archive(world, HERE, &read("here.tar")));
        if rng.below(3) == 0 {
            inputs.push(archive(world, "data/a", &read("a.tar")));
        }
    }
    if rng.below(4) > 0 {
        let name = *rng.pick(&OWN_NAMES);
        inputs.push(file(world, name, &rng.below(3).to_string()));
    }
    inputs
}

fn file(world: &World, name: &str, contents: &str) -> InputFile {
    let attributes = FileAttributes { mode: 0o644, modified_ns: 1_500_000_000_000_000_000 };
    let name = RelPath::of_bytes(name.as_bytes()).expect("a name");
    InputFile { name, kind: InputKind::File(attributes), ..world.input("file", contents) }
}

/// Places `inputs` in a new directory with `tar` and `install`, and returns that directory.
fn unpack_freshly(world: &World, inputs: &[InputFile]) -> PathBuf {
    let base = world.root.join("reference");
    muster_store::remove_tree::remove_tree(&base).expect("removed");
    let dir = base.join("work");
    fs::create_dir_all(&dir).expect("a directory");
    let mut scripts = [String::new(), String::new()];
    for (index, input) in inputs.iter().enumerate() {
        fs::write(base.join(index.to_string()), world.contents(input.file.digest)).expect("a file");
        let name = String::from_utf8(input.name.as_bytes().into_owned()).expect("text");
        if input.kind == InputKind::Archive {
            scripts[1] += &format!("mkdir -p {name}; tar -xpf ../{index} -C {name};");
        } else {
            scripts[0] +=
                &format!("install -Dm 644 ../{index} {name}; touch -d @1500000000 {name};");
        }
    }
    run_shell(&dir, &scripts.concat());
    dir
}

fn run_shell(dir: &Path, script: &str) -> String {
    let mut shell = Command::new("sh");
    shell.args(["-c", &format!("umask 022; {script}")]).current_dir(dir).env_clear();
    let output = shell.env("PATH", "/usr/bin:/bin").env("TMPDIR", "..").output().expect("a shell");
    assert_eq!(String::from_utf8_lossy(&output.stderr), "", "{script}");
    String::from_utf8(output.stdout).expect("text")
}

fn read_files(root: &Path) -> Files {
    let mut files = Files::new();
    let mut pending = vec![root.to_owned()];
    while let Some(dir) = pending.pop() {
        for entry in fs::read_dir(dir).expect("a directory") {
            let path = entry.expect("an entry").path();
            let metadata = path.symlink_metadata().expect("an entry");
            let contents = match fs::read_link(&path) {
                Ok(target) => target.into_os_string().into_encoded_bytes(),
                Err(_) if metadata.is_dir() => Vec::new(),
                Err(_) => fs::read(&path).expect("a file"),
            };
            let name = path.strip_prefix(root).expect("below the root").to_owned();
            files.insert(name, (metadata.mode() & 0o777, contents));
            if metadata.is_dir() {
                pending.push(path);
            }
        }
    }
    files
}

/// Adds a task's outputs to `files`. A directory that they only imply gets the default mode.
fn deliver(world: &World, finished: &FinishedExecution, files: &mut Files) {
    let mut add = |path: PathBuf, mode: u32, contents: Vec<u8>| {
        for parent in path.ancestors().skip(1) {
            if files.get(parent).is_none_or(|(_, contents)| !contents.is_empty()) {
                files.insert(parent.to_owned(), (0o755, Vec::new()));
            }
        }
        files.insert(path, (mode, contents));
    };
    for output in &finished.outputs {
        let contents = world.contents(output.file.digest);
        if let Some(attributes) = output.attributes {
            add(output.name.as_str().into(), attributes.mode.into(), contents);
            continue;
        }
        for entry in tar::Archive::new(&contents[..]).entries().expect("an archive") {
            let entry = entry.expect("an entry");
            let target = entry.link_name_bytes().unwrap_or_default().into_owned();
            add(
                entry.path().expect("a name").into(),
                entry.header().mode().expect("a mode"),
                target,
            );
        }
    }
}
