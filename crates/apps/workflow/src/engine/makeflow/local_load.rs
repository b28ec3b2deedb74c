//! Limits how many rules run locally at once, based on the cores and memory that they request.

use crate::makeflow::RuleResources;

/// This host's cores and memory, and the amounts that running rules use.
#[derive(Debug, Default)]
pub struct LocalLoad {
    cores_max: u64,
    memory_max: u64,
    cores_used: u128,
    memory_used: u128,
    /// The number of running rules that request cores explicitly.
    explicit_core_requests: usize,
}

impl LocalLoad {
    pub fn new(cores_max: u64, memory_max: u64) -> LocalLoad {
        LocalLoad { cores_max, memory_max, ..LocalLoad::default() }
    }

    /// Returns whether a rule may start now. A rule that needs more than the host has runs alone.
    /// Cores are checked only if this rule or a running rule requests them explicitly. Otherwise
    /// the option `-j` limits the number of rules.
    pub fn has_room(&self, request: &RuleResources) -> bool {
        let (cores, memory) = cores_and_memory(request);
        let has_cores = self.explicit_core_requests == 0 && request.cores.is_none()
            || self.cores_used + cores <= self.cores_max.into();
        self.cores_used == 0 || has_cores && self.memory_used + memory <= self.memory_max.into()
    }

    pub fn add(&mut self, request: &RuleResources) {
        let (cores, memory) = cores_and_memory(request);
        (self.cores_used, self.memory_used) = (self.cores_used + cores, self.memory_used + memory);
        self.explicit_core_requests += usize::from(request.cores.is_some());
    }

    pub fn remove(&mut self, request: &RuleResources) {
        let (cores, memory) = cores_and_memory(request);
        (self.cores_used, self.memory_used) = (self.cores_used - cores, self.memory_used - memory);
        self.explicit_core_requests -= usize::from(request.cores.is_some());
    }
}

fn cores_and_memory(request: &RuleResources) -> (u128, u128) {
    (request.cores.unwrap_or(1).max(1).into(), request.memory.unwrap_or(0).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_limit_concurrency_and_oversized_rule_runs_alone() {
        let rule = |cores, memory| RuleResources { cores, memory, ..RuleResources::default() };
        // On a host with 4 cores and 1,000 MB, starts one rule with `request` and then up to nine
        // with `later_request`. Returns how many rules started.
        let count_concurrent = |request: RuleResources, later_request: RuleResources| {
            let mut load = LocalLoad::new(4, 1_000);
            assert!(load.has_room(&request));
            load.add(&request);
            1 + (0..9)
                .take_while(|_| {
                    load.has_room(&later_request).then(|| load.add(&later_request)).is_some()
                })
                .count()
        };
        let no_request = rule(None, None);
        assert_eq!(count_concurrent(no_request, no_request), 10);
        assert_eq!(count_concurrent(rule(Some(2), None), rule(Some(2), None)), 2);
        // Once a rule requests cores, each other rule counts as one core: 2 + 1 + 1 fill the host.
        assert_eq!(count_concurrent(rule(Some(2), None), no_request), 3);
        assert_eq!(count_concurrent(rule(None, Some(300)), rule(None, Some(300))), 3);
        assert_eq!(
            (
                count_concurrent(rule(Some(64), None), no_request),
                count_concurrent(rule(None, Some(5_000)), no_request)
            ),
            (1, 1)
        );
    }
}
