//! The project that runs the replica exchange, round after round until the script is over.

use std::fs;
use std::io;
use std::path::Path;
use std::process::Command;

use muster_host::runtime::spawn_blocking;
use muster_proto::diagnostic::CommandError;
use muster_proto::outcome::Outcome;
use muster_session::FileError;
use muster_workflow::replica_exchange::{Exchange, RoundTask};

use super::Demo;
use super::evidence::Straggler;
use super::timed_task::{HANG_S, hanging_once, padded};
use crate::ensemble;
use crate::rounds::{Answer, Rounds};
use crate::tasks::{self, DemoTasks};

pub async fn run(demo: &Demo<'_>) -> Result<(), CommandError> {
    let client = &demo.exchange_client;
    let dir = demo.options.work_dir;
    let files = DemoTasks::new(dir)?;
    client.put_files(files.files()).await?;
    let mut template = files.template().clone();
    template.policy.fast_abort_percent = Some(FAST_ABORT_FACTOR * 100);
    let marker = dir.join(HANG_MARKER).to_string_lossy().into_owned();
    // The straggler is the last task of the first round. Its site then knows the usual run time,
    // and has a free worker for another attempt.
    let command = |task: &RoundTask| {
        let command = padded(tasks::command(task, MD_STEPS));
        let is_straggler = task.round == 0 && task.rung + 1 == TEMPERATURES;
        if is_straggler { hanging_once(&marker, command) } else { command }
    };
    let mut undisturbed = ensemble::exchange_with_rungs(demo.options.seed, TEMPERATURES);
    let mut rounds = Rounds::new(client, undisturbed.clone());
    while !demo.is_script_over.get() {
        let submitted = demo.clock.now();
        demo.evidence.borrow_mut().exchange.submitted += TEMPERATURES as u64;
        let mut round = rounds.submit(&template, &command).await?;
        let collect = async {
            while let Some(outcomes) = round.next().await? {
                outcomes.iter().for_each(|outcome| record(demo, outcome, submitted));
            }
            Ok(())
        };
        let ((), energies) = tokio::try_join!(collect, run_undisturbed(&mut undisturbed, dir))?;
        let mut evidence = demo.evidence.borrow_mut();
        evidence.undisturbed_energies.extend(energies);
        match rounds.finish(round) {
            Ok(answers) => evidence.energies.extend(answers.iter().map(|answer| answer.energy)),
            Err(failures) => {
                evidence.exchange.failures.extend(failures);
                break;
            }
        }
    }
    let counts = *client.status().await?.tasks;
    demo.evidence.borrow_mut().exchange.counts = counts;
    Ok(())
}

/// Records a task that succeeded. `Rounds::finish` reports the others.
fn record(demo: &Demo<'_>, outcome: &Outcome, submitted: f64) {
    let Ok((task, result)) = demo.clock.read_outcome(outcome, submitted) else { return };
    // The master numbers its tasks from 1, so this is the last task of the first round.
    if outcome.task.0 == TEMPERATURES as u64 {
        let marker = fs::read(demo.options.work_dir.join(HANG_MARKER)).unwrap_or_default();
        demo.evidence.borrow_mut().straggler = demo.clock.parse(&marker).map(|hang_start| {
            let was_aborted = result.measured.wall.as_secs_f64() < HANG_S;
            Straggler { delay: task.running.start - hang_start, was_aborted }
        });
    }
    demo.evidence.borrow_mut().exchange.tasks.push(task);
}

/// Runs a round of `exchange` in `dir` without Muster, one task after another. Returns its energies.
async fn run_undisturbed(exchange: &mut Exchange, dir: &Path) -> Result<Vec<f64>, CommandError> {
    let mut energies = Vec::new();
    for task in exchange.round_tasks() {
        let words = tasks::command(&task, MD_STEPS);
        let program = dir.join(&words[0]);
        let mut command = Command::new(&program);
        command.args(&words[1..]).current_dir(dir);
        let output = spawn_blocking(move || command.output()).await;
        let output = output.unwrap_or_else(|panic| Err(io::Error::other(panic)));
        let answer = output.and_then(|output| {
            Answer::parse(&output.stdout).ok_or_else(|| io::Error::other("it gave no answer"))
        });
        energies.push(answer.map_err(|error| FileError::new(&program, error))?.energy);
    }
    exchange
        .finish_round(&energies)
        .map_err(|error| FileError::new(dir, io::Error::other(error)))?;
    Ok(energies)
}

/// The number of temperatures. A round has five times as many tasks as there are workers, so that
/// the project has waiting tasks most of the time.
pub const TEMPERATURES: usize = 96;

/// An attempt is aborted after this multiple of the mean run time.
pub const FAST_ABORT_FACTOR: u32 = 3;

/// Simulation steps per task. They take 1 ms.
const MD_STEPS: u64 = 50;

/// The file in which the straggler notes when it began to hang.
const HANG_MARKER: &str = "hang-start";
