//! The man page: generated option sections between two fixed texts.

use clap::CommandFactory;
use clap_mangen::Man;

use super::command;
use crate::cli::{convert, dev};

/// Synopsis and description.
const HEAD: &str = include_str!("head.roff");
/// The sections after the options.
const TAIL: &str = include_str!("tail.roff");

/// The page ringbolt(1), as roff.
pub(super) fn render() -> Vec<u8> {
    let mut roff = Vec::new();
    write(&mut roff).expect("a write to memory cannot fail");
    roff
}

fn write(roff: &mut Vec<u8>) -> std::io::Result<()> {
    let source = concat!("ringbolt ", env!("CARGO_PKG_VERSION"));
    let page = Man::new(command::server()).source(source);
    page.render_title(roff)?;
    page.render_name_section(roff)?;
    roff.extend_from_slice(HEAD.as_bytes());
    let mut options = Vec::new();
    page.render_options_section(&mut options)?;
    // A comma list can be longer than a line; `\:` allows a break.
    roff.extend_from_slice(String::from_utf8_lossy(&options).replace(',', ",\\:").as_bytes());
    let dev = dev::command().disable_help_flag(true);
    let dev = dev.mut_args(|argument| argument.help_heading("Options of dev"));
    Man::new(dev).render_options_section(roff)?;
    let convert = convert::Options::command().disable_help_flag(true);
    let convert = convert.mut_args(|argument| argument.help_heading("Options of convert"));
    Man::new(convert).render_options_section(roff)?;
    let recover = command::recover().disable_help_flag(true);
    let recover = recover.mut_args(|argument| argument.help_heading("Options of recover"));
    Man::new(recover).render_options_section(roff)?;
    let snapshot = crate::cli::snapshot::command();
    for command in [&snapshot].into_iter().chain(snapshot.find_subcommand("restore")) {
        let heading = match command.has_subcommands() {
            true => "Options of snapshot",
            false => "Options of snapshot restore",
        };
        let options = command.get_arguments().filter(|argument| !argument.is_positional());
        let options = options.map(|argument| argument.clone().help_heading(heading));
        let section = clap::Command::new("snapshot").disable_help_flag(true).args(options);
        Man::new(section).render_options_section(roff)?;
    }
    roff.extend_from_slice(TAIL.as_bytes());
    Ok(())
}
