//! The `machinectl` binary, which sets up and manages machines that run machined. It parses the
//! command line, suggests corrections for usage errors, and calls `machinectl::run`.

use std::process::ExitCode;

use machinectl::args::examples;
use machinectl::failure::{Failure, Kind};
use machinectl::{foreign_commands, name, session, slips};

fn main() -> ExitCode {
    let cli = match examples::parsed(std::env::args_os()) {
        Ok(cli) => cli,
        Err(error) => {
            let words = words();
            let known = foreign_commands::known(&error, words.iter().skip(1).cloned());
            let known = known.or_else(|| slips::known(&error, &words, session::is_node));
            let Some(failure) = known else { error.exit() };
            return ended(&failure);
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let outcome = match runtime {
        Ok(runtime) => runtime.block_on(machinectl::run(cli)),
        Err(error) => Err(Failure::failed(format!("cannot start the async runtime: {error}"))),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => match slips::signs(&words()).filter(|_| failure.kind == Kind::Usage) {
            Some(slip) => ended(&Failure {
                next: slip.next,
                ..failure
            }),
            None => ended(&failure),
        },
    }
}

/// Returns the command-line arguments, starting with the program name.
fn words() -> Vec<String> {
    let typed = std::env::args_os().skip(1);
    let typed = typed.map(|word| word.to_string_lossy().into_owned());
    [name::own().to_owned()].into_iter().chain(typed).collect()
}

fn ended(failure: &Failure) -> ExitCode {
    machinectl::tell!("error: {failure}");
    failure.exit_code()
}
