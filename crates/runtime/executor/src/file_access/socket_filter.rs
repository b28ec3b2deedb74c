//! A seccomp filter that denies Unix sockets, except for connected pairs.

use std::collections::BTreeMap;
use std::io;

use seccompiler::{
    BackendError, BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition,
    SeccompFilter, SeccompRule,
};

#[derive(Debug)]
pub(super) struct SocketFilter(BpfProgram);

impl SocketFilter {
    pub fn new() -> io::Result<SocketFilter> {
        let compile = || -> Result<BpfProgram, BackendError> {
            let domain = libc::AF_UNIX as u64;
            let is_unix =
                SeccompCondition::new(0, SeccompCmpArgLen::Dword, SeccompCmpOp::Eq, domain)?;
            let denied = BTreeMap::from([
                (libc::SYS_socket, vec![SeccompRule::new(vec![is_unix])?]),
                // An io_uring can create sockets without that system call.
                (libc::SYS_io_uring_setup, Vec::new()),
            ]);
            let denial = SeccompAction::Errno(libc::EACCES as u32);
            let architecture = std::env::consts::ARCH.try_into()?;
            SeccompFilter::new(denied, SeccompAction::Allow, denial, architecture)?.try_into()
        };
        compile().map(SocketFilter).map_err(io::Error::other)
    }

    pub fn apply(&self) -> io::Result<()> {
        seccompiler::apply_filter(&self.0).map_err(io::Error::other)
    }
}
