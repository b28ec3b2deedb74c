//! Simulated hosts: network namespaces on one bridge, each of which can be disconnected.
//!
//! Requires iproute2, and root to create the bridge.

use std::process::{Command, Stdio};

use muster_testkit::{require_root, skip};

/// A bridge with one network namespace per host.
pub struct Net {
    number: u32,
    hosts: u8,
}

impl Net {
    pub fn create_or_skip(hosts: u8) -> Option<Net> {
        if !require_root("creating a network") {
            return None;
        }
        // Tests that run at the same time have different networks.
        let number = std::process::id() % 60_000;
        let net = Net { number, hosts };
        let is_made = net.make();
        if !is_made {
            skip(
                "creating a network",
                "it needs network namespaces and iproute2",
            );
        }
        is_made.then_some(net)
    }

    fn make(&self) -> bool {
        let bridge = self.bridge();
        let own = format!("{}/24", self.address(254));
        let mut lines = vec![
            format!("link add {bridge} type bridge"),
            format!("addr add {own} dev {bridge}"),
            format!("link set {bridge} up"),
        ];
        for host in 0..self.hosts {
            let (space, port) = (self.space(host), self.port(host));
            let address = format!("{}/24", self.address(host + 1));
            lines.extend([
                format!("netns add {space}"),
                format!("link add {port} type veth peer name eth0 netns {space}"),
                format!("link set {port} master {bridge} up"),
                format!("-n {space} link set lo up"),
                format!("-n {space} addr add {address} dev eth0"),
                format!("-n {space} link set eth0 up"),
                format!("-n {space} route add default via {}", self.address(254)),
            ]);
        }
        lines.iter().all(|line| ip(line))
    }

    /// Returns the prefix that runs a command on `host`.
    pub fn within(&self, host: u8) -> Vec<String> {
        ["ip", "netns", "exec", &self.space(host)]
            .map(str::to_owned)
            .into()
    }

    /// Returns the address of a host.
    pub fn host(&self, host: u8) -> String {
        self.address(host + 1)
    }

    /// Disconnects a host.
    pub fn cut(&self, host: u8) {
        assert!(ip(&format!("link set {} down", self.port(host))));
    }

    /// Connects a host again.
    pub fn mend(&self, host: u8) {
        assert!(ip(&format!("link set {} up", self.port(host))));
    }

    fn bridge(&self) -> String {
        format!("mstb{}", self.number)
    }

    fn space(&self, host: u8) -> String {
        format!("mst{}-{host}", self.number)
    }

    fn port(&self, host: u8) -> String {
        format!("mstv{}-{host}", self.number)
    }

    fn address(&self, last: u8) -> String {
        format!(
            "10.{}.{}.{last}",
            77 + self.number / 250 % 100,
            self.number % 250
        )
    }
}

impl Drop for Net {
    fn drop(&mut self) {
        for host in 0..self.hosts {
            // Deleting a namespace also deletes its interfaces and their veth peers.
            ip(&format!("netns del {}", self.space(host)));
            ip(&format!("link del {}", self.port(host)));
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
        // The command keeps its user id, and none of the capabilities of the user namespace.
        r#"unshare --net --map-current-user --keep-caps sh -c
           'ip link set lo up && exec setpriv --inh-caps=-all --ambient-caps=-all "$@"' sh"#
    };
    let words = shlex::split(line).expect("each quote has its end");
    let tried = Command::new(&words[0])
        .args(&words[1..])
        .arg("true")
        .output();
    let is_possible = tried.is_ok_and(|tried| tried.status.success());
    // Some hosts, for example with Ubuntu 24.04, deny user namespaces. Root then repeats the test.
    let case = "a host of its own";
    let is_last_try = (is_root || !is_possible) && require_root(case);
    if is_last_try && !is_possible {
        skip(case, "it needs network namespaces and iproute2");
    }
    is_possible.then_some(words)
}

fn ip(line: &str) -> bool {
    let status = Command::new("ip")
        .args(line.split(' '))
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    status.is_ok_and(|status| status.success())
}
