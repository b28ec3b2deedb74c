//! Distances between simulated catalog hosts, and firewalls between clients and hosts.
//!
//! Firewalls test that a client can read and write through any one replica of a working majority
//! (guarantee C11).

use muster_proto::rng::Rng;

use super::conditions::CatalogMutant;

/// The distances and firewalls of one test.
#[derive(Clone, Debug, Default)]
pub struct Geography {
    /// The continent of each host. Hosts without an entry are on continent 0.
    continents: Vec<u64>,
    /// The one-way delay between two continents, in microseconds.
    pub distance_us: u64,
    /// Whether some clients can reach only one replica.
    pub has_firewalls: bool,
    /// Whether replicas forward requests to the leader. If not, they redirect their clients.
    pub forwards_requests: bool,
}

impl Geography {
    /// Generates a random geography.
    ///
    /// A test that targets a mutant gets a fixed geography instead. `target` is the bug that the
    /// test is designed to expose. `mutant` is the bug that is actually switched on: `target`, or
    /// `CatalogMutant::None` in a control run, which must pass.
    pub fn draw(seed: u64, hosts: usize, target: CatalogMutant, mutant: CatalogMutant) -> Self {
        let mut rng = Rng::new(seed ^ 0x6e0_6a9);
        // With this bug, replicas redirect clients to the leader instead of forwarding requests.
        // That fails only if a firewall blocks the leader.
        if target == CatalogMutant::ReferToLeader {
            return Self {
                has_firewalls: true,
                forwards_requests: mutant != target,
                ..Self::default()
            };
        }
        if target != CatalogMutant::None {
            return Self::default();
        }
        Self {
            continents: (0..hosts).map(|_| rng.below(3)).collect(),
            distance_us: [0, 0, 0, 90_000, 500_000][rng.below(5) as usize],
            has_firewalls: rng.permille(500),
            forwards_requests: true,
        }
    }

    /// Returns the one-way propagation delay between two hosts, in microseconds.
    pub fn delay_us(&self, from: usize, to: usize) -> u64 {
        let [from, to] = [from, to].map(|host| self.continents.get(host).copied().unwrap_or(0));
        if from == to { 0 } else { self.distance_us }
    }

    /// Returns the factor by which timeouts are scaled: 1, plus 1 for every 90 ms of distance.
    pub fn timeout_factor(&self) -> u64 {
        1 + self.distance_us / 90_000
    }

    /// Returns the only host that a client can reach, if it is behind a firewall. With firewalls,
    /// this applies to every second client, and those clients are spread evenly over the hosts.
    pub fn only_host_of(&self, client: usize, hosts: usize) -> Option<usize> {
        (self.has_firewalls && client.is_multiple_of(2)).then_some(client / 2 % hosts)
    }
}
