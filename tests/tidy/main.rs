//! Mechanical rules, checked on the source text: dependencies between crates and modules, sizes of
//! files and functions, doc comments, where unsafe code is allowed, banned words, and links.
//!
//! Each rule maps sources to violations, and a test asserts that there are none. The rules
//! themselves are tested at the end, on small texts that break them.

mod layers;
mod links;
mod methods;
mod rules;
mod shell;
mod source;

use source::Source;

fn violations_of(rule: impl Fn(&Source) -> Vec<String>) -> Vec<String> {
    let sources = source::all();
    assert!(sources.len() > 20, "only {} sources found: the walk is broken", sources.len());
    sources.iter().flat_map(rule).collect()
}

fn assert_none(violations: &[String]) {
    assert!(violations.is_empty(), "\n{}\n", violations.join("\n"));
}

#[test]
fn crates_point_one_way() {
    assert_none(&rules::crate_arrows());
}

#[test]
fn modules_have_no_forbidden_imports() {
    assert_none(&violations_of(rules::module_arrows));
}

#[test]
fn imports_point_down_the_layers() {
    assert_none(&violations_of(layers::imports_point_down));
}

#[test]
fn parts_of_the_replica_do_not_use_it() {
    assert_none(&violations_of(rules::replica_parts));
}

#[test]
fn files_functions_lines_and_parameters_are_small() {
    assert_none(&violations_of(rules::sizes));
}

#[test]
fn types_have_few_methods() {
    assert_none(&methods::few_per_type(&source::all()));
}

#[test]
fn every_file_has_a_module_doc_and_every_public_item_a_doc() {
    assert_none(&violations_of(rules::documentation));
}

#[test]
fn unsafe_code_is_confined_and_justified() {
    assert_none(&violations_of(rules::unsafe_code));
}

#[test]
fn no_banned_words() {
    assert_none(&violations_of(rules::words));
}

#[test]
fn no_unwrap_in_engine_and_server() {
    assert_none(&violations_of(rules::unwraps));
}

#[test]
fn code_below_the_server_is_deterministic() {
    assert_none(&violations_of(rules::determinism));
}

#[test]
fn the_nine_functions_of_a_put_exist() {
    assert_none(&rules::put_path(&source::all()));
}

#[test]
fn each_dependency_says_why() {
    assert_none(&rules::dependency_reasons());
}

mod rules_can_fail {
    use super::source::Source;
    use super::{layers, rules};

    fn source(path: &str, text: &str) -> Source {
        Source { path: path.to_owned(), text: text.to_owned() }
    }

    /// A rule that cannot fail proves nothing.
    #[test]
    fn on_texts_that_break_them() {
        let long = format!("//! Head.\nfn long() {{\n{}}}\n", "    call();\n".repeat(71));
        assert_eq!(rules::sizes(&source("engine/src/a.rs", &long)).len(), 1);
        let many = "//! Head.\nfn many(a: u8, b: u8, c: u8, d: u8, e: u8, f: u8, g: u8) {}\n";
        assert_eq!(rules::sizes(&source("engine/src/a.rs", many)).len(), 1);
        let hidden = "//! Head.\nfn f((a, b): (u8, u8), c: u8, d: u8, e: u8, f: u8, g: u8) {}\n";
        assert_eq!(rules::sizes(&source("engine/src/a.rs", hidden)).len(), 1);
        assert_eq!(rules::documentation(&source("engine/src/a.rs", "pub fn bare() {}\n")).len(), 2);
        let bare = "//! Head.\nfn f() {\n    unsafe { g() }\n}\n";
        assert_eq!(rules::unsafe_code(&source("engine/src/a.rs", bare)).len(), 1);
        assert_eq!(rules::unsafe_code(&source("engine/io/src/uring/ring.rs", bare)).len(), 2);
        let word = format!("//! Head.\n// {}: later\n", ["TO", "DO"].concat());
        assert_eq!(rules::words(&source("engine/src/a.rs", &word)).len(), 1);
        let unwrapped = "//! Head.\nfn f() {\n    g().unwrap();\n}\n#[cfg(test)]\nmod tests {}\n";
        assert_eq!(rules::unwraps(&source("server/src/a.rs", unwrapped)).len(), 1);
        let clock = "//! Head.\nuse std::time::Instant;\n";
        assert_eq!(rules::determinism(&source("engine/src/a.rs", clock)).len(), 1);
        let arrow = "//! Head.\nuse crate::lease::LeaseTable;\n";
        assert_eq!(rules::module_arrows(&source("engine/src/mvcc/a.rs", arrow)).len(), 1);
        let whole = "//! Head.\nuse super::ReplicaConfig;\nimpl Replica {}\n";
        assert_eq!(rules::replica_parts(&source("engine/src/replica/lessor.rs", whole)).len(), 1);
    }

    #[test]
    fn on_imports_that_point_up() {
        for (path, text, count) in [
            ("server/src/rpc/call.rs", "use crate::codec::Status;\nuse super::Call;", 0),
            ("server/src/rpc/call.rs", "use crate::{\n    codec::{A, B},\n    api::C,\n};", 1),
            ("server/src/rpc/call.rs", "fn f() { super::super::api::g() }", 1),
            ("server/src/net/tls/mod.rs", "use crate::net::{socket, unix_access};", 1),
            ("server/src/unlisted.rs", "", 1),
            ("engine/src/wal/state.rs", "use super::{format, writer::Wal};", 1),
            ("engine/src/wal/repair/mod.rs", "use crate::wal::Wal;", 1),
        ] {
            assert_eq!(layers::imports_point_down(&source(path, text)).len(), count, "{text}");
        }
    }
}
