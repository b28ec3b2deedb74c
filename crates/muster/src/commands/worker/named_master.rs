//! Tracks a master by name, because a Work Queue application may use a new port each time it
//! starts.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use muster_host::runtime::limits::spawn_thread;
use muster_node::daemon::ParentSource;
use muster_node::driver::Parent;
use muster_proto::Role;
use muster_session::connect::find_master::MasterLocation;
use muster_transport::keys::block_on;
use tokio::sync::watch;

/// Resolves the project `name` once a second in a background thread, and returns a source of its
/// current address.
pub fn follow(name: &str, keys: PathBuf) -> ParentSource {
    let location = MasterLocation {
        project: Some(name.to_owned()),
        keys: Some(keys),
        ..MasterLocation::default()
    };
    let (sender, parents) = watch::channel(Vec::new());
    spawn_thread(move || {
        let mut has_printed_notice = false;
        while !sender.is_closed() {
            if let Ok(Ok(address)) = block_on(location.address()) {
                let current = vec![Parent::at(address, &[Role::Master])];
                sender.send_if_modified(|previous| {
                    std::mem::replace(previous, current.clone()) != current
                });
            } else if !std::mem::replace(&mut has_printed_notice, true) {
                eprintln!(
                    "muster: waiting for the manager {}",
                    location.project.as_deref().unwrap_or_default()
                );
            }
            thread::sleep(Duration::from_secs(1));
        }
    });
    ParentSource::Followed(parents)
}
