//! The task functions of `muster.h`, which set a task's command, files and options before it is
//! submitted.

use std::ffi::{c_int, c_void};
use std::path::{self, Path, PathBuf};
use std::sync::Mutex;

use muster_client::Task;
use muster_embedded::work_queue::remote_name;
use muster_plan::library::InputSource;
use muster_plan::task_options::OptionValue;
use muster_proto::os_text;
use muster_proto::sync::Locked as _;
use muster_session::queue::CallError;

use super::error::{code_of, value_of};
use crate::boundary::present;
use crate::text::{OwnedText, Text, array};

/// A command with its files and resources. It can be submitted any number of times, to any queue.
pub struct muster_task(pub Mutex<TaggedTask>);

/// A task and its tag, a string that is returned with the task's result.
#[derive(Clone)]
pub struct TaggedTask {
    pub task: Task,
    pub tag: OwnedText,
}

/// Creates a task that runs a command with `/bin/sh` on one CPU core. To run a program without a
/// shell, pass NULL and call `muster_task_add_word`.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_create(line: Text) -> Option<Box<muster_task>> {
    value_of(|| Ok(Box::new(muster_task(Mutex::new(TaggedTask::new(line.optional()))))))
}

/// Frees a task. Copies that were already submitted are not affected.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_free(task: Option<Box<muster_task>>) {
    drop(task);
}

/// Appends to the command: first the program, then one argument per call. No shell is involved.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_add_word(task: Option<&muster_task>, word: Text) -> c_int {
    change(task, |description| description.task.add_word(word.required()?))
}

/// Sets the option that `muster submit` calls `name`. The value has the same syntax as on the
/// command line; pass NULL for a switch. Dashes and underscores are interchangeable in `name`. For
/// the options in the first two rows, each call adds a value.
///
///   files         input  unpack  url  piece  output  output-on-success  output-on-failure  output-at-site  output-to  checkpoint
///   lists         feature  resource  prefer  exclude  exclude-input  env  after  after-end  after-failure  input-from
///   values        software  output-dir  cores  memory  disk  gpus  allocation  time-limit  grace  jobs  delay  keep-failed
///                 priority  retries  category  fast-abort  speculate  algorithm  checkpoint-every  key  shell  nodes
///   switches      allow-unchanged  in-place  sandbox  env-all  speculate  side-effects
///
/// Placeholders are not expanded. Refer to other tasks by the numbers that `muster_submit`
/// returned, for example "3", "1-10,12" or "3:result.dat". Submit a task with `input-from` before
/// `muster_wait` returns the task that produces the file. `jobs` and `delay` apply to the queue's
/// tasks that have the same category and options. `muster_submit` rejects conflicting options.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_option(
    task: Option<&muster_task>,
    name: Text,
    value: Text,
) -> c_int {
    let value = value.optional().map_or(OptionValue::Flag(true), OptionValue::Text);
    change(task, |description| description.task.set(&name.required()?, &value))
}

/// Adds a file, directory or URL as an input, which is read when the task is submitted. The task
/// sees it as `name`, or under the base name of `path` if `name` is NULL.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_add_input(
    task: Option<&muster_task>,
    path: Text,
    name: Text,
) -> c_int {
    change(task, |task| task.add_input(path.path()?, name.optional()))
}

/// Declares a file or directory that the task must write as `name`. It is downloaded to `path`,
/// regardless of `output-dir`. If `name` is NULL, the base name of `path` is used.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_add_output(
    task: Option<&muster_task>,
    path: Text,
    name: Text,
) -> c_int {
    change(task, |task| task.add_output(path.path()?, name.optional()))
}

/// Adds an input file with a copy of the `length` bytes at `data`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn muster_task_add_buffer(
    task: Option<&muster_task>,
    data: *const c_void,
    length: usize,
    name: Text,
) -> c_int {
    change(task, |description| {
        // SAFETY: the caller guarantees that `data` points to `length` readable bytes.
        let source = InputSource::Bytes(unsafe { array(data.cast(), length) }?.to_vec().into());
        description.task.add_input(source, name.required()?)
    })
}

/// Sets an environment variable for the task.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_env(
    task: Option<&muster_task>,
    name: Text,
    value: Text,
) -> c_int {
    change(task, |description| {
        description.task.set("env", &OptionValue::Named(name.required()?, value.required()?))
    })
}

/// Sets the features that the task's worker must have, separated by spaces.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_features(task: Option<&muster_task>, names: Text) -> c_int {
    change(task, |description| {
        description.task.options_mut().feature =
            names.required()?.split_ascii_whitespace().map(str::to_owned).collect();
        Ok(())
    })
}

/// Sets a string that is returned with the task's result.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_tag(task: Option<&muster_task>, tag: Text) -> c_int {
    change(task, |task| {
        task.tag = tag.copy();
        Ok(())
    })
}

/// Sets the task's category. Tasks in the same category share run time statistics.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_category(task: Option<&muster_task>, category: Text) -> c_int {
    change(task, |description| {
        description.task.set("category", &OptionValue::Text(category.required()?))
    })
}

/// Sets the number of CPU cores, which may be a fraction.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_cores(task: Option<&muster_task>, cores: f64) -> c_int {
    set_number(task, "cores", cores)
}

/// Sets the number of whole GPUs. To share a GPU, set the option "gpus" to a fraction such as
/// "0.25".
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_gpus(task: Option<&muster_task>, gpus: c_int) -> c_int {
    set_number(task, "gpus", gpus.into())
}

/// Limits the task's memory; 0 means no limit.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_memory(task: Option<&muster_task>, bytes: i64) -> c_int {
    set_number(task, "memory", bytes as f64)
}

/// Limits the task's disk space; 0 means no limit.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_disk(task: Option<&muster_task>, bytes: i64) -> c_int {
    set_number(task, "disk", bytes as f64)
}

/// Limits the task's run time; 0 means no limit.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_time_limit(task: Option<&muster_task>, seconds: f64) -> c_int {
    if seconds != 0.0 {
        return set_number(task, "time_limit", seconds);
    }
    change(task, |description| {
        description.task.options_mut().time_limit = None;
        Ok(())
    })
}

/// Sets the task's priority. Higher numbers run first.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_priority(task: Option<&muster_task>, priority: c_int) -> c_int {
    set_number(task, "priority", priority.into())
}

/// Sets how many times a failed task is retried. Losing a worker does not use up a retry.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_retries(task: Option<&muster_task>, retries: c_int) -> c_int {
    set_number(task, "retries", retries.into())
}

impl TaggedTask {
    pub fn new(line: Option<String>) -> TaggedTask {
        TaggedTask {
            task: line.map(Task::from_line).unwrap_or_default(),
            tag: OwnedText::default(),
        }
    }

    pub fn add_input(&mut self, path: PathBuf, name: Option<String>) -> Result<(), CallError> {
        let name = sandbox_name(&path, name)?;
        self.task.add_input(InputSource::Path(path), name)
    }

    pub fn add_output(&mut self, path: PathBuf, name: Option<String>) -> Result<(), CallError> {
        self.task.add_output(sandbox_name(&path, name)?, path::absolute(path)?)
    }
}

fn set_number(task: Option<&muster_task>, name: &str, number: f64) -> c_int {
    change(task, |description| description.task.set(name, &OptionValue::Number(number)))
}

fn sandbox_name(path: &Path, name: Option<String>) -> Result<String, CallError> {
    remote_name(&os_text::encode(path.as_os_str().as_encoded_bytes()), name.as_deref())
}

/// Locks the task, applies `change` to it and returns a `MUSTER_*` error code.
fn change(
    task: Option<&muster_task>,
    change: impl FnOnce(&mut TaggedTask) -> Result<(), CallError>,
) -> c_int {
    code_of(|| Ok(change(&mut present(task)?.0.locked())?))
}
