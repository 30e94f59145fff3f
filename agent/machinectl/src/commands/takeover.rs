//! `machinectl takeover`, which retires the old machines of a kubeadm or Talos cluster.

use crate::args::TakeoverCommand;
use crate::client::session::GlobalArgs;
use crate::failure::Failure;
use crate::takeover::file::TakeoverFile;
use crate::takeover::{retire, status};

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
