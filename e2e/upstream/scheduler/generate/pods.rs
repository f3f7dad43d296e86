//! Generates random pods for comparing the schedulers. Their volume and device claims are added elsewhere.

use corten_api::rules::keys::{LABEL_HOSTNAME, LABEL_ZONE, TAINT_UNSCHEDULABLE};
use serde_json::{Value, json};

use super::{Generator, OWNERS, PREFERRED, REQUIRED, Topic, controlled_by, drop_nulls, object};
use crate::scheduler::cluster::items;

impl Generator {
    pub(super) fn pod(&self, name: &str) -> Value {
        let mut metadata = json!({"namespace": "default", "labels": {
            "app": self.one_of(json!(["a", "a", "a", "b", "b", null])),
            "tier": self.one_of(json!(["x", "x", "", null])),
        }});
        if self.has(Topic::Namespaces) && self.chance(35) {
            metadata["namespace"] = json!("other");
        } else if self.has(Topic::DefaultSpread) && self.chance(70) {
            // Most pods of a case have the same controller.
            let (version, kind) = if self.chance(60) {
                OWNERS[0]
            } else {
                self.pick(&OWNERS)
            };
            metadata["labels"]["owner"] = json!(kind);
            metadata["ownerReferences"] = controlled_by(version, kind, &kind.to_lowercase());
        }
        let init_containers = ["i0", "i1"].map(|name| {
            let mut container = self.container(name);
            if container["restartPolicy"].is_null() && self.chance(50) {
                container["restartPolicy"] = json!("Always");
            }
            self.maybe(
                self.pick(&[Topic::RareResources, Topic::Ports, Topic::Images]),
                60,
                container,
            )
        });
        let pod_level = json!([{}, {"requests": {"cpu": "1800m"}}, {"requests": {"cpu": "2", "memory": "3Gi"}}]);
        let image_volume = json!({"name": "image", "image": {"reference": "web:1"}});
        let spec = json!({
            "schedulerName": "default-scheduler",
            "priority": self.maybe(Topic::Priorities, 90, self.pick(&[-5, 0, 0, 0, 10, 10, 100, 1000])),
            "preemptionPolicy": self.maybe(Topic::Priorities, 10, self.pick(&["Never", "PreemptLowerPriority"])),
            "containers": [self.container("c0"), self.maybe(Topic::RareResources, 30, self.container("c1"))],
            "initContainers": init_containers,
            "overhead": self.maybe(Topic::RareResources, 20, self.one_of(json!([{}, {"cpu": "250m"}, {"memory": "120Mi"}]))),
            "resources": self.maybe(Topic::RareResources, 20, self.one_of(pod_level)),
            "nodeSelector": self.maybe(Topic::NodeAffinity, 30, self.one_of(json!([{}, {LABEL_ZONE: "a"}, {"rack": ""}]))),
            "tolerations": self.maybe(Topic::Taints, 70, self.few(|| self.toleration())),
            "affinity": self.affinity(),
            "topologySpreadConstraints": self.maybe(Topic::Spread, 80, self.spread_constraints()),
            "volumes": [self.maybe(Topic::Disks, 70, self.disk()), self.maybe(Topic::Images, 20, image_volume)],
        });
        object(
            "v1",
            "Pod",
            name,
            json!({"metadata": metadata, "spec": spec}),
        )
    }

    /// Simulates a resize in progress, by giving a running pod's status other resources than its spec asks for.
    pub(super) fn resize(&self, pod: &mut Value) {
        // Generate `None` instead of an empty list of resource requests, because an API server would not store an empty
        // list.
        let requests = || {
            let mut requests = self.requests();
            drop_nulls(&mut requests);
            (requests != json!({})).then_some(requests)
        };
        for (containers, statuses) in [
            ("containers", "containerStatuses"),
            ("initContainers", "initContainerStatuses"),
        ] {
            let names = items(&pod["spec"][containers])
                .iter()
                .filter_map(|container| container.get("name"));
            pod["status"][statuses] = names
                .map(|name| {
                    json!({
                        "name": name,
                        "resources": self.chance(75).then(|| json!({"requests": requests()})),
                        "allocatedResources": requests(),
                    })
                })
                .collect();
        }
        let condition = json!({"type": "PodResizePending", "status": "True", "reason": self.pick(&["Deferred", "Infeasible"])});
        pod["status"]["conditions"] = self.some_of(50, json!([condition]));
    }

    fn requests(&self) -> Value {
        json!({
            "cpu": self.maybe(Topic::Requests, 85, self.pick(&["0", "100m", "333m", "500m", "1", "1500m"])),
            "memory": self.maybe(Topic::Requests, 70, self.pick(&["0", "100M", "512Mi", "1Gi", "1500Mi"])),
            "ephemeral-storage": self.maybe(Topic::RareResources, 15, "1Gi"),
            "hugepages-2Mi": self.maybe(Topic::RareResources, 10, "2Mi"),
            "example.com/dongle": self.maybe(Topic::RareResources, 15, self.pick(&["0", "1"])),
        })
    }

    fn container(&self, name: &str) -> Value {
        let port = json!({
            "containerPort": 80,
            "hostPort": self.one_of(json!([null, 0, 80, 80, 80, 81])),
            "hostIP": self.one_of(json!([null, null, "", "0.0.0.0", "10.0.0.1", "10.0.0.2", "::"])),
            "protocol": self.pick(&["TCP", "TCP", "TCP", "UDP"]),
        });
        let mut container = json!({
            "name": name,
            "image": self.pick(&["web", "web:1", "example.com:5000/db", "small:1", "unsized:1"]),
            "resources": {"requests": self.requests()},
            "ports": self.maybe(Topic::Ports, 80, json!([port])),
        });
        if self.has(Topic::Features) && self.chance(50) {
            container["restartPolicy"] = json!("Never");
            container["restartPolicyRules"] = json!([{"action": "RestartAllContainers", "exitCodes": {"operator": "In", "values": [1]}}]);
        }
        container
    }

    fn disk(&self) -> Value {
        let id = self.pick(&["a", "a", "b"]);
        let read_only = self.one_of(json!([null, false, true, true]));
        let monitors = self.one_of(json!([["m1"], ["m2"], ["m1", "m2"]]));
        self.one_of(json!([
            {"name": "disk", "iscsi": {"targetPortal": "portal", "iqn": format!("iqn.2020-01.com.example:{id}"), "lun": self.number(0..=1), "readOnly": read_only}},
            {"name": "disk", "rbd": {"monitors": monitors, "pool": "rbd", "image": id, "readOnly": read_only}},
            {"name": "disk", "gcePersistentDisk": {"pdName": id, "readOnly": read_only}},
            {"name": "disk", "awsElasticBlockStore": {"volumeID": format!("vol-{id}"), "readOnly": read_only}},
        ]))
    }

    fn toleration(&self) -> Value {
        let mut toleration = self.one_of(json!([
            {"operator": "Exists"},
            {"key": "", "operator": "Exists"},
            {"key": "k", "operator": "Exists"},
            {"key": "k", "operator": "Equal", "value": "v"},
            {"key": "k", "operator": "", "value": "w"},
            {"key": "l"},
            {"key": "l", "value": ""},
            {"key": TAINT_UNSCHEDULABLE, "operator": "Exists"},
        ]));
        toleration["effect"] = self.one_of(json!([
            null,
            "",
            "NoSchedule",
            "NoExecute",
            "PreferNoSchedule"
        ]));
        toleration
    }

    fn affinity(&self) -> Value {
        let weight = || self.pick(&[1, 7, 29, 100]);
        let between_pods = |topic, percent| {
            json!({
                REQUIRED: self.maybe(topic, percent, self.few(|| self.pod_term())),
                PREFERRED: self.maybe(Topic::Preferences, 40, self.few(|| json!({"weight": weight(), "podAffinityTerm": self.pod_term()}))),
            })
        };
        json!({
            "nodeAffinity": {
                REQUIRED: self.maybe(Topic::NodeAffinity, 50, json!({"nodeSelectorTerms": self.few(|| self.node_term())})),
                PREFERRED: self.maybe(Topic::NodeAffinity, 60, self.few(|| json!({"weight": weight(), "preference": self.node_term()}))),
            },
            "podAffinity": between_pods(Topic::Affinity, 50),
            "podAntiAffinity": between_pods(Topic::AntiAffinity, 50),
        })
    }

    pub(super) fn node_term(&self) -> Value {
        let expressions = self.few(|| {
            self.one_of(json!([
                {"key": LABEL_ZONE, "operator": self.pick(&["In", "NotIn"]), "values": ["a", "c"]},
                {"key": "rack", "operator": self.pick(&["In", "NotIn"]), "values": [""]},
                {"key": "rack", "operator": self.pick(&["Exists", "DoesNotExist"])},
                {"key": "rack", "operator": self.pick(&["Gt", "Lt"]), "values": ["2"]},
            ]))
        });
        let fields = self.few(|| json!({"key": "metadata.name", "operator": self.pick(&["In", "NotIn"]), "values": [self.pick(&self.nodes)]}));
        self.one_of(json!([
            {},
            {"matchExpressions": expressions},
            {"matchExpressions": expressions, "matchFields": []},
            {"matchExpressions": expressions, "matchFields": fields},
            {"matchExpressions": [], "matchFields": fields},
        ]))
    }

    pub(super) fn pod_selector(&self) -> Value {
        if self.chance(60) {
            return json!({"matchLabels": {"app": self.pick(&["a", "a", "b"])}});
        }
        self.one_of(json!([
            null,
            {},
            {"matchLabels": {}},
            {"matchLabels": {"tier": ""}},
            {"matchExpressions": [{"key": "app", "operator": self.pick(&["In", "NotIn"]), "values": ["a", "c"]}]},
            {"matchExpressions": [{"key": "app", "operator": self.pick(&["Exists", "DoesNotExist"])}]},
        ]))
    }

    fn pod_term(&self) -> Value {
        json!({
            "topologyKey": self.pick(&[LABEL_HOSTNAME, LABEL_HOSTNAME, LABEL_ZONE, "rack"]),
            "labelSelector": self.pod_selector(),
            "namespaces": self.maybe(Topic::Namespaces, 40, self.some_of(50, json!(["other", "default"]))),
            "namespaceSelector": self.maybe(Topic::Namespaces, 40, self.one_of(json!([
                {},
                {"matchLabels": {"team": "other"}},
                {"matchExpressions": [{"key": "team", "operator": "NotIn", "values": ["other"]}]},
            ]))),
        })
    }

    pub(super) fn spread_constraints(&self) -> Value {
        let constraints = [LABEL_HOSTNAME, LABEL_ZONE, "rack"].map(|key| {
            let is_hard = self.chance(50);
            let selector = self.pod_selector();
            json!({
                "topologyKey": key,
                "maxSkew": self.pick(&[1, 1, 2]),
                "whenUnsatisfiable": if is_hard { "DoNotSchedule" } else { "ScheduleAnyway" },
                "minDomains": (is_hard && self.chance(30)).then(|| self.number(1..=4)),
                "matchLabelKeys": (!selector.is_null() && self.chance(20)).then_some(["tier"]),
                "labelSelector": selector,
                "nodeAffinityPolicy": self.one_of(json!([null, "Honor", "Ignore"])),
                "nodeTaintsPolicy": self.one_of(json!([null, "Honor", "Ignore"])),
            })
        });
        self.some_of(50, json!(constraints))
    }
}
