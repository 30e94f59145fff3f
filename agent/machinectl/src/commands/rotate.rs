//! Dispatches the `rotate` subcommands.

mod encryption_key;
pub(crate) mod recovery_key;
mod signing_keys;
mod takeover;

use crate::args::RotateCommand;
use crate::client::session::GlobalArgs;
use crate::cluster_file;
use crate::failure::Failure;

/// Runs a `rotate` subcommand.
pub(super) async fn run(common: &GlobalArgs, command: &RotateCommand) -> Result<(), Failure> {
    match command {
        RotateCommand::Start(args) => Box::pin(signing_keys::start(common, args)).await,
        RotateCommand::Finish(args) => Box::pin(signing_keys::finish(common, args)).await,
        RotateCommand::Advance(args) => Box::pin(signing_keys::advance(common, args)).await,
        RotateCommand::EncryptionKey(args) => encryption_key::rotate_encryption_key(args),
        RotateCommand::RecoveryKey { folder, keys } => match cluster_file::find_in_dir(folder) {
            Some(path) => recovery_key::rotate_secret_of_cluster_file(&path, keys),
            None => recovery_key::rotate_recovery_keys(folder, keys),
        },
    }
}
