//! Which objects of its namespace a pod refers to. The node authorizer lets an agent read these and no others; the controllers
//! ask it whether a Secret is in use.

use std::collections::HashSet;

use corten_json::Value;

use crate::json::Get;

/// What a pod may refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Referent {
    /// A Secret, by volume, env, envFrom or imagePullSecrets.
    Secret,
    /// A ConfigMap, by volume, env or envFrom.
    ConfigMap,
    /// A PersistentVolumeClaim.
    Claim,
    /// The pod's ServiceAccount.
    ServiceAccount,
    /// A ResourceClaim. Those made from templates are named in the pod's status instead.
    ResourceClaim,
}

/// What a pod with this spec refers to.
pub fn references_of<'a>(spec: &'a Value) -> HashSet<(Referent, &'a str)> {
    let mut found = HashSet::new();
    let mut add = |referent, name: &'a Value| {
        if let Some(name) = name.as_str().filter(|name| !name.is_empty()) {
            found.insert((referent, name));
        }
    };
    add(Referent::ServiceAccount, &spec["serviceAccountName"]);
    for claim in spec.list("resourceClaims") {
        add(Referent::ResourceClaim, &claim["resourceClaimName"]);
    }
    for secret in spec.list("imagePullSecrets") {
        add(Referent::Secret, &secret["name"]);
    }
    for list in ["containers", "initContainers", "ephemeralContainers"] {
        for container in spec.list(list) {
            for env in container.list("env") {
                add(Referent::Secret, &env["valueFrom"]["secretKeyRef"]["name"]);
                add(
                    Referent::ConfigMap,
                    &env["valueFrom"]["configMapKeyRef"]["name"],
                );
            }
            for source in container.list("envFrom") {
                add(Referent::Secret, &source["secretRef"]["name"]);
                add(Referent::ConfigMap, &source["configMapRef"]["name"]);
            }
        }
    }
    for volume in spec.list("volumes") {
        add(Referent::Secret, &volume["secret"]["secretName"]);
        add(Referent::ConfigMap, &volume["configMap"]["name"]);
        add(
            Referent::Claim,
            &volume["persistentVolumeClaim"]["claimName"],
        );
        for source in volume.at("projected").list("sources") {
            add(Referent::Secret, &source["secret"]["name"]);
            add(Referent::ConfigMap, &source["configMap"]["name"]);
        }
        for (field, secret) in VOLUME_SECRETS {
            add(Referent::Secret, &volume[field][secret]["name"]);
        }
        add(Referent::Secret, &volume["azureFile"]["secretName"]);
    }
    found
}

/// Volume sources that name a secret in a nested reference.
const VOLUME_SECRETS: [(&str, &str); 8] = [
    ("cephfs", "secretRef"),
    ("cinder", "secretRef"),
    ("csi", "nodePublishSecretRef"),
    ("flexVolume", "secretRef"),
    ("iscsi", "secretRef"),
    ("rbd", "secretRef"),
    ("scaleIO", "secretRef"),
    ("storageos", "secretRef"),
];
