//! `machinectl takeover`, which retires the old machines of a kubeadm or Talos cluster.
//!
//! `inventory` reads the Nodes and etcd members, `plan` chooses the next step without any I/O, and
//! `retire` has a machined control plane carry the step out. Nothing is stored on the workstation.

mod agent;
mod inventory;
mod plan;
mod retire;
mod status;

use std::time::Duration;

use machine_config::{MachineConfig, Takeover};

use crate::args::{ClusterFileArgs, GlobalArgs, TakeoverCommand};
use crate::client::ApiConnection;
use crate::cluster_file::ClusterFile;
use crate::failure::Failure;
use crate::identity::{self, ClientCertSpec};
use crate::session::Session;
use crate::target::Target;

/// The validity of the client certificate, which exists only in memory.
const CERTIFICATE_LIFETIME: Duration = Duration::from_secs(24 * 3600);

pub(super) async fn run(common: &GlobalArgs, command: TakeoverCommand) -> Result<(), Failure> {
    if !common.node.is_empty() {
        return Err(Failure::usage(
            "the takeover commands do not accept -n, because the cluster file lists the machines",
        ));
    }
    match command {
        TakeoverCommand::Status { source, output } => {
            Box::pin(status::run(
                &TakeoverFile::read(common, &source)?,
                output.format,
            ))
            .await
        }
        TakeoverCommand::Retire(args) => {
            Box::pin(retire::run(
                &TakeoverFile::read(common, &args.source)?,
                &args,
            ))
            .await
        }
    }
}

/// A cluster file that has a `cluster.takeover` section, with the credentials for its new machines.
struct TakeoverFile {
    file: ClusterFile,
    /// The config of a new control plane.
    config: MachineConfig,
    takeover: Takeover,
    session: Session,
}

impl TakeoverFile {
    fn read(common: &GlobalArgs, source: &ClusterFileArgs) -> Result<Self, Failure> {
        let file = source.read()?;
        crate::wait::hide_in_progress_lines(file.definition.hidden_values());
        let config = file.control_plane_config();
        let takeover = config
            .as_ref()
            .and_then(|config| config.takeover().cloned());
        let (Some(config), Some(takeover)) = (config, takeover) else {
            let message = format!(
                "{} has no cluster.takeover section, so the takeover has finished or has not started",
                file.path.display()
            );
            return Err(Failure::usage(message).with_next_step(
                "to start a takeover, see --takeover in: machinectl import kubeadm --help",
            ));
        };
        let client = ClientCertSpec {
            lifetime: CERTIFICATE_LIFETIME,
            ..ClientCertSpec::admin()
        };
        let context = identity::new_context_with_client_cert(
            &file.definition.name,
            file.context_nodes(),
            &file.secrets,
            &client,
        )?;
        Ok(Self {
            file,
            config,
            takeover,
            session: Session::with_temporary_context(common, context),
        })
    }

    /// Connects to a new machine. The holder of an enrolment bundle for the same name is not trusted.
    async fn connect_configured(&self, target: &Target) -> Result<ApiConnection, Failure> {
        let link = self.session.connect(target).await?;
        if !link.is_configured() {
            return Err(Failure::failed(format!(
                "{target}: the machine has no config"
            )));
        }
        Ok(link)
    }
}
