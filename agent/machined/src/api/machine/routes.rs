//! Builds the routes that a configured machine serves on its API port.

use std::sync::Arc;
use std::time::Duration;

use machined_proto::v1::machine_service_server::MachineServiceServer;
use machined_proto::v1::rollout_service_server::RolloutServiceServer;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use super::Machine;
use super::shown::Shown;
use crate::api::authz::{Access, Role, required};
use crate::api::budget::{Budgets, Rate};
use crate::api::limited::Limited;
use crate::api::rollout::Rollouts;
use crate::api::{Parts, metrics};

/// The maximum number of concurrent streams across all connections; each log stream is a process.
/// Event streams have a separate limit of the same size, so that readers cannot block logs and
/// snapshots.
pub(super) const STREAMS: usize = 24;

/// The maximum message size, in bytes, except for admin calls, which carry configs, files and
/// operations.
const SHORT: usize = 16 << 10;

/// The rate limit for certificates issued to one machine. A worker needs three at each start and
/// two per day. Each adds an audit log entry, and one machine must not flood that log.
const SIGNED: Rate = Rate {
    burst: 60.0,
    pause: Duration::from_secs(600),
};

/// Builds the routes of a configured machine: the machine and rollout services, metrics, health and
/// reflection.
pub(in crate::api) async fn routes(parts: Parts, stop: &CancellationToken) -> Routes {
    let places = || Arc::new(Semaphore::new(STREAMS));
    let metrics = metrics::routes(Arc::clone(&parts.board));
    let is_long = |path: &str| required(path) == Access::Role(Role::Admin);
    let rollouts = RolloutServiceServer::new(Rollouts(parts.clone()));
    let rollouts = Limited {
        short: rollouts.clone().max_decoding_message_size(SHORT),
        long: rollouts.max_decoding_message_size(machined_proto::MESSAGE_LIMIT),
        is_long,
    };
    let machine = Machine {
        parts,
        streams: places(),
        watchers: places(),
        upgrades: Arc::default(),
        signed: Arc::new(Budgets::new(SIGNED)),
        shown: Arc::new(Shown::new()),
        stop: stop.clone(),
    };
    let machine = MachineServiceServer::new(machine)
        .max_encoding_message_size(4 * machined_proto::MESSAGE_LIMIT);
    let limited = |bytes| machine.clone().max_decoding_message_size(bytes);
    let machine = Limited {
        short: limited(SHORT),
        long: limited(machined_proto::MESSAGE_LIMIT),
        is_long,
    };
    let (health, health_service) = tonic_health::server::health_reporter();
    let health_service = health_service.max_decoding_message_size(SHORT);
    health.set_serving::<MachineServiceServer<Machine>>().await;
    let routes = Routes::from(metrics)
        .add_service(machine)
        .add_service(rollouts)
        .add_service(health_service);
    let reflection = tonic_reflection::server::Builder::configure()
        .register_encoded_file_descriptor_set(machined_proto::DESCRIPTORS)
        .register_encoded_file_descriptor_set(tonic_health::pb::FILE_DESCRIPTOR_SET)
        .with_service_name("machine.v1.MachineService")
        .with_service_name("machine.v1.RolloutService")
        .with_service_name("grpc.health.v1.Health")
        .build_v1();
    match reflection {
        Ok(reflection) => routes.add_service(reflection.max_decoding_message_size(SHORT)),
        Err(error) => {
            // Reflection is only a convenience for tools; the API works without it.
            tracing::error!("cannot enable gRPC reflection: {error}");
            routes
        }
    }
}
