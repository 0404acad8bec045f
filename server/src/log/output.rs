//! Log outputs: the standard streams, and files with or without rotation.

use std::ffi::OsString;
use std::io::{IsTerminal, Write};
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;

use percent_encoding::percent_decode_str;
use ringbolt_io::process::AppendFile;

use super::rotation::{RotatingFile, Rotation};
use crate::config::notice::Notice;

/// One entry of `--log-outputs`.
#[derive(Debug)]
pub enum Output {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
    /// A file without rotation.
    File(AppendFile),
    /// A file with rotation.
    Rotating(RotatingFile),
}

impl Output {
    /// Opens one entry of `--log-outputs`. `systemd/journal` maps to standard error, which systemd
    /// forwards to the journal. The caller logs `warnings` once the logger is open.
    ///
    /// # Errors
    /// A message for the user.
    pub fn open(
        name: &str,
        rotation: Option<&Rotation>,
        warnings: &mut Vec<Notice>,
    ) -> Result<Output, String> {
        let Some(path) = file_of(name)? else {
            return Ok(if name == "stdout" { Output::Stdout } else { Output::Stderr });
        };
        let failed = |error: std::io::Error| {
            format!(
                "open sink {name:?}: open {}: {}",
                path.display(),
                ringbolt_io::error_text(&error)
            )
        };
        let Some(rotation) = rotation else {
            return AppendFile::open(&path, 0o666).map(Output::File).map_err(failed);
        };
        // etcd opens a rotated file only at the first write, so it starts even if opening fails.
        Ok(RotatingFile::open(&path, rotation).map(Output::Rotating).unwrap_or_else(|error| {
            let message = "the log file cannot be opened; logging to standard error instead";
            warnings.push(Notice::warn(message, vec![("error", failed(error).into())]));
            Output::Stderr
        }))
    }

    /// Whether this is a standard stream that leads to a terminal.
    #[must_use]
    pub fn is_terminal(&self) -> bool {
        match self {
            Output::Stderr => std::io::stderr().is_terminal(),
            Output::Stdout => std::io::stdout().is_terminal(),
            Output::File(_) | Output::Rotating(_) => false,
        }
    }

    /// Writes one line. Write errors are ignored, because there is nowhere to report them.
    pub fn write(&mut self, line: &str) {
        let _lost_if_it_fails = match self {
            Output::Stderr => std::io::stderr().lock().write_all(line.as_bytes()),
            Output::Stdout => {
                let mut stdout = std::io::stdout().lock();
                stdout.write_all(line.as_bytes()).and_then(|()| stdout.flush())
            }
            Output::File(file) => file.append(line.as_bytes()),
            Output::Rotating(file) => file.append(line.as_bytes()),
        };
    }
}

/// Returns the file of an entry of `--log-outputs`, or `None` for a standard stream.
///
/// # Errors
/// A message for the user.
pub fn file_of(name: &str) -> Result<Option<PathBuf>, String> {
    if ["default", "stderr", "stdout", "systemd/journal"].contains(&name) {
        return Ok(None);
    }
    file_path(name).map(Some).map_err(|error| format!("open sink {name:?}: {error}"))
}

/// Extracts the path from a `file:` URL. Any other name is used as typed. Source: zap's `Open`.
fn file_path(name: &str) -> Result<PathBuf, String> {
    let url = name.split_once(":/").filter(|(scheme, _)| scheme.eq_ignore_ascii_case("file"));
    let Some((scheme, rest)) = url else { return Ok(PathBuf::from(name)) };
    let advice = "write file:///absolute/path, or a path without file://";
    let (host, path) = match rest.strip_prefix('/') {
        Some(rest) => rest.split_at(rest.find('/').unwrap_or(rest.len())),
        None => ("", &name[scheme.len() + 1..]),
    };
    if !matches!(host, "" | "localhost") {
        return Err(format!(
            "file URLs must leave host empty or use localhost: got {name}; {advice}"
        ));
    }
    let path = path.strip_suffix('#').unwrap_or(path);
    let path = path.strip_suffix('?').unwrap_or(path);
    if path.contains(['?', '#']) {
        let error = "query parameters and fragments are not allowed with file URLs";
        return Err(format!("{error}: got {name}; write ? as %3F and # as %23"));
    }
    Ok(PathBuf::from(OsString::from_vec(percent_decode_str(path).collect())))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// URLs are percent-decoded and plain paths are not. A host is never mistaken for a directory.
    #[test]
    fn file_urls() {
        let rows = [
            ("file:///var/log/e.log", "/var/log/e.log"),
            ("FILE://localhost/var/log/e.log", "/var/log/e.log"),
            ("file:/var/log/e.log", "/var/log/e.log"),
            ("file:///var/my%20log/e%3F.log", "/var/my log/e?.log"),
            ("/var/my%20log/e.log", "/var/my%20log/e.log"),
            ("e.log", "e.log"),
        ];
        for (name, path) in rows {
            assert_eq!(file_path(name), Ok(PathBuf::from(path)));
        }
        let host = file_path("file://var/log/e.log").expect_err("var is a host");
        assert!(host.ends_with("write file:///absolute/path, or a path without file://"), "{host}");
        let query = file_path("file:///e.log?x=1").expect_err("a query");
        assert!(query.starts_with("query parameters"), "{query}");
    }

    /// As in etcd, a file that cannot be opened prevents startup only if rotation is off.
    #[test]
    fn a_file_that_cannot_be_opened() {
        let mut warnings = Vec::new();
        let error = "open sink \"/dev/null/e.log\": open /dev/null/e.log: not a directory";
        let plain = Output::open("/dev/null/e.log", None, &mut warnings);
        assert_eq!(plain.expect_err("there is no such directory"), error);
        let rotated = Output::open("/dev/null/e.log", Some(&Rotation::default()), &mut warnings);
        assert!(matches!(rotated, Ok(Output::Stderr)));
        let [warning] = &warnings[..] else { panic!("{warnings:?}") };
        assert_eq!(warning.fields, [("error", error.into())]);
    }
}
