//! Builds and caches the settings that all executions of a template share.

use std::collections::VecDeque;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::{Arc, OnceLock};

use muster_executor::SharedSpec;
use muster_executor::file_access::{Access, AllowedPaths};
use muster_proto::protection::{Means, Treatment};
use muster_proto::task::Template;
use muster_proto::{Resources, os_text};
use muster_worker::StartExecution;

use super::{BaseEnv, TaskProtection, translate};

/// Capacity of [`SpecCache`]. It exceeds the usual number of active templates.
const SPEC_CACHE_MAX: usize = 16;

/// A worker's settings for its tasks.
#[derive(Debug)]
pub struct TaskSettings {
    pub(super) base_env: BaseEnv,
    /// The protection, with the variables of guests. `None` if the worker trusts everybody.
    protection: Option<(TaskProtection, BaseEnv)>,
}

/// The latest specs. Each is empty until it has been built.
#[derive(Debug, Default)]
pub(super) struct SpecCache(VecDeque<(SpecKey, Arc<OnceLock<Arc<SharedSpec>>>)>);

/// What a `SharedSpec` is built from.
#[derive(Debug)]
struct SpecKey {
    template: Arc<Template>,
    resources: Resources,
    gpus: Vec<u32>,
    cpus: Vec<u32>,
}

impl SpecCache {
    /// Returns the entry for `start` in a slot that has these GPUs and CPUs.
    pub fn entry(
        &mut self,
        start: &StartExecution,
        gpus: &[u32],
        cpus: &[u32],
    ) -> Arc<OnceLock<Arc<SharedSpec>>> {
        let cached = self.0.iter().find(|(key, _)| {
            Arc::ptr_eq(&key.template, &start.template)
                && key.resources == start.resources
                && key.gpus == gpus
                && key.cpus == cpus
        });
        if let Some((_, entry)) = cached {
            return Arc::clone(entry);
        }
        if self.0.len() == SPEC_CACHE_MAX {
            self.0.pop_front();
        }
        let key = SpecKey {
            template: Arc::clone(&start.template),
            resources: start.resources,
            gpus: gpus.to_vec(),
            cpus: cpus.to_vec(),
        };
        let entry = Arc::default();
        self.0.push_back((key, Arc::clone(&entry)));
        entry
    }
}

impl TaskSettings {
    /// Combines a worker's variables and protection. This call blocks.
    pub fn new(base_env: BaseEnv, protection: Option<TaskProtection>) -> TaskSettings {
        let protection = protection.map(|protection| {
            let paths = protection.access.as_ref().map(|access| AllowedPaths::new(access, &[]));
            let guest_env = base_env.for_guests(|dir| {
                let allows = |paths: &AllowedPaths| {
                    fs::canonicalize(dir).is_ok_and(|dir| paths.allows(&dir, Access::Read))
                };
                paths.as_ref().is_none_or(allows)
            });
            (protection, guest_env)
        });
        TaskSettings { base_env, protection }
    }

    /// Returns the settings of `start`. `gpus` holds the variables that select its GPUs.
    pub(super) fn shared_spec(
        &self,
        start: &StartExecution,
        gpus: Vec<(&'static str, String)>,
    ) -> SharedSpec {
        let template = &start.template;
        let Some((TaskProtection { protection, access }, guest_env)) = &self.protection else {
            return translate::shared_spec(start, &self.base_env, gpus);
        };
        let base_env = match protection.treat_template(template) {
            Ok(Treatment::Free) => return translate::shared_spec(start, &self.base_env, gpus),
            Ok(Treatment::Confined) => &self.base_env,
            // The state machine has refused the tasks that cannot be confined.
            Ok(Treatment::Guest) | Err(_) => guest_env,
        };
        let relies_on_pod = protection.means == Means::Pod && template.has_image;
        SharedSpec {
            file_access: if relies_on_pod { None } else { access.clone() },
            guests: protection
                .guests(template.submitter.as_deref(), template.master_operator.as_deref())
                .map(str::to_owned)
                .collect(),
            ..translate::shared_spec(start, base_env, gpus)
        }
    }
}

/// Returns `template` with its private variables, or `None` if this account cannot read them on this
/// host. This call blocks.
pub(super) fn read_private_variables(template: &Template) -> Option<Template> {
    let digest = *template.private_variables.as_deref()?;
    let path = template.in_place.as_ref()?.variables_path(digest);
    let contents = fs::read(OsStr::from_bytes(&os_text::decode(&path))).ok()?;
    if blake3::hash(&contents) == digest.0 { template.with_variables(&contents) } else { None }
}
