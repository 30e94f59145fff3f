//! The workstation's decisions in a rotation, as pure functions.

use std::path::Path;

use machine_config::RotationScope;
use machine_plan::pki::key_rotation::RotationPass;

use crate::args::RotationStopArg;
use crate::failure::Failure;

/// What is known about the keys that an earlier `rotate start` saved.
#[derive(Clone, Copy)]
pub(super) struct SavedKeys {
    /// Whether the secrets file already has the same keys.
    pub in_secrets_file: bool,
    /// The pass of the control plane or etcd machine that is furthest behind with these keys.
    pub slowest_pass: RotationPass,
}

/// The keys to which `rotate start` rotates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeySource {
    Generated,
    Saved,
}

/// Reuses the keys saved in `path` only while the cluster has not completed the rotation to them.
pub(super) fn choose_keys(saved: SavedKeys, now: bool, path: &Path) -> Result<KeySource, Failure> {
    let path = path.display();
    match (saved.slowest_pass, saved.in_secrets_file) {
        (RotationPass::Forget, true) => Ok(KeySource::Generated),
        (RotationPass::Forget, false) => Err(Failure::refused(format!(
            "the secrets file is outdated: the cluster has completed the rotation to the keys in \
             {path}"
        ))
        .with_next_step(
            "update the secrets file with machinectl rotate finish, then run this command again",
        )),
        (_, true) if !now => Err(Failure::refused(format!(
            "the secrets file already has the keys in {path}: the last rotation is being finished"
        ))
        .with_next_step("run machinectl rotate finish with --wait, then run this command again")),
        _ => Ok(KeySource::Saved),
    }
}

/// Fails if `--now` does not replace every requested key of the secrets file by continuing the
/// rotation of the scopes in `continued`.
pub(super) fn check_leaked_keys_are_replaced(
    only: Option<RotationScope>,
    continued: &[RotationScope],
    in_secrets_file: bool,
) -> Result<(), Failure> {
    let kept: Vec<_> = RotationScope::ALL
        .into_iter()
        .filter(|scope| only.is_none_or(|only| only == *scope))
        .filter(|scope| in_secrets_file || !continued.contains(scope))
        .map(|scope| scope.as_str())
        .collect();
    if kept.is_empty() {
        return Ok(());
    }
    Err(Failure::failed(format!(
        "this run only continues an earlier rotation: the secrets file's keys for {} stay in force",
        kept.join(" and ")
    ))
    .with_next_step(
        "when machinectl rollout status reports that rotation as done, run this command again to \
         replace these keys",
    ))
}

/// Returns the pass after which `rotate start` stops.
pub(super) fn last_pass(now: bool, until: Option<RotationStopArg>) -> RotationPass {
    match until {
        _ if now => RotationPass::Forget,
        Some(RotationStopArg::Trust) => RotationPass::Trust,
        Some(RotationStopArg::Issue) | None => RotationPass::Issue,
    }
}

/// Refuses to retire the service account key if the API servers have seen stale tokens, unless the
/// operator accepts that or the key is retired already. `old_pods` predate the issue pass.
pub(super) fn check_stale_tokens(
    requests: u64,
    old_pods: &[String],
    pass: RotationPass,
    is_accepted: bool,
) -> Result<(), Failure> {
    if requests == 0 || is_accepted || pass == RotationPass::Forget {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "cannot finish the rotation: pods have used service account tokens that they should have \
         read again (serviceaccount_stale_tokens_total is {requests}); {}",
        describe_old_pods(old_pods)
    ))
    .with_next_step(
        "restart the pods that keep their first token, network DaemonSets such as Multus first; \
         the count does not fall afterwards, so then add --accept-stale-tokens",
    ))
}

/// Refuses to retire the service account key while `pods` may have left an old token on a host.
pub(super) fn check_host_tokens(pods: &[String]) -> Result<(), Failure> {
    if pods.is_empty() {
        return Ok(());
    }
    Err(Failure::refused(format!(
        "cannot finish the rotation: these DaemonSet pods started before the issue pass, and may \
         have copied an old token to a writable hostPath:\n  {}",
        pods.join("\n  ")
    ))
    .with_next_step(
        "restart each DaemonSet with kubectl -n NAMESPACE rollout restart daemonset NAME, or add \
         --accept-stale-tokens",
    ))
}

pub(super) fn describe_old_pods(pods: &[String]) -> String {
    if pods.is_empty() {
        return "no running pod started before the issue pass".to_owned();
    }
    format!(
        "pods that started before the issue pass may still use an old token, including:\n  {}",
        pods.join("\n  ")
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use machine_plan::pki::key_rotation::RotationPass::{Forget, Issue, Staged, Trust};

    fn choose(in_secrets_file: bool, slowest_pass: RotationPass, now: bool) -> Option<KeySource> {
        let saved = SavedKeys {
            in_secrets_file,
            slowest_pass,
        };
        choose_keys(saved, now, Path::new("secrets.next.yaml")).ok()
    }

    #[test]
    fn keys_of_a_completed_rotation_are_never_reused() {
        for now in [false, true] {
            assert_eq!(choose(true, Forget, now), Some(KeySource::Generated));
            assert_eq!(choose(false, Forget, now), None);
        }
    }

    #[test]
    fn interrupted_rotation_keeps_its_keys() {
        for pass in [Staged, Trust, Issue] {
            assert_eq!(choose(false, pass, false), Some(KeySource::Saved));
            assert_eq!(choose(false, pass, true), Some(KeySource::Saved));
            assert_eq!(choose(true, pass, true), Some(KeySource::Saved));
            assert_eq!(choose(true, pass, false), None);
        }
    }

    #[test]
    fn start_stops_at_the_requested_pass() {
        assert_eq!(last_pass(false, Some(RotationStopArg::Trust)), Trust);
        assert_eq!(last_pass(false, None), Issue);
        assert_eq!(last_pass(true, None), Forget);
    }

    #[test]
    fn stale_tokens_block_the_forget_pass_and_the_pods_are_named() {
        let pods = ["kube-system/multus-x".to_owned()];
        let refused = check_stale_tokens(3, &pods, Issue, false).unwrap_err();
        assert!(refused.message.contains(&pods[0]), "{refused}");
        assert!(check_stale_tokens(3, &[], Issue, false).is_err());
        assert!(check_stale_tokens(0, &pods, Issue, false).is_ok());
        assert!(check_stale_tokens(3, &pods, Issue, true).is_ok());
        assert!(check_stale_tokens(3, &pods, Forget, false).is_ok());
        assert!(
            check_host_tokens(&pods)
                .unwrap_err()
                .message
                .contains(&pods[0])
        );
        assert!(check_host_tokens(&[]).is_ok());
    }

    #[test]
    fn continued_rotation_succeeds_only_if_it_replaces_all_requested_keys() {
        let (one, all) = (RotationScope::MachineApi, RotationScope::ALL);
        assert!(check_leaked_keys_are_replaced(None, &all, false).is_ok());
        assert!(check_leaked_keys_are_replaced(Some(one), &[one], false).is_ok());
        assert!(check_leaked_keys_are_replaced(None, &all, true).is_err());
        let failure = check_leaked_keys_are_replaced(None, &[one], false).unwrap_err();
        assert!(failure.message.contains("kubernetes"), "{failure}");
    }
}
