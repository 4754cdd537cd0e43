//! Enforces the layering of modules within each crate, and of the crates themselves.
//!
//! A file may import from lower layers and lower crates, and from its own layer if no cycle
//! results. It never imports from above. Tests inside a crate are exempt.

use crate::{
    graph::{Graph, cycle},
    none,
    source::{CRATES, sources, top},
};
use std::fs;

/// The workspace crates that each crate may depend on.
const BELOW: &[(&str, &[&str])] = &[
    ("dfs-trust", &[]),
    ("dfs-proto", &["dfs-trust"]),
    ("dfs-commit", &[]),
    ("dfs-host", &["dfs-commit", "dfs-trust", "dfs-proto"]),
    ("dfs-minion", &["dfs-trust", "dfs-proto", "dfs-host"]),
    ("dfs-meta", &["dfs-trust", "dfs-proto"]),
    (
        "dfs-master",
        &[
            "dfs-trust",
            "dfs-proto",
            "dfs-host",
            "dfs-meta",
            "dfs-console",
        ],
    ),
    ("dfs-console", &["dfs-proto", "dfs-host"]),
    (
        "dfs-kubernetes",
        &["dfs-trust", "dfs-proto", "dfs-host", "dfs-client"],
    ),
    ("dfs-client", &["dfs-trust", "dfs-proto", "dfs-host"]),
    (
        "dfs-fuse",
        &["dfs-trust", "dfs-proto", "dfs-host", "dfs-client"],
    ),
    (
        "dfs-cli",
        &[
            "dfs-trust",
            "dfs-proto",
            "dfs-host",
            "dfs-client",
            "dfs-console",
            "dfs-master",
            "dfs-minion",
            "dfs-fuse",
        ],
    ),
];

/// Modules by layer.
type Layers = &'static [(u32, &'static [&'static str])];

/// The layer of every folder and file below `src`, without `.rs`. A folder covers its content, and
/// the longest match wins. Every new module needs an entry.
const LAYERS: &[(&str, Layers)] = &[
    ("dfs-commit", &[(0, &["lib"])]),
    (
        "dfs-console",
        &[
            (0, &["location", "parts"]),
            (1, &["plot", "scene", "verdict"]),
            (2, &["views"]),
            (3, &["document"]),
            (4, &["lib"]),
        ],
    ),
    (
        "dfs-kubernetes",
        &[
            (0, &["error"]),
            (1, &["child", "cluster", "fdstore", "probe"]),
            (2, &["chart", "node", "provisioner"]),
            (3, &["main"]),
        ],
    ),
    (
        "dfs-trust",
        &[
            (0, &["secret", "files"]),
            (1, &["identity"]),
            (2, &["capability", "tls"]),
            (3, &["authority"]),
            (4, &["token"]),
            (5, &["lib", "hostile"]),
        ],
    ),
    (
        "dfs-proto",
        &[
            (0, &["id", "time", "timing", "checksum", "payload"]),
            (
                1,
                &[
                    "name",
                    "attr",
                    "extent",
                    "block",
                    "error",
                    "cold",
                    "log/record",
                    "activity",
                    "wire/transport/address",
                ],
            ),
            (
                2,
                &[
                    "minion",
                    "session",
                    "view",
                    "change",
                    "log",
                    "mount",
                    "volume",
                    "block_file",
                    "bounded",
                ],
            ),
            (3, &["service"]),
            (4, &["wire"]),
            (5, &["lib", "hostile"]),
        ],
    ),
    (
        "dfs-host",
        &[
            (
                0,
                &[
                    "clock", "disk", "limits", "settings", "logs", "notify", "runtime", "signals",
                    "boot", "buffers", "folder", "paging", "procfs", "progress", "task", "threads",
                    "version",
                ],
            ),
            (
                1,
                &[
                    "board", "clusters", "fdstore", "journal", "loan", "monitor", "report", "times",
                ],
            ),
            (2, &["admin_calls", "lib", "volume"]),
        ],
    ),
    (
        "dfs-minion",
        &[
            (0, &["config", "settings", "metrics", "pace", "flights"]),
            (1, &["format", "marker"]),
            (2, &["store"]),
            (
                3,
                &[
                    "append", "cold", "commit", "guard", "hotplug", "scrub", "orders", "standby",
                ],
            ),
            (4, &["service", "heartbeat", "masters"]),
            (5, &["daemon"]),
            (6, &["lib", "program", "main", "hostile"]),
        ],
    ),
    (
        "dfs-meta",
        &[
            (0, &["tables"]),
            (
                1,
                &[
                    "namespace",
                    "blocks",
                    "locks",
                    "quota",
                    "policy",
                    "identity",
                    "cold",
                    "machines",
                    "snapshots",
                    "volumes",
                ],
            ),
            (
                2,
                &[
                    "command",
                    "operate",
                    "late",
                    "reader",
                    "replies",
                    "fsck",
                    "oracle",
                    "apply",
                    "bench",
                    "usage",
                    "volumes/change",
                    "volumes/mod",
                ],
            ),
            (3, &["lib", "hostile", "tests"]),
        ],
    ),
    (
        "dfs-master",
        // One folder for each layer, so that no two folders import each other.
        &[
            (
                0,
                &["charts", "config", "earlier", "folder", "metrics", "paged"],
            ),
            (1, &["raft"]),
            (2, &["leader_base"]),
            (3, &["trust"]),
            (4, &["sessions"]),
            (5, &["minions"]),
            (6, &["standby"]),
            (7, &["space"]),
            (8, &["repair"]),
            (9, &["snapshots"]),
            (10, &["fsck"]),
            (11, &["activity"]),
            (12, &["members"]),
            (13, &["leader"]),
            (14, &["machines", "volumes"]),
            (15, &["service"]),
            (16, &["access"]),
            (17, &["page"]),
            (18, &["daemon"]),
            (19, &["recover"]),
            (20, &["lib", "program", "main", "hostile"]),
        ],
    ),
    (
        "dfs-client",
        &[
            (
                0,
                &[
                    "cache_holder",
                    "call",
                    "config",
                    "settings",
                    "metrics",
                    "error",
                    "record",
                    "program",
                ],
            ),
            (1, &["outbox"]),
            (2, &["link"]),
            (3, &["cache"]),
            (4, &["read", "write"]),
            (5, &["file"]),
            (6, &["tasks"]),
            (7, &["fs"]),
            (8, &["path", "lib"]),
        ],
    ),
    (
        "dfs-fuse",
        &[
            (0, &["settings", "ids", "top", "record"]),
            (1, &["caches", "metrics", "wakeups"]),
            (2, &["requests"]),
            (3, &["mount"]),
            (4, &["lib", "main", "hostile"]),
        ],
    ),
    (
        "dfs-cli",
        &[(0, &["args", "shared"]), (1, &["commands"]), (2, &["main"])],
    ),
    (
        "tests",
        &[
            (0, &["kernel", "wait", "logs", "registers"]),
            (1, &["launcher", "pattern"]),
            (2, &["process"]),
            (3, &["shell"]),
            (
                4,
                &[
                    "recording",
                    "admin",
                    "ledger",
                    "mount",
                    "space",
                    "stall",
                    "tree",
                ],
            ),
            (5, &["cluster", "local"]),
            (6, &["lib"]),
        ],
    ),
];

/// Returns a file's layer, given its path below the crate's `src` without `.rs`.
fn layer(name: &str, path: &str) -> Option<u32> {
    let (_, layers) = LAYERS.iter().find(|(crate_name, _)| *crate_name == name)?;
    let fits = |module: &str| {
        path.strip_prefix(module)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    layers
        .iter()
        .flat_map(|(layer, modules)| modules.iter().map(move |module| (*module, *layer)))
        .filter(|(module, _)| fits(module))
        .max_by_key(|(module, _)| module.len())
        .map(|(_, layer)| layer)
}

#[test]
fn every_file_has_a_layer_and_imports_downwards() {
    let sources = sources();
    let mut findings = Vec::new();
    for name in CRATES {
        let graph = Graph::of(name, &sources);
        for file in graph.files() {
            let Some(from) = layer(name, file) else {
                findings.push(format!(
                    "{name}/src/{file}.rs: has no layer: add it or its folder to LAYERS in the \
                     tidy test, above its imports and below its importers"
                ));
                continue;
            };
            for (line, import) in graph.imports(file) {
                match layer(name, import) {
                    Some(to) if to > from => findings.push(format!(
                        "{name}/src/{file}.rs:{line}: layer {from} imports {import} of layer \
                         {to}: move the item to a lower layer, or pass it as a parameter"
                    )),
                    _ => {}
                }
            }
        }
    }
    none(findings);
}

#[test]
fn no_command_imports_another() {
    fn command(file: &str) -> Option<&str> {
        file.strip_prefix("commands/")?.split('/').next()
    }
    let graph = Graph::of("dfs-cli", &sources());
    let mut findings = Vec::new();
    for file in graph.files().filter(|file| command(file).is_some()) {
        for (line, import) in graph.imports(file) {
            if command(import).is_some_and(|other| command(file) != Some(other)) {
                findings.push(format!(
                    "dfs-cli/src/{file}.rs:{line}: imports {import}: move the item to `shared`"
                ));
            }
        }
    }
    none(findings);
}

#[test]
fn no_cycle_of_imports() {
    let sources = sources();
    let mut findings = Vec::new();
    for name in CRATES {
        let graph = Graph::of(name, &sources);
        if let Some(cycle) = cycle(&graph) {
            findings.push(format!(
                "{name}: import cycle: {}: usually a small item (an id, an error, a constant) \
                 is in the wrong layer; move it to a file below both",
                cycle.join(" -> ")
            ));
        }
    }
    none(findings);
}

#[test]
fn crates_depend_downwards() {
    let mut findings = Vec::new();
    for (name, below) in BELOW {
        let path = top().join(name).join("Cargo.toml");
        let manifest = fs::read_to_string(path).expect("a crate of ours has a manifest");
        let mut section = "";
        for line in manifest.lines() {
            if line.starts_with('[') {
                section = line;
            }
            let dependency = line
                .split(['.', ' ', '='])
                .next()
                .expect("has a first part");
            let ours = CRATES.contains(&dependency);
            if section == "[dependencies]" && ours && !below.contains(&dependency) {
                findings.push(format!(
                    "{name}/Cargo.toml: {name} may not depend on {dependency}: shared code \
                     belongs in dfs-proto (types) or dfs-host (system access)"
                ));
            }
        }
    }
    none(findings);
}

#[test]
fn the_state_machine_can_name_no_runtime_or_network() {
    let manifest = fs::read_to_string(top().join("dfs-meta/Cargo.toml")).expect("is readable");
    let (needed, _) = manifest.split_once("[dev-dependencies]").expect("has them");
    let banned = ["tokio", "tarpc", "openraft", "rand"];
    let found = banned
        .iter()
        .filter(|name| needed.contains(&format!("\n{name}")));
    none(
        found
            .map(|name| {
                format!("dfs-meta/Cargo.toml: {name} would endanger N1: use it in dfs-master")
            })
            .collect(),
    );
}
