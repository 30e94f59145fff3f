//! Suggests corrections for a command line that does not parse.

pub mod foreign_commands;
pub mod typos;
