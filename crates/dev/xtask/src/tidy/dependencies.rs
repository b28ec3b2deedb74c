//! Checks the workspace's layering rules against cargo's resolved dependency graph.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use serde_json::Value;

use super::Finding;

/// The pure crates, which must not do IO: the state machines and their building blocks.
pub const PURE: [&str; 12] = [
    "proto",
    "sched",
    "bookkeeping",
    "chaos",
    "master",
    "foreman",
    "worker",
    "catalog",
    "standby",
    "pool",
    "sim",
    "report",
];

/// The role crates, which communicate through `proto::wire` and must not depend on each other.
const ROLES: [&str; 4] = ["master", "foreman", "worker", "catalog"];

/// The crates and folders below `crates/`, from the lowest layer to the highest. No crate depends on
/// a higher layer.
const LAYERS: [&[&str]; 7] = [
    &["proto"],
    &["logic"],
    &ROLES,
    &["runtime", "sim"],
    &["user"],
    &["apps"],
    &["muster", "python", "capi", "client"],
];

/// External IO crates that a pure crate must not depend on, even transitively.
const EXTERNAL_IO_CRATES: [&str; 4] = ["tokio", "quinn", "mio", "socket2"];

/// Async crates that only the packages in `ASYNC_ALLOWED` may depend on directly.
const ASYNC: [&str; 2] = ["tokio", "quinn"];
const ASYNC_ALLOWED: [&str; 16] = [
    "muster-deploy",
    "muster-experiments",
    "muster-monitor",
    "muster-slurm",
    "muster-host",
    "muster-transport",
    "muster-transfer",
    "muster-node",
    "muster-session",
    "muster-embedded",
    "muster-client",
    "muster",
    "muster-demo",
    "muster-python",
    "muster-tests",
    "muster-benches",
];

/// Pairs of a package and a crate that it must not link, even transitively.
const UNLINKED: [(&str, &str); 9] = [
    ("muster-workflow", "clap"),
    ("muster-workflow", "muster-sim"),
    ("muster-session", "muster-executor"),
    ("muster-session", "muster-node"),
    ("muster-monitor", "clap"),
    ("muster-monitor", "muster-sim"),
    ("muster-node", "muster-session"),
    ("muster-slurm", "muster-report"),
    ("muster-study", "quinn"),
];

/// The workspace packages and their resolved dependency graph.
#[derive(Default)]
pub struct PackageGraph {
    /// The workspace packages by name, with their manifests and direct dependencies of all kinds.
    members: BTreeMap<String, Member>,
    /// Every resolved package, keyed by cargo's package ID, with its name and its normal (non-dev,
    /// non-build) dependencies.
    nodes: BTreeMap<String, Node>,
    /// The external packages that workspace members depend on directly.
    pub external: BTreeSet<String>,
}

struct Member {
    manifest: String,
    id: String,
    direct_dependencies: BTreeSet<String>,
}

impl Member {
    /// Returns the index in [`LAYERS`], or `None` for tests and developer tools.
    fn layer(&self) -> Option<usize> {
        let folder = self.manifest.strip_prefix("crates/")?.split('/').next()?;
        LAYERS.iter().position(|layer| layer.contains(&folder))
    }
}

struct Node {
    name: String,
    normal_dependencies: Vec<String>,
}

impl PackageGraph {
    /// Parses the output of `cargo metadata`.
    pub fn read(metadata: &Value) -> Result<Self> {
        let root = metadata["workspace_root"].as_str().context("cargo metadata names no root")?;
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let member_ids: BTreeSet<String> =
            list(&metadata["workspace_members"]).iter().map(text).collect();
        let mut graph = Self::default();
        let mut names = BTreeMap::new();
        for package in list(&metadata["packages"]) {
            let id = text(&package["id"]);
            let name = text(&package["name"]);
            names.insert(id.clone(), name.clone());
            if !member_ids.contains(&id) {
                continue;
            }
            let dependencies = list(&package["dependencies"]);
            let external = dependencies.iter().filter(|dependency| !dependency["source"].is_null());
            graph.external.extend(external.map(|dependency| text(&dependency["name"])));
            let direct = dependencies.iter().map(|dependency| text(&dependency["name"])).collect();
            let manifest = text(&package["manifest_path"]).replace('\\', "/");
            let manifest = manifest.trim_start_matches(root).trim_start_matches('/').to_owned();
            graph.members.insert(name, Member { manifest, id, direct_dependencies: direct });
        }
        for node in list(&metadata["resolve"]["nodes"]) {
            let id = text(&node["id"]);
            let is_normal =
                |edge: &Value| list(&edge["dep_kinds"]).iter().any(|kind| kind["kind"].is_null());
            let normal = list(&node["deps"])
                .iter()
                .filter(|edge| is_normal(edge))
                .map(|edge| text(&edge["pkg"]))
                .collect();
            let name = names.get(&id).cloned().unwrap_or_default();
            graph.nodes.insert(id, Node { name, normal_dependencies: normal });
        }
        Ok(graph)
    }

    /// Returns the workspace package called `name`. The prefix `muster-` is optional.
    pub fn member(&self, name: &str) -> Option<&str> {
        let full_name = format!("muster-{name}");
        let has_name = |member: &&String| **member == name || **member == full_name;
        self.members.keys().find(has_name).map(String::as_str)
    }

    /// Returns whether the package `from` is `to`, or depends on it through normal dependencies.
    pub fn links(&self, from: &str, to: &str) -> bool {
        let from = self.members.get(from);
        from.is_some_and(|member| self.find_chain(&member.id, to).is_some())
    }

    /// Finds the shortest chain of normal dependencies from the package with ID `from` to the
    /// package named `to`.
    fn find_chain(&self, from: &str, to: &str) -> Option<Vec<String>> {
        let mut seen = BTreeSet::from([from]);
        let mut chains = std::collections::VecDeque::from([vec![from]]);
        while let Some(chain) = chains.pop_front() {
            let node = self.nodes.get(*chain.last()?)?;
            if node.name == to {
                return Some(
                    chain
                        .iter()
                        .filter_map(|id| self.nodes.get(*id))
                        .map(|node| node.name.clone())
                        .collect(),
                );
            }
            for next in
                node.normal_dependencies.iter().filter(|next| self.nodes.contains_key(*next))
            {
                if seen.insert(next) {
                    chains.push_back(chain.iter().copied().chain([next.as_str()]).collect());
                }
            }
        }
        None
    }
}

/// Checks every workspace member's dependencies.
pub fn check(graph: &PackageGraph) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, member) in &graph.members {
        let short_name = name.strip_prefix("muster-").unwrap_or("");
        findings.extend(check_layer(graph, member));
        if PURE.contains(&short_name) {
            findings.extend(check_pure_crate(graph, name, member));
        }
        if ROLES.contains(&short_name) {
            findings.extend(check_role_crate(name, member));
        }
        for (_, unwanted) in UNLINKED.iter().filter(|(package, _)| package == name) {
            if let Some(chain) = graph.find_chain(&member.id, unwanted) {
                let advice = format!("break the chain {}; see UNLINKED.", chain.join(" -> "));
                findings.push(Finding::in_file(&member.manifest, advice));
            }
        }
        if !ASYNC_ALLOWED.contains(&name.as_str()) {
            findings.extend(
                ASYNC
                    .iter()
                    .filter(|async_crate| member.direct_dependencies.contains(**async_crate))
                    .map(|async_crate| {
                        Finding::in_file(
                            &member.manifest,
                            format!(
                                "remove {async_crate}: this crate is synchronous; see ASYNC_ALLOWED."
                            ),
                        )
                    }),
            );
        }
    }
    findings
}

fn check_layer(graph: &PackageGraph, member: &Member) -> Vec<Finding> {
    let Some(layer) = member.layer() else {
        return Vec::new();
    };
    let higher = graph.members.iter().filter(|(name, other)| {
        other.layer() > Some(layer)
            && member.direct_dependencies.contains(*name)
            && graph.find_chain(&member.id, name).is_some()
    });
    higher
        .map(|(name, _)| {
            let advice = format!("remove {name}: dependencies point down only (ARCHITECTURE.md).");
            Finding::in_file(&member.manifest, advice)
        })
        .collect()
}

fn check_pure_crate(graph: &PackageGraph, name: &str, member: &Member) -> Vec<Finding> {
    let mut findings = Vec::new();
    let does_io = |other: &&String| {
        graph.members.get(*other).is_some_and(|member| member.layer().is_some())
            && !PURE.contains(&other.trim_start_matches("muster-"))
    };
    for impure in member.direct_dependencies.iter().filter(does_io) {
        let advice = format!("remove {impure}: it does IO, and {name} is pure.");
        findings.push(Finding::in_file(&member.manifest, advice));
    }
    for io_crate in EXTERNAL_IO_CRATES {
        if let Some(chain) = graph.find_chain(&member.id, io_crate) {
            let advice = format!(
                "break the chain {}: {name} must not be able to do IO.",
                chain.join(" -> ")
            );
            findings.push(Finding::in_file(&member.manifest, advice));
        }
    }
    findings
}

fn check_role_crate(name: &str, member: &Member) -> Vec<Finding> {
    let others = ROLES.iter().map(|role| format!("muster-{role}")).filter(|other| other != name);
    let forbidden = others.filter(|other| member.direct_dependencies.contains(other));
    forbidden
        .map(|other| {
            Finding::in_file(
                &member.manifest,
                format!("remove {other}: roles meet in muster-proto's wire only."),
            )
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Builds a graph from lines such as `muster-sim -> rand tokio`. Names that start with `muster`
    /// are workspace members.
    fn parse_graph(lines: &str) -> PackageGraph {
        let is_member = |name: &str| name == "muster" || name.starts_with("muster-");
        let mut packages = Vec::new();
        let mut nodes = Vec::new();
        let mut members = Vec::new();
        for line in lines.lines() {
            let (name, targets) = line.trim().split_once(" ->").unwrap();
            let targets: Vec<(&str, Value)> =
                targets.split_whitespace().map(parse_dependency).collect();
            let source = |to: &str| {
                if is_member(to) { json!(null) } else { json!("registry") }
            };
            let dependencies = targets
                .iter()
                .map(|(to, kind)| json!({"name": to, "kind": kind, "source": source(to)}));
            let dependencies: Vec<Value> = dependencies.collect();
            let short_name = name.trim_start_matches("muster-");
            let folder = match short_name {
                "sched" => "logic/",
                "store" | "node" => "runtime/",
                "report" | "study" => "user/",
                "workflow" | "slurm" => "apps/",
                _ => "",
            };
            let manifest = format!("/tree/crates/{folder}{short_name}/Cargo.toml");
            packages.push(json!({
                "id": name,
                "name": name,
                "manifest_path": manifest,
                "dependencies": dependencies,
            }));
            let deps =
                targets.iter().map(|(to, kind)| json!({"pkg": to, "dep_kinds": [{"kind": kind}]}));
            nodes.push(json!({"id": name, "deps": deps.collect::<Vec<_>>()}));
            if is_member(name) {
                members.push(name);
            }
        }
        let resolve = json!({"nodes": nodes});
        let metadata = json!({
            "workspace_root": "/tree", "workspace_members": members, "packages": packages, "resolve": resolve,
        });
        PackageGraph::read(&metadata).unwrap()
    }

    /// Splits a dependency into its name and kind. The prefix `dev:` marks a dev-dependency.
    fn parse_dependency(target: &str) -> (&str, Value) {
        target.strip_prefix("dev:").map_or((target, json!(null)), |name| (name, json!("dev")))
    }

    fn findings_for(lines: &str) -> Vec<String> {
        check(&parse_graph(lines)).iter().map(Finding::to_string).collect()
    }

    #[test]
    fn the_workspace_as_designed_has_no_findings() {
        let workspace = "muster -> muster-node muster-sim muster-workflow tokio
            muster-node -> muster-store muster-master quinn tokio
            muster-store -> muster-proto
            muster-sim -> muster-master muster-foreman
            muster-master -> muster-sched
            muster-foreman -> muster-sched
            muster-sched -> muster-proto
            muster-workflow -> muster-proto
            muster-proto -> serde
            serde ->
            quinn -> tokio
            tokio -> mio
            mio ->";
        assert_eq!(findings_for(workspace), [""; 0]);
    }

    #[test]
    fn each_violation_is_reported_in_its_manifest() {
        for (lines, expected) in [
            (
                "muster-sim -> muster-sched\nmuster-sched -> rand\nrand -> mio\nmio ->",
                &[
                    "crates/logic/sched/Cargo.toml: break the chain muster-sched -> rand -> mio: muster-sched must not be able to do IO.",
                    "crates/sim/Cargo.toml: break the chain muster-sim -> muster-sched -> rand -> mio: muster-sim must not be able to do IO.",
                ][..],
            ),
            (
                "muster-workflow -> muster-slurm\nmuster-slurm -> clap\nclap ->",
                &[
                    "crates/apps/workflow/Cargo.toml: break the chain muster-workflow -> muster-slurm -> clap",
                ],
            ),
            // Dev-dependencies do not make a crate impure.
            ("muster-proto -> dev:proptest\nproptest -> mio\nmio ->", &[]),
            // Roles must not depend on each other, even in tests.
            (
                "muster-master -> dev:muster-worker\nmuster-worker -> ",
                &[
                    "crates/master/Cargo.toml: remove muster-worker: roles meet in muster-proto's wire only.",
                ],
            ),
            (
                "muster-report -> muster-store\nmuster-store ->",
                &["crates/user/report/Cargo.toml: remove muster-store: it does IO"],
            ),
            (
                "muster-node -> muster-study\nmuster-study ->",
                &["crates/runtime/node/Cargo.toml: remove muster-study: dependencies point down"],
            ),
            (
                "muster-store -> tokio\nmuster-node -> tokio\ntokio ->",
                &[
                    "crates/runtime/store/Cargo.toml: remove tokio: this crate is synchronous; see ASYNC_ALLOWED.",
                ],
            ),
        ] {
            let findings = findings_for(lines);
            assert_eq!(findings.len(), expected.len(), "{findings:?}");
            for (finding, expected) in findings.iter().zip(expected) {
                assert!(finding.starts_with(expected), "{finding}");
            }
        }
    }

    #[test]
    fn graph_resolves_short_names_and_linked_packages() {
        let graph = parse_graph(
            "muster -> muster-node\nmuster-node -> dev:muster-testkit\nmuster-testkit ->",
        );
        assert_eq!(graph.member("node"), Some("muster-node"));
        assert_eq!(graph.member("muster"), Some("muster"));
        assert_eq!(graph.member("nod"), None);
        assert!(graph.links("muster", "muster-node") && graph.links("muster", "muster"));
        assert!(!graph.links("muster", "muster-testkit"));
    }

    #[test]
    fn collects_direct_external_dependencies() {
        let graph = parse_graph(
            "muster-proto -> serde dev:proptest\nserde -> derive\nproptest ->\nderive ->",
        );
        assert_eq!(graph.external.into_iter().collect::<Vec<_>>(), ["proptest", "serde"]);
    }
}
