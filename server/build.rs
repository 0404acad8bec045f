//! Finds the commit that is being built, and passes it to the compiler as `BUILT_FROM_COMMIT`.
//!
//! The benchmark and the tuner use this script too. The name has no `RINGBOLT_` prefix because
//! `cargo run` also sets the variable for the server, which would warn of an unknown setting.

use std::path::{Path, PathBuf};
use std::process::Command;

/// Set by distributions, whose sources have no history or a history of their own.
const OVERRIDE: &str = "RINGBOLT_COMMIT";
/// `git archive` replaces this placeholder with the commit, as `.gitattributes` asks.
const ARCHIVED: &str = "$Format:%H$";
/// Naming the repository keeps git from finding one that merely encloses an unpacked source tree.
/// The path is relative, so that a copy of a checkout does not go on watching the original.
const GIT_DIR: &str = "../.git";
/// Git's own abbreviation depends on the clone, which would make builds differ.
const DIGITS: usize = 12;

fn main() {
    println!("cargo::rerun-if-env-changed={OVERRIDE}");
    let commit = from_variable().or_else(|| abbreviate(ARCHIVED)).or_else(from_repository);
    println!("cargo::rustc-env=BUILT_FROM_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
}

fn from_variable() -> Option<String> {
    let given = std::env::var_os(OVERRIDE).filter(|given| !given.is_empty())?;
    let commit = given.to_string_lossy();
    if !commit.chars().all(|c| c.is_ascii_alphanumeric() || "+-._~".contains(c)) {
        println!("cargo::error={OVERRIDE} is {given:?}; use only letters, digits and +-._~");
        return None;
    }
    Some(commit.into_owned())
}

fn from_repository() -> Option<String> {
    watch_head()?;
    abbreviate(&git(&["rev-parse", "--verify", "HEAD"])?)
}

/// Makes Cargo run this script again when `HEAD` moves. Returns `None` without a repository.
fn watch_head() -> Option<()> {
    watch(&git_path("HEAD")?);
    // In a linked worktree, `.git` is a file that points to the repository.
    if Path::new(GIT_DIR).is_file() {
        watch(Path::new(GIT_DIR));
    }
    // With the reftable format, `HEAD` is a stub. A worktree has its own tables and shared ones.
    let shared = PathBuf::from(git(&["rev-parse", "--git-common-dir"])?).join("reftable");
    if shared.is_dir() {
        watch(&shared);
        watch(&git_path("reftable")?);
    } else if let Some(branch) = git(&["symbolic-ref", "--quiet", "HEAD"]) {
        let file = git_path(&branch)?;
        // A packed branch has no file until its next commit, so its directory stands in for it.
        watch(file.ancestors().find(|path| path.exists())?);
        if !file.exists() {
            watch(&git_path("packed-refs")?);
        }
    }
    Some(())
}

/// Skips a missing path, for which Cargo would compile the crate again in every build.
fn watch(path: &Path) {
    if path.exists() {
        println!("cargo::rerun-if-changed={}", path.display());
    }
}

fn git_path(name: &str) -> Option<PathBuf> {
    git(&["rev-parse", "--git-path", name]).map(PathBuf::from)
}

/// Returns git's output, or `None` if git is missing or fails.
fn git(arguments: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    // A build that another repository's hook starts may inherit this variable.
    command.env_remove("GIT_COMMON_DIR").args(["--git-dir", GIT_DIR]).args(arguments);
    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim_end().to_owned())
}

fn abbreviate(hash: &str) -> Option<String> {
    let start = hash.get(..DIGITS)?;
    start.bytes().all(|byte| byte.is_ascii_hexdigit()).then(|| start.to_owned())
}
