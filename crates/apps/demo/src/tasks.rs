//! Builds the demo's Muster tasks. The simulation program and the protein structure are embedded in
//! the executable.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use muster_proto::diagnostic::CommandError;
use muster_proto::outcome::ReturnedFile;
use muster_proto::task::{
    Argv, Command, FileRef, InputFile, InputKind, OutputFile, OutputLocation, OutputNeed, Policy,
    ReturnWhen, TaskBody, Template,
};
use muster_proto::{Digest, RelPath, Resources};
use muster_session::FileError;
use muster_workflow::replica_exchange::RoundTask;

use crate::ensemble;

/// Makes the tasks of each round.
#[derive(Debug)]
pub struct DemoTasks {
    template: Template,
    files: Vec<(Digest, PathBuf)>,
}

impl DemoTasks {
    /// Writes the program and the protein to `dir`.
    ///
    /// # Errors
    /// Fails if the files cannot be written.
    pub fn new(dir: &Path) -> Result<DemoTasks, CommandError> {
        let mut files = Vec::new();
        let mut inputs = Vec::new();
        for (name, contents, mode) in
            [(PROGRAM, GOMODEL, 0o755), (STRUCTURE_FILE, UBIQUITIN, 0o644)]
        {
            let path = dir.join(name);
            let result = fs::write(&path, contents)
                .and_then(|()| fs::set_permissions(&path, Permissions::from_mode(mode)));
            result.map_err(|error| FileError::new(&path, error))?;
            let digest = Digest(*blake3::hash(contents).as_bytes());
            inputs.push(InputFile {
                name: sandbox_path(name),
                file: FileRef { digest, bytes: contents.len() as u64 },
                kind: if name == PROGRAM { InputKind::Program } else { InputKind::Data },
            });
            files.push((digest, path));
        }
        let template = Template {
            command: Command::Exec(to_argv(&[PROGRAM_PATH.to_owned()])),
            environment: Vec::new(),
            inputs,
            outputs: Vec::new(),
            resources: Resources::cores(1),
            policy: Policy::default(),
            category: "replica".to_owned(),
            ..Template::default()
        };
        Ok(DemoTasks { template, files })
    }

    /// Returns the settings that all tasks share.
    pub fn template(&self) -> &Template {
        &self.template
    }

    /// Returns the files to upload to the master before the first task.
    pub fn files(&self) -> &[(Digest, PathBuf)] {
        &self.files
    }
}

/// Returns the program and the arguments that simulate `md_steps` steps of `task`.
pub fn command(task: &RoundTask, md_steps: u64) -> Vec<String> {
    let mut command = vec![PROGRAM_PATH.to_owned()];
    command.extend(ensemble::arguments(task, STRUCTURE_FILE, md_steps));
    command
}

/// Builds the body of `task`. `state` is the replica's state file from the previous round.
pub fn body(command: &[String], task: &RoundTask, state: Option<&ReturnedFile>) -> TaskBody {
    let inputs = state.map(|state| InputFile {
        name: state.name.clone(),
        file: state.file,
        kind: InputKind::Data,
    });
    let output = OutputFile {
        name: sandbox_path(&task.state_out),
        need: OutputNeed::Required,
        when: ReturnWhen::Always,
        location: OutputLocation::Master,
    };
    TaskBody {
        argv: to_argv(command),
        inputs: inputs.into_iter().collect(),
        outputs: [output].into(),
        ..TaskBody::default()
    }
}

pub(crate) fn sandbox_path(name: &str) -> RelPath {
    RelPath::new(name).expect("names of the demo are plain")
}

pub(crate) fn to_argv(arguments: &[String]) -> Argv {
    Argv::new(arguments).expect("a few short words without NUL")
}

const PROGRAM: &str = "gomodel";
const PROGRAM_PATH: &str = "./gomodel";
const STRUCTURE_FILE: &str = "ubiquitin-ca.pdb";

/// The simulation executable, compiled by the build script.
const GOMODEL: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/gomodel"));
const UBIQUITIN: &[u8] = include_bytes!("../gomodel/data/ubiquitin-ca.pdb");

#[cfg(test)]
mod tests {
    use std::process;

    use super::*;

    #[test]
    fn the_embedded_program_runs_and_answers() {
        let dir = tempfile::tempdir().expect("a directory");
        DemoTasks::new(dir.path()).expect("the demo's files can be written");
        let task = &ensemble::exchange(1).round_tasks()[0];
        let body = body(&command(task, 50), task, None);
        let arguments: Vec<&str> = body.argv.iter().collect();
        let output = process::Command::new(arguments[0])
            .args(&arguments[1..])
            .current_dir(dir.path())
            .output()
            .expect("the simulation program starts");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        assert!(crate::rounds::Answer::parse(&output.stdout).is_some());
        assert!(dir.path().join(body.outputs[0].name.as_str()).is_file());
    }

    #[test]
    fn previous_state_is_referenced_instead_of_uploaded() {
        let dir = tempfile::tempdir().expect("a directory");
        let tasks = DemoTasks::new(dir.path()).expect("the demo's files can be written");
        let mut exchange = ensemble::exchange(1);
        // Finish the first round with an arbitrary energy for each replica.
        exchange.finish_round(&[-80.0; ensemble::RUNGS]).expect("a round");
        let task = &exchange.round_tasks()[0];
        let state = ReturnedFile::new(
            sandbox_path(
                task.state_in.as_ref().expect("a task of the second round has an input state"),
            ),
            FileRef { digest: Digest([7; 32]), bytes: 9 },
            OutputLocation::Master,
        );
        let body = body(&command(task, 50), task, Some(&state));
        assert_eq!(body.inputs[0].file, state.file);
        assert!(
            body.argv.iter().any(|word| word == state.name.as_str()),
            "the arguments name the state file"
        );
        // Only the program and the protein are uploaded.
        assert_eq!(tasks.files().len(), 2);
    }
}
