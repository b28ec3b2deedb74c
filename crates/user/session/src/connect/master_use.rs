//! Says whether a program has its master to itself or shares it.

/// Whether other programs share the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MasterUse {
    /// All tasks on the master come from this program, or from earlier programs that opened the
    /// same project.
    Exclusive,
    /// The master has other tasks as well.
    Shared,
}
