//! Generates random `KubeSchedulerConfiguration` files for comparing the schedulers, and spoils some of them.

use corten_api::rules::keys::{DEFAULT_SCHEDULER, LABEL_HOSTNAME, LABEL_ZONE};
use corten_scheduler::core::profile::{ExtensionPoint, Plugin};
use serde_json::{Value, json};

use super::{Generator, PREFERRED, REQUIRED, Topic, drop_nulls};
use crate::scheduler::cluster::items;

const API_VERSION: &str = "kubescheduler.config.k8s.io/v1";

impl Generator {
    /// A file with up to three profiles. It is usually valid, but its plugins may contradict each other.
    pub(super) fn configuration(&self) -> Value {
        let names = self.one_of(json!([
            [null],
            [DEFAULT_SCHEDULER],
            [DEFAULT_SCHEDULER, "b"],
            ["a", "b", "c"]
        ]));
        let election = json!({"leaderElect": self.chance(70), "leaseDuration": self.pick(&["1m", "0s"]),
            "renewDeadline": "12s", "retryPeriod": "1.5s", "resourceLock": "leases", "resourceName": "other"});
        let mut file = json!({
            "apiVersion": API_VERSION,
            "kind": "KubeSchedulerConfiguration",
            "profiles": Value::from_iter(items(&names).iter().map(|name| self.profile(name))),
            "percentageOfNodesToScore": self.sometimes(20, self.pick(&[0, 50, 100])),
            "podInitialBackoffSeconds": self.sometimes(20, self.pick(&[1, 10])),
            "podMaxBackoffSeconds": self.sometimes(20, self.pick(&[10, 3600])),
            "leaderElection": self.sometimes(20, election),
            "clientConnection": self.sometimes(20, json!({"kubeconfig": "/etc/kubernetes/scheduler.conf", "qps": 0.5, "burst": 1})),
            "parallelism": self.sometimes(20, 32),
            "enableProfiling": self.sometimes(20, false),
            "delayCacheUntilActive": self.sometimes(10, true),
        });
        drop_nulls(&mut file);
        file
    }

    /// Changes one random part of `file`, which often makes it invalid.
    pub(super) fn spoil(&self, file: &mut Value) {
        let mut pointers = Vec::new();
        collect_pointers(file, "", &mut pointers);
        let part = file
            .pointer_mut(&self.pick(&pointers))
            .expect("it was just found");
        match part {
            Value::Number(_) => {
                *part = self.one_of(json!([
                    -1,
                    0,
                    2,
                    10,
                    11,
                    100,
                    101,
                    1.5,
                    "1",
                    4_000_000_000_u64
                ]))
            }
            Value::String(_) => {
                *part = self.one_of(json!([
                    "",
                    "*",
                    "a/b",
                    "a b",
                    "b",
                    "System",
                    "MostAllocated",
                    "Exists",
                    "Gt",
                    "-1s",
                    "500ms",
                    "EBSLimits",
                    "NodePorts",
                    "PodGroupPodsCount",
                    1
                ]));
            }
            Value::Array(list) if !list.is_empty() && self.chance(60) => list.push(self.pick(list)),
            Value::Array(list) => list.clear(),
            Value::Object(fields) if !fields.is_empty() && self.chance(75) => {
                let key = self.pick(&Vec::from_iter(fields.keys().cloned()));
                fields.remove(&key);
            }
            Value::Object(fields) => {
                fields.insert(
                    self.pick(&["unknown", "labelSelector", "Name"]).to_owned(),
                    json!({}),
                );
            }
            Value::Bool(_) | Value::Null => *part = json!("true"),
        }
    }

    /// Returns `value` with a chance of `percent`, and otherwise `null`.
    fn sometimes(&self, percent: u32, value: impl Into<Value>) -> Value {
        if self.chance(percent) {
            value.into()
        } else {
            Value::Null
        }
    }

    fn profile(&self, name: &Value) -> Value {
        let spread_chance = if self.has(Topic::DefaultSpread) {
            80
        } else {
            10
        };
        let pod_affinity = json!({"hardPodAffinityWeight": self.one_of(json!([null, 0, 1, 30, 100])),
            "ignorePreferredTermsOfExistingPods": self.chance(30)});
        // Upstream starts its search for victims at a random node, so both limits must cover all five nodes.
        let preemption = self.one_of(
            json!([{}, {"minCandidateNodesPercentage": 0, "minCandidateNodesAbsolute": 5},
            {"minCandidateNodesPercentage": 100, "minCandidateNodesAbsolute": 0}]),
        );
        let arguments = [
            (60, Plugin::NodeResourcesFit, self.fit_arguments()),
            (
                30,
                Plugin::NodeResourcesBalancedAllocation,
                json!({"resources": self.resources(&[0, 1])}),
            ),
            (
                spread_chance,
                Plugin::PodTopologySpread,
                self.spread_arguments(),
            ),
            (40, Plugin::InterPodAffinity, pod_affinity),
            (20, Plugin::NodeAffinity, self.node_affinity_arguments()),
            (
                40,
                Plugin::VolumeBinding,
                json!({"bindTimeoutSeconds": self.sometimes(30, 60), "shape": self.sometimes(80, self.shape())}),
            ),
            (15, Plugin::DefaultPreemption, preemption),
            (
                10,
                Plugin::DynamicResources,
                json!({"filterTimeout": "30s", "bindingTimeout": "1m"}),
            ),
            (5, Plugin::ImageLocality, json!({"ignored": true})),
        ];
        let entries = arguments.map(|(percent, plugin, mut args)| {
            if self.chance(15) {
                args["apiVersion"] = json!(API_VERSION);
                args["kind"] = json!(format!("{plugin}Args"));
            }
            self.sometimes(percent, json!({"name": plugin.to_string(), "args": args}))
        });
        json!({
            "schedulerName": name,
            "percentageOfNodesToScore": self.sometimes(15, self.pick(&[0, 1, 100])),
            "plugins": self.sometimes(75, self.plugins()),
            "pluginConfig": entries,
        })
    }

    fn plugins(&self) -> Value {
        let mut plugins = json!({"multiPoint": self.sometimes(50, self.plugin_set(None))});
        for point in ExtensionPoint::ALL {
            let percent = match point {
                ExtensionPoint::Score => 60,
                ExtensionPoint::Filter => 35,
                ExtensionPoint::PostFilter => 15,
                _ => 4,
            };
            plugins[point.key()] = self.sometimes(percent, self.plugin_set(Some(point)));
        }
        plugins
    }

    /// The plugins to enable and disable at `point`, or in `multiPoint` if that is `None`.
    fn plugin_set(&self, point: Option<ExtensionPoint>) -> Value {
        // Corten's table of extension points only steers the choice. Other plugins are named too, so that upstream
        // checks the table.
        let entries = |percent: u32| {
            let chosen = Plugin::ALL.into_iter().filter(|plugin| {
                let is_likely = point.is_none_or(|point| plugin.extends(point)) || self.chance(3);
                // Upstream has GangScheduling only behind a feature gate.
                *plugin != Plugin::GangScheduling && is_likely && self.chance(percent)
            });
            let entry = |plugin: Plugin| json!({"name": plugin.to_string(), "weight": self.one_of(json!([null, 0, 1, 5, 1000]))});
            Vec::from_iter(chosen.map(entry))
        };
        if !self.chance(25) {
            let mut disabled = entries(15);
            disabled.push(self.sometimes(10, json!({"name": "SelectorSpread"})));
            return json!({"enabled": entries(20), "disabled": disabled});
        }
        let mut enabled = entries(self.pick(&[0, 30, 85]));
        for needed in ["PrioritySort", "DefaultBinder"] {
            if point.is_none() && enabled.iter().all(|entry| entry["name"] != needed) {
                enabled.push(json!({"name": needed}));
            }
        }
        json!({"enabled": enabled, "disabled": [{"name": "*"}]})
    }

    fn fit_arguments(&self) -> Value {
        let strategy = self.pick(&[
            "LeastAllocated",
            "MostAllocated",
            "RequestedToCapacityRatio",
        ]);
        let ratio =
            (strategy == "RequestedToCapacityRatio").then(|| json!({"shape": self.shape()}));
        let scoring = json!({"type": strategy, "resources": self.resources(&[0, 1, 3, 100]), "requestedToCapacityRatio": ratio});
        json!({
            "scoringStrategy": self.sometimes(90, scoring),
            "ignoredResources": self.some_of(20, json!(["example.com/dongle", "cpu", "hugepages-2Mi"])),
            "ignoredResourceGroups": self.some_of(20, json!(["example.com", "example", "hugepages-2Mi"])),
        })
    }

    fn resources(&self, weights: &[i64]) -> Value {
        let names = [
            "memory",
            "cpu",
            "ephemeral-storage",
            "hugepages-2Mi",
            "example.com/dongle",
            "pods",
        ];
        let resources = names.map(|name| json!({"name": name, "weight": self.pick(weights)}));
        self.some_of(self.pick(&[0, 50, 80]), json!(resources))
    }

    fn shape(&self) -> Value {
        let utilizations = self.one_of(json!([
            [0, 100],
            [0, 100],
            [50],
            [10, 33, 90],
            [0, 7, 60, 100]
        ]));
        let point = |at: &Value| json!({"utilization": at, "score": self.pick(&[0, 0, 3, 7, 10])});
        items(&utilizations).iter().map(point).collect()
    }

    fn spread_arguments(&self) -> Value {
        if self.chance(10) {
            return self
                .one_of(json!([{}, {"defaultingType": "System"}, {"defaultingType": "List"}]));
        }
        let mut constraints = self.spread_constraints();
        for constraint in constraints.as_array_mut().expect("a list") {
            constraint["labelSelector"].take();
        }
        if self.chance(20) {
            let both = ["DoNotSchedule", "ScheduleAnyway"].map(|action| {
                json!({"topologyKey": self.pick(&[LABEL_HOSTNAME, LABEL_ZONE]), "maxSkew": 2, "whenUnsatisfiable": action})
            });
            constraints = json!(both);
        }
        json!({"defaultingType": "List", "defaultConstraints": constraints})
    }

    fn node_affinity_arguments(&self) -> Value {
        let preference =
            || json!({"weight": self.pick(&[0, 1, 29, 1000]), "preference": self.node_term()});
        json!({"addedAffinity": {
            REQUIRED: self.sometimes(50, json!({"nodeSelectorTerms": self.few(|| self.node_term())})),
            PREFERRED: self.sometimes(70, self.few(preference)),
        }})
    }
}

/// Adds to `pointers` the JSON pointers of `value`, which is at `path`, and of all its parts.
fn collect_pointers(value: &Value, path: &str, pointers: &mut Vec<String>) {
    pointers.push(path.to_owned());
    for (key, field) in value.as_object().into_iter().flatten() {
        collect_pointers(field, &format!("{path}/{key}"), pointers);
    }
    for (index, item) in items(value).iter().enumerate() {
        collect_pointers(item, &format!("{path}/{index}"), pointers);
    }
}
