//! Generates the random histories that create and change a workload named `web` and its pods.

use serde_json::{Value, json};

use super::{Generator, named};
use crate::controllers::history::{NAMESPACE, PodEvent, Request, UID};

/// The image names that pod templates are drawn from. The module `stand_in` defines how a pod with each image behaves.
/// Names repeat, so that an edit may be a rollback.
const IMAGES: [&str; 10] = [
    "v1",
    "v1",
    "v2",
    "v2",
    "v3",
    "v3",
    "unready",
    "unready",
    "pending",
    "unschedulable",
];
/// A `minReadySeconds` that is longer than any test run, so that only `PodEvent::Available` makes a pod available.
const MIN_READY_SECONDS: i32 = 36000;

fn containers(image: &str) -> Value {
    // The number of the named port changes with the image, which splits EndpointSlices.
    let port = if image == "v2" { 8082 } else { 8080 };
    json!([{"name": "c", "image": image, "ports": [{"name": "http", "containerPort": port}],
        "resources": {"requests": {"cpu": "100m"}}}])
}

impl Generator {
    pub(super) fn workload(&mut self, kind: &'static str) {
        let around = self.surroundings(kind);
        // Never combine a Parallel StatefulSet with a quota. Upstream's controller stops at the first pod that it
        // cannot write (`pkg/controller/statefulset/stateful_set_control.go`), while Corten's goes on with the other
        // pods. To avoid that difference, the generator also leaves the labels of such a set's pods alone, and lets
        // only a set with the same claims adopt them.
        self.is_parallel = kind == "StatefulSet" && self.percent(55) && !self.has_quota;
        self.has_claims = self.percent(50);
        self.create_workload(kind);
        for _ in 0..4 + self.below(4) {
            match self.below(20) {
                0..=8 => self.edit(kind),
                9..=13 => self.befall_pod(kind),
                14 | 15 => {
                    self.delete_with_any_policy(kind, named("web"));
                    self.create_workload(kind);
                }
                _ if around.is_empty() => self.edit(kind),
                _ => self.pick(&around)(self),
            }
        }
    }

    pub(super) fn pod_spec(&self, image: &str) -> Value {
        // The grace period is long with a quota, which stops counting a terminating pod after that period. Otherwise it
        // is short, because the deletion of a namespace waits for it.
        let grace = if self.has_quota { 36000 } else { 6 };
        json!({"containers": containers(image), "automountServiceAccountToken": false, "terminationGracePeriodSeconds": grace})
    }

    fn create_workload(&mut self, kind: &'static str) {
        let image = if self.percent(75) {
            "v1"
        } else {
            self.pick(&IMAGES)
        };
        let mut template =
            json!({"metadata": {"labels": {"app": "web"}}, "spec": self.pod_spec(image)});
        let mut spec = match kind {
            "Deployment" => {
                json!({"strategy": self.deployment_strategy(), "progressDeadlineSeconds": 10 * MIN_READY_SECONDS})
            }
            "StatefulSet" => self.stateful_set_spec(),
            "DaemonSet" => json!({"updateStrategy": self.daemon_set_strategy()}),
            "Job" => self.job_spec(),
            _ => json!({}),
        };
        if matches!(kind, "Job" | "CronJob") {
            template["spec"]["restartPolicy"] = json!("Never");
        } else {
            let labels = json!({"app": "web"});
            spec["selector"] = if kind == "ReplicationController" {
                labels
            } else {
                json!({"matchLabels": labels})
            };
            spec["minReadySeconds"] = json!(self.percent(12).then_some(MIN_READY_SECONDS));
            match kind {
                "DaemonSet" => template["spec"]["nodeSelector"] = json!({"pool": NAMESPACE}),
                _ => spec["replicas"] = json!(1 + self.below(3)),
            }
        }
        spec["template"] = template;
        if kind == "CronJob" {
            self.was_due = false;
            spec["backoffLimit"] = json!(0);
            spec = json!({"schedule": "59 0 1 1 *", "timeZone": "UTC", "jobTemplate": {"metadata": {"labels": {"app": "web"}}, "spec": spec},
                "concurrencyPolicy": self.pick(&["Allow", "Forbid", "Replace"]),
                "successfulJobsHistoryLimit": self.below(3), "failedJobsHistoryLimit": self.below(2)});
        }
        self.create(
            kind,
            json!({"metadata": {"name": "web", "labels": {"app": "web"}}, "spec": spec}),
        );
        if kind == "CronJob" {
            for _ in 0..self.below(3) {
                self.create_earlier_job();
            }
            if self.percent(60) {
                self.make_due();
            }
        }
    }

    fn deployment_strategy(&mut self) -> Value {
        if self.percent(25) {
            return json!({"type": "Recreate", "rollingUpdate": null});
        }
        let limits = self.one_of(json!([
            ["25%", "25%"],
            [0, 1],
            [1, 0],
            [2, 1],
            ["50%", "50%"],
            [0, "10%"],
            ["100%", 0]
        ]));
        json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": limits[0], "maxUnavailable": limits[1]}})
    }

    fn daemon_set_strategy(&mut self) -> Value {
        if self.percent(15) {
            return json!({"type": "OnDelete"});
        }
        let limits = self.one_of(json!([[0, 1], [0, 2], [0, "50%"], [1, 0], ["60%", 0]]));
        json!({"type": "RollingUpdate", "rollingUpdate": {"maxSurge": limits[0], "maxUnavailable": limits[1]}})
    }

    fn stateful_set_strategy(&mut self) -> Value {
        if self.percent(20) {
            json!({"type": "OnDelete", "rollingUpdate": null})
        } else if self.percent(20) {
            json!({"type": "Recreate", "rollingUpdate": null})
        } else {
            let partition = self.pick(&[0, 0, 0, 1, 2]);
            let limit = self.one_of(json!([1, 1, 2, "50%"]));
            json!({"type": "RollingUpdate", "rollingUpdate": {"partition": partition, "maxUnavailable": limit}})
        }
    }

    fn retention(&mut self) -> Value {
        let policies = ["Retain", "Delete"];
        json!({"whenDeleted": self.pick(&policies), "whenScaled": self.pick(&policies)})
    }

    fn stateful_set_spec(&mut self) -> Value {
        let mut spec = json!({"serviceName": "web", "updateStrategy": self.stateful_set_strategy(),
            "podManagementPolicy": if self.is_parallel { "Parallel" } else { "OrderedReady" }});
        if self.has_claims {
            spec["volumeClaimTemplates"] =
                json!([{"metadata": {"name": "data"}, "spec": self.claim_spec()}]);
            spec["persistentVolumeClaimRetentionPolicy"] = self.retention();
        }
        spec
    }

    fn job_spec(&mut self) -> Value {
        let parallelism = 1 + self.below(3);
        let mut spec = json!({"completions": 1 + self.below(4),
            "backoffLimit": self.pick(&[0, 1, 2, 6]), "suspend": self.percent(12)});
        let mut actions = vec!["FailJob", "Ignore", "Count"];
        self.is_indexed = self.percent(45);
        spec["parallelism"] = json!(self.limit_parallelism(parallelism));
        if self.is_indexed {
            spec["completionMode"] = json!("Indexed");
            if self.percent(50) {
                spec["backoffLimitPerIndex"] = json!(self.below(2));
                spec["maxFailedIndexes"] = self.one_of(json!([null, 0, 1]));
                actions.push("FailIndex");
            }
            if self.percent(35) {
                spec["successPolicy"] = json!({"rules": [self.one_of(json!([{"succeededCount": 1}, {"succeededIndexes": "0"}]))]});
            }
        } else if self.percent(25) {
            spec["completions"] = Value::Null;
        }
        if self.percent(35) {
            let by_code = json!({"action": self.pick(&actions), "onExitCodes": {"operator": "In", "values": [42]}});
            let disrupted = json!({"action": self.pick(&actions), "onPodConditions": [{"type": "DisruptionTarget", "status": "True"}]});
            spec["podFailurePolicy"] = json!({"rules": [by_code, disrupted]});
        } else if self.percent(30) {
            spec["podReplacementPolicy"] = json!("Failed");
        }
        spec
    }

    /// Returns the parallelism `drawn`, limited to 2 for an Indexed Job under a quota. With more, upstream creates the
    /// second and the third pod at once (`pkg/controller/job/job_controller.go`), and a race decides which index gets
    /// the rest of the quota. See `findings/indexed-job-skips-an-index-under-a-quota.sh`.
    fn limit_parallelism(&self, drawn: usize) -> usize {
        if self.is_indexed && self.has_quota {
            drawn.min(2)
        } else {
            drawn
        }
    }

    fn edit(&mut self, kind: &'static str) {
        let spec = match (kind, self.below(12)) {
            ("CronJob", 0..=2) if !self.was_due => return self.make_due(),
            ("CronJob", 0..=6) if !self.was_due => return self.create_earlier_job(),
            ("CronJob", 0..=6) => return self.befall_pod(kind),
            ("CronJob", 7 | 8) => json!({"suspend": self.percent(50)}),
            ("CronJob", 9) => json!({"successfulJobsHistoryLimit": 0, "failedJobsHistoryLimit": 0}),
            ("CronJob", _) => return self.delete_any("Job"),
            ("Job", 0..=4) => return self.befall_pod(kind),
            ("Job", 5 | 6) => json!({"suspend": self.percent(60)}),
            ("Job", 7 | 8) => {
                let drawn = self.below(4);
                json!({"parallelism": self.limit_parallelism(drawn)})
            }
            ("Job", 9) => {
                // An Indexed Job may be resized only if `parallelism` and `completions` are equal.
                let drawn = 1 + self.below(3);
                let size = self.limit_parallelism(drawn);
                json!({"parallelism": size, "completions": size})
            }
            ("Job", 10) => json!({"activeDeadlineSeconds": 1}),
            ("Job", _) => json!({"ttlSecondsAfterFinished": 0}),
            (_, 0..=4) => {
                json!({"template": {"spec": {"containers": containers(self.pick(&IMAGES))}}})
            }
            ("DaemonSet", 5..=7) => return self.change_node(),
            (_, 5..=7) => json!({"replicas": self.below(6)}),
            ("Deployment", 8 | 9) => json!({"paused": self.percent(60).then_some(true)}),
            ("Deployment", 10) if self.percent(50) => {
                json!({"strategy": self.deployment_strategy()})
            }
            ("Deployment", 10) => return self.delete_any("ReplicaSet"),
            ("DaemonSet", 8 | 9) => json!({"updateStrategy": self.daemon_set_strategy()}),
            ("StatefulSet", 8) => json!({"updateStrategy": self.stateful_set_strategy()}),
            ("StatefulSet", 9) => json!({"persistentVolumeClaimRetentionPolicy": self.retention()}),
            ("StatefulSet", 10) => json!({"ordinals": {"start": 1 + self.below(2)}}),
            ("ReplicaSet" | "ReplicationController", 8..=10) => {
                let pod = json!({"metadata": {"name": "lone", "labels": {"app": "web"}}, "spec": self.pod_spec("v3")});
                return self.create("Pod", pod);
            }
            ("Deployment" | "DaemonSet" | "StatefulSet", _) if self.percent(60) => {
                json!({"revisionHistoryLimit": self.below(2)})
            }
            _ => json!({"minReadySeconds": self.percent(50).then_some(MIN_READY_SECONDS)}),
        };
        self.patch(kind, named("web"), json!({"spec": spec}));
    }

    fn delete_any(&mut self, kind: &'static str) {
        let which = self.any();
        self.delete_with_any_policy(kind, which);
    }

    /// Makes the CronJob miss the latest run of its yearly schedule.
    fn make_due(&mut self) {
        self.was_due = true;
        self.patch(
            "CronJob",
            named("web"),
            json!({"status": {"lastScheduleTime": "2024-06-01T00:00:00Z"}}),
        );
    }

    /// Adds a step that creates a Job owned by the CronJob. The Job stands for an earlier run, since the test cannot
    /// wait for the schedule to fire twice.
    fn create_earlier_job(&mut self) {
        let name = format!("earlier-{}", self.steps.len());
        let owner = json!({"apiVersion": "batch/v1", "kind": "CronJob", "name": "web",
            "uid": format!("{UID}CronJob/web)"), "controller": true, "blockOwnerDeletion": true});
        let mut template = json!({"spec": self.pod_spec("v1")});
        template["spec"]["restartPolicy"] = json!("Never");
        let meta = json!({"name": name, "labels": {"app": "web"}, "ownerReferences": [owner]});
        self.create(
            "Job",
            json!({"metadata": meta, "spec": {"backoffLimit": 0, "template": template}}),
        );
        let active = json!({"apiVersion": "batch/v1", "kind": "Job", "namespace": NAMESPACE, "name": name,
            "uid": format!("{UID}Job/{name})")});
        self.patch(
            "CronJob",
            named("web"),
            json!({"status": {"active": [active]}}),
        );
    }

    fn befall_pod(&mut self, kind: &str) {
        let which = self.any();
        let request = match self.below(12) {
            0..=6 if matches!(kind, "Job" | "CronJob") => {
                Request::Report(which, PodEvent::Exit(self.pick(&[0, 0, 0, 1, 1, 42])))
            }
            0 | 1 => Request::Report(which, PodEvent::Exit(self.pick(&[0, 1, 1]))),
            2 | 3 | 7 => Request::Report(which, PodEvent::Unready),
            4 => Request::Report(which, PodEvent::Ready),
            5 => Request::Report(which, PodEvent::Available),
            6 | 8 => Request::Delete("Pod", which, "Background"),
            9 | 10 => Request::Evict(which),
            _ if self.is_parallel => Request::Evict(which),
            _ => {
                let labels = json!({"app": "other", "batch.kubernetes.io/controller-uid": null});
                Request::Patch("Pod", which, json!({"metadata": {"labels": labels}}))
            }
        };
        self.push(request);
    }
}
