//! Writes the input files of a workload.

use std::fs;
use std::path::{Path, PathBuf};

use muster_proto::Digest;
use muster_session::FileError;
use muster_sim::validation::{Workload, WorkloadTasks};

/// The tasks of a workload, and the files that the master must have before they are submitted.
#[derive(Debug)]
pub struct StagedWorkload {
    pub tasks: WorkloadTasks,
    pub files: Vec<(Digest, PathBuf)>,
}

/// Writes the inputs of a workload to `dir`, which is created.
///
/// # Errors
/// Fails if the files cannot be written.
pub fn stage(workload: &Workload, dir: &Path) -> Result<StagedWorkload, FileError> {
    fs::create_dir_all(dir).map_err(|error| FileError::new(dir, error))?;
    let mut files = Vec::new();
    let tasks = WorkloadTasks::new(workload, |digest, contents| {
        let path = dir.join(files.len().to_string());
        fs::write(&path, contents).map_err(|error| FileError::new(&path, error))?;
        files.push((digest, path));
        Ok(())
    })?;
    Ok(StagedWorkload { tasks, files })
}

#[cfg(test)]
mod tests {
    use std::process;

    use muster_proto::Span;
    use muster_sim::validation::{OUTPUT, WorkloadKind, output_bytes};

    use super::*;

    #[test]
    fn task_output_size_matches_model() {
        let dir = tempfile::tempdir().expect("a directory");
        let mut workload = Workload::new(WorkloadKind::Files, Some(1), 0);
        workload.sleep_times[0] = Span::millis(1);
        let staged = stage(&workload, dir.path()).expect("the inputs are written");
        // The second staged file is the task's own input.
        fs::copy(&staged.files[1].1, dir.path().join("own")).expect("copied");
        let argv: Vec<&str> = staged.tasks.bodies[0].argv.iter().collect();
        let status =
            process::Command::new(argv[0]).args(&argv[1..]).current_dir(dir.path()).status();
        assert!(status.expect("the task's command starts").success());
        let input_bytes = workload.files.expect("files").own_bytes;
        let output = fs::metadata(dir.path().join(OUTPUT)).expect("an output");
        assert_eq!(output.len(), output_bytes(input_bytes, workload.sleep_times[0]));
    }
}
