//! The description of a task.

use std::ffi::{c_int, c_void};
use std::path::{self, PathBuf};
use std::sync::Mutex;

use muster_client::queue::{
    CallError, InputSource, NewInput, NewOutput, NewTask, cores_milli, default_template,
    parse_name, plain_words, shell_words,
};
use muster_client::work_queue::remote_name;
use muster_proto::task::Template;
use muster_proto::{Span, os_text};

use super::error::{code_of, value_of};
use crate::boundary::{in_range, lock, present};
use crate::text::{OwnedText, Text, array};

/// A command with its files and resources. It can be submitted any number of times, to any queue.
pub struct muster_task(pub Mutex<Description>);

#[derive(Clone)]
pub struct Description {
    pub template: Template,
    pub body: NewTask,
    pub tag: OwnedText,
    /// Whether the command is a line for a shell, which takes no further words.
    is_line: bool,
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
    change(task, |task| {
        if task.is_line {
            return Err(CallError::invalid(
                "a line for the shell takes no words: create the task with NULL",
            ));
        }
        task.body.command.push(word.required()?);
        Ok(())
    })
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

/// Adds a file or directory that the task must write as `name`, and that comes back to `path`. NULL: the last part of `path`.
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
    change(task, |task| {
        let name = name.required()?;
        parse_name(&name)?;
        // SAFETY: the caller has these bytes.
        let source = InputSource::Bytes(unsafe { array(data.cast(), length) }?.to_vec());
        task.body.inputs.push(NewInput {
            source,
            name,
            kind: None,
        });
        Ok(())
    })
}

/// Sets a variable of its environment.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_env(
    task: Option<&muster_task>,
    name: Text,
    value: Text,
) -> c_int {
    change(task, |task| {
        task.set_variable(name.required()?, value.required()?);
        Ok(())
    })
}

/// Sets the features that its worker must have, separated by blanks.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_features(task: Option<&muster_task>, names: Text) -> c_int {
    change(task, |task| {
        task.template.features = names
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
    change(task, |task| {
        task.template.category = category.required()?;
        Ok(())
    })
}

/// Sets its cores, which may be a fraction.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_cores(task: Option<&muster_task>, cores: f64) -> c_int {
    change(task, |task| {
        task.template.resources.cores_milli = cores_milli(cores)?;
        Ok(())
    })
}

/// Sets its GPUs.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_gpus(task: Option<&muster_task>, gpus: c_int) -> c_int {
    change(task, |task| {
        task.template.resources.gpus = in_range("gpus", gpus)?;
        Ok(())
    })
}

/// Limits its memory; 0: no limit.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_memory(task: Option<&muster_task>, bytes: i64) -> c_int {
    change(task, |task| {
        task.template.resources.memory_bytes = in_range("memory", bytes)?;
        Ok(())
    })
}

/// Limits its disk space; 0: no limit.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_disk(task: Option<&muster_task>, bytes: i64) -> c_int {
    change(task, |task| {
        task.template.resources.disk_bytes = in_range("disk", bytes)?;
        Ok(())
    })
}

/// Limits its run time; 0: no limit.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_time_limit(task: Option<&muster_task>, seconds: f64) -> c_int {
    change(task, |task| {
        if !(0.0..=1e9).contains(&seconds) {
            return Err(CallError::invalid(format!(
                "time_limit cannot be {seconds}"
            )));
        }
        task.template.policy.wall_max =
            (seconds > 0.0).then(|| Span((seconds * 1e6).ceil() as u64));
        Ok(())
    })
}

/// Sets its priority. Greater numbers run first.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_priority(task: Option<&muster_task>, priority: c_int) -> c_int {
    change(task, |task| {
        task.template.policy.priority = priority;
        Ok(())
    })
}

/// Sets how often it runs again after a failure. The loss of a worker is no failure.
#[unsafe(no_mangle)]
pub extern "C" fn muster_task_set_retries(task: Option<&muster_task>, retries: c_int) -> c_int {
    change(task, |task| {
        task.template.policy.retries = in_range("retries", retries)?;
        Ok(())
    })
}

impl Description {
    pub fn new(line: Option<String>) -> Description {
        let is_line = line.is_some();
        let command = line.map(|line| plain_words(&line).unwrap_or_else(|| shell_words(line)));
        Description {
            template: default_template(),
            body: NewTask {
                command: command.unwrap_or_default(),
                ..NewTask::default()
            },
            tag: OwnedText::default(),
            is_line,
        }
    }

    pub fn add_input(&mut self, path: PathBuf, name: Option<String>) -> Result<(), CallError> {
        let name = sandbox_name(&path, name)?;
        self.body.inputs.push(NewInput {
            source: InputSource::Path(path),
            name,
            kind: None,
        });
        Ok(())
    }

    pub fn add_output(&mut self, path: PathBuf, name: Option<String>) -> Result<(), CallError> {
        let output = NewOutput::required(sandbox_name(&path, name)?, path::absolute(path)?);
        self.body.outputs.push(output);
        Ok(())
    }

    fn set_variable(&mut self, name: String, value: String) {
        self.template
            .environment
            .retain(|(known, _)| *known != name);
        self.template.environment.push((name, value));
    }
}

fn sandbox_name(path: &path::Path, name: Option<String>) -> Result<String, CallError> {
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
