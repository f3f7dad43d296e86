//! Messages, clients and servers generated from `proto/**/*.proto` by `cargo run -p xtask -- proto`.
//! Not a place for logic: conversions live with the crate that needs them.
//! Invariant: etcd's packages keep etcd's names and numbers, so that the wire is etcd v3.6's.

/// The etcd v3 API.
pub mod etcd {
    /// The descriptors of all of it, as an encoded `google.protobuf.FileDescriptorSet`.
    pub const DESCRIPTORS: &[u8] = include_bytes!("generated/etcd.fds");

    /// Keys, values and events.
    #[allow(
        missing_docs,
        clippy::all,
        clippy::pedantic,
        rustdoc::all,
        reason = "generated code"
    )]
    pub mod mvccpb {
        include!("generated/mvccpb.rs");
    }
    /// Users, roles and permissions.
    #[allow(
        missing_docs,
        clippy::all,
        clippy::pedantic,
        rustdoc::all,
        reason = "generated code"
    )]
    pub mod authpb {
        include!("generated/authpb.rs");
    }
    /// Requests, responses and services.
    #[allow(
        missing_docs,
        clippy::all,
        clippy::pedantic,
        rustdoc::all,
        reason = "generated code"
    )]
    pub mod etcdserverpb {
        include!("generated/etcdserverpb.rs");
    }
    /// Locks.
    #[allow(
        missing_docs,
        clippy::all,
        clippy::pedantic,
        rustdoc::all,
        reason = "generated code"
    )]
    pub mod v3lockpb {
        include!("generated/v3lockpb.rs");
    }
    /// Elections.
    #[allow(
        missing_docs,
        clippy::all,
        clippy::pedantic,
        rustdoc::all,
        reason = "generated code"
    )]
    pub mod v3electionpb {
        include!("generated/v3electionpb.rs");
    }
}

/// gRPC's own services.
pub mod grpc {
    /// The gRPC health checking protocol.
    #[allow(
        missing_docs,
        clippy::all,
        clippy::pedantic,
        rustdoc::all,
        reason = "generated code"
    )]
    pub mod health {
        include!("generated/grpc.health.v1.rs");
    }
}

/// The protocols of Kubernetes plugins.
#[allow(
    missing_docs,
    clippy::all,
    clippy::pedantic,
    rustdoc::all,
    reason = "generated code"
)]
pub mod plugins {
    /// The Container Storage Interface.
    pub mod csi {
        include!("generated/csi.v1.rs");
    }
    /// The read-only part of the Container Runtime Interface, v1.
    pub mod cri {
        include!("generated/runtime.v1.rs");
    }
    /// Device plugins, v1beta1.
    pub mod device {
        include!("generated/v1beta1.rs");
    }
    /// Dynamic resource allocation on nodes, v1.
    pub mod dra {
        include!("generated/k8s.io.kubelet.pkg.apis.dra.v1.rs");
    }
    /// The health of DRA devices: v1alpha1, and v1, which shares its bare package name with the pod resources.
    pub mod dra_health {
        pub use super::pod_resources::{
            dra_resource_health_client as v1_client, dra_resource_health_server as v1_server,
        };
        include!("generated/v1alpha1.rs");
    }
    use self::dra_health as v1alpha1;
    /// Key management services, v2.
    pub mod kms {
        include!("generated/v2.rs");
    }
    /// The devices of a node's pods, v1.
    pub mod pod_resources {
        include!("generated/v1.rs");
    }
    /// Registration of plugins with a node.
    pub mod registration {
        include!("generated/pluginregistration.rs");
    }
}

/// Corten's own protocols.
pub mod corten {
    /// The API that components speak to the API server.
    pub mod api {
        /// Version 1.
        #[allow(
            missing_docs,
            clippy::all,
            clippy::pedantic,
            rustdoc::all,
            reason = "generated code"
        )]
        pub mod v1 {
            include!("generated/corten.api.v1.rs");
        }
    }
    /// The store's log commands and peer protocol.
    pub mod store {
        /// Version 1.
        #[allow(
            missing_docs,
            clippy::all,
            clippy::pedantic,
            rustdoc::all,
            reason = "generated code"
        )]
        pub mod v1 {
            include!("generated/corten.store.v1.rs");
        }
    }
}
