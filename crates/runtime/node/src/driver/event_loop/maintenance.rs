//! The periodic work that runs beside a daemon's event loop.

use muster_host::runtime::next_tick;
use muster_host::tasks::Tasks;
use muster_proto::Role;
use muster_transfer::StoreHandle;
use muster_transport::endpoint::trust_exchange::keep_exchanging;
use muster_transport::identity::Credentials;
use muster_transport::keys::keep_renewed;

use crate::driver::store_tasks;

/// Starts the background tasks that renew certificates and monitor the disk.
pub(super) fn start(credentials: &Credentials, store: &StoreHandle) -> Tasks {
    let mut tasks = Tasks::new();
    tasks.spawn("certificate", keep_renewed(credentials.clone()));
    if credentials.peer().role != Role::Worker {
        tasks.spawn("trusted keys", keep_exchanging(credentials.clone()));
    }
    tasks.spawn("disk space", store_tasks::watch_space(store.clone()));
    tasks.spawn("read faults", store_tasks::watch_read_faults(store.clone()));
    let store = store.clone();
    // Wake the event loop regularly, so that it notices a stalled disk even if nothing happens.
    tasks.spawn("stalls", async move {
        loop {
            next_tick().await;
            store.wake();
        }
    });
    tasks
}
