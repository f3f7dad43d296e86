//! Messages, clients and servers generated from `proto/**/*.proto` by `cargo run -p xtask -- proto`. Conversions live
//! in the crate that needs them. The only written code is `exemption`, on which the store and its clients must agree.
//! Invariant: etcd's packages keep etcd's names and field numbers, so that the wire format is that of etcd v3.6.
//!
//! Layers: a module imports only modules that are listed below it.
//!
//! ```text
//! exemption  the mark of a transaction that may pass the store's NOSPACE alarm
//! etcd       the generated etcd v3 API
//! ```

pub mod exemption;

/// The etcd v3 API.
pub mod etcd {
    /// The protobuf descriptors of the whole etcd v3 API, as an encoded `google.protobuf.FileDescriptorSet`.
    pub const DESCRIPTORS: &[u8] = include_bytes!("generated/etcd.fds");

    /// etcd's messages for keys, values and watch events.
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
    /// etcd's messages for users, roles and permissions.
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
    /// The requests, responses and services of etcd's main gRPC API.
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
    /// etcd's distributed lock service.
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
    /// etcd's leader election service.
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
    /// The health service for DRA devices, in the versions v1alpha1 and v1. The v1 service is re-exported from
    /// `pod_resources`, because both have the bare protobuf package name `v1`.
    pub mod dra_health {
        pub use super::pod_resources::{
            dra_resource_health_client as v1_client, dra_resource_health_server as v1_server,
        };
        include!("generated/v1alpha1.rs");
    }
    use self::dra_health as v1alpha1;
    /// The KMS plugin API for encryption at rest, v2.
    pub mod kms {
        include!("generated/v2.rs");
    }
    /// The kubelet's pod resources API, v1, which lists the devices of a node's pods.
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
        /// Version 1 of the gRPC API that the API server offers to Corten's other components.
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
        /// Version 1 of the store's log commands and peer protocol.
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
