//! Staging: fetches a task's input files into the cache of a foreman or worker, and pins them there
//! until the task releases them.
//!
//! A task's inputs come from its `Template` (settings that many tasks share) and from its own
//! `TaskBody`. The methods do no IO. They produce `Output` values, which the caller carries out.

use muster_proto::machine::{Output, Urgency};
use muster_proto::outcome::RunResult;
use muster_proto::task::{TaskBody, Template};
use muster_proto::{Digest, LinkId, TaskKey};

use crate::cache::inputs;
use crate::{Admission, Cache, InputState};

impl Cache {
    /// Requests a task's inputs, and returns how many inputs the task must wait for.
    ///
    /// Missing inputs are fetched from `link`, unless they are already being fetched. If the task
    /// waits for other tasks, its inputs are fetched in the background.
    pub fn request_inputs<E, C>(
        &mut self,
        task: TaskKey,
        template: &Template,
        body: &TaskBody,
        link: Option<LinkId>,
        out: &mut Vec<Output<E, C>>,
    ) -> u32 {
        let urgency = if body.dependencies.is_empty() {
            Urgency::of(template.policy.priority)
        } else {
            Urgency::Background
        };
        let mut missing = 0;
        for (digest, input) in inputs(template, body) {
            let state = self.request(task, input.file, link);
            if self.raise_urgency(digest, urgency) {
                out.push(Output::Hurry { digest, urgency });
            }
            match state {
                InputState::Available => continue,
                InputState::Fetching => {}
                InputState::ToFetch => {
                    out.extend(link.and_then(|link| self.fetch_from(link, digest)));
                }
            }
            missing += 1;
        }
        missing
    }

    /// Undoes [`Cache::request_inputs`]. Returns the files that nothing needs any more.
    pub fn release_inputs(
        &mut self,
        task: TaskKey,
        template: &Template,
        body: &TaskBody,
    ) -> Vec<Digest> {
        let mut digests: Vec<Digest> = inputs(template, body).into_keys().collect();
        for digest in &digests {
            self.release(task, *digest);
        }
        digests.retain(|digest| !self.is_pinned(*digest));
        digests
    }

    /// Lets the cache evict the checkpoint from which an attempt resumed. That checkpoint is
    /// obsolete once the attempt has succeeded or saved a newer checkpoint. Files that are also
    /// part of the attempt's result are kept.
    pub fn mark_old_checkpoint_obsolete(&mut self, body: &TaskBody, run: &RunResult) {
        if let Some(previous) = body.checkpoint()
            && (run.result.is_ok() || run.checkpoint().is_some())
        {
            let result_files: std::collections::BTreeSet<Digest> =
                run.files().map(|file| file.digest).collect();
            let files = previous.all_files().map(|input| input.file.digest);
            files
                .filter(|digest| !result_files.contains(digest))
                .for_each(|digest| self.mark_obsolete(digest));
        }
    }

    /// Returns how many more bytes would be pinned by requesting a task's inputs.
    pub fn unpinned_bytes(&self, template: &Template, body: &TaskBody) -> u64 {
        let files = inputs(template, body).into_values().map(|input| input.file);
        let unpinned = files.filter(|file| !self.is_pinned(file.digest));
        unpinned.fold(0, |sum, file| sum.saturating_add(file.bytes))
    }

    /// Returns the instruction to fetch a file over `link`, or `None` if the cache has no entry for
    /// the file.
    pub fn fetch_from<E, C>(&self, link: LinkId, digest: Digest) -> Option<Output<E, C>> {
        Some(Output::Fetch {
            link,
            digest,
            bytes: self.bytes_of(digest)?,
            urgency: self.urgency(digest),
        })
    }

    /// Restarts, over the new `link`, the interrupted fetches for tasks that satisfy `uses_link`.
    pub fn resume_fetches<E, C>(
        &mut self,
        link: LinkId,
        uses_link: impl Fn(TaskKey) -> bool,
        out: &mut Vec<Output<E, C>>,
    ) {
        for file in self.reconnect(link, uses_link) {
            out.extend(self.fetch_from(link, file.digest));
        }
    }

    /// Handles a stored file that turned out to be missing or damaged. Fetches it again if it is
    /// still needed and `link` is set.
    pub fn replace_missing<E, C>(
        &mut self,
        digest: Digest,
        link: Option<LinkId>,
        out: &mut Vec<Output<E, C>>,
    ) {
        if let (Some(_), Some(link)) = (self.mark_missing(digest, link), link) {
            out.extend(self.fetch_from(link, digest));
        }
    }
}

impl<K: Copy + Ord> Admission<K> {
    /// Admits the next task that is waiting for disk space, if its inputs fit. `admitted_bytes` is the
    /// space that admitted tasks use, and `added_bytes_of` returns the bytes that a task would add.
    pub fn admit_next(
        &mut self,
        admitted_bytes: u64,
        added_bytes_of: impl Fn(K) -> u64,
    ) -> Option<K> {
        let task = self.first()?;
        if !self.has_space(admitted_bytes, added_bytes_of(task)) {
            return None;
        }
        self.unpark(task);
        Some(task)
    }
}
