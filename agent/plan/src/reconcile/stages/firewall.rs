//! The `firewall` stage. No other stage depends on it: if the new rules cannot be loaded, the old
//! rules stay active and everything else continues.

use super::context::StageContext;
use super::units;
use crate::reconcile::verdict::Verdict;

/// Reloads the firewall when its rules change. The rules are replaced atomically, so the machine is
/// never unprotected and no connection is dropped.
pub(super) fn plan_firewall_reload(ctx: &StageContext<'_>) -> Verdict {
    units::reload_on_change(ctx, &ctx.desired.firewall)
}

#[cfg(test)]
mod tests;
