//! The functions of `work_queue.h` that configure a queue.
//!
//! The settings are stored in the queue's `Manager`, which implements Work Queue's operations on
//! top of a Muster master. The helper `with_manager` locks the manager and runs a closure. If the closure
//! fails, `with_manager` prints the error under the given function name, sets `errno` and returns `None`.

use std::ffi::{c_char, c_int};
use std::fs;

use muster_embedded::work_queue::{Bound, ListenerChange, Manager, limitation};
use muster_proto::sync::Locked as _;
use muster_session::FileError;
use muster_session::queue::CallError;

use super::constants::{work_queue_category_mode_t, work_queue_schedule_t};
use super::messages::refuse;
use super::queue::{with_manager, work_queue};
use super::resources::rmsummary;
use crate::boundary::{present, without_signals};
use crate::text::Text;

/// Returns the queue's name, or NULL. The string is valid until the name changes.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_name(queue: Option<&work_queue>) -> *const c_char {
    with_manager("name", queue, |_| Ok(present(queue)?.name.locked().as_ptr())).unwrap_or_default()
}

/// Sets the name that workers use to find the queue. Call this before submitting any task.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_name(queue: Option<&work_queue>, name: Text) {
    with_manager("specify_name", queue, |manager| {
        if let Some(text) = name.optional() {
            restart(manager, ListenerChange::Name(text))?;
            *present(queue)?.name.locked() = name.copy();
        }
        Ok(())
    });
}

/// Sets the password that workers must have. Call this before submitting any task.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_password(queue: Option<&work_queue>, password: Text) {
    with_manager("specify_password", queue, |manager| {
        restart(manager, ListenerChange::Password(present(password.bytes())?.to_vec()))
    });
}

/// Like `work_queue_specify_password`, but reads a file. Returns 1, or 0 on error.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_password_file(
    queue: Option<&work_queue>,
    path: Text,
) -> c_int {
    with_manager("specify_password_file", queue, |manager| {
        let path = path.path()?;
        let password = fs::read(&path).map_err(|error| FileError::new(&path, error))?;
        restart(manager, ListenerChange::Password(password))
    })
    .is_some()
    .into()
}

/// Sets the Muster catalog to register with. Call this before submitting any task.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_catalog_server(
    queue: Option<&work_queue>,
    host: Text,
    port: c_int,
) {
    with_manager("specify_catalog_server", queue, |manager| {
        restart(manager, ListenerChange::Catalog(format!("{}:{port}", host.required()?)))
    });
}

/// Like `work_queue_specify_catalog_server`, for a comma-separated list of replicas.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_catalog_servers(queue: Option<&work_queue>, addresses: Text) {
    with_manager("specify_catalog_servers", queue, |manager| {
        restart(manager, ListenerChange::Catalog(addresses.required()?))
    });
}

/// Writes statistics to a file. Returns 1, or 0 on an error.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_log(queue: Option<&work_queue>, path: Text) -> c_int {
    with_manager("specify_log", queue, |manager| Ok(manager.logs.open_stats(&path.path()?)?))
        .is_some()
        .into()
}

/// Logs task events to a file. Returns 1, or 0 on an error.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_transactions_log(
    queue: Option<&work_queue>,
    path: Text,
) -> c_int {
    with_manager("specify_transactions_log", queue, |manager| {
        Ok(manager.logs.open_transactions(&path.path()?)?)
    })
    .is_some()
    .into()
}

/// Makes the id of the next task at least `least`, and returns it.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_min_taskid(queue: Option<&work_queue>, least: c_int) -> c_int {
    with_manager("specify_min_taskid", queue, |manager| {
        Ok(manager.raise_next_id(least.into()) as c_int)
    })
    .unwrap_or(0)
}

/// Sets the default scheduling algorithm: one of `WORK_QUEUE_SCHEDULE_*`.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_algorithm(
    queue: Option<&work_queue>,
    algorithm: work_queue_schedule_t,
) {
    with_manager("specify_algorithm", queue, |manager| manager.settings.set_algorithm(algorithm));
}

/// Sets one of `WORK_QUEUE_TASK_ORDER_*`.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_task_order(queue: Option<&work_queue>, order: c_int) {
    with_manager("specify_task_order", queue, |manager| manager.settings.set_task_order(order));
}

/// Aborts attempts that exceed this multiple of their category's mean run time. A multiple of 0
/// disables fast abort and returns 1; other values return 0.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_activate_fast_abort(
    queue: Option<&work_queue>,
    multiplier: f64,
) -> c_int {
    with_manager("activate_fast_abort", queue, |manager| {
        manager.settings.set_fast_abort(None, multiplier);
        Ok(multiplier == 0.0)
    })
    .unwrap_or(true)
    .into()
}

/// Sets the fast abort multiple for one category. A negative value selects the queue's setting.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_activate_fast_abort_category(
    queue: Option<&work_queue>,
    category: Text,
    multiplier: f64,
) -> c_int {
    with_manager("activate_fast_abort_category", queue, |manager| {
        manager.settings.set_fast_abort(category.optional(), multiplier);
        Ok(multiplier == 0.0)
    })
    .unwrap_or(true)
    .into()
}

/// Sets one of `WORK_QUEUE_ALLOCATION_MODE_*`; NULL is the category "default". Returns 1, or 0 on an error.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_category_mode(
    queue: Option<&work_queue>,
    category: Text,
    mode: work_queue_category_mode_t,
) -> c_int {
    with_manager("specify_category_mode", queue, |manager| {
        manager.settings.set_mode(category.optional().unwrap_or("default".to_owned()), mode)
    })
    .is_some()
    .into()
}

/// Limits how many tasks of a category run at once. A negative value means no limit.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_category_max_concurrent(
    queue: Option<&work_queue>,
    category: Text,
    most: c_int,
) {
    with_manager("specify_category_max_concurrent", queue, |manager| {
        category.required().map(|name| manager.set_max_concurrent(&name, most.into()))
    });
}

/// Sets the maximum resources per task. A task that requests nothing gets this maximum.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_max_resources(
    queue: Option<&work_queue>,
    resources: Option<&rmsummary>,
) {
    set_bound("specify_max_resources", queue, None, Bound::Max, resources);
}

/// Sets the minimum resources per task.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_min_resources(
    queue: Option<&work_queue>,
    resources: Option<&rmsummary>,
) {
    set_bound("specify_min_resources", queue, None, Bound::Min, resources);
}

/// Sets the maximum resources per task in a category.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_category_max_resources(
    queue: Option<&work_queue>,
    category: Text,
    resources: Option<&rmsummary>,
) {
    set_bound("specify_category_max_resources", queue, category.optional(), Bound::Max, resources);
}

/// Sets the minimum resources per task in a category.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_category_min_resources(
    queue: Option<&work_queue>,
    category: Text,
    resources: Option<&rmsummary>,
) {
    set_bound("specify_category_min_resources", queue, category.optional(), Bound::Min, resources);
}

/// Sets the resources for tasks in a category that request none.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_category_first_allocation_guess(
    queue: Option<&work_queue>,
    category: Text,
    resources: Option<&rmsummary>,
) {
    set_bound(
        "specify_category_first_allocation_guess",
        queue,
        category.optional(),
        Bound::First,
        resources,
    );
}

/// Stops starting tasks on a host, worker or site.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_block_host(queue: Option<&work_queue>, host: Text) {
    work_queue_block_host_with_timeout(queue, host, 0);
}

/// Blocks a host for a number of seconds. A value below 1 blocks it until it is unblocked.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_block_host_with_timeout(
    queue: Option<&work_queue>,
    host: Text,
    seconds: i64,
) {
    with_manager("block_host_with_timeout", queue, |manager| {
        manager.listener.block(host.required()?, seconds as f64)
    });
}

/// Allows tasks to start on a blocked host again.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_unblock_host(queue: Option<&work_queue>, host: Text) {
    with_manager("unblock_host", queue, |manager| {
        manager.listener.unblock(Some(&host.required()?))
    });
}

/// Unblocks all hosts.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_unblock_all(queue: Option<&work_queue>) {
    with_manager("unblock_all", queue, |manager| manager.listener.unblock(None));
}

/// Blocks or unblocks a host, and returns the number of workers with this name. The workers stay
/// connected.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_specify_draining_by_hostname(
    queue: Option<&work_queue>,
    host: Text,
    drain: c_int,
) -> c_int {
    with_manager("specify_draining_by_hostname", queue, |manager| {
        let host = host.required()?;
        match drain {
            0 => manager.listener.unblock(Some(&host))?,
            _ => manager.listener.block(host.clone(), 0.0)?,
        }
        Ok(manager.workers_named(&host)? as c_int)
    })
    .unwrap_or(0)
}

/// Sets a tuning parameter. Returns 0, or -1 if the name is unknown.
#[unsafe(no_mangle)]
pub extern "C" fn work_queue_tune(queue: Option<&work_queue>, name: Text, value: f64) -> c_int {
    with_manager("tune", queue, |manager| {
        let name = name.required()?;
        if let Some(reason) = limitation(&name) {
            refuse(&format!("tune({name})"), reason);
        }
        Ok(if manager.settings.tune(&name, value) { 0 } else { -1 })
    })
    .unwrap_or(-1)
}

/// Restarts the queue's master with a new name, password or catalog.
fn restart(manager: &mut Manager, change: ListenerChange) -> Result<(), CallError> {
    without_signals(|| manager.restart(change))
}

fn set_bound(
    name: &str,
    queue: Option<&work_queue>,
    category: Option<String>,
    bound: Bound,
    resources: Option<&rmsummary>,
) {
    with_manager(name, queue, |manager| {
        manager.settings.set_bound(
            category,
            bound,
            &resources.map(rmsummary::amounts).unwrap_or_default(),
        );
        Ok(())
    });
}
