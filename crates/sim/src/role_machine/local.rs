//! Converts between the simulator's `LocalInput` and `LocalEffect` and the role-specific inputs and
//! effects of workers, foremen and masters.
//!
//! "Local" means on the process's own host: a worker starts and stops runs, and a foreman reads and
//! writes its site's data files.

use std::sync::Arc;

use muster_foreman::{ForemanInput, LocalRequest};
use muster_master::{LogEntry, LogEvent, LogRequest};
use muster_proto::Time;
use muster_proto::outcome::{AttemptEnd, Loss};
use muster_worker::{ExecutionId, RunnerCommand, RunnerEvent};

use crate::actor::{LocalEffect, LocalInput, SimulatedRun};

pub(super) fn master_effect(request: LogRequest) -> Option<LocalEffect> {
    let LogRequest::Add(LogEntry { event: LogEvent::Repeated { task, cause }, .. }) = request
    else {
        return None;
    };
    Some(LocalEffect::LogRepeat(task, cause))
}

pub(super) fn worker_effect(command: RunnerCommand, processor_level: u8) -> LocalEffect {
    match command {
        RunnerCommand::Kill(ExecutionId(run), _) => LocalEffect::KillRun(run),
        RunnerCommand::Stop(ExecutionId(run)) => LocalEffect::StopRun(run),
        RunnerCommand::Recall(ExecutionId(run)) => LocalEffect::RecallRun(run),
        RunnerCommand::Extend(ExecutionId(run), limit) => LocalEffect::ExtendRun(run, limit),
        RunnerCommand::FreeSpace => LocalEffect::FreeCaches,
        RunnerCommand::ReadOutput(read_request) => LocalEffect::ReadOutput(read_request),
        RunnerCommand::Start(start) => LocalEffect::StartRun(Box::new(SimulatedRun {
            run: start.execution.0,
            after_run: start.after.map(|previous_run| previous_run.0),
            attempt: start.attempt,
            argv: start.call.unwrap_or(start.argv),
            template: start.template,
            resources: start.resources,
            gpus: start.gpus,
            inputs: start.inputs,
            made_inputs: start.made_inputs,
            software: start.software,
            outputs: start.outputs,
            stop_after: start.checkpoint.as_ref().and_then(|checkpoint| checkpoint.stop_after),
            checkpoint: start.checkpoint.map(|checkpoint| Box::new(checkpoint.previous)),
            grace: start.grace,
            processor_level,
            lacks_program: false,
            started: Time(0),
            time_limit: start.wall_max,
        })),
    }
}

pub(super) fn worker_input(input: LocalInput) -> Option<RunnerEvent> {
    let (run, end) = match input {
        LocalInput::RunLost(run, loss) => (run, Some(AttemptEnd::Lost(loss))),
        LocalInput::RunKilled(run) => (run, Some(AttemptEnd::Lost(Loss::WorkerFault))),
        LocalInput::RunRecalled(run) => (run, None),
        LocalInput::RunEnded(run, result) => (run, Some(AttemptEnd::Ran(Arc::new(*result)))),
        LocalInput::OutputRead(read_request, chunk) => {
            return Some(RunnerEvent::OutputRead(read_request, Ok(chunk)));
        }
        LocalInput::DataRead(..)
        | LocalInput::DataWritten(_)
        | LocalInput::Rules(_)
        | LocalInput::MasterRestored => {
            return None;
        }
    };
    Some(RunnerEvent::Ended { execution: ExecutionId(run), end, missing_inputs: Vec::new() })
}

/// Converts a foreman's local request. Ignores task log requests, because simulated foremen have no
/// task log.
pub(super) fn foreman_effect(request: LocalRequest) -> Option<LocalEffect> {
    if let LocalRequest::Data(request) = request {
        Some(LocalEffect::ReadData(request))
    } else if let LocalRequest::Write(request) = request {
        Some(LocalEffect::WriteData(request))
    } else {
        None
    }
}

pub(super) fn foreman_input(input: LocalInput) -> Option<ForemanInput> {
    match input {
        LocalInput::DataRead(request, file) => Some(ForemanInput::Found(request, Ok(file))),
        LocalInput::DataWritten(answer) => Some(ForemanInput::Written(answer)),
        LocalInput::Rules(rules) => Some(ForemanInput::Rules(*rules)),
        LocalInput::MasterRestored
        | LocalInput::RunLost(..)
        | LocalInput::RunKilled(_)
        | LocalInput::RunRecalled(_)
        | LocalInput::RunEnded(..)
        | LocalInput::OutputRead(..) => None,
    }
}
