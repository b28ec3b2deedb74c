//! The workload of the file transfer benchmark. Its inputs are generated once and hard-linked for
//! each run, and its outputs are checked afterwards.

use std::fs;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

/// The workload's parameters.
pub struct FileWorkload {
    pub tasks: u64,
    /// The size of the input that all tasks share.
    pub shared_bytes: u64,
    /// The size of each task's own input, and of its output.
    pub own_bytes: u64,
    pub sites: u64,
    /// The number of single-core workers per site.
    pub workers_per_site: u64,
    /// The scratch directory of the systems being compared, under Cargo's target directory.
    pub scratch: PathBuf,
    pub muster: PathBuf,
}

impl FileWorkload {
    /// The name of the file that all tasks read.
    pub const SHARED: &str = "shared.bin";

    /// Writes the inputs, which are random so that they cannot be compressed.
    pub fn create_inputs(&self) -> Result<()> {
        let folder = self.inputs_dir();
        fs::create_dir_all(&folder)?;
        write_random_file(&folder.join(Self::SHARED), self.shared_bytes)?;
        (1..=self.tasks)
            .try_for_each(|task| write_random_file(&folder.join(input(task)), self.own_bytes))
    }

    /// Links the inputs into `work`.
    pub fn link_inputs(&self, work: &Path) -> Result<()> {
        let names = (1..=self.tasks).map(input).chain([Self::SHARED.to_owned()]);
        for name in names {
            fs::hard_link(self.inputs_dir().join(&name), work.join(&name))?;
        }
        Ok(())
    }

    /// Returns a task's shell command, which concatenates the tails of the shared file and of the
    /// task's own input.
    pub fn command(&self, task: &str) -> String {
        let half = self.own_bytes / 2;
        let shared = Self::SHARED;
        format!("tail -q -c {half} {shared} in.{task} > out.{task}")
    }

    /// Checks that `work` contains the correct output for every task.
    pub fn check(&self, work: &Path) -> Result<()> {
        let half = self.own_bytes / 2;
        let mut expected = read_tail(&self.inputs_dir().join(Self::SHARED), half)?;
        let shared_length = expected.len();
        for task in 1..=self.tasks {
            expected.truncate(shared_length);
            expected.extend(read_tail(&self.inputs_dir().join(input(task)), half)?);
            let path = work.join(output(task));
            let actual = fs::read(&path);
            let actual = actual.with_context(|| format!("task {task} has no output"))?;
            ensure!(actual == expected, "task {task} has a wrong output");
        }
        Ok(())
    }

    fn inputs_dir(&self) -> PathBuf {
        self.scratch.join("inputs")
    }
}

/// Returns the name of a task's own input.
pub fn input(task: u64) -> String {
    format!("in.{task}")
}

/// Returns the name of a task's output.
pub fn output(task: u64) -> String {
    format!("out.{task}")
}

/// Returns the last bytes of a file.
fn read_tail(path: &Path, bytes: u64) -> Result<Vec<u8>> {
    let mut file = fs::File::open(path)?;
    let size = file.metadata()?.len();
    file.seek(SeekFrom::Start(size.saturating_sub(bytes)))?;
    let mut tail = Vec::new();
    file.read_to_end(&mut tail)?;
    Ok(tail)
}

/// Writes a file of random bytes.
fn write_random_file(path: &Path, bytes: u64) -> Result<()> {
    let mut file =
        fs::File::create_new(path).with_context(|| format!("{} cannot be made", path.display()))?;
    let random = fs::File::open("/dev/urandom")?;
    io::copy(&mut random.take(bytes), &mut file)?;
    Ok(())
}

#[cfg(test)]
pub mod tests {
    use std::process::Command;

    use super::*;

    /// Returns a workload of a few small files, in a directory named after `test`.
    pub fn small_workload(test: &str) -> FileWorkload {
        let name = format!("xtask-{test}-{}", std::process::id());
        let scratch = std::env::temp_dir().join(name);
        let _ = fs::remove_dir_all(&scratch);
        FileWorkload {
            tasks: 3,
            shared_bytes: 4096,
            own_bytes: 1024,
            sites: 2,
            workers_per_site: 1,
            scratch,
            muster: PathBuf::new(),
        }
    }

    #[test]
    fn check_accepts_only_correct_outputs() {
        let load = small_workload("load");
        load.create_inputs().unwrap();
        let work = load.scratch.join("work");
        fs::create_dir_all(&work).unwrap();
        load.link_inputs(&work).unwrap();
        assert!(load.check(&work).is_err(), "there is no output yet");
        for task in 1..=load.tasks {
            let script = load.command(&task.to_string());
            let mut shell = Command::new("sh");
            shell.args(["-c", &script]).current_dir(&work);
            assert!(shell.status().unwrap().success());
        }
        load.check(&work).unwrap();
        assert_eq!(fs::metadata(work.join("out.1")).unwrap().len(), 1024);
        fs::copy(work.join("out.1"), work.join("out.2")).unwrap();
        let error = load.check(&work).unwrap_err();
        assert_eq!(error.to_string(), "task 2 has a wrong output");
        fs::remove_dir_all(&load.scratch).unwrap();
    }
}
