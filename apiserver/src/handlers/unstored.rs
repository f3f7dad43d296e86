//! What the read-only API groups share that the registry of kinds lacks: their discovery documents, and negotiation.

use corten_api::history;
use corten_api::status::Status;
use corten_json::{Value, json};
use http::HeaderMap;
use http::header::ACCEPT;

use crate::http::accept::Accept;

/// A group with one version.
pub(crate) struct Group {
    pub(crate) name: &'static str,
    pub(crate) version: &'static str,
    /// Plural, singular, kind and scope.
    resources: [[&'static str; 4]; 2],
}

pub(crate) const METRICS: Group = Group {
    name: "metrics.k8s.io",
    version: "v1beta1",
    resources: [
        ["nodes", "", "NodeMetrics", "Cluster"],
        ["pods", "", "PodMetrics", "Namespaced"],
    ],
};
const HISTORY: Group = Group {
    name: history::GROUP,
    version: history::VERSION,
    resources: [
        [history::CHANGES, "change", "Change", "Namespaced"],
        [
            history::CLUSTER_CHANGES,
            "clusterchange",
            "ClusterChange",
            "Cluster",
        ],
    ],
};
pub(super) const GROUPS: [Group; 2] = [METRICS, HISTORY];
const VERBS: [&str; 2] = ["get", "list"];

impl Group {
    fn api_version(&self) -> String {
        format!("{}/{}", self.name, self.version)
    }

    /// The entry in an APIGroupList.
    pub(super) fn entry(&self) -> Value {
        let version = json!({"groupVersion": self.api_version(), "version": self.version});
        json!({"name": self.name, "versions": [version], "preferredVersion": version})
    }

    /// The entry in an APIGroupDiscoveryList.
    pub(super) fn aggregated_entry(&self) -> Value {
        let resources = self.resources.map(|[name, singular, kind, scope]| {
            json!({
                "resource": name, "responseKind": {"group": self.name, "version": self.version, "kind": kind},
                "scope": scope, "singularResource": singular, "verbs": VERBS,
            })
        });
        let version =
            json!({"version": self.version, "resources": resources, "freshness": "Current"});
        json!({"metadata": {"name": self.name}, "versions": [version]})
    }

    /// The APIGroup and the APIResourceList, with their paths.
    pub(super) fn documents(&self) -> [(String, Value); 2] {
        let mut group = self.entry();
        group["kind"] = "APIGroup".into();
        group["apiVersion"] = "v1".into();
        let resources = self.resources.map(|[name, singular, kind, scope]| {
            json!({"name": name, "singularName": singular, "namespaced": scope == "Namespaced", "kind": kind, "verbs": VERBS})
        });
        let list = json!({"kind": "APIResourceList", "apiVersion": "v1", "groupVersion": self.api_version(), "resources": resources});
        [
            (format!("/apis/{}", self.name), group),
            (format!("/apis/{}", self.api_version()), list),
        ]
    }
}

/// Whether the client asks for a Table; 406 if it takes no JSON.
pub(super) fn wants_table(headers: &HeaderMap) -> Result<bool, Status> {
    let Some(accept) = Accept::read(headers, &ACCEPT) else {
        return Ok(false);
    };
    let found = accept.choose(&[("application/json", ())], |range, ()| {
        match range.parameter("as") {
            "" => Some(false),
            "Table" if range.parameter("v") == "v1" => Some(true),
            _ => None,
        }
    });
    found.ok_or_else(|| Status::not_acceptable(["application/json"]))
}
