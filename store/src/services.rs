//! The etcd v3 gRPC services over any replica.
//! Not here: consensus, storage, sockets.
//! Invariant: every answer carries a header with cluster, member, revision and term; every refusal etcd's text and code.

mod access;
mod auth;
mod cluster;
mod context;
mod election;
mod health;
mod kv;
pub(crate) mod lane;
mod lease;
mod line;
mod lock;
mod maintenance;
mod passwords;
mod quota;
pub(crate) mod tokens;
mod watch;

use std::sync::Arc;

use corten_proto::etcd::etcdserverpb::{
    auth_server::AuthServer, cluster_server::ClusterServer, kv_server::KvServer,
    lease_server::LeaseServer, maintenance_server::MaintenanceServer, watch_server::WatchServer,
};
use corten_proto::etcd::{
    v3electionpb::election_server::ElectionServer, v3lockpb::lock_server::LockServer,
};
use corten_proto::grpc::health::health_server::HealthServer;
use tonic::codegen::InterceptedService;
use tonic::service::{Interceptor, Routes};
use tonic::{Request, Status};

use crate::metrics::calls::Calls;
use crate::replica::{ProposeError, Replica};
pub use access::Options;
use context::Context;
use lane::Lane;
pub(crate) use maintenance::ETCD_VERSION;

/// All services of a replica, to be mounted on a server.
pub fn routes(replica: Arc<dyn Replica>, options: Options) -> Routes {
    services(replica, options, Calls::default()).0
}

/// The same, and those that are called most without what lies between. Calls are counted in `calls`.
pub(crate) fn services(
    replica: Arc<dyn Replica>,
    options: Options,
    calls: Calls,
) -> (Routes, Lane) {
    let message_bytes_max = options.message_bytes_max();
    let context = Context::new(replica, options, calls);
    let lane = Lane::new(context.clone());
    // What shows data or takes it. Status, alarms, members and backups go on: they are how one finds out.
    let sound = Sound(context.clone());
    let kv = KvServer::new(kv::Kv(context.clone()))
        .max_decoding_message_size(message_bytes_max)
        .max_encoding_message_size(usize::MAX);
    let kv = InterceptedService::new(kv, sound.clone());
    let watch = WatchServer::new(watch::Watch(context.clone()))
        .max_decoding_message_size(message_bytes_max)
        .max_encoding_message_size(usize::MAX);
    let watch = InterceptedService::new(watch, sound.clone());
    let lease =
        LeaseServer::new(lease::Lease(context.clone())).max_encoding_message_size(usize::MAX);
    let lease = InterceptedService::new(lease, sound);
    let cluster = ClusterServer::new(cluster::Cluster(context.clone()));
    let maintenance = MaintenanceServer::new(maintenance::Maintenance(context.clone()));
    let routes = Routes::new(kv)
        .add_service(watch)
        .add_service(lease)
        .add_service(cluster)
        .add_service(maintenance)
        .add_service(AuthServer::new(auth::Auth(context.clone())))
        .add_service(LockServer::new(lock::Lock(context.clone())))
        .add_service(ElectionServer::new(election::Election(context.clone())))
        .add_service(HealthServer::new(health::Health(context)));
    (routes, lane)
}

/// Refuses a call while this replica's data is known to be wrong.
fn sound(context: &Context) -> Result<(), Status> {
    match context.replica().is_corrupt() {
        true => Err(ProposeError::Corrupt.into()),
        false => Ok(()),
    }
}

/// The same before a service.
#[derive(Clone)]
struct Sound(Context);

impl Interceptor for Sound {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        sound(&self.0)?;
        Ok(request)
    }
}
