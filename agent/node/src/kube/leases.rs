//! Acquires and releases the Kubernetes Leases that controllers use for leader election.

use serde_json::{Value, json};

use super::{KubeClient, KubeError, PatchType};

const NAMESPACES_PATH: &str = "/api/v1/namespaces";
const NAMESPACE: &str = "kube-system";
/// The API path of the Leases in `kube-system`, where the controllers keep theirs.
pub const LEASES_PATH: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases";

/// How long a lease stays valid without renewal, in seconds. The controllers use the same value.
pub const LEASE_DURATION_SECONDS: u64 = 15;

/// A leader election lease could not be acquired.
#[derive(Debug, thiserror::Error)]
pub enum LeaseError {
    #[error(transparent)]
    Api(#[from] KubeError),
    #[error("lease {name} is held by {holder}")]
    Held { name: String, holder: String },
}

/// Acquires an unheld lease for this machine's agent. It does not wait for another holder's lease
/// to expire.
///
/// # Errors
///
/// Fails if the lease has another holder, or if the API request fails.
pub async fn acquire_lease(
    client: &KubeClient,
    name: &str,
    hostname: &str,
) -> Result<(), LeaseError> {
    let path = format!("{LEASES_PATH}/{name}");
    let now = jiff::Timestamp::now().strftime("%Y-%m-%dT%H:%M:%S.%6fZ");
    let now = now.to_string();
    let spec = json!({
        "holderIdentity": agent_holder_identity(hostname),
        "leaseDurationSeconds": LEASE_DURATION_SECONDS,
        "acquireTime": now,
        "renewTime": now,
    });
    let lease = match client.get::<Value>(&path).await {
        Ok(lease) => lease,
        Err(KubeError::Refused { code: 404, .. }) => {
            let lease =
                json!({ "metadata": { "name": name, "namespace": NAMESPACE }, "spec": spec });
            return create_lease(client, &lease).await.map_err(LeaseError::from);
        }
        Err(error) => return Err(error.into()),
    };
    let holder = lease
        .pointer("/spec/holderIdentity")
        .and_then(Value::as_str);
    // The agent may still hold the lease from before it was killed.
    let ours = format!("{hostname}_machined");
    if let Some(holder) = holder.filter(|holder| !holder.is_empty() && *holder != ours) {
        return Err(LeaseError::Held {
            name: name.to_owned(),
            holder: holder.to_owned(),
        });
    }
    let version = lease.pointer("/metadata/resourceVersion");
    let patch = json!({ "metadata": { "resourceVersion": version }, "spec": spec });
    let taken = client.patch(&path, PatchType::Merge, &patch).await;
    taken.map_err(LeaseError::from)
}

/// Creates the lease, and its namespace if needed. In a cluster's first minute, the API server may
/// not have created the namespace yet.
async fn create_lease(client: &KubeClient, lease: &Value) -> Result<(), KubeError> {
    match client.post(LEASES_PATH, lease).await {
        Err(KubeError::Refused { code: 404, .. }) => {}
        done => return done,
    }
    let namespace = json!({ "metadata": { "name": NAMESPACE } });
    match client.post(NAMESPACES_PATH, &namespace).await {
        Ok(()) | Err(KubeError::Refused { code: 409, .. }) => client.post(LEASES_PATH, lease).await,
        failed => failed,
    }
}

/// Returns the `holderIdentity` with which this machine's agent acquires leases.
pub fn agent_holder_identity(hostname: &str) -> String {
    format!("{hostname}_machined")
}

fn holder_of(lease: &Value) -> Option<&str> {
    lease.pointer("/spec/holderIdentity")?.as_str()
}

/// Releases a lease if `holds` accepts its holder, so that another candidate can acquire it
/// immediately.
///
/// # Errors
///
/// Fails if the API request fails.
pub async fn release_lease(
    client: &KubeClient,
    name: &str,
    holds: impl Fn(&str) -> bool,
) -> Result<(), KubeError> {
    let path = format!("{LEASES_PATH}/{name}");
    let lease = match client.get::<Value>(&path).await {
        Ok(lease) => lease,
        // Older Kubernetes versions do not use a Lease for leader election.
        Err(KubeError::Refused { code: 404, .. }) => return Ok(()),
        Err(error) => return Err(error),
    };
    let Some(patch) = release_patch(&lease, holds) else {
        return Ok(());
    };
    match client.patch(&path, PatchType::Merge, &patch).await {
        // Another holder has acquired the lease since it was read.
        Err(KubeError::Refused { code: 409, .. }) => Ok(()),
        done => done,
    }
}

/// Builds the patch that clears the holder of exactly this version of the lease. A candidate
/// acquires a lease without a holder immediately.
fn release_patch(lease: &Value, holds: impl Fn(&str) -> bool) -> Option<Value> {
    holder_of(lease).filter(|holder| holds(holder))?;
    let version = lease.pointer("/metadata/resourceVersion")?;
    Some(json!({
        "metadata": { "resourceVersion": version },
        "spec": { "holderIdentity": null, "leaseDurationSeconds": 1 },
    }))
}

#[cfg(test)]
mod tests;
