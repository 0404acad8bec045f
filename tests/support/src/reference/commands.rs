//! The commands of a program, from their clap definition.
//!
//! Options that the same commands share, such as those of a connection, are listed once.

use clap::{Arg, Command};

use super::{code, prose, table};

/// Two commands that share fewer options than this both list them, because a link would save almost
/// nothing.
const OPTIONS_OF_A_PAIR_MIN: usize = 4;
const HEAD: [&str; 3] = ["argument", "default", "meaning"];

type Row = [String; 3];

/// A command that can be run.
struct Section {
    /// The words after the program's name.
    name: String,
    introduction: String,
    rows: Vec<Row>,
}

/// Options that belong to exactly the named commands.
struct Shared<'a> {
    names: Vec<&'a str>,
    rows: Vec<Row>,
}

impl Shared<'_> {
    /// The heading names the first option. Other pages link to it, and a number would lead them to
    /// the wrong table as soon as a set is added before this one.
    fn heading(&self) -> String {
        let others = if self.rows.len() > 1 { " and others" } else { "" };
        format!("{}{others}", flag(&self.rows[0]))
    }

    /// The names of all options, as a link to their table.
    fn link(&self) -> String {
        let flags = Vec::from_iter(self.rows.iter().map(flag)).join(", ");
        let anchor = self.heading().replace('`', "").replace(' ', "-").to_lowercase();
        format!("[{flags}](#{anchor})")
    }
}

/// Renders the reference of `program` as Markdown: an index, a section for each command, and the
/// options that they share.
#[must_use]
pub fn commands(program: Command) -> String {
    let mut program = program.disable_help_subcommand(true);
    program.build();
    let sections = sections(&program);
    let shared = shared(&sections);
    let mut text = format!("\nCommands: {}.\n", links(sections.iter().map(|it| &*it.name)));
    for Section { name, introduction, rows } in &sections {
        let own = rows.iter().filter(|row| !shared.iter().any(|set| set.rows.contains(row)));
        text += &format!("\n## {name}\n\n{introduction}");
        text += &table(HEAD, &Vec::from_iter(own.cloned()));
        let sets = shared.iter().filter(|set| set.names.contains(&&**name));
        let sets = Vec::from_iter(sets.map(Shared::link));
        if !sets.is_empty() {
            text += &format!("\nShared options: {}.\n", sets.join(", "));
        }
    }
    if !shared.is_empty() {
        text += "\n## Shared options\n";
    }
    for set in &shared {
        let heading = format!("\n### {}\n", set.heading());
        assert!(!text.contains(&heading), "two sets of options would get one anchor: {heading}");
        text += &format!("{heading}\nFor {}.\n", links(set.names.iter().copied()));
        text += &table(HEAD, &set.rows);
    }
    text
}

/// What follows an option: its possible values, or else its placeholder.
#[must_use]
pub fn value_of(argument: &Arg) -> String {
    let values = argument.get_possible_values();
    let values = values.iter().filter(|it| !it.is_hide_set()).map(|it| it.get_name());
    match (Vec::from_iter(values).join("|"), argument.get_value_names()) {
        (values, _) if !values.is_empty() => values,
        (_, Some(names)) => names.join(" "),
        (_, None) => argument.get_id().as_str().to_uppercase(),
    }
}

fn sections(parent: &Command) -> Vec<Section> {
    let mut all = Vec::new();
    for command in parent.get_subcommands().filter(|command| !command.is_hide_set()) {
        let is_own = |it: &Arg| !it.is_global_set() && it.get_id() != "help";
        if !command.has_subcommands() || command.get_arguments().any(is_own) {
            all.push(section(command));
        }
        // Skip subcommands that only repeat the commands beside them, as those of the benchmark's
        // `compare` do. They already have their sections.
        if command.get_subcommands().any(|it| parent.find_subcommand(it.get_name()).is_none()) {
            all.extend(sections(command));
        }
    }
    all
}

fn section(command: &Command) -> Section {
    let (_, name) = command.get_bin_name().and_then(|it| it.split_once(' ')).expect("it is built");
    let about = command.get_long_about().or(command.get_about()).expect("a command has a text");
    let about = Vec::from_iter(about.to_string().split("\n\n").map(prose)).join("\n\n");
    let mut usage = command.clone().render_usage().to_string().replace("Usage: ", "");
    if let Some(notes) = command.get_after_long_help().or(command.get_after_help()) {
        usage += &format!("\n\n{notes}");
    }
    let arguments = command.get_arguments().filter(|it| !it.is_hide_set() && it.get_id() != "help");
    Section {
        name: name.to_owned(),
        introduction: format!("{about}\n\n```text\n{}\n```\n", usage.trim_end()),
        rows: arguments.map(row).collect(),
    }
}

fn row(argument: &Arg) -> Row {
    let takes_value = argument.get_action().takes_values();
    let separator = if argument.is_require_equals_set() { "=" } else { " " };
    let value = match argument.get_num_args().unwrap_or_default().min_values() {
        _ if !takes_value => String::new(),
        0 => format!("[{separator}{}]", value_of(argument)),
        _ => format!("{separator}{}", value_of(argument)),
    };
    let long = argument.get_long().map(|long| format!("--{long}{value}"));
    let mut names = vec![code(&long.unwrap_or_else(|| value_of(argument)))];
    names.extend(argument.get_short().map(|short| format!("`-{short}`")));
    names.extend(argument.get_visible_aliases().iter().flatten().map(|it| format!("`--{it}`")));
    let defaults = argument.get_default_values().iter().filter(|_| takes_value);
    let mut default = code(&Vec::from_iter(defaults.map(|it| it.to_string_lossy())).join(","));
    let help = argument.get_long_help().or(argument.get_help());
    let mut meaning = prose(&help.map(ToString::to_string).unwrap_or_default());
    // A default that clap does not apply itself is written at the end of the help text. Move it to
    // its own column.
    if let Some((text, value)) =
        meaning.strip_suffix("].").and_then(|it| it.split_once(" [default: "))
    {
        (meaning, default) = (format!("{}.", text.trim_end_matches('.')), value.to_owned());
    }
    for value in argument.get_possible_values().iter().filter(|value| !value.is_hide_set()) {
        if let Some(help) = value.get_help() {
            meaning += &format!("<br>`{}`: {}", value.get_name(), prose(&help.to_string()));
        }
    }
    [names.join(", "), default, meaning]
}

/// The first name of an option in code font, without its value.
fn flag([names, ..]: &Row) -> String {
    code(names.split(['`', ' ', '=', '[']).nth(1).expect("a name in code font"))
}

fn shared(sections: &[Section]) -> Vec<Shared<'_>> {
    let mut sets: Vec<Shared<'_>> = Vec::new();
    for row in sections.iter().flat_map(|section| &section.rows) {
        let owners = sections.iter().filter(|section| section.rows.contains(row));
        let names = Vec::from_iter(owners.map(|section| section.name.as_str()));
        match sets.iter_mut().find(|set| set.names == names) {
            Some(set) if set.rows.contains(row) => {}
            Some(set) => set.rows.push(row.clone()),
            None => sets.push(Shared { names, rows: vec![row.clone()] }),
        }
    }
    sets.retain(|set| match set.names.len() {
        1 => false,
        2 => set.rows.len() >= OPTIONS_OF_A_PAIR_MIN,
        _ => true,
    });
    sets
}

fn links<'a>(names: impl Iterator<Item = &'a str>) -> String {
    Vec::from_iter(names.map(|name| format!("[{name}](#{})", name.replace(' ', "-")))).join(", ")
}
