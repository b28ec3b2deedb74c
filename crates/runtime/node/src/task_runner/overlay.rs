//! Decides which attempts on an unprivileged worker get an overlay mount for their large inputs.
//!
//! A worker runs attempts in parallel slots, and each slot normally needs its own copy of the
//! inputs. An overlay avoids these copies. Without root, however, mounting one requires a user
//! namespace, which breaks setuid programs. Overlays are therefore optional.
//!
//! The namespace is created by a slot's supervisor. Changing the namespace means replacing that
//! process.

use muster_executor::{Confinement, ExecutionSpec, UserNamespace};

/// When to give an attempt a user namespace, so that its large inputs need not be copied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Overlay {
    Never,
    /// When one copy per slot would exceed the cache size or half of the free disk space.
    #[default]
    Auto,
    /// Whenever the attempt has large inputs.
    Always,
}

/// A worker's policy for overlay mounts.
#[derive(Clone, Copy, Debug)]
pub struct OverlayRule {
    pub when: Overlay,
    /// Maximum total size of input copies across all slots before `Auto` uses an overlay.
    pub copies_bytes_max: u64,
    /// The worker's cores, in thousandths.
    pub cores_milli: u32,
}

impl OverlayRule {
    /// A policy that never creates a user namespace for an overlay.
    pub const NEVER: Self = Self { when: Overlay::Never, copies_bytes_max: 0, cores_milli: 0 };

    /// Returns whether an execution's supervisor should create a user namespace for an overlay.
    pub(super) fn namespace_for(&self, execution: &ExecutionSpec) -> UserNamespace {
        let slots = self.cores_milli / execution.shared.cores_milli.max(1);
        let copy_bytes = || execution.overlay_bytes().saturating_mul(slots.max(1).into());
        let is_wanted = match self.when {
            Overlay::Never => false,
            Overlay::Auto => copy_bytes() > self.copies_bytes_max,
            Overlay::Always => copy_bytes() > 0,
        };
        if is_wanted { UserNamespace::ForOverlay } else { UserNamespace::AsConfigured }
    }
}

/// A supervisor asks for a `UserNamespace` setting, but the host may not allow it. This remembers,
/// for each setting, the confinement that a slot's supervisor actually got.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct KnownConfinements {
    as_configured: Option<Confinement>,
    for_overlay: Option<Confinement>,
}

impl KnownConfinements {
    /// Records the confinement that a new supervisor obtained.
    pub fn record(&mut self, namespace: UserNamespace, confinement: Confinement) {
        *self.entry_mut(namespace) = Some(confinement);
    }

    /// Returns whether a supervisor with the confinement `current` must be replaced for an
    /// execution that wants `namespace`.
    ///
    /// A supervisor with `MountNamespace` is privileged and can mount overlays, so it is kept.
    /// Any other supervisor is replaced, unless that is known to change nothing. For example, if
    /// the host forbids user namespaces, asking again for `ForOverlay` would give the same
    /// confinement.
    pub fn needs_new_supervisor(&mut self, namespace: UserNamespace, current: Confinement) -> bool {
        current != Confinement::MountNamespace && *self.entry_mut(namespace) != Some(current)
    }

    fn entry_mut(&mut self, namespace: UserNamespace) -> &mut Option<Confinement> {
        match namespace {
            UserNamespace::AsConfigured => &mut self.as_configured,
            UserNamespace::ForOverlay => &mut self.for_overlay,
        }
    }
}
