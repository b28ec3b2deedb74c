//! Requests and releases all inputs of a task, as foremen and workers do before it is placed or
//! run.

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

    /// Marks the snapshot from which an attempt has continued as obsolete, if its result supersedes
    /// it.
    pub fn drop_superseded(&mut self, body: &TaskBody, ran: &RunResult) {
        if let Some(previous) = body.checkpoint()
            && (ran.result.is_ok() || ran.checkpoint().is_some())
        {
            let kept: std::collections::BTreeSet<Digest> =
                ran.files().map(|file| file.digest).collect();
            let files = previous.all_files().map(|input| input.file.digest);
            files
                .filter(|digest| !kept.contains(digest))
                .for_each(|digest| self.mark_obsolete(digest));
        }
    }

    /// Returns how many more bytes would be pinned by requesting a task's inputs.
    pub fn unpinned_bytes(&self, template: &Template, body: &TaskBody) -> u64 {
        let files = inputs(template, body).into_values().map(|input| input.file);
        let unpinned = files.filter(|file| !self.is_pinned(file.digest));
        unpinned.fold(0, |sum, file| sum.saturating_add(file.bytes))
    }

    /// The effect that fetches a file of the index from `link`; none if the index does not have the file.
    pub fn fetch_from<E, C>(&self, link: LinkId, digest: Digest) -> Option<Output<E, C>> {
        Some(Output::Fetch {
            link,
            digest,
            bytes: self.bytes_of(digest)?,
            urgency: self.urgency(digest),
        })
    }

    /// Fetches from `link` each file that has no source and is awaited by a task for which `is_own`
    /// is true.
    pub fn resume_fetches<E, C>(
        &mut self,
        link: LinkId,
        is_own: impl Fn(TaskKey) -> bool,
        out: &mut Vec<Output<E, C>>,
    ) {
        for file in self.reconnect(link, is_own) {
            out.extend(self.fetch_from(link, file.digest));
        }
    }

    /// Fetches a stored file again that turned out to be missing or damaged, if it is needed and there is a link.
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
    /// Takes the next parked task if its inputs fit. `needed` is the number of bytes that are needed already;
    /// `missing_of` says how many bytes a task would add.
    pub fn admit_next(&mut self, needed: u64, missing_of: impl Fn(K) -> u64) -> Option<K> {
        let task = self.first()?;
        if !self.has_space(needed, missing_of(task)) {
            return None;
        }
        self.unpark(task);
        Some(task)
    }
}
