//! Records what the program does to the files below a directory, with strace.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::server_path;

/// `?` marks the calls that only some architectures have.
const CALLS: &str = "?open,openat,?mkdir,mkdirat,?rename,?renameat,renameat2,?unlink,unlinkat,\
                     ?rmdir,write,pwrite64,pwritev2,copy_file_range,ftruncate,fallocate,fsync,\
                     fdatasync,io_uring_setup";

/// A successful system call. Paths are relative to the directory.
#[derive(Clone, Debug)]
pub enum Call {
    /// Creates the file if it is missing.
    Create(PathBuf),
    MakeFolder(PathBuf),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
    /// Writes `bytes` at `offset`, and then zeros up to `end`.
    Write {
        path: PathBuf,
        offset: usize,
        bytes: Vec<u8>,
        end: usize,
        is_synced: bool,
    },
    /// Copies a whole file over another.
    Copy(PathBuf, PathBuf),
    Truncate(PathBuf, usize),
    Allocate(PathBuf, usize),
    Sync(PathBuf),
    /// The program has got SIGTERM.
    Stop,
}

/// The program under strace, which refuses it io_uring so that all I/O is in system calls. strace
/// keeps standard error open until the trace is complete.
pub fn program(root: &Path) -> Command {
    let mut command = Command::new("strace");
    command.args(["-D", "-f", "-qq", "-z", "-y", "-xx", "-s16777216", "-esignal=TERM"]);
    command.args([&format!("-etrace={CALLS}"), "-einject=io_uring_setup:error=ENOSYS", "-o"]);
    command.arg(root.with_extension("trace")).arg(server_path());
    command.current_dir(root).env_clear().envs(std::env::vars().filter(|(name, _)| name == "PATH"));
    command
}

/// The calls of the last `program` in `root`, in the order in which they returned.
pub fn take(root: &Path) -> Vec<Call> {
    let file = root.with_extension("trace");
    let text = fs::read_to_string(&file).expect("a trace");
    fs::remove_file(file).expect("the trace can be removed");
    let mut parser = Parser { root, positions: BTreeMap::new() };
    text.lines().filter_map(|line| parser.parse(line)).flatten().collect()
}

struct Parser<'a> {
    root: &'a Path,
    /// Where the next `write` to each file goes.
    positions: BTreeMap<PathBuf, usize>,
}

impl Parser<'_> {
    /// Parses `PID name(argument, ...) = result`. `None` if it is about no file below the root.
    fn parse(&mut self, line: &str) -> Option<Vec<Call>> {
        let line = line.split_once(' ')?.1.trim_start();
        if line.starts_with("--- SIGTERM") {
            return Some(vec![Call::Stop]);
        }
        let (call, result) = line.rsplit_once(" = ")?;
        let (name, arguments) = call.trim_end().strip_suffix(')')?.split_once('(')?;
        let arguments = Vec::from_iter(arguments.split(',').map(str::trim_start));
        let number = |index: usize| arguments[index].parse::<usize>().expect("a number");
        let root = self.root;
        let inside = |path: PathBuf| Some(path.strip_prefix(root).ok()?.components().collect());
        let open = |index: usize| inside(path(arguments[index]));
        let named = |index: usize| inside(root.join(path(arguments[index])));
        let at = |index: usize| inside(path(arguments[index]).join(path(arguments[index + 1])));
        Some(vec![match name {
            "open" | "openat" if call.contains("O_CREAT") => {
                let path: PathBuf = inside(path(result))?;
                self.positions.insert(path.clone(), 0);
                let truncate = call.contains("O_TRUNC").then(|| Call::Truncate(path.clone(), 0));
                return Some([Call::Create(path)].into_iter().chain(truncate).collect());
            }
            "mkdir" => Call::MakeFolder(named(0)?),
            "mkdirat" => Call::MakeFolder(at(0)?),
            "rename" => Call::Rename(named(0)?, named(1)?),
            "renameat" | "renameat2" => Call::Rename(at(0)?, at(2)?),
            "unlink" | "rmdir" => Call::Remove(named(0)?),
            "unlinkat" => Call::Remove(at(0)?),
            "write" | "pwrite64" | "pwritev2" => {
                let (path, count) = (open(0)?, result.parse::<usize>().expect("a count"));
                let offset = match name {
                    "write" => {
                        self.positions.insert(path.clone(), self.positions[&path] + count)?
                    }
                    "pwrite64" => number(3),
                    _ => number(4),
                };
                let is_synced = arguments.last() == Some(&"RWF_DSYNC");
                let (bytes, end) = (bytes(arguments[1]), offset + count);
                Call::Write { path, offset, bytes, end, is_synced }
            }
            "copy_file_range" if result != "0" => Call::Copy(open(0)?, open(2)?),
            "ftruncate" => Call::Truncate(open(0)?, number(1)),
            "fallocate" => Call::Allocate(open(0)?, number(2) + number(3)),
            "fsync" | "fdatasync" => Call::Sync(open(0)?),
            _ => return None,
        }])
    }
}

/// The bytes that an argument spells as `\xNN`, without the zeros at their end.
fn bytes(argument: &str) -> Vec<u8> {
    let (Some(first), Some(last)) = (argument.find('\\'), argument.rfind('\\')) else {
        return Vec::new();
    };
    let mut text = &argument[first..last + 4];
    for zeros in [r"\x00".repeat(512), r"\x00".to_owned()] {
        while let Some(rest) = text.strip_suffix(&zeros) {
            text = rest;
        }
    }
    let byte = |at: usize| u8::from_str_radix(&text[at + 2..at + 4], 16).expect("two digits");
    (0..text.len()).step_by(4).map(byte).collect()
}

fn path(argument: &str) -> PathBuf {
    String::from_utf8(bytes(argument)).expect("a path in UTF-8").into()
}
