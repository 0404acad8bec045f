//! Tests `build.rs` with the real Cargo and git, in a tiny crate that prints the commit.

use std::path::{Path, PathBuf};
use std::process::Command;

use ringbolt_test_support::skip;

const MANIFEST: &str = "[package]\nname = \"probe\"\nedition = \"2024\"\n[workspace]\n";
const MAIN: &str = "fn main() { print!(env!(\"BUILT_FROM_COMMIT\")) }";

/// The commit follows `HEAD` through every way in which git stores it.
#[test]
fn a_build_names_the_current_commit() {
    let Some(tree) = repository("commit-current") else { return };
    for step in [
        "true",
        "git commit -q --allow-empty -m loose",
        "git checkout -q -b topic/one && git pack-refs --all",
        "git commit -q --allow-empty -m packed && git pack-refs --all",
        "git commit -q --allow-empty -m unpacked",
        "git checkout -q --detach HEAD~2",
    ] {
        shell(&tree, step);
        assert_eq!(built_commit(&tree, ""), head(&tree), "{step}");
    }
    shell(&tree, "git worktree add -q -b linked linked");
    let linked = tree.join("linked");
    for step in ["git pack-refs --all", "git commit -q --allow-empty -m linked"] {
        shell(&linked, step);
        assert_eq!(built_commit(&linked, ""), head(&linked), "{step}");
    }
}

/// Sources that are unpacked inside another repository never get that repository's commit.
#[test]
fn unpacked_sources_name_their_own_commit_or_none() {
    let Some(tree) = repository("commit-unpacked") else { return };
    let archived = head(&tree);
    shell(&tree, "git archive --prefix=archive/ HEAD | tar -x && mkdir copy && cp -r server copy");
    shell(&tree, "git add . && git commit -q -m enclosing");
    assert_eq!(built_commit(&tree.join("archive"), ""), archived);
    assert_eq!(built_commit(&tree.join("copy"), ""), "unknown");
}

/// With `RINGBOLT_COMMIT`, a commit neither changes the result nor causes a compilation.
#[test]
fn the_variable_overrides_git() {
    let Some(tree) = repository("commit-variable") else { return };
    assert_eq!(built_commit(&tree, "0.4.0-1"), "0.4.0-1");
    shell(&tree, "git commit -q --allow-empty -m next");
    assert!(!compiles(&tree, "0.4.0-1"));
    assert_eq!(built_commit(&tree, ""), head(&tree));
}

/// Creates a repository whose `server` crate has the real build script.
fn repository(name: &str) -> Option<PathBuf> {
    if skip::cannot_run("git --version") || skip::cannot_run("cargo --version") {
        return None;
    }
    let tree = Path::new(env!("CARGO_TARGET_TMPDIR")).join(name);
    let _absent = std::fs::remove_dir_all(&tree);
    std::fs::create_dir_all(tree.join("server/src")).expect("a temporary directory");
    // If this test was itself built from an archive, the placeholder has been replaced.
    let script = include_str!("../build.rs").lines().map(|line| match line {
        _ if line.starts_with("const ARCHIVED") => "const ARCHIVED: &str = \"$Format:%H$\";",
        _ => line,
    });
    for (path, text) in [
        (".gitattributes", include_str!("../../.gitattributes")),
        ("server/build.rs", &script.collect::<Vec<_>>().join("\n")),
        ("server/Cargo.toml", MANIFEST),
        ("server/src/main.rs", MAIN),
    ] {
        std::fs::write(tree.join(path), text).expect("a temporary file");
    }
    shell(&tree, "git init -q && git add . && git commit -q -m first");
    Some(tree)
}

/// Builds the crate and returns what it prints. Checks that a second build compiles nothing.
fn built_commit(tree: &Path, variable: &str) -> String {
    compiles(tree, variable);
    assert!(!compiles(tree, variable), "the second build compiled again");
    shell(tree, "target/debug/probe")
}

fn compiles(tree: &Path, variable: &str) -> bool {
    let build = "cargo build --offline --manifest-path server/Cargo.toml --target-dir target";
    shell(tree, &format!("RINGBOLT_COMMIT={variable} {build} 2>&1")).contains("Compiling")
}

fn head(tree: &Path) -> String {
    shell(tree, "git rev-parse HEAD")[..12].to_owned()
}

/// Runs a script without the developer's git settings and without the outer build's variables.
fn shell(directory: &Path, script: &str) -> String {
    let kept = ["PATH", "HOME", "CARGO_HOME", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN"];
    let output = Command::new("sh")
        .args(["-c", script])
        .current_dir(directory)
        .env_clear()
        .envs(kept.into_iter().filter_map(|key| Some((key, std::env::var_os(key)?))))
        .envs([("GIT_CONFIG_GLOBAL", "/dev/null"), ("GIT_CONFIG_NOSYSTEM", "1")])
        .envs([("GIT_AUTHOR_NAME", "test"), ("GIT_COMMITTER_NAME", "test")])
        .env("EMAIL", "test@example.com")
        .output()
        .expect("a shell");
    assert!(output.status.success(), "{script}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
