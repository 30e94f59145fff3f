//! The `recovery-key` command, for machines with encrypted disks. It works on local files only.

use machine_config::generate::render_disk_recovery_yaml;
use machine_config::{Hostname, MachineRecoveryKey};
use machine_pki::Secret;

use crate::args::RecoveryKeyArgs;
use crate::cluster_file::documents;
use crate::failure::Failure;
use crate::files;
use crate::secrets_file::recovery::{cluster_recovery_secret, machine_fields};

/// Prints a machine's recovery key on standard output, and its ID on standard error.
pub(super) fn print_recovery_key(args: &RecoveryKeyArgs) -> Result<(), Failure> {
    if let Err(problem) = args.hostname.parse::<Hostname>() {
        let message = format!("hostname {} {}", args.hostname, problem.message);
        return Err(Failure::usage(message)
            .with_next_step("use the hostname that the machine's console shows"));
    }
    let secret = cluster_recovery_secret(&documents::read_secrets(&args.secrets)?)?;
    let own = MachineRecoveryKey::derive(&secret, &args.hostname);
    crate::tell!(
        "recovery key of {}, with ID {}:",
        own.hostname,
        own.key.id()
    );
    let text = if args.yaml {
        render_disk_recovery_yaml(&machine_fields(own))
    } else {
        Secret::new([own.key.passphrase().expose(), "\n"].concat())
    };
    files::print_to_stdout(text.expose())
}
