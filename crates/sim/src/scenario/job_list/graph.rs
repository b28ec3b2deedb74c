//! Resolves the predecessor and file names in a job list to a dependency graph. A task that reads a
//! file depends on the task that writes it.
//!
//! A task's number is its row index, counted from 0.

use std::collections::{BTreeMap, BTreeSet};

use muster_proto::RelPath;

use super::{InvalidJobs, ParsedJob, category_name};
use crate::scripted_task::path;

/// The names of a task, its predecessors and its files.
#[derive(Clone, Debug, Default)]
pub struct TaskNames {
    pub id: String,
    /// The tasks that must succeed before this task starts.
    pub after: Vec<String>,
    pub inputs: Vec<NamedFile>,
    /// The outputs that are returned to the master.
    pub outputs: Vec<NamedFile>,
    /// The outputs that stay at the task's site.
    pub site_outputs: Vec<NamedFile>,
}

/// A reference to a file by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedFile {
    pub name: String,
    /// The size, if this reference states one.
    pub bytes: Option<u64>,
}

/// A task's resolved dependencies and files.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TaskLinks {
    /// The task's number.
    pub number: usize,
    /// The task's position in the order of submission. That is the order of the rows, except that a
    /// task comes after its predecessors.
    pub order: usize,
    /// All predecessors, including the writers of the task's inputs.
    pub after: BTreeSet<usize>,
    pub inputs: Vec<LinkedFile>,
    pub outputs: Vec<LinkedFile>,
}

/// A file with its resolved writer and readers.
#[derive(Clone, Debug, PartialEq)]
pub struct LinkedFile {
    /// The file's number, unique within its list.
    pub number: u64,
    /// The file's name in sandboxes.
    pub name: RelPath,
    /// The size, if the list states one.
    pub bytes: Option<u64>,
    /// The number of the task that writes the file, or `None` if the user supplies it.
    pub writer: Option<usize>,
    /// The number of tasks that read the file.
    pub reader_count: usize,
    /// Whether the file stays at the site that produced it, instead of being returned to the
    /// master.
    pub stays_at_site: bool,
}

/// Resolves each job's dependencies, and ensures that no job is submitted before its predecessors.
pub(super) fn link(jobs: &mut [ParsedJob]) -> Result<(), InvalidJobs> {
    if jobs.iter().all(|parsed| parsed.names.is_none()) {
        return Ok(());
    }
    let names =
        Vec::from_iter(jobs.iter_mut().map(|parsed| *parsed.names.take().unwrap_or_default()));
    let mut links = resolve(&names)?;
    let mut successors = vec![Vec::new(); jobs.len()];
    for task in &links {
        task.after.iter().for_each(|predecessor| successors[*predecessor].push(task.number));
    }
    // Sort topologically with Kahn's algorithm, always taking the earliest ready row.
    let mut unmet_counts = Vec::from_iter(links.iter().map(|task| task.after.len()));
    let mut ready = BTreeSet::from_iter((0..jobs.len()).filter(|task| unmet_counts[*task] == 0));
    let mut order = 0;
    while let Some(task) = ready.pop_first() {
        links[task].order = order;
        order += 1;
        for &next in &successors[task] {
            jobs[next].job.at = jobs[next].job.at.max(jobs[task].job.at);
            unmet_counts[next] -= 1;
            ready.extend((unmet_counts[next] == 0).then_some(next));
        }
    }
    if let Some(stuck) = unmet_counts.iter().position(|count| *count > 0) {
        let id = &names[stuck].id;
        return Err(InvalidJobs::Cycle(if id.is_empty() {
            (stuck + 1).to_string()
        } else {
            format!("{id:?}")
        }));
    }
    for (parsed, links) in jobs.iter_mut().zip(links) {
        parsed.job.links = Some(Box::new(links));
    }
    Ok(())
}

fn resolve(tasks: &[TaskNames]) -> Result<Vec<TaskLinks>, InvalidJobs> {
    let files = collect_files(tasks)?;
    // `None` marks an ID that several tasks use.
    let mut numbers_by_id: BTreeMap<&str, Option<usize>> = BTreeMap::new();
    for (number, task) in tasks.iter().enumerate() {
        numbers_by_id
            .entry(&task.id)
            .and_modify(|duplicate| *duplicate = None)
            .or_insert(Some(number));
    }
    let number_of = |id: &String| {
        numbers_by_id
            .get(&**id)
            .copied()
            .flatten()
            .ok_or_else(|| InvalidJobs::Predecessor(id.clone()))
    };
    let resolve_files = |named: &[NamedFile]| {
        let named = BTreeMap::from_iter(named.iter().map(|file| (&*file.name, file.bytes)));
        Vec::from_iter(named.into_iter().map(|(name, bytes)| {
            let file = files[name].clone();
            // Several tasks may write outputs with the same name but different sizes, as long as no
            // task reads that name. In that case, use the size that this task states.
            LinkedFile { bytes: bytes.filter(|_| file.reader_count == 0).or(file.bytes), ..file }
        }))
    };
    let link = |(number, task): (usize, &TaskNames)| {
        let mut inputs = resolve_files(&task.inputs);
        for input in &mut inputs {
            // A task that modifies its own input does not wait for itself.
            input.writer.take_if(|writer| *writer == number);
        }
        let writers = inputs.iter().filter_map(|input| input.writer.map(Ok));
        Ok(TaskLinks {
            number,
            order: 0,
            after: task.after.iter().map(number_of).chain(writers).collect::<Result<_, _>>()?,
            inputs,
            outputs: resolve_files(&[&*task.outputs, &task.site_outputs].concat()),
        })
    };
    tasks.iter().enumerate().map(link).collect()
}

fn collect_files(tasks: &[TaskNames]) -> Result<BTreeMap<&str, LinkedFile>, InvalidJobs> {
    let mut files = BTreeMap::new();
    for input in tasks.iter().flat_map(|task| &task.inputs) {
        register_file(&mut files, input).reader_count += 1;
    }
    for (number, task) in tasks.iter().enumerate() {
        for (index, output) in task.outputs.iter().chain(&task.site_outputs).enumerate() {
            let file = register_file(&mut files, output);
            // The site outputs come after the ordinary outputs in this loop.
            file.stays_at_site = index >= task.outputs.len();
            if file.writer.replace(number).is_some_and(|writer| writer != number)
                && file.reader_count > 0
            {
                return Err(InvalidJobs::SeveralWriters(output.name.clone()));
            }
        }
    }
    Ok(files)
}

fn register_file<'a, 'f>(
    files: &'f mut BTreeMap<&'a str, LinkedFile>,
    named: &'a NamedFile,
) -> &'f mut LinkedFile {
    let number = files.len() as u64;
    let file = files.entry(&named.name).or_insert_with(|| LinkedFile {
        number,
        name: path(&format!("{}#{number}", category_name(&named.name))),
        bytes: None,
        writer: None,
        reader_count: 0,
        stays_at_site: false,
    });
    file.bytes = named.bytes.or(file.bytes);
    file
}
