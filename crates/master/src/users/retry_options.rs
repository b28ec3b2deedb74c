//! Changes the options of failed tasks before their retry.

use std::collections::BTreeMap;
use std::sync::Arc;

use muster_proto::batch::cut;
use muster_proto::task::{TaskBody, Template};
use muster_proto::wire::OptionChanges;
use muster_proto::{TaskId, TemplateId};

use crate::attempts::variants::Variants;
use crate::durable::snapshot::ITEM_BYTES;
use crate::journal::MasterJournal;
use crate::{Amended, Effect, MasterEvent};

/// Applies option changes to failed tasks.
pub(crate) fn change_options(
    journal: &mut MasterJournal,
    variants: &mut Variants,
    tasks: &[TaskId],
    changes: &OptionChanges,
    out: &mut Vec<Effect>,
) {
    let mut by_template: BTreeMap<TemplateId, BTreeMap<TaskId, TaskBody>> = BTreeMap::new();
    for task in tasks {
        if let Some(failed) = journal.state().failed.get(*task) {
            let bodies = by_template.entry(failed.template).or_default();
            bodies.insert(*task, failed.body.clone());
        }
    }
    for (template_id, tasks) in by_template {
        let mut changed = Template::clone(&journal.state().templates[&template_id].template);
        changes.apply(&mut changed);
        record_amended(journal, variants, template_id, changed, tasks, out);
    }
}

/// Journals the new bodies of failed tasks. If `amended` differs from their current template,
/// `template_id`, it is journaled too, under a new id.
fn record_amended(
    journal: &mut MasterJournal,
    variants: &mut Variants,
    mut template_id: TemplateId,
    amended: Template,
    tasks: BTreeMap<TaskId, TaskBody>,
    out: &mut Vec<Effect>,
) {
    let is_new = amended != *journal.state().templates[&template_id].template;
    let mut contents = is_new.then(|| Arc::new(amended));
    if is_new {
        template_id = variants.number_template(journal.state());
    }
    for tasks in cut(tasks, |(_, body)| body.weight() + ITEM_BYTES) {
        let contents = contents.take();
        let batch = Amended { template: template_id, contents, tasks };
        journal.record(MasterEvent::Amended(batch), out);
    }
}
