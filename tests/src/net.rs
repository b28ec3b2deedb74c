//! Simulated hosts: network namespaces on one bridge, each of which can be disconnected.
//!
//! Requires iproute2, and root to create the bridge.

use std::process::{Command, Stdio};

use muster_testkit::{require_root, skip};

/// A bridge with one network namespace per host.
pub struct Net {
    network_id: u32,
    host_count: u8,
}

impl Net {
    pub fn create_or_skip(hosts: u8) -> Option<Net> {
        if !require_root("creating a network") {
            return None;
        }
        // Derive names and addresses from the PID, so that concurrent tests get separate networks.
        let number = std::process::id() % 60_000;
        let net = Net { network_id: number, host_count: hosts };
        let is_created = net.create_interfaces();
        if !is_created {
            skip("creating a network", "it needs network namespaces and iproute2");
        }
        is_created.then_some(net)
    }

    fn create_interfaces(&self) -> bool {
        let bridge = self.bridge();
        let bridge_address = format!("{}/24", self.address(254));
        let mut lines = vec![
            format!("link add {bridge} type bridge"),
            format!("addr add {bridge_address} dev {bridge}"),
            format!("link set {bridge} up"),
        ];
        for host in 0..self.host_count {
            let namespace = self.namespace(host);
            let port = self.bridge_port(host);
            let address = format!("{}/24", self.address(host + 1));
            lines.extend([
                format!("netns add {namespace}"),
                format!("link add {port} type veth peer name eth0 netns {namespace}"),
                format!("link set {port} master {bridge} up"),
                format!("-n {namespace} link set lo up"),
                format!("-n {namespace} addr add {address} dev eth0"),
                format!("-n {namespace} link set eth0 up"),
                format!("-n {namespace} route add default via {}", self.address(254)),
            ]);
        }
        lines.iter().all(|line| ip(line))
    }

    /// Returns the prefix that runs a command on `host`.
    pub fn command_prefix(&self, host: u8) -> Vec<String> {
        ["ip", "netns", "exec", &self.namespace(host)].map(str::to_owned).into()
    }

    /// Returns the address of a host.
    pub fn host_address(&self, host: u8) -> String {
        self.address(host + 1)
    }

    /// Disconnects a host.
    pub fn cut(&self, host: u8) {
        assert!(ip(&format!("link set {} down", self.bridge_port(host))));
    }

    /// Reconnects a host.
    pub fn reconnect(&self, host: u8) {
        assert!(ip(&format!("link set {} up", self.bridge_port(host))));
    }

    fn bridge(&self) -> String {
        format!("mstb{}", self.network_id)
    }

    fn namespace(&self, host: u8) -> String {
        format!("mst{}-{host}", self.network_id)
    }

    fn bridge_port(&self, host: u8) -> String {
        format!("mstv{}-{host}", self.network_id)
    }

    fn address(&self, last_octet: u8) -> String {
        format!("10.{}.{}.{last_octet}", 77 + self.network_id / 250 % 100, self.network_id % 250)
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for host in 0..self.host_count {
            // Deleting a namespace also deletes its interfaces and their veth peers.
            ip(&format!("netns del {}", self.namespace(host)));
            ip(&format!("link del {}", self.bridge_port(host)));
        }
        ip(&format!("link del {}", self.bridge()));
    }
}

/// Returns the prefix that runs a command in a network namespace with only a loopback interface.
pub fn loopback_only_or_skip() -> Option<Vec<String>> {
    let is_root = rustix::process::geteuid().is_root();
    let line = if is_root {
        r#"unshare --net sh -c 'ip link set lo up && exec "$@"' sh"#
    } else {
        // Use a user namespace, but keep the user ID and drop all capabilities before running the
        // command.
        r#"unshare --net --map-current-user --keep-caps sh -c
           'ip link set lo up && exec setpriv --inh-caps=-all --ambient-caps=-all "$@"' sh"#
    };
    let prefix = shlex::split(line).expect("the quotes are balanced");
    let probe = Command::new(&prefix[0]).args(&prefix[1..]).arg("true").output();
    let is_possible = probe.is_ok_and(|probe| probe.status.success());
    // Some hosts, such as Ubuntu 24.04, forbid unprivileged user namespaces. If the probe fails for
    // an ordinary user, `require_root` makes `cargo xtask test` repeat the test as root. If it
    // fails even for root, the test is skipped.
    let case = "a host of its own";
    let is_root_run = (is_root || !is_possible) && require_root(case);
    if is_root_run && !is_possible {
        skip(case, "it needs network namespaces and iproute2");
    }
    is_possible.then_some(prefix)
}

fn ip(line: &str) -> bool {
    let status = Command::new("ip")
        .args(line.split(' '))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    status.is_ok_and(|status| status.success())
}
