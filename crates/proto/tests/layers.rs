//! Enforces the layers in `docs/contributors/architecture.md`: imports point down, no crate has a module cycle, the
//! protocol's components do not import each other, and the protocol has no unsafe code.

#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// The modules of `crates/proto` that components share, lowest first. Each may import only earlier ones.
const SHARED: [&str; 24] = [
    "rows_read",
    "join_status",
    "phi",
    "merkle",
    "ring",
    "member",
    "entry",
    "history",
    "record",
    "mtu",
    "metrics",
    "wire",
    "address",
    "config",
    "coverage",
    "persistence::rows",
    "log_record",
    "output",
    "messenger_interface",
    "budget",
    "bulk",
    "replica",
    "roster",
    "seeds",
];
/// Modules of `hearsay-base` that `lib.rs` re-exports. Any module may import them.
const BASE: [&str; 4] = ["bucket", "rng", "tables", "time"];
/// The engine's components, which must not import each other.
const COMPONENTS: [&str; 15] = [
    "blocked",
    "forming",
    "health",
    "updates",
    "handover",
    "staleness",
    "detector",
    "relay",
    "rumors",
    "store",
    "sync",
    "join",
    "transfer",
    "acks",
    "persistence",
];
const ENGINE: &str = "gossip";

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

/// The modules that `code` refers to as `crate::x`, or as `crate::x::y` if that is a shared module.
fn uses(code: &[&str]) -> BTreeSet<String> {
    let text = code.join("\n");
    text.match_indices("crate::")
        .flat_map(|(at, _)| {
            let rest = &text[at + "crate::".len()..];
            if let Some(inner) = SHARED.iter().find(|m| m.contains("::") && rest.starts_with(**m)) {
                return vec![(*inner).to_string()];
            }
            let word =
                |s: &str| -> String { s.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect() };
            match rest.strip_prefix('{') {
                Some(list) => {
                    list[..list.find('}').unwrap_or(0)].split(',').map(|s| word(s.trim())).collect()
                }
                None => vec![word(rest)],
            }
        })
        .filter(|w| !w.is_empty() && !BASE.contains(&w.as_str()))
        .collect()
}

fn module_of(src: &Path, file: &Path) -> String {
    let path: Vec<_> = file.strip_prefix(src).unwrap().iter().map(|part| part.to_string_lossy()).collect();
    let whole = path.join("::");
    let whole = whole.trim_end_matches(".rs");
    if SHARED.contains(&whole) { whole.to_string() } else { path[0].trim_end_matches(".rs").to_string() }
}

#[test]
fn protocol_imports_point_downward_and_components_are_independent() {
    let src = root().join("crates/proto/src");
    let files = sources(&src);
    assert!(files.len() > 20);
    let mut faults = Vec::new();
    for file in files.iter().filter(|f| !is_test(&src, f)) {
        let module = module_of(&src, file);
        if module == "lib" {
            continue;
        }
        let text = fs::read_to_string(file).unwrap();
        for used in uses(&code(&text)) {
            if used == module {
                continue;
            }
            let level = |name: &str| SHARED.iter().position(|m| *m == name);
            let allowed = match (level(&module), level(&used)) {
                (Some(own), Some(other)) => other < own,
                (None, Some(_)) => module == ENGINE || COMPONENTS.contains(&module.as_str()),
                (None, None) => module == ENGINE && COMPONENTS.contains(&used.as_str()),
                (Some(_), None) => false,
            };
            if !allowed {
                faults.push(format!("{} uses crate::{used}", file.strip_prefix(&src).unwrap().display()));
            }
        }
    }
    assert!(faults.is_empty(), "imports that point up or sideways:\n{}", faults.join("\n"));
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

/// A component is a top-level module of a crate. Its files may import each other and their parent.
#[test]
fn components_form_no_import_cycle() {
    let mut faults = Vec::new();
    for dir in crates().filter(|dir| dir.join("src").exists()) {
        let (name, src) = (dir.file_name().unwrap().display(), dir.join("src"));
        let files = sources(&src);
        let module = |file: &PathBuf| -> Vec<String> {
            let path = file.strip_prefix(&src).unwrap().with_extension("");
            path.iter().map(|part| part.to_string_lossy().to_string()).filter(|part| part != "mod").collect()
        };
        let text = |file: &PathBuf| code(&fs::read_to_string(file).unwrap()).join("\n");
        let is_root = |file: &Path| file == src.join("lib.rs") || file == src.join("main.rs");
        let files = files.iter().filter(|file| !is_test(&src, file) && !is_root(file));
        let modules: BTreeMap<Vec<String>, String> = files.map(|file| (module(file), text(file))).collect();
        let components_used = |own: &Vec<String>| -> BTreeSet<String> {
            let (text, mut found) = (&modules[own], Vec::new());
            let begins = |line: &str| ["use ", "pub use "].iter().any(|word| line.starts_with(word));
            for statement in text.split_inclusive(';').map(str::trim_start).filter(|text| begins(text)) {
                let tree = statement.trim_end_matches(';').split_once("use ").unwrap().1;
                paths(tree, "", &mut found);
            }
            // Include qualified paths that are used without an import.
            let is_path = |c: char| c.is_alphanumeric() || c == '_' || c == ':';
            found.extend(text.split(|c| !is_path(c)).filter(|path| path.contains("::")).map(str::to_owned));
            let named = found.iter().filter_map(|path| named(own, path, &modules));
            named.filter_map(|to| to.into_iter().next()).filter(|to| *to != own[0]).collect()
        };
        let mut imports: BTreeMap<&String, BTreeSet<String>> = BTreeMap::new();
        for own in modules.keys() {
            imports.entry(&own[0]).or_default().extend(components_used(own));
        }
        assert!(imports.values().any(|used| !used.is_empty()), "{name}: no import was found");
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
    for line in code(&entry_point) {
        let ok = line.starts_with("pub mod ")
            || line.starts_with("pub use ")
            || line.starts_with("mod ")
            || line.starts_with("use ")
            || line == "#[doc(hidden)]"
            || line.starts_with("#!");
        assert!(ok, "lib.rs does more than re-export: {line}");
    }
}
