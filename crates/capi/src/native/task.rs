//! The description of a task.

use std::ffi::{c_int, c_void};
use std::path::{self, Path, PathBuf};
use std::sync::Mutex;

use muster_client::Task;
use muster_frontend::describe::task_options::OptionValue;
use muster_frontend::queue::{CallError, InputSource};
use muster_frontend::work_queue::remote_name;
use muster_proto::os_text;

use super::error::{code_of, value_of};
use crate::boundary::{lock, present};
use crate::text::{OwnedText, Text, array};

/// A command with its files and resources. It can be submitted any number of times, to any queue.
pub struct muster_task(pub Mutex<Description>);

#[derive(Clone)]
pub struct Description {
    pub task: Task,
    pub tag: OwnedText,
}

/// Creates a task with one core that runs a line of `/bin/sh`. With NULL, `muster_task_add_word` gives the command.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_create(line: Text) -> Option<Box<muster_task>> {
    value_of(|| {
        Ok(Box::new(muster_task(Mutex::new(Description::new(
            line.optional(),
        )))))
    })
}

/// Frees a task. What was submitted goes on.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_free(task: Option<Box<muster_task>>) {
    drop(task);
}

/// Adds the program, and then each argument. No shell reads them.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_add_word(task: Option<&muster_task>, word: Text) -> c_int {
    change(task, |it| it.task.add_word(word.required()?))
}

/// Sets the option that `muster submit` has under `name`, to a text that means what it means there. Dashes and underscores are alike
/// in `name`. A switch takes NULL. Options in the first two rows get one more value with each call.
///
///   files         input  unpack  url  piece  output  output-on-success  output-on-failure  output-at-site  output-to  checkpoint
///   lists         feature  resource  prefer  exclude  exclude-input  env  after  after-end  after-failure  input-from
///   values        software  output-dir  cores  memory  disk  gpus  allocation  time-limit  grace  jobs  delay  keep-failed
///                 priority  retries  category  fast-abort  speculate  algorithm  checkpoint-every  key  shell
///   switches      allow-unchanged  in-place  env-all  speculate  side-effects
///
/// Texts have no placeholders. Tasks are named by the numbers that `muster_submit` has returned: "3", "1-10,12", "3:result.dat". Submit
/// a task with `input-from` before `muster_wait` returns the other one. `jobs` and `delay` count the tasks of a queue that have the same
/// category and options. `muster_submit` refuses options that exclude each other.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_option(
    task: Option<&muster_task>,
    name: Text,
    value: Text,
) -> c_int {
    let value = value
        .optional()
        .map_or(OptionValue::Flag(true), OptionValue::Text);
    change(task, |it| it.task.set(&name.required()?, &value))
}

/// Adds a file, directory or URL as an input, which is read at the submit. `name` is its name for the task; NULL: the last part of `path`.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_add_input(
    task: Option<&muster_task>,
    path: Text,
    name: Text,
) -> c_int {
    change(task, |task| task.add_input(path.path()?, name.optional()))
}

/// Adds a file or directory that the task must write as `name`, and that comes back to `path`, whatever `output-dir` says. NULL: the
/// last part of `path`.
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
    change(task, |it| {
        // SAFETY: the caller has these bytes.
        let source = InputSource::Bytes(unsafe { array(data.cast(), length) }?.to_vec().into());
        it.task.add_input(source, name.required()?)
    })
}

/// Sets a variable of its environment.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_env(
    task: Option<&muster_task>,
    name: Text,
    value: Text,
) -> c_int {
    change(task, |it| {
        it.task.set(
            "env",
            &OptionValue::Named(name.required()?, value.required()?),
        )
    })
}

/// Sets the features that its worker must have, separated by blanks.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_features(task: Option<&muster_task>, names: Text) -> c_int {
    change(task, |it| {
        it.task.options_mut().feature = names
            .required()?
            .split_ascii_whitespace()
            .map(str::to_owned)
            .collect();
        Ok(())
    })
}

/// Sets a text that comes back with its result.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_tag(task: Option<&muster_task>, tag: Text) -> c_int {
    change(task, |task| {
        task.tag = tag.copy();
        Ok(())
    })
}

/// Sets its category. Tasks of one category share their statistics of run times.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_category(task: Option<&muster_task>, category: Text) -> c_int {
    change(task, |it| {
        it.task
            .set("category", &OptionValue::Text(category.required()?))
    })
}

/// Sets its cores, which may be a fraction.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_cores(task: Option<&muster_task>, cores: f64) -> c_int {
    set_number(task, "cores", cores)
}

/// Sets its whole GPUs. The option "gpus" also takes a share of one, such as "0.25".
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_gpus(task: Option<&muster_task>, gpus: c_int) -> c_int {
    set_number(task, "gpus", gpus.into())
}

/// Limits its memory; 0: no limit.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_memory(task: Option<&muster_task>, bytes: i64) -> c_int {
    set_number(task, "memory", bytes as f64)
}

/// Limits its disk space; 0: no limit.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_disk(task: Option<&muster_task>, bytes: i64) -> c_int {
    set_number(task, "disk", bytes as f64)
}

/// Limits its run time; 0: no limit.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_time_limit(task: Option<&muster_task>, seconds: f64) -> c_int {
    if seconds != 0.0 {
        return set_number(task, "time_limit", seconds);
    }
    change(task, |it| {
        it.task.options_mut().time_limit = None;
        Ok(())
    })
}

/// Sets its priority. Greater numbers run first.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_priority(task: Option<&muster_task>, priority: c_int) -> c_int {
    set_number(task, "priority", priority.into())
}

/// Sets how often it runs again after a failure. The loss of a worker is no failure.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_retries(task: Option<&muster_task>, retries: c_int) -> c_int {
    set_number(task, "retries", retries.into())
}

impl Description {
    pub fn new(line: Option<String>) -> Description {
        Description {
            task: line.map(Task::from_line).unwrap_or_default(),
            tag: OwnedText::default(),
        }
    }

    pub fn add_input(&mut self, path: PathBuf, name: Option<String>) -> Result<(), CallError> {
        let name = sandbox_name(&path, name)?;
        self.task.add_input(InputSource::Path(path), name)
    }

    pub fn add_output(&mut self, path: PathBuf, name: Option<String>) -> Result<(), CallError> {
        self.task
            .add_output(sandbox_name(&path, name)?, path::absolute(path)?)
    }
}

fn set_number(task: Option<&muster_task>, name: &str, number: f64) -> c_int {
    change(task, |it| it.task.set(name, &OptionValue::Number(number)))
}

fn sandbox_name(path: &Path, name: Option<String>) -> Result<String, CallError> {
    remote_name(
        &os_text::encode(path.as_os_str().as_encoded_bytes()),
        name.as_deref(),
    )
}

fn change(
    task: Option<&muster_task>,
    change: impl FnOnce(&mut Description) -> Result<(), CallError>,
) -> c_int {
    code_of(|| Ok(change(&mut lock(&present(task)?.0))?))
}
