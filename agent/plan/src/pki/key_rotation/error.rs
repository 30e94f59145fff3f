//! The reasons why a machine refuses a request of a key rotation.

use machine_config::{RotationScope, SigningKeyKind};

use super::RotationPass;

/// A machine refuses new keys, or refuses to enter a pass.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyRotationError {
    #[error(
        "another rotation of the {scope} is in its {pass} pass on this machine: complete that \
         rotation with the secrets.next.yaml that started it"
    )]
    OtherRotationInProgress {
        scope: RotationScope,
        pass: RotationPass,
    },
    #[error(
        "the new {kind} does not replace this machine's current {kind}: the secrets are outdated or belong to another cluster"
    )]
    NotASuccessor { kind: SigningKeyKind },
    #[error("cannot use the new {kind}: {problem}")]
    InvalidKey {
        kind: SigningKeyKind,
        problem: &'static str,
    },
    #[error(
        "the new {kind} is not valid at this machine's current time: correct the clock of the machine or of the workstation"
    )]
    NotValidNow { kind: SigningKeyKind },
    #[error(
        "this machine has not received the new {scope}: add its config to the cluster's directory, and run machinectl rotate start again"
    )]
    NotStaged { scope: RotationScope },
    #[error(
        "no administrator has approved the {pass} pass for the {scope} on this machine: run \
         machinectl rotate start or machinectl rotate finish"
    )]
    NotApproved {
        scope: RotationScope,
        pass: RotationPass,
    },
    #[error("this machine must complete the {} pass for the {scope} before the {pass} pass", .pass.previous())]
    SkipsPass {
        scope: RotationScope,
        pass: RotationPass,
    },
}
