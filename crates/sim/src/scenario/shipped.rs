//! The simulator scenarios that are built into Muster.

/// The name and TOML of each built-in scenario. The first is the default.
pub const SHIPPED: [(&str, &str); 9] = [
    ("folding-at-work", include_str!("../../scenarios/folding-at-work.toml")),
    ("folding-at-work-foremen", include_str!("../../scenarios/folding-at-work-foremen.toml")),
    ("folding-wide", include_str!("../../scenarios/folding-wide.toml")),
    ("replica-exchange", include_str!("../../scenarios/replica-exchange.toml")),
    ("replica-exchange-foremen", include_str!("../../scenarios/replica-exchange-foremen.toml")),
    ("flat-vs-hierarchy", include_str!("../../scenarios/flat-vs-hierarchy.toml")),
    ("campuses", include_str!("../../scenarios/campuses.toml")),
    ("cluster-pools", include_str!("../../scenarios/cluster-pools.toml")),
    ("million", include_str!("../../scenarios/million.toml")),
];

/// Returns the text of a built-in scenario.
pub fn shipped(name: &str) -> Option<&'static str> {
    let found = SHIPPED.iter().find(|(candidate, _)| *candidate == name);
    found.map(|(_, text)| *text)
}
