//! Finds out whether a machine has been bootstrapped.

use machined_proto::v1::{InspectRequest, Intermediate, VersionRequest};
use serde_json::Value;

use crate::client::connection::ApiConnection;

/// Whether the machine is bootstrapped or has a bootstrap request. Returns `false` if the machine
/// does not report its state.
pub(crate) async fn is_bootstrap_done_or_requested(connection: &ApiConnection) -> bool {
    query_bootstrap_state(connection)
        .await
        .is_some_and(|(_, bootstrapped)| bootstrapped)
}

/// Returns the machine's role, and whether the machine has etcd state or a bootstrap request.
pub(crate) async fn query_bootstrap_state(connection: &ApiConnection) -> Option<(String, bool)> {
    let mut machine = connection.machine_client();
    let version = machine.version(VersionRequest {}).await.ok()?.into_inner();
    let what = Intermediate::Observed.into();
    let observed = machine.inspect(InspectRequest { what }).await.ok()?;
    let observed: Value = serde_json::from_str(&observed.into_inner().json).ok()?;
    let exists = |name: &str| observed[name]["probe"] == "seen";
    let bootstrapped =
        observed["bootstrap_ordered"] == true || exists("etcd_data") || exists("membership");
    Some((version.role, bootstrapped))
}
