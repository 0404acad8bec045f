//! Layering: the modules of a folder import each other in one direction only.

use crate::source::Source;

/// A folder and all of its modules, lowest layer first. A module may import only those before it.
const LAYERS: &[(&str, &str)] = &[
    (
        "engine/src/",
        "limits types error advice corruption codec protobuf http_body background paged_set patch \
         mvcc lease auth watch state space checkpoint wal etcd_files peer store replica",
    ),
    (
        "engine/src/wal/",
        "outline types file_system revisions format manifest segment files segment_file zeroing \
         depth state create pressure sizing reader recovery shared repair flush \
         group_commit zero_writer supply open preview read_only maintenance usage writer",
    ),
    (
        "server/src/",
        "limits scratch version config log budget process codec net trace rpc api relay cluster \
         disk cli start dev",
    ),
    ("server/src/process/", "fatal reload terminal pinning memory_limit"),
    ("server/src/codec/", "http http2 http1 grpc"),
    ("server/src/net/", "unix_access tls socket handshake"),
    ("server/src/trace/", "limits parent record spans collector exporter sampler"),
    ("server/src/api/", "auth metrics gateway web services"),
    ("server/src/cluster/", "discovery peers"),
    ("server/src/disk/", "etcd_db data_dir convert"),
    (
        "bench/src/",
        "limits values flags report client certificates driver kube probe stalls server load \
         tail workloads rounds commands cli",
    ),
    ("bench/src/commands/", "workload report load compare"),
    (
        "bench/measures/src/",
        "limits options targets interrupt member fill measures table results compare soak",
    ),
];

/// Reports each import of a higher layer, and each module that has no place in `LAYERS`. The items
/// of a folder's own `mod.rs` count as its highest layer, except in a crate's root.
pub fn imports_point_down(source: &Source) -> Vec<String> {
    let mut out = Vec::new();
    let Some(own) = module_path(&source.path).filter(|_| !source.is_test()) else { return out };
    let imports = imports(source, &own);
    for (folder, order) in LAYERS.iter().filter(|(folder, _)| source.path.starts_with(folder)) {
        let parent = module_path(folder).unwrap_or_default();
        let Some(module) = own.get(parent.len()) else { continue };
        let rank = |name: &str| order.split_whitespace().position(|layer| layer == name);
        let Some(own_rank) = rank(module) else {
            out.push(format!("{}: give `{module}` a place in tests/tidy/layers.rs", source.path));
            continue;
        };
        let targets = imports.iter().filter_map(|path| path.strip_prefix(&parent[..])?.first());
        for target in targets {
            if rank(target).map_or(!parent.is_empty(), |rank| rank > own_rank) {
                out.push(format!("{}: `{module}` may not import `{target}`", source.path));
            }
        }
    }
    out.dedup();
    out
}

/// `engine/src/wal/open.rs` is `["wal", "open"]`.
fn module_path(path: &str) -> Option<Vec<String>> {
    let (_, below) = path.split_once("/src/")?;
    let parts = below.trim_end_matches(".rs").split('/');
    let is_module = |part: &&str| !["", "mod", "lib", "main"].contains(part);
    Some(parts.filter(is_module).map(str::to_owned).collect())
}

/// Every path in the file's code that starts with `crate` or `super`, from the crate's root.
fn imports(source: &Source, own: &[String]) -> Vec<Vec<String>> {
    let lines = source.code_lines();
    let code = lines.iter().map(|(_, line)| line.split("//").next().unwrap_or_default());
    let code = code.collect::<Vec<_>>().join(" ");
    let mut paths = Vec::new();
    for (start, base) in [("crate::", &[][..]), ("super::", own)] {
        for (at, _) in code.match_indices(start).filter(|(at, _)| !code[..*at].ends_with("::")) {
            expand(&code[at..], base.to_vec(), &mut paths);
        }
    }
    paths
}

/// Appends the paths of the use tree at the start of `text`. Returns the text after it.
fn expand<'a>(text: &'a str, mut path: Vec<String>, paths: &mut Vec<Vec<String>>) -> &'a str {
    if let Some(mut rest) = text.strip_prefix('{') {
        loop {
            rest = expand(rest.trim_start(), path.clone(), paths);
            let end = rest.find([',', '}']).expect("a closed brace");
            if rest[end..].starts_with('}') {
                return &rest[end + 1..];
            }
            rest = &rest[end + 1..];
        }
    }
    let end = text.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(text.len());
    match &text[..end] {
        "super" => drop(path.pop()),
        "" | "crate" | "self" => {}
        name => path.push(name.to_owned()),
    }
    match text[end..].strip_prefix("::") {
        Some(rest) => expand(rest, path, paths),
        None => {
            paths.push(path);
            &text[end..]
        }
    }
}
