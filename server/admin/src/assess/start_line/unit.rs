//! Reads a systemd service and its environment files. Source: systemd.syntax(7), systemd.exec(5)
//! and systemd.service(5).

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use ringbolt_connect::quantity::size;

use super::super::limits::ENTRIES_MAX;
use super::{File, StartLine, UNKNOWN, Variables, at, missing, read_text, shell};

/// The keys of `[Service]` that matter here. An empty value resets a key.
#[derive(Default)]
struct Service {
    environment: Variables,
    environment_files: Vec<String>,
    command: String,
    memory_max: Option<u64>,
    memory_high: Option<u64>,
}

/// Fills `line` from a unit and its drop-ins. `given` are copies of its environment files.
///
/// # Errors
/// The unit does not run etcd, or a file that it needs cannot be read.
pub fn read(units: &[File], given: Vec<File>, line: &mut StartLine) -> Result<(), String> {
    let (mut service, first) = (Service::default(), &units[0].path);
    service.add(&units[0].text).map_err(|cause| at(first, &cause))?;
    for path in drop_ins(first).into_iter().filter(|path| !line.given.contains(path)) {
        let text = read_text(&path).map_err(|error| missing(&path, &error))?;
        service.add(&text).map_err(|cause| at(&path, &cause))?;
        line.files.push(path);
    }
    for unit in &units[1..] {
        service.add(&unit.text).map_err(|cause| at(&unit.path, &cause))?;
    }
    line.environment = service.environment;
    for file in environment_files(&service.environment_files, given, line)? {
        add_variables(&file.text, &mut line.environment).map_err(|cause| at(&file.path, &cause))?;
    }
    line.memory_limit_bytes = service.memory_max.into_iter().chain(service.memory_high).min();
    let command = command(&service.command, &line.environment).map_err(|it| at(first, &it))?;
    shell::find_flags(&command, line).map_err(|cause| at(first, &cause))
}

/// The files of `names`, in their order. A copy stands for the file of the same name, or else for
/// one that cannot be read here. Any further copies come last.
fn environment_files(
    names: &[String],
    mut copies: Vec<File>,
    line: &mut StartLine,
) -> Result<Vec<File>, String> {
    let find = |name: &String| {
        let (path, is_optional) = (Path::new(name.trim_start_matches('-')), name.starts_with('-'));
        let same = copies.iter().position(|copy| copy.path.file_name() == path.file_name());
        if let Some(index) = same {
            return Ok(copies.remove(index));
        }
        let text = read_text(path).map_err(|error| {
            (missing(path, &error), is_optional && error.kind() == ErrorKind::NotFound)
        })?;
        line.files.push(path.into());
        Ok(File { path: path.into(), kind: super::Kind::Environment, text })
    };
    let found = Vec::from_iter(names.iter().map(find));
    let required = found.iter().filter(|it| matches!(it, Err((_, false)))).count();
    let (mut spare, mut copies) = (copies.len().saturating_sub(required), copies.into_iter());
    let mut files = Vec::new();
    for file in found {
        match file {
            Ok(file) => files.push(file),
            Err((gap, true)) if spare == 0 => line.gaps.push(gap),
            Err((error, is_optional)) => {
                spare -= usize::from(is_optional);
                files.push(copies.next().ok_or(error)?);
            }
        }
    }
    files.extend(copies);
    Ok(files)
}

/// Fills `line` from environment files that come without their unit. Debian's unit passes
/// `DAEMON_ARGS` to etcd.
///
/// # Errors
/// A quote is not closed.
pub fn read_environment(files: &[File], line: &mut StartLine) -> Result<(), String> {
    for file in files {
        add_variables(&file.text, &mut line.environment).map_err(|cause| at(&file.path, &cause))?;
    }
    let others = line.environment.iter().filter(|(name, _)| *name != "DAEMON_ARGS");
    for (name, _) in others.filter(|(_, value)| value.starts_with("--")) {
        line.gaps.push(format!("the flags in {name} were not checked; give the unit too"));
    }
    shell::find_flags(&command("etcd $DAEMON_ARGS", &line.environment)?, line)
}

/// Whether a trimmed line has no content.
pub fn is_comment(line: &str) -> bool {
    line.is_empty() || line.starts_with(['#', ';'])
}

/// The name and the raw value in a line of an environment file.
pub fn assignment(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.strip_prefix("export ").unwrap_or(line).split_once('=')?;
    shell::is_name(name.trim()).then(|| (name.trim(), value.trim()))
}

impl Service {
    fn add(&mut self, text: &str) -> Result<(), String> {
        let mut is_in_service = false;
        for line in joined_lines(text, " ") {
            if line.starts_with('[') {
                is_in_service = line == "[Service]";
            }
            let Some((key, value)) = line.split_once('=').filter(|_| is_in_service) else {
                continue;
            };
            match (key.trim(), without_specifiers(value.trim())) {
                ("Environment", value) if value.is_empty() => self.environment.clear(),
                ("Environment", value) => {
                    let words = words(&value, "Environment")?;
                    let pairs = words.iter().filter_map(|word| word.split_once('='));
                    self.environment.extend(pairs.map(|(name, value)| (name.into(), value.into())));
                }
                ("EnvironmentFile", value) if value.is_empty() => self.environment_files.clear(),
                ("EnvironmentFile", value) => self.environment_files.push(value),
                ("ExecStart", value) => self.command = value,
                ("MemoryMax" | "MemoryLimit", value) => self.memory_max = bytes(&value),
                ("MemoryHigh", value) => self.memory_high = bytes(&value),
                _ => {}
            }
        }
        Ok(())
    }
}

/// The drop-ins beside the unit, and for a packaged unit also those in `/etc`, in systemd's order.
fn drop_ins(unit: &Path) -> Vec<PathBuf> {
    let beside = unit.with_added_extension("d");
    let is_packaged = ["/lib/systemd", "/usr/lib/systemd"].iter().any(|it| unit.starts_with(it));
    let local = beside.file_name().map(|name| Path::new("/etc/systemd/system").join(name));
    let folders = [Some(beside), local.filter(|_| is_packaged)].into_iter().flatten();
    let entries = folders.filter_map(|folder| folder.read_dir().ok()).flatten().flatten();
    let by_name: std::collections::BTreeMap<_, _> =
        entries.take(ENTRIES_MAX).map(|entry| (entry.file_name(), entry.path())).collect();
    by_name.into_values().filter(|path| path.extension().is_some_and(|it| it == "conf")).collect()
}

/// The lines without comments, with `joint` in place of a backslash at the end of one.
fn joined_lines(text: &str, joint: &str) -> Vec<String> {
    let (mut lines, mut open) = (Vec::new(), String::new());
    for line in text.lines().filter(|line| !line.trim_start().starts_with(['#', ';'])) {
        match line.trim_end().strip_suffix('\\') {
            Some(start) => open.extend([start, joint]),
            None => lines.push((std::mem::take(&mut open) + line).trim().to_owned()),
        }
    }
    lines.push(open.trim().to_owned());
    lines
}

fn add_variables(text: &str, variables: &mut Variables) -> Result<(), String> {
    let mut lines = joined_lines(text, "").into_iter();
    while let Some(line) = lines.next() {
        let Some((name, value)) = assignment(&line) else { continue };
        let mut value = value.to_owned();
        if let Some(quote) = value.chars().next().filter(|first| matches!(first, '"' | '\'')) {
            // A quoted value may go on over several lines.
            let mut is_closed = value[1..].contains(quote);
            while !is_closed && let Some(more) = lines.next() {
                is_closed = more.contains(quote);
                value.extend(["\n", &more]);
            }
            value = words(&value, name)?.join(" ");
        }
        variables.insert(name.to_owned(), value);
    }
    Ok(())
}

/// The words of `ExecStart`. `${NAME}` is replaced anywhere, and a word `$NAME` by several words.
fn command(text: &str, variables: &Variables) -> Result<Vec<String>, String> {
    let value = |name: &str| variables.get(name).cloned().unwrap_or_default();
    let program = text.trim_start_matches(['-', '@', ':', '+', '!']);
    let mut command = Vec::new();
    for word in words(program, "ExecStart")? {
        match word.strip_prefix('$').filter(|name| shell::is_name(name)) {
            Some(name) => command.extend(words(&value(name), name)?),
            None => command.push(shell::expand(&word, |after| {
                let (name, rest) = after.strip_prefix('{')?.split_once('}')?;
                Some((value(name), rest))
            })?),
        }
        if command.len() > ENTRIES_MAX {
            return Err(format!("its command has more than {ENTRIES_MAX} arguments"));
        }
    }
    // After `@`, the second word is the name under which the program runs.
    if text[..text.len() - program.len()].contains('@') && command.len() > 1 {
        command.remove(1);
    }
    Ok(command)
}

fn words(text: &str, name: &str) -> Result<Vec<String>, String> {
    shlex::split(text).ok_or_else(|| format!("the value of {name} has a quote that is not closed"))
}

/// Replaces the specifiers, such as `%H` for the host name. A unit's own name is taken to be etcd.
fn without_specifiers(text: &str) -> String {
    let (mut replaced, mut characters) = (String::new(), text.chars().peekable());
    while let Some(character) = characters.next() {
        let is_specifier =
            |next: &char| character == '%' && (next.is_ascii_alphabetic() || *next == '%');
        match characters.next_if(is_specifier) {
            None | Some('%') => replaced.push(character),
            Some('p' | 'N') => replaced.push_str("etcd"),
            Some(_) => replaced.push_str(UNKNOWN),
        }
    }
    replaced
}

/// systemd's suffixes are powers of 1024. A percentage or `infinity` is no known limit.
fn bytes(text: &str) -> Option<u64> {
    let suffix = if text.ends_with(['K', 'M', 'G', 'T']) { "i" } else { "" };
    size::bytes(&format!("{text}{suffix}")).ok()
}
