//! The `completion` and `man` commands, which generate shell completion scripts and manual pages.

use std::path::Path;

use clap::builder::Resettable;
use clap_mangen::roff::{Roff, roman};

use crate::args::examples;
use crate::failure::Failure;
use crate::files::{self, FilePermissions};
use crate::name;

/// Prints the completion script for a shell.
pub(super) fn print_completions(shell: clap_complete::Shell) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(
        shell,
        &mut examples::command_with_examples(),
        name::program_name(),
        &mut script,
    );
    files::print_to_stdout(&String::from_utf8_lossy(&script))
}

/// Writes one manual page for every command.
pub(super) fn write_man_pages(folder: &Path) -> Result<(), Failure> {
    files::create_dirs(folder, FilePermissions::Everyone)?;
    let mut command = examples::command_with_examples();
    command.build();
    let count = write_pages(folder, &command, "")?;
    crate::tell!("wrote {count} manual pages to {}", folder.display());
    Ok(())
}

/// Writes the manual pages of a command and its subcommands, and returns their number. `words` is
/// the command's path, such as `gen config`.
fn write_pages(folder: &Path, command: &clap::Command, words: &str) -> Result<usize, Failure> {
    let full_command = format!("{} {words}", name::program_name());
    // Pages are named like git's: `gen config` becomes machinectl-gen-config.
    let name = full_command.trim_end().replace(' ', "-");
    let named = command
        .clone()
        // The examples get their own section instead.
        .after_help(Resettable::Reset)
        .display_name(name.clone())
        .bin_name(full_command.trim_end().to_owned());
    let mut page = Vec::new();
    let rendered = clap_mangen::Man::new(named).render(&mut page);
    rendered
        .and_then(|()| examples_section(words).to_writer(&mut page))
        .map_err(|error| {
            Failure::failed(format!("cannot render the manual page {name}: {error}"))
        })?;
    files::write_atomically(
        &folder.join(format!("{name}.1")),
        &page,
        FilePermissions::Everyone,
    )?;
    let mut count = 1;
    for inner in command
        .get_subcommands()
        .filter(|inner| !inner.is_hide_set())
    {
        if inner.get_name() != "help" {
            let words = format!("{words} {}", inner.get_name());
            count += write_pages(folder, inner, words.trim_start())?;
        }
    }
    Ok(count)
}

/// Builds the EXAMPLES section of a command's manual page.
fn examples_section(words: &str) -> Roff {
    let mut section = Roff::new();
    section.control("SH", ["EXAMPLES"]).control("nf", []);
    for line in examples::examples_for_command(words) {
        section.text([roman(name::insert_program_name_and_context(
            (*line).to_owned(),
        ))]);
    }
    section.control("fi", []);
    section
}
