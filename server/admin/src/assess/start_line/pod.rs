//! Reads the container of etcd in a Kubernetes manifest.

use std::path::{Path, PathBuf};

use ringbolt_connect::quantity::size;
use ringbolt_server::config::yaml_document::{Content, Document, NodeId};

use super::super::limits::ENTRIES_MAX;
use super::{StartLine, UNKNOWN, Variables, shell};

/// A node of a document, which may be missing.
#[derive(Clone, Copy)]
struct Value<'a>(&'a Document, Option<NodeId>);

/// Fills `line` from the first container that runs etcd, in any document of `text`.
///
/// # Errors
/// The text is not YAML, or has no such container.
pub fn read(text: &str, line: &mut StartLine) -> Result<(), String> {
    let mut cause = "it has no pod with a container that runs etcd; give the manifest of etcd's \
                     pod, such as /etc/kubernetes/manifests/etcd.yaml"
        .to_owned();
    for text in text.split("\n---") {
        let document = Document::parse(text)?;
        let spec = Value(&document, document.root).get("spec");
        let specs = [spec, spec.get("template").get("spec")];
        let containers =
            specs.into_iter().flat_map(|it| it.get("containers").items().map(move |c| (it, c)));
        for (spec, container) in containers {
            let mut found = StartLine::default();
            let is_named = container.get("name").text() == Some("etcd");
            match read_container(container, is_named, &mut found) {
                Ok(()) => {
                    let (given, files) = (line.given.clone(), line.files.clone());
                    let mounts = container.get("volumeMounts").items();
                    let mounts = mounts.filter_map(|mount| host_mount(spec, mount)).collect();
                    *line = StartLine { given, files, mounts, ..found };
                    return Ok(());
                }
                Err(error) if is_named => cause = error,
                Err(_) => {}
            }
        }
    }
    Err(cause)
}

fn read_container(
    container: Value<'_>,
    is_named: bool,
    line: &mut StartLine,
) -> Result<(), String> {
    let variables = read_variables(container, line)?;
    let words = |key| container.get(key).items().filter_map(Value::text);
    let mut command = Vec::from_iter(words("command").chain(words("args")));
    if words("command").next().is_none() && command.first().is_none_or(|it| it.starts_with('-')) {
        // The image's entry point runs, so only the names can tell what that is.
        let image = container.get("image").text().unwrap_or_default();
        let image = image.rsplit('/').next().and_then(|name| name.split([':', '@']).next());
        command.splice(0..0, (is_named || image == Some("etcd")).then_some("etcd"));
    }
    let command = command.into_iter().map(|word| expand(word, &variables));
    let command = command.collect::<Result<Vec<_>, _>>()?;
    let is_unknown_setting =
        |name: &str, value: &str| name.starts_with("ETCD_") && value == UNKNOWN;
    line.environment = variables;
    shell::find_flags(&command, line)?;
    // An address is a valid name, but not a valid value of most other settings.
    line.environment.retain(|name, value| name == "ETCD_NAME" || !is_unknown_setting(name, value));
    let limit = container.get("resources").get("limits").get("memory").text();
    line.memory_limit_bytes = limit.and_then(|text| size::bytes(text).ok());
    let probe = container.get("startupProbe");
    let number =
        |key, default| probe.get(key).text().and_then(|it| it.parse().ok()).unwrap_or(default);
    let waits = number("failureThreshold", 3.0) * number("periodSeconds", 10.0);
    line.startup_s = probe.1.map(|_| number("initialDelaySeconds", 0.0) + waits);
    Ok(())
}

/// The path of `mount` in the container and on the host, if its volume is a `hostPath`.
fn host_mount(spec: Value<'_>, mount: Value<'_>) -> Option<(PathBuf, PathBuf)> {
    let name = mount.get("name").text();
    let volume = spec.get("volumes").items().find(|it| it.get("name").text() == name)?;
    let host = Path::new(volume.get("hostPath").get("path").text()?);
    let computed = mount.get("subPathExpr").1.map(|_| UNKNOWN);
    let below = mount.get("subPath").text().or(computed).unwrap_or_default();
    Some((mount.get("mountPath").text()?.into(), host.join(below)))
}

fn read_variables(container: Value<'_>, line: &mut StartLine) -> Result<Variables, String> {
    let mut variables = Variables::new();
    if container.get("envFrom").items().next().is_some() {
        line.gaps.push("the variables of envFrom were not checked".to_owned());
    }
    for variable in container.get("env").items() {
        let Some(name) = variable.get("name").text() else { continue };
        let value = match variable.get("valueFrom").1 {
            None => expand(variable.get("value").text().unwrap_or_default(), &variables)?,
            Some(_) => {
                if name.starts_with("ETCD_") && name != "ETCD_NAME" {
                    line.gaps.push(format!("{name} was not checked, because it has a valueFrom"));
                }
                UNKNOWN.to_owned()
            }
        };
        variables.insert(name.to_owned(), value);
    }
    Ok(variables)
}

/// Replaces `$(NAME)`. A name that the manifest lacks may still come from `envFrom` or a Service.
fn expand(text: &str, variables: &Variables) -> Result<String, String> {
    shell::expand(text, |after| {
        let (name, rest) = after.strip_prefix('(')?.split_once(')')?;
        let value = variables.get(name).map_or(UNKNOWN, String::as_str);
        shell::is_name(name).then(|| (value.to_owned(), rest))
    })
}

impl<'a> Value<'a> {
    fn content(self) -> Option<&'a Content> {
        self.1.map(|id| &self.0.node(id).content)
    }

    fn get(self, key: &str) -> Value<'a> {
        match self.content() {
            Some(Content::Map(entries)) => Value(self.0, entries.get(key).copied()),
            _ => Value(self.0, None),
        }
    }

    /// One item more than any reader takes, so that a command that is too long is noticed.
    fn items(self) -> impl Iterator<Item = Value<'a>> {
        let ids = match self.content() {
            Some(Content::List(ids)) => &ids[..],
            _ => &[],
        };
        ids.iter().take(ENTRIES_MAX + 2).map(move |id| Value(self.0, Some(*id)))
    }

    fn text(self) -> Option<&'a str> {
        match self.content()? {
            Content::Plain(text) | Content::Quoted(text) => Some(text),
            _ => None,
        }
    }
}
