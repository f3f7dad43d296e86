//! The calls that the rules need. Invariant: none of them changes an object.

use std::fmt::Write;

use corten_api::history;
use corten_api::selector::FieldSelector;
use corten_client::Object;
use corten_client::rest::escape;
use serde_json::json;

/// Lines and bytes that are read from the end of a log.
const LOG_TAIL: (usize, usize) = (8, 64 << 10);

/// Changes that are read of an object: enough to get past those of an autoscaler.
const CHANGES_MAX: usize = 20;

/// A kind, as the API serves it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Resource {
    /// Empty for the core group.
    pub group: String,
    /// Such as `v1`.
    pub version: String,
    /// Such as `deployments`.
    pub plural: String,
    /// Such as `Deployment`.
    pub kind: String,
}

/// One call of the API server.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Request(pub(crate) Call);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Call {
    Objects(Query),
    /// `api` or `apis`.
    Discovery(&'static str),
    /// Who asks.
    User,
    /// Namespace, pod, and what is asked of it.
    Pod(String, String, PodCall),
    /// The newest changes of one object. Without a name, the newest deletions of the resource's objects.
    Changes {
        namespace: String,
        resource: String,
        name: String,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum PodCall {
    Log {
        container: String,
        previous: bool,
    },
    /// A `GET /` through the API server, to see whether anything listens on this port.
    Connect(i32),
    /// A dry run.
    Evict,
}

/// A get or a list. Empty fields select everything.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Query {
    pub(crate) resource: Resource,
    pub(crate) metadata_only: bool,
    pub(crate) namespace: String,
    pub(crate) name: String,
    pub(crate) labels: String,
    pub(crate) fields: String,
}

/// What the API server has answered.
#[derive(Clone, Debug)]
pub struct Response {
    /// The HTTP status code, or 0 if there was no answer in time.
    pub code: u16,
    /// The body, or for code 0 the error.
    pub body: String,
}

impl Resource {
    pub(crate) fn of<K: Object>() -> Self {
        Self {
            group: K::GROUP.to_owned(),
            version: K::VERSION.to_owned(),
            plural: K::URL_PATH_SEGMENT.to_owned(),
            kind: K::KIND.to_owned(),
        }
    }

    /// All objects of a namespace, or of the cluster if it is empty.
    pub(crate) fn query(&self, namespace: &str) -> Query {
        Query {
            resource: self.clone(),
            metadata_only: false,
            namespace: namespace.to_owned(),
            name: String::new(),
            labels: String::new(),
            fields: String::new(),
        }
    }

    /// The name in RBAC's messages, such as `deployments.apps`.
    pub(crate) fn qualified(&self) -> String {
        format!("{}.{}", self.plural, self.group)
            .trim_end_matches('.')
            .to_owned()
    }
}

impl Request {
    /// The path with its query.
    pub fn path(&self) -> String {
        match &self.0 {
            Call::Objects(query) => query.path(),
            Call::Discovery(root) => format!("/{root}"),
            Call::User => "/apis/authentication.k8s.io/v1/selfsubjectreviews".to_owned(),
            Call::Changes {
                namespace,
                resource,
                name,
            } => {
                let fields = FieldSelector::equals(history::FIELD_RESOURCE, resource);
                let fields = match name.as_str() {
                    "" => fields.and_equals(
                        history::FIELD_OPERATION,
                        history::Operation::Delete.as_str(),
                    ),
                    _ => fields.and_equals(history::FIELD_NAME, name),
                };
                let changes = Resource {
                    group: history::GROUP.to_owned(),
                    version: history::VERSION.to_owned(),
                    plural: if namespace.is_empty() {
                        history::CLUSTER_CHANGES
                    } else {
                        history::CHANGES
                    }
                    .to_owned(),
                    kind: String::new(),
                };
                format!(
                    "{}&limit={CHANGES_MAX}",
                    Query {
                        fields: fields.to_string(),
                        ..changes.query(namespace)
                    }
                    .path()
                )
            }
            Call::Pod(namespace, name, call) => {
                let pod = format!(
                    "/api/v1/namespaces/{}/pods/{}",
                    escape(namespace),
                    escape(name)
                );
                let (lines, bytes) = LOG_TAIL;
                match call {
                    PodCall::Log {
                        container,
                        previous,
                    } => format!(
                        "{pod}/log?container={}&previous={previous}&tailLines={lines}&limitBytes={bytes}",
                        escape(container)
                    ),
                    PodCall::Connect(port) => format!("{pod}:{port}/proxy/"),
                    PodCall::Evict => format!("{pod}/eviction?dryRun=All"),
                }
            }
        }
    }

    /// The value of the header `Accept`.
    pub fn accept(&self) -> &'static str {
        match &self.0 {
            Call::Objects(query) if query.metadata_only => {
                // Some aggregated servers have no other form than the whole object.
                "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json"
            }
            Call::Discovery(_) => {
                "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
            }
            Call::Objects(_) | Call::Pod(..) | Call::Changes { .. } | Call::User => {
                "application/json, */*"
            }
        }
    }

    /// The JSON to POST. Without it, the method is GET.
    pub fn body(&self) -> Option<String> {
        if self.0 == Call::User {
            let review =
                json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
            return Some(review.to_string());
        }
        let Call::Pod(namespace, name, PodCall::Evict) = &self.0 else {
            return None;
        };
        let eviction = json!({"apiVersion": "policy/v1", "kind": "Eviction",
            "metadata": {"namespace": namespace, "name": name}, "deleteOptions": {"dryRun": ["All"]}});
        Some(eviction.to_string())
    }

    /// Whether a node or a pod answers, which may be away or never end its response.
    pub fn reaches_a_node(&self) -> bool {
        matches!(
            self.0,
            Call::Pod(.., PodCall::Log { .. } | PodCall::Connect(_))
        )
    }

    /// Whether it opens a connection to a workload, which may log or count it.
    pub fn connects(&self) -> bool {
        matches!(self.0, Call::Pod(.., PodCall::Connect(_)))
    }

    /// The right that it needs, as in `list pods in namespace shop`.
    pub(crate) fn right(&self) -> String {
        let (what, namespace) = match &self.0 {
            Call::Objects(query) => {
                let verb = if query.name.is_empty() { "list" } else { "get" };
                (
                    format!("{verb} {}", query.resource.qualified()),
                    &query.namespace,
                )
            }
            Call::Discovery(root) => return format!("get /{root}"),
            Call::User => return "create selfsubjectreviews".to_owned(),
            Call::Changes {
                namespace,
                resource,
                ..
            } => (format!("read the history of {resource}"), namespace),
            Call::Pod(namespace, _, PodCall::Log { .. }) => ("get pods/log".to_owned(), namespace),
            Call::Pod(namespace, _, PodCall::Connect(_)) => {
                ("get pods/proxy".to_owned(), namespace)
            }
            Call::Pod(namespace, _, PodCall::Evict) => {
                ("create pods/eviction".to_owned(), namespace)
            }
        };
        match namespace.is_empty() {
            true => what,
            false => format!("{what} in namespace {namespace}"),
        }
    }
}

impl Query {
    fn path(&self) -> String {
        let Resource {
            group,
            version,
            plural,
            ..
        } = &self.resource;
        let mut path = match group.is_empty() {
            true => "/api".to_owned(),
            false => format!("/apis/{}", escape(group)),
        };
        let scope = if self.namespace.is_empty() {
            ""
        } else {
            "namespaces"
        };
        for segment in [version, scope, &self.namespace, plural, &self.name] {
            if !segment.is_empty() {
                let _ = write!(path, "/{}", escape(segment));
            }
        }
        let mut separator = '?';
        for (key, selector) in [
            ("labelSelector", &self.labels),
            ("fieldSelector", &self.fields),
        ] {
            if !selector.is_empty() {
                let _ = write!(path, "{separator}{key}={}", escape(selector));
                separator = '&';
            }
        }
        path
    }
}

impl Response {
    pub(crate) fn is_success(&self) -> bool {
        (200..300).contains(&self.code)
    }

    /// The message of a `Status`, or else the body.
    pub(crate) fn message(&self) -> String {
        let status: serde_json::Value = serde_json::from_str(&self.body).unwrap_or_default();
        status["message"]
            .as_str()
            .unwrap_or(self.body.trim())
            .to_owned()
    }
}
