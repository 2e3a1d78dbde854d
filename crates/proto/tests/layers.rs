//! Enforces the layers in `docs/contributors/architecture.md`: imports point down, no crate has a module cycle, the
//! protocol's components do not import each other, and the protocol has no unsafe code.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The directories of `crates/proto/src`, lowest layer first.
const LAYERS: [&[&str]; 4] = [&["algorithms"], &["shared"], COMPONENTS, &["gossip"]];
/// The directories of the engine's components, which must not import each other.
const COMPONENTS: &[&str] = &["membership", "replication", "state", "coordination", "health"];
/// The directories that are one module. Each of the others groups several.
const UNGROUPED: [&str; 2] = ["health", "gossip"];
/// What `lib.rs` re-exports from `hearsay-base`. Any module may import it.
const BASE: [&str; 4] = ["bucket", "rng", "tables", "time"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().and_then(Path::parent).unwrap().to_path_buf()
}

/// The directory of each crate in the workspace.
fn crates() -> impl Iterator<Item = PathBuf> {
    fs::read_dir(root().join("crates"))
        .unwrap()
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.is_dir())
}

/// All Rust files below `dir`.
fn sources(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let files = paths.flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] });
    files.filter(|path| path.extension().is_some_and(|extension| extension == "rs")).collect()
}

fn is_test(src: &Path, file: &Path) -> bool {
    let mut parts = file.strip_prefix(src).unwrap().iter().map(|part| part.to_string_lossy());
    parts.any(|part| part.starts_with("tests") || part.ends_with("_tests.rs"))
}

/// The lines of a Rust file without comments, blank lines and tests. Inline tests are assumed to come last.
fn code(text: &str) -> Vec<&str> {
    let mut lines = Vec::new();
    let mut rest = text.lines();
    while let Some(line) = rest.next() {
        if line.starts_with("#[cfg(test)]") {
            if rest.next().is_some_and(|module| module.ends_with(';')) {
                continue;
            }
            break;
        }
        let line = line.trim();
        let comment = ["//", "/*", "* ", "*/"].iter().any(|c| line.starts_with(c)) || line == "*";
        if !line.is_empty() && !comment {
            lines.push(line);
        }
    }
    lines
}

/// Expands a `use` tree into its paths. For example, `a::{b, c::{d, e}}` has three.
fn paths(tree: &str, before: &str, found: &mut Vec<String>) {
    let Some((head, (inner, _))) = tree.split_once('{').and_then(|(a, b)| Some((a, b.rsplit_once('}')?)))
    else {
        return found.push(format!("{before}{}", tree.trim()));
    };
    let (before, mut depth, mut start) = (format!("{before}{}", head.trim()), 0, 0);
    for (at, c) in inner.char_indices().chain([(inner.len(), ',')]) {
        depth += i32::from(c == '{') - i32::from(c == '}');
        if c == ',' && depth == 0 {
            paths(&inner[start..at], &before, found);
            start = at + 1;
        }
    }
}

/// Resolves `path` to a module, relative to the module `own`. Returns `None` for another crate.
fn named(own: &[String], path: &str, modules: &BTreeMap<Vec<String>, String>) -> Option<Vec<String>> {
    let below = |at: &[String], part: &str| [at, &[part.trim().to_owned()]].concat();
    let (first, mut at) = (path.split("::").next()?, own.to_vec());
    if !["crate", "self", "super"].contains(&first) && !modules.contains_key(&below(own, first)) {
        return None;
    }
    for part in path.split("::") {
        match part {
            "crate" => at.clear(),
            "self" => {}
            "super" => drop(at.pop()),
            part if modules.contains_key(&below(&at, part)) => at = below(&at, part),
            _ => break,
        }
    }
    Some(at)
}

/// The modules that each module of a crate imports. A module is a top-level entry, or an entry of a directory
/// that groups modules. Its files may import each other and their parent.
fn imports(dir: &Path) -> BTreeMap<String, BTreeSet<String>> {
    let (src, has_groups) = (dir.join("src"), dir.ends_with("proto"));
    let path_of = |file: &PathBuf| -> Vec<String> {
        let path = file.strip_prefix(&src).unwrap().with_extension("");
        path.iter().map(|part| part.to_string_lossy().to_string()).filter(|part| part != "mod").collect()
    };
    let module_of = |path: &[String]| {
        let depth = if has_groups && !UNGROUPED.contains(&path[0].as_str()) { 2 } else { 1 };
        path[..depth.min(path.len())].join("/")
    };
    let text = |file: &PathBuf| code(&fs::read_to_string(file).unwrap()).join("\n");
    let is_root = |file: &Path| file == src.join("lib.rs") || file == src.join("main.rs");
    let files = sources(&src).into_iter().filter(|file| !is_test(&src, file) && !is_root(file));
    let files: BTreeMap<Vec<String>, String> = files.map(|file| (path_of(&file), text(&file))).collect();
    let mut imports: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (own, text) in &files {
        let mut found = Vec::new();
        for (at, keyword) in text.match_indices("use ") {
            let tree = text[at + keyword.len()..].split(';').next().unwrap();
            if ["crate::", "self::", "super::"].iter().any(|root| tree.starts_with(root)) {
                paths(tree, "", &mut found);
            }
        }
        // Include qualified paths that are used without an import.
        let is_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
        let qualified = text.split(|c| !is_path(c)).filter(|path| path.contains("::"));
        found.extend(qualified.map(str::to_owned));
        let used = imports.entry(module_of(own)).or_default();
        for path in found.iter().filter(|path| !path.ends_with("::")) {
            let Some(to) = named(own, path, &files) else { continue };
            if to.is_empty() {
                let is_base = path.split("::").any(|part| BASE.contains(&part));
                assert!(is_base || !has_groups, "{own:?} bypasses the layers with the re-export {path}");
            } else if module_of(&to) != module_of(own) {
                used.insert(module_of(&to));
            }
        }
    }
    assert!(imports.values().any(|used| !used.is_empty()), "{}: no import was found", dir.display());
    imports
}

#[test]
fn protocol_imports_point_downward_and_components_are_independent() {
    let layer = |module: &str| {
        let directory = module.split('/').next().unwrap();
        let layer = LAYERS.iter().position(|layer| layer.contains(&directory));
        layer.unwrap_or_else(|| panic!("{directory} has no layer"))
    };
    let mut faults = Vec::new();
    for (module, used) in imports(&root().join("crates/proto")) {
        let own = layer(&module);
        let is_allowed = |other: usize| other < own || (other == own && LAYERS[own] != COMPONENTS);
        let forbidden = used.iter().filter(|used| !is_allowed(layer(used)));
        faults.extend(forbidden.map(|used| format!("{module} uses {used}")));
    }
    assert!(faults.is_empty(), "imports that point up or sideways:\n{}", faults.join("\n"));
}

#[test]
fn modules_form_no_import_cycle() {
    let mut faults = Vec::new();
    for dir in crates().filter(|dir| dir.join("src").exists()) {
        let (name, imports) = (dir.file_name().unwrap().display(), imports(&dir));
        let reaches = |from: &String, to: &String| {
            let (mut seen, mut next) = (BTreeSet::new(), vec![from]);
            while let Some(at) = next.pop() {
                next.extend(imports[at].iter().filter(|component| seen.insert(*component)));
            }
            seen.contains(to)
        };
        for (own, used) in &imports {
            for to in used.iter().filter(|to| reaches(to, own)) {
                faults.push(format!("{name}: {own} and {to} import each other"));
            }
        }
    }
    assert!(faults.is_empty(), "cycles:\n{}", faults.join("\n"));
}

#[test]
fn crates_depend_downward_only() {
    let allowed: BTreeMap<&str, &[&str]> = BTreeMap::from([
        ("base", &[][..]),
        ("locks", &["hearsay-base"][..]),
        ("explore", &["hearsay-base", "hearsay-locks", "hearsay-proto"][..]),
        ("proto", &["hearsay-base", "hearsay-locks"][..]),
        ("messages", &["hearsay-base", "hearsay-proto"][..]),
        ("runtime", &["hearsay-base", "hearsay-locks", "hearsay-messages", "hearsay-proto"][..]),
        ("bench", &["hearsay-proto"][..]),
        ("sim-core", &["hearsay-locks", "hearsay-messages", "hearsay-proto"][..]),
        ("sim", &["hearsay-locks", "hearsay-messages", "hearsay-proto", "hearsay-sim-core"][..]),
        (
            "addon",
            &["hearsay-locks", "hearsay-messages", "hearsay-proto", "hearsay-runtime", "hearsay-sim-core"][..],
        ),
        (
            "fuzz",
            &["hearsay-locks", "hearsay-messages", "hearsay-proto", "hearsay-runtime", "hearsay-sim-core"][..],
        ),
    ]);
    for dir in crates() {
        let name = dir.file_name().unwrap().to_string_lossy().to_string();
        let manifest = fs::read_to_string(dir.join("Cargo.toml")).unwrap();
        let known = allowed.get(name.as_str()).unwrap_or_else(|| panic!("crate {name} has no layer"));
        for line in manifest.lines().filter(|l| l.starts_with("hearsay-")) {
            let dependency = line.split(['.', ' ', '=']).next().unwrap();
            assert!(known.contains(&dependency), "{name} must not depend on {dependency}");
        }
    }
}

#[test]
fn the_protocol_forbids_unsafe_code_and_its_entry_point_only_re_exports() {
    let entry_point = fs::read_to_string(root().join("crates/proto/src/lib.rs")).unwrap();
    assert!(entry_point.contains("#![forbid(unsafe_code)]"));
    for line in code(&entry_point).join(" ").split_terminator([';', ']']).map(str::trim) {
        let ok = ["pub mod ", "pub use ", "mod ", "use ", "#!"].iter().any(|start| line.starts_with(start));
        assert!(ok, "lib.rs does more than re-export: {line}");
    }
}
