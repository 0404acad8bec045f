//! The completion scripts and man pages of the tools.

use std::io::{self, Write};

use clap::Command;
pub use clap_complete::Shell;
use clap_mangen::Man;

/// Prints the completion script of `program` for a shell.
pub fn print_completion(program: Command, shell: Shell) -> io::Result<()> {
    io::stdout().write_all(completion(program, shell).as_bytes())
}

/// Returns the completion script of `program` for a shell.
#[must_use]
pub fn completion(mut program: Command, shell: Shell) -> String {
    // The generator panics on a write error, so it writes to a buffer.
    let (name, mut script) = (program.get_name().to_owned(), Vec::new());
    clap_complete::generate(shell, &mut program, &name, &mut script);
    // In the bash script, clap_complete 4.6 spells a hyphenated program name inconsistently, which
    // breaks the completion of subcommand options.
    String::from_utf8_lossy(&script)
        .replace(&name.replace('-', "__subcmd__"), &name.replace('-', "__"))
}

/// Prints a single man page with a section for each subcommand.
pub fn print_man_page(program: &Command) -> io::Result<()> {
    let out = &mut io::stdout();
    let page = Man::new(program.clone());
    page.render_title(out)?;
    page.render_name_section(out)?;
    page.render_synopsis_section(out)?;
    for command in program.get_subcommands() {
        let (part, mut roff) = (Man::new(command.clone().disable_help_flag(true)), Vec::new());
        part.render_description_section(&mut roff)?;
        part.render_options_section(&mut roff)?;
        let heading = format!(".SH COMMAND {}", command.get_name());
        let roff = String::from_utf8_lossy(&roff).replace(".SH DESCRIPTION", &heading);
        out.write_all(roff.replace(".SH OPTIONS\n", "").as_bytes())?;
    }
    out.write_all(b".SH SEE ALSO\n.BR ringbolt (1)\n")
}
