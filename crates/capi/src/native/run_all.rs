//! Runs a list of commands in a single call, for languages such as R that can pass only arrays.

use std::collections::BTreeMap;
use std::ffi::c_int;
use std::path::PathBuf;
use std::ptr::NonNull;
use std::time::Duration;

use super::error::{Error, code_of};
use super::queue::muster_queue;
use super::task::TaggedTask;
use crate::boundary::{in_range, present};
use crate::text::{Text, array};

/// Runs `*count` commands with `/bin/sh` and waits for all of them. All arguments are pointers,
/// because R's `.C` interface requires that.
///
/// `*project` names a running project, or is "" to run on this host. `inputs` and `outputs` each
/// hold one string per command, with paths separated by newlines. `codes` must have space for
/// `*count + 1` numbers: the error code of this call, then the `exit_code` of each command.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn muster_run_all(
    project: *const Text,
    count: Option<&c_int>,
    lines: *const Text,
    inputs: *const Text,
    outputs: *const Text,
    codes: Option<NonNull<c_int>>,
) {
    let Some(codes) = codes else { return };
    // SAFETY: the caller guarantees that the arrays have the lengths documented above.
    unsafe {
        codes.write(code_of(|| {
            let count = in_range("the count", *present(count)?)?;
            let mut tasks = Vec::new();
            for ((line, inputs), outputs) in
                array(lines, count)?.iter().zip(array(inputs, count)?).zip(array(outputs, count)?)
            {
                tasks.push(build_task(line, inputs, outputs)?);
            }
            // Start at 1, because `codes[0]` receives the error code of this call.
            for (index, exit_code) in (1..).zip(run(present(project.as_ref())?.required()?, tasks)?)
            {
                codes.add(index).write(exit_code);
            }
            Ok(())
        }));
    }
}

fn build_task(line: &Text, inputs: &Text, outputs: &Text) -> Result<TaggedTask, Error> {
    let mut task = TaggedTask::new(Some(line.required()?));
    for path in inputs.required()?.lines() {
        task.add_input(PathBuf::from(path), None)?;
    }
    for path in outputs.required()?.lines() {
        task.add_output(PathBuf::from(path), None)?;
    }
    Ok(task)
}

/// Returns the exit codes in the order of the tasks.
fn run(project: String, tasks: Vec<TaggedTask>) -> Result<Vec<c_int>, Error> {
    let queue =
        if project.is_empty() { muster_queue::local(0) } else { muster_queue::connect(project) }?;
    let count = tasks.len();
    for task in tasks {
        queue.submit(task)?;
    }
    let mut codes = BTreeMap::new();
    while codes.len() < count {
        let result = queue.wait(Duration::MAX)?;
        codes.insert(result.id, result.exit_code);
    }
    Ok(codes.into_values().collect())
}
