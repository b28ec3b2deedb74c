//! Migrates an account's state directory and key directory.
//!
//! Keys have kept their format. The state directory has one index for each master, in
//! `records/masters/ID`, whose JSON lines `muster-study` defines. These older files become lines of
//! the indexes:
//!
//! | files | contents | releases |
//! |---|---|---|
//! | `last/`, `last-key/`, `last-origin/` | the last submit to each name | up to 0.4 |
//! | `submitted/ID/` | the tasks that were submitted to the master with this id | up to 0.4 |
//! | `submitted/names/` | for each name, the ids of the masters that have had it | up to 0.4 |
//! | the line `waited` of an index | the exit code of the last `muster wait all` | up to 0.6 |
//!
//! The migration only appends lines that are missing, and leaves the old files. Commands that are
//! still running are therefore not disturbed, and a repetition adds nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use muster_store::journal::JOURNAL_DIR;
use muster_store::publish::sync;
use muster_store::{DirLock, FileError, create_missing};
use serde_json::{Value, json};

use crate::format::write_number;
use crate::{Format, MigrateError};

/// Migrates a state directory or a key directory, unless its format is current. A missing, empty or
/// inaccessible directory is left alone. Waits while another process migrates the directory.
///
/// # Errors
/// Fails if the format is newer, or the converted data cannot be written.
pub fn open(dir: &Path) -> Result<(), MigrateError> {
    let format = Format::of_dir(dir);
    if matches!(format, Ok(Format::Current)) || file_names(dir).is_empty() {
        return Ok(());
    }
    format?;
    let mut lock = None;
    if !missing_lines(dir)?.is_empty() {
        let path = dir.join(LOCK_FILE);
        let file = File::create(&path).map_err(|source| FileError::new(&path, source))?;
        // Continue if the file system has no locks. At worst, a line is added twice.
        lock.insert(file).lock().ok();
        if Format::of_dir(dir)? == Format::Current {
            return Ok(());
        }
        for (path, lines) in missing_lines(dir)? {
            append(&path, &lines).map_err(|source| FileError::new(&path, source))?;
        }
    }
    // If a daemon shares the directory, the number is its own. Ignore errors, so that a read-only
    // or full directory stays usable.
    if !dir.join(JOURNAL_DIR).exists() {
        write_number(dir).ok();
    }
    drop(lock);
    Ok(())
}

/// Renames the unused state directory of this host's worker `number` to `dir`, unless `dir` exists.
/// Early releases put no host name into that directory's name.
pub fn reuse_worker_dir(dir: &Path, number: u32) {
    let old = dir.with_file_name(number.to_string());
    if old.exists()
        && !dir.exists()
        && let Ok(_lock) = DirLock::acquire(&old)
    {
        // If the rename fails, the worker starts with an empty cache.
        fs::rename(old, dir).ok();
    }
}

/// Returns the converted lines that each index lacks.
fn missing_lines(dir: &Path) -> Result<BTreeMap<PathBuf, Vec<Value>>, FileError> {
    let mut converted: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    for master in file_names(&dir.join(INDEX_DIR)) {
        converted.entry(master).or_default();
    }
    for master in file_names(&dir.join("submitted")) {
        if master.len() == UNKNOWN_MASTER.len() && u64::from_str_radix(&master, 16).is_ok() {
            let lines = submitted_tasks(&dir.join("submitted").join(&master))?;
            converted.entry(master).or_default().extend(lines);
        }
    }
    for file in file_names(&dir.join("submitted/names")) {
        let Some(name) = file.strip_suffix(".masters") else {
            continue;
        };
        let text = read_text(&dir.join("submitted/names").join(&file))?;
        let masters = text.lines().flat_map(|line| u64::from_str_radix(line, 16));
        // The position serves as the time, so these masters are older than all recorded ones.
        for (master, position) in BTreeMap::from_iter(masters.zip(1..)) {
            let line = json!({"names": [[0, position], [name]]});
            converted.entry(format!("{master:016x}")).or_default().push(line);
        }
    }
    let names = ["last", "last-key"].into_iter().flat_map(|name| file_names(&dir.join(name)));
    for name in BTreeSet::from_iter(names.filter(|name| !name.ends_with(".wait"))) {
        if let Some(submit) = last_submit(dir, &name)? {
            let lines = [json!({"names": [[0, 0], [name]]}), json!({"command": submit})];
            converted.entry(UNKNOWN_MASTER.to_owned()).or_default().extend(lines);
        }
    }
    let mut missing = BTreeMap::new();
    for (master, lines) in converted {
        let path = dir.join(INDEX_DIR).join(master);
        let lines = absent_in(&read_lines(&path)?, lines);
        if !lines.is_empty() {
            missing.insert(path, lines);
        }
    }
    Ok(missing)
}

/// Returns the `lines` that `index` neither has nor supersedes, and the converted last wait.
fn absent_in(index: &[Value], mut lines: Vec<Value>) -> Vec<Value> {
    let present = BTreeSet::from_iter(index.iter().map(Value::to_string));
    let names = index.iter().filter_map(|line| line["names"][1].as_array()).flatten();
    let names = BTreeSet::from_iter(names.filter_map(Value::as_str));
    let commands =
        BTreeSet::from_iter(index.iter().filter_map(|line| line["command"]["name"].as_str()));
    lines.retain(|line| {
        !present.contains(&line.to_string())
            && line["names"][1][0].as_str().is_none_or(|name| !names.contains(name))
            && line["command"]["name"].as_str().is_none_or(|name| !commands.contains(name))
    });
    let last_wait =
        index.iter().rev().find_map(|line| line.get("waited").or(line.get("waited_for")));
    if let Some(Value::Array(waited)) = last_wait
        && let [exit, is_complete] = &waited[..]
    {
        lines.push(json!({"waited_for": {"exit": exit, "is_interrupted": *is_complete == false}}));
    }
    lines
}

/// Converts the list of the tasks that were submitted to one master.
fn submitted_tasks(master_dir: &Path) -> Result<Vec<Value>, FileError> {
    let mut lines = Vec::new();
    for mut line in read_lines(&master_dir.join("tasks.jsonl"))? {
        // A *part* is a range of submitted tasks. Its `output_dirs` are either `listed` in another
        // file, one per task, or `common` to all its tasks.
        let Some(part) = line.get_mut("part").filter(|part| part.is_object()) else {
            lines.push(line);
            continue;
        };
        let output_dirs = part["output_dirs"].take();
        let Some(file) = output_dirs["listed"].as_str() else {
            part["output_dir"] = output_dirs["common"].clone();
            lines.push(line);
            continue;
        };
        let task_dirs: Vec<String> =
            serde_json::from_str(&read_text(&master_dir.join(file))?).unwrap_or_default();
        let (first, last): (u64, u64) =
            serde_json::from_value(part["range"].take()).unwrap_or((1, 0));
        for (task, task_dir) in (first..=last).zip(task_dirs) {
            part["range"] = json!([task, task]);
            part["output_dir"] = task_dir.into();
            lines.push(json!({"part": part}));
        }
    }
    Ok(lines)
}

/// Converts the last submit to the master `name`.
fn last_submit(dir: &Path, name: &str) -> Result<Option<Value>, FileError> {
    let modified = |path: &Path| path.metadata().ok().map(|file| (file.mtime(), file.mtime_nsec()));
    // A submit that was killed has left its key.
    let key_path = dir.join("last-key").join(name);
    if let Some(at) = modified(&key_path) {
        let key: Value = serde_json::from_str(&read_text(&key_path)?).unwrap_or_default();
        return Ok(Some(json!({"at": at, "name": name, "key": key, "progress": "begun"})));
    }
    let path = dir.join("last").join(name);
    let tasks = read_text(&path)?;
    let parse = |range: &str| -> Option<(u64, u64)> {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        Some((first.parse().ok()?, last.parse().ok()?))
    };
    let ranges: Option<Vec<_>> = tasks.split(',').map(parse).collect();
    let origin: Value =
        serde_json::from_str(&read_text(&dir.join("last-origin").join(name))?).unwrap_or_default();
    let newest = if origin["tasks"] == tasks { &origin["last"] } else { &Value::Null };
    let submit = |(ranges, at)| json!({"at": at, "name": name, "ranges": ranges, "newest": newest});
    Ok(ranges.zip(modified(&path)).map(submit))
}

/// Appends lines durably. Writes a newline first, in case a crash left an incomplete line.
fn append(path: &Path, lines: &[Value]) -> io::Result<()> {
    let index_dir = path.parent().unwrap_or(path);
    create_missing(index_dir)?;
    let text: String = lines.iter().flat_map(|line| [line.to_string(), "\n".to_owned()]).collect();
    let mut file = File::options().create(true).append(true).mode(0o600).open(path)?;
    file.write_all(format!("\n{text}").as_bytes())?;
    // The path is `STATE/records/masters/ID`, and both subdirectories may be new.
    path.ancestors().take(4).try_for_each(|path| sync(&File::open(path)?))
}

/// Reads the complete JSON lines of a file.
fn read_lines(path: &Path) -> Result<Vec<Value>, FileError> {
    let text = read_text(path)?;
    let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    Ok(lines.flat_map(serde_json::from_str).collect())
}

/// Reads a file. A missing file is empty.
fn read_text(path: &Path) -> Result<String, FileError> {
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(_) if !path.is_file() => Ok(String::new()),
        Err(source) => Err(FileError::new(path, source)),
    }
}

fn file_names(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

const INDEX_DIR: &str = "records/masters";
/// The index of commands whose master is known only by its name.
const UNKNOWN_MASTER: &str = "0000000000000000";
/// The lock that commands also take to append to an index on NFS.
const LOCK_FILE: &str = "append.lock";
