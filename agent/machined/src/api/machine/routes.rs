//! What a configured machine serves at its one port.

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

/// Streams at once, over all connections: each of logs is a process. Those of events are counted for themselves, so
/// that who may only look keeps nobody from logs and snapshots.
pub(super) const STREAMS: usize = 24;

/// Bytes of a message, but for what admins send: configs, files and orders.
const SHORT: usize = 16 << 10;

/// Certificates that one machine is signed: a worker needs three at each start, and two a day. Each is a line of the audit log, which one
/// machine must not push out.
const SIGNED: Rate = Rate {
    burst: 60.0,
    pause: Duration::from_secs(600),
};

/// Everything a configured machine serves.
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
            // A convenience for explorers; the API works without it.
            tracing::error!("no gRPC reflection: {error}");
            routes
        }
    }
}
