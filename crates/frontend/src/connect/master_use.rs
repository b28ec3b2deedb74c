//! Distinguishes shared masters from embedded ones.

/// Whether other users share the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MasterUse {
    /// The master has tasks of this program only, or of earlier processes that opened the same project.
    Exclusive,
    /// The master has other tasks as well.
    Shared,
}
