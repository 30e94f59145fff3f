//! The `version` command, which shows the versions of the CLI and of machines.

use machined_proto::v1::{VersionRequest, VersionResponse};
use serde_json::{Value, json};

use crate::args::{GlobalArgs, OutputArgs};
use crate::failure::Failure;
use crate::fleet;
use crate::output::{self, format_table};
use crate::session::Session;

/// Prints the client version and, if nodes are named with `-n`, the versions that they run.
pub(super) async fn run(common: &GlobalArgs, output: OutputArgs) -> Result<(), Failure> {
    let client = env!("CARGO_PKG_VERSION");
    if common.node.is_empty() {
        let value = json!({ "client": client });
        return output::print_result(output.format, &value, || format!("machinectl {client}\n"));
    }
    let session = &Session::open(common)?;
    let outcomes = fleet::run_concurrently(session.targets()?, |target| async move {
        let link = session.connect(&target).await?;
        link.call("version", link.machine_client().version(VersionRequest {}))
            .await
    })
    .await;
    let machines = fleet::outcomes_to_json(&outcomes, version_to_json);
    output::print_result(
        output.format,
        &json!({ "client": client, "machines": machines }),
        || {
            let header = [
                "NODE",
                "SYSTEM",
                "MACHINED",
                "ROLE",
                "KUBERNETES",
                "OS",
                "KERNEL",
            ];
            let rows = fleet::successes(&outcomes).map(|(node, answer)| {
                vec![
                    node.to_owned(),
                    answer.system_version.clone(),
                    answer.version.clone(),
                    answer.role.clone(),
                    answer.kubernetes_version.clone(),
                    answer.os.clone(),
                    answer.kernel.clone(),
                ]
            });
            format!("machinectl {client}\n{}", format_table(&header, rows))
        },
    )?;
    fleet::report_failures(outcomes)
}

pub(super) fn version_to_json(answer: &VersionResponse) -> Value {
    json!({
        "version": answer.version,
        "systemVersion": answer.system_version,
        "hostname": answer.hostname,
        "role": answer.role,
        "kubernetesVersion": answer.kubernetes_version,
        "os": answer.os,
        "kernel": answer.kernel,
        "bootId": answer.boot_id,
    })
}
