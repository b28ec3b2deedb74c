//! Tracks a master by name, because a Work Queue application may use a new port each time it
//! starts.

use std::path::PathBuf;
use std::thread;
use std::time::Duration;

use muster_frontend::connect::find_master::MasterLocation;
use muster_node::daemon::ParentSource;
use muster_node::driver::Parent;
use muster_proto::Role;
use muster_transport::keys::block_on;
use muster_transport::runtime::limits::spawn_thread;
use tokio::sync::watch;

/// Looks the name up every second, as a user's command would, for as long as the worker runs.
pub fn follow(name: &str, keys: PathBuf) -> ParentSource {
    let location = MasterLocation {
        project: Some(name.to_owned()),
        keys: Some(keys),
        ..MasterLocation::default()
    };
    let (sender, parents) = watch::channel(Vec::new());
    spawn_thread(move || {
        let mut has_waited = false;
        while !sender.is_closed() {
            if let Ok(Ok(address)) = block_on(location.address()) {
                let found = vec![Parent::at(address, &[Role::Master])];
                sender.send_if_modified(|known| std::mem::replace(known, found.clone()) != found);
            } else if !std::mem::replace(&mut has_waited, true) {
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
