//! The schemas of tasks and results, and what earlier ones hold of a value.
//!
//! Each schema adds variants behind those of the one before, so its decoder reads all. A value is written in the oldest schema
//! that holds it, byte for byte as before. A peer of an earlier version gets the nearest that it understands.

use std::sync::Arc;

use crate::digest::Digest;
use crate::os_text;
use crate::outcome::{
    AttemptEnd, AttemptReport, Failure, Loss, MoreMeasured, Outcome, OutcomeKind, Resource,
    RunResult,
};
use crate::path::RelPath;
use crate::task::{
    Command, FileRef, InputFile, InputKind, OutputFile, OutputLocation, OutputNeed, TaskBody,
    Template,
};

/// The schema of payloads that hold nothing new.
pub const FIRST: u16 = 1;
/// The schema of payloads with a variant of schema 2.
pub const SECOND: u16 = 2;
/// The schema of payloads with a variant of schema 3.
pub const THIRD: u16 = 3;
/// The schema of payloads with a variant of schema 4.
pub const FOURTH: u16 = 4;

/// The schema of payloads with a variant of schema 6. No payload has the fifth.
pub const SIXTH: u16 = 6;
/// The schema of payloads with a variant of schema 7, or with what it adds to measurements.
pub const SEVENTH: u16 = 7;
/// The schema of a status with pools.
pub const EIGHTH: u16 = 8;
/// The schema of refusals that name a limit, and of records with incarnations.
pub const NINTH: u16 = 9;

/// Something that may hold variants of later schemas.
pub trait Reduce {
    /// The oldest schema that holds it.
    fn schema(&self) -> u16;

    /// Replaces what `schema` does not hold.
    fn reduce(&mut self, schema: u16);
}

/// Returns the schema of a value that only has variants of the first one, or some of the second.
fn first_if(fits_first: bool) -> u16 {
    match fits_first {
        true => FIRST,
        false => SECOND,
    }
}

impl<T: Reduce> Reduce for [T] {
    fn schema(&self) -> u16 {
        self.iter().map(Reduce::schema).max().unwrap_or(FIRST)
    }

    fn reduce(&mut self, schema: u16) {
        self.iter_mut().for_each(|part| part.reduce(schema));
    }
}

impl<T: Reduce + Clone> Reduce for Arc<T> {
    fn schema(&self) -> u16 {
        T::schema(self)
    }

    fn reduce(&mut self, schema: u16) {
        if T::schema(self) > schema {
            Arc::make_mut(self).reduce(schema);
        }
    }
}

impl Reduce for InputFile {
    fn schema(&self) -> u16 {
        match self.kind {
            InputKind::Data | InputKind::Program | InputKind::Archive => FIRST,
            InputKind::File(_) => SECOND,
            InputKind::Software => THIRD,
            InputKind::After(_) => FOURTH,
        }
    }

    fn reduce(&mut self, schema: u16) {
        if self.dependency().is_some() && schema < FOURTH {
            // The task must not run before the others. So it fails, and this name says why.
            self.name = RelPath::new("(a master of a later release)").unwrap_or(self.name.clone());
            self.kind = InputKind::Data;
        }
        if self.kind == InputKind::Software && schema < THIRD {
            // The program does not find what it needs, and says so.
            self.kind = InputKind::Data;
        }
        if let InputKind::File(attributes) = self.kind
            && schema < SECOND
        {
            self.kind = match attributes.is_executable() {
                true => InputKind::Program,
                false => InputKind::Data,
            };
        }
    }
}

impl Reduce for OutputFile {
    fn schema(&self) -> u16 {
        let name = self.name.as_str();
        let is_plain = os_text::decode(name).len() == name.len();
        first_if(is_plain && self.need != OutputNeed::Present)
    }

    fn reduce(&mut self, schema: u16) {
        if schema >= SECOND {
            return;
        }
        if self.need == OutputNeed::Present {
            self.need = OutputNeed::Required;
        }
        // Version 1 looks for the name as it is written.
        if let Ok(name) = RelPath::new(&os_text::display(self.name.as_str())) {
            self.name = name;
        }
    }
}

impl Reduce for Command {
    fn schema(&self) -> u16 {
        match self {
            Command::Exec(_) | Command::Call(_) | Command::Noop => FIRST,
            Command::Program(_) => SECOND,
            Command::Extended(_) => THIRD,
        }
    }

    fn reduce(&mut self, schema: u16) {
        if let Command::Extended(extended) = self
            && schema < THIRD
        {
            *self = Command::Program(Box::new(extended.settings.clone()));
        }
        if let Command::Program(settings) = self
            && schema < SECOND
        {
            *self = Command::Exec(settings.argv.clone());
        }
    }
}

impl Reduce for Template {
    fn schema(&self) -> u16 {
        let files = self.inputs.schema().max(self.outputs.schema());
        self.command.schema().max(files)
    }

    fn reduce(&mut self, schema: u16) {
        self.inputs.reduce(schema);
        self.outputs.reduce(schema);
        if self.command.in_place().is_some() && schema < SECOND {
            // Otherwise its tasks would run in empty sandboxes. So they fail, and this name says why.
            let name = RelPath::new("(a worker of a later release)");
            self.inputs.extend(name.map(|name| InputFile {
                name,
                file: FileRef {
                    digest: Digest([0; 32]),
                    bytes: 0,
                },
                kind: InputKind::Data,
            }));
        }
        self.command.reduce(schema);
    }
}

impl Reduce for TaskBody {
    fn schema(&self) -> u16 {
        self.inputs.schema().max(self.outputs.schema())
    }

    fn reduce(&mut self, schema: u16) {
        self.inputs.reduce(schema);
        self.outputs.reduce(schema);
    }
}

impl Reduce for RunResult {
    fn schema(&self) -> u16 {
        let is_first = |location| matches!(location, OutputLocation::Master | OutputLocation::Site);
        let outputs = first_if(self.outputs.iter().all(|output| is_first(output.location)));
        let failure = self.result.as_ref().err().map_or(FIRST, Reduce::schema);
        let measured = match self.measured.more == MoreMeasured::default() {
            true => FIRST,
            false => SEVENTH,
        };
        failure.max(outputs).max(measured)
    }

    fn reduce(&mut self, schema: u16) {
        if let Err(failure) = &mut self.result {
            failure.reduce(schema);
        }
        if schema < SEVENTH {
            self.measured.more = MoreMeasured::default();
        }
        if schema >= SECOND {
            return;
        }
        self.outputs.retain(|output| output.location.is_kept());
        for output in &mut self.outputs {
            if output.location != OutputLocation::Site {
                output.location = OutputLocation::Master;
            }
        }
    }
}

impl Reduce for Failure {
    fn schema(&self) -> u16 {
        if let Failure::Exhausted { resource, .. } = self {
            return resource.schema();
        }
        if matches!(self, Failure::Dependency(_)) {
            return FOURTH;
        }
        first_if(!matches!(
            self,
            Failure::OutputUnchanged(_) | Failure::NoInterpreter(_) | Failure::Cancelled
        ))
    }

    fn reduce(&mut self, schema: u16) {
        if self.schema() > schema
            && let Failure::Exhausted { .. } = self
        {
            *self = Failure::Signal(SIGKILL);
        }
        if let Failure::Dependency(task) = self
            && schema < FOURTH
        {
            let name = RelPath::new(&format!("(of {task}, which it needs)"));
            *self = name.map_or(Failure::LostTooOften, Failure::InputMissing);
        }
        if schema >= SECOND {
            return;
        }
        if let Failure::OutputUnchanged(name) = self {
            *self = Failure::OutputMissing(name.clone());
        } else if let Failure::NoInterpreter(_) = self {
            *self = Failure::NotFound;
        } else if *self == Failure::Cancelled {
            *self = Failure::Signal(SIGTERM);
        }
    }
}

impl Resource {
    /// The oldest schema that has it.
    fn schema(self) -> u16 {
        match self {
            Resource::Disk | Resource::Files => FIRST,
            Resource::Memory => SIXTH,
            Resource::Processes => SEVENTH,
        }
    }
}

impl Reduce for Loss {
    fn schema(&self) -> u16 {
        match self {
            Loss::Evicted
            | Loss::LinkLost
            | Loss::Forgotten
            | Loss::FastAbort
            | Loss::WorkerFault
            | Loss::NoSpace
            | Loss::NotStaged => FIRST,
            Loss::NotServed => SECOND,
            Loss::HostFault | Loss::DiskFull => THIRD,
        }
    }

    fn reduce(&mut self, schema: u16) {
        if self.schema() <= schema {
            return;
        }
        *self = match self {
            Loss::NotServed => Loss::NotStaged,
            Loss::DiskFull => Loss::NoSpace,
            Loss::HostFault => Loss::WorkerFault,
            Loss::Evicted
            | Loss::LinkLost
            | Loss::Forgotten
            | Loss::FastAbort
            | Loss::WorkerFault
            | Loss::NoSpace
            | Loss::NotStaged => return,
        };
    }
}

impl Reduce for AttemptReport {
    fn schema(&self) -> u16 {
        match &self.end {
            AttemptEnd::Ran(ran) => ran.schema(),
            AttemptEnd::Lost(loss) => loss.schema(),
        }
    }

    fn reduce(&mut self, schema: u16) {
        match &mut self.end {
            AttemptEnd::Ran(ran) => ran.reduce(schema),
            AttemptEnd::Lost(loss) => loss.reduce(schema),
        }
    }
}

impl Reduce for Outcome {
    fn schema(&self) -> u16 {
        match &self.kind {
            OutcomeKind::Ran { ran, .. } => ran.schema(),
            OutcomeKind::GivenUp(failure) => failure.schema(),
            OutcomeKind::Cancelled => FIRST,
        }
    }

    fn reduce(&mut self, schema: u16) {
        if self.is_cancelled() && schema < SECOND {
            self.kind = OutcomeKind::Cancelled;
        }
        match &mut self.kind {
            OutcomeKind::Ran { ran, .. } => ran.reduce(schema),
            OutcomeKind::GivenUp(failure) => failure.reduce(schema),
            OutcomeKind::Cancelled => {}
        }
    }
}

/// What the system ends a process with that takes too much.
const SIGKILL: i32 = 9;
/// The signal by which programs are told to exit.
const SIGTERM: i32 = 15;
