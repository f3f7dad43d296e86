//! Random devices on nodes, and ResourceClaims of pending pods.

use serde_json::{Value, json};

use super::{Generator, Topic, namespaced, object};
use crate::scheduler::cluster::{Cluster, name};

const VERSION: &str = "resource.k8s.io/v1";
const DRIVER: &str = "gpu.example.com";

impl Generator {
    pub(super) fn add_devices(&self, cluster: &mut Cluster) {
        let serves = self
            .has(Topic::RareResources)
            .then_some("example.com/dongle");
        let class = json!({"spec": {"extendedResourceName": serves}});
        let mut objects = vec![object(VERSION, "DeviceClass", "gpu", class)];
        for node in &self.nodes {
            let devices = ["d0", "d1", "d2"].map(|name| {
                json!({
                    "name": name,
                    "attributes": {"model": {"string": self.pick(&["a", "b"])}},
                    "taints": self.some_of(10, json!([{"key": "broken", "effect": "NoSchedule"}])),
                })
            });
            let spec = json!({"driver": DRIVER, "nodeName": node, "devices": self.some_of(70, json!(devices)),
                "pool": {"name": node, "generation": 1, "resourceSliceCount": 1}});
            objects.push(object(
                VERSION,
                "ResourceSlice",
                node,
                json!({"spec": spec}),
            ));
        }
        objects.push(self.shared_claim());
        for pod in cluster.all_mut("Pod") {
            if !pod["spec"]["nodeName"].is_null() || pod["metadata"]["namespace"] != "default" {
                continue;
            }
            let own = format!("{}-gpu", name(pod));
            let claim = if self.chance(80) {
                own.as_str()
            } else {
                "shared"
            };
            pod["spec"]["resourceClaims"] = json!([{"name": "gpu", "resourceClaimName": claim}]);
            let request = self.one_of(json!([
                {"name": "gpu", "exactly": self.device_request(None)},
                {"name": "gpu", "firstAvailable": [self.device_request(Some("first")), self.device_request(Some("second"))]},
            ]));
            let constraints =
                self.some_of(30, json!([{"matchAttribute": format!("{DRIVER}/model")}]));
            let spec = json!({"devices": {"requests": [request], "constraints": constraints}});
            objects.push(namespaced(
                VERSION,
                "ResourceClaim",
                &own,
                json!({"spec": spec}),
            ));
        }
        for object in &mut objects {
            object["metadata"]["resourceVersion"] = json!("1");
        }
        cluster.0.extend(objects);
    }

    fn device_request(&self, name: Option<&str>) -> Value {
        let wants_all = self.chance(15);
        json!({
            "name": name,
            "deviceClassName": "gpu",
            "allocationMode": if wants_all { "All" } else { "ExactCount" },
            "count": (!wants_all).then(|| self.number(1..=2)),
            "selectors": self.some_of(40, json!([{"cel": {"expression": format!("device.attributes['{DRIVER}'].model == 'a'")}}])),
            "tolerations": self.some_of(30, json!([{"operator": "Exists"}])),
        })
    }

    /// A ResourceClaim that already has a device allocated, and that another pod uses.
    fn shared_claim(&self) -> Value {
        let node = self.pick(&self.nodes);
        let claim = json!({
            "spec": {"devices": {"requests": [{"name": "gpu", "exactly": {"deviceClassName": "gpu", "allocationMode": "ExactCount", "count": 1}}]}},
            "status": {
                "allocation": {
                    "devices": {"results": [{"request": "gpu", "driver": DRIVER, "pool": node, "device": "d0"}]},
                    "nodeSelector": {"nodeSelectorTerms": [{"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}]},
                },
                "reservedFor": [{"resource": "pods", "name": "user", "uid": "user"}],
            },
        });
        namespaced(VERSION, "ResourceClaim", "shared", claim)
    }
}
