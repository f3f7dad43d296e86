//! Objects of any kind, as JSON. Invariant: every part of a path is escaped.

use std::fmt;

use anyhow::{Context, Result};
use corten_api::history::{Change, qualified};
use corten_api::json::{Value, json};
use corten_client::rest::escape;
use corten_why::{Kinds, ObjectRef, Served};
use http::Method;

use crate::client::{AGGREGATED, JSON, Remote};

/// Where an object or a collection is.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    /// Such as `apps/v1`.
    pub api_version: String,
    /// Such as `Deployment`.
    pub kind: String,
    /// Plural and group, as in `deployments.apps`.
    pub resource: String,
    /// Empty for a cluster-scoped object, and for all namespaces.
    pub namespace: String,
    /// Empty for a collection.
    pub name: String,
}

impl Address {
    /// An object of a served kind. The namespace is ignored if the kind has none.
    pub fn new(kind: &Served, namespace: &str, name: &str) -> Self {
        let resource = &kind.resource;
        Self {
            api_version: format!("{}/{}", resource.group, resource.version)
                .trim_start_matches('/')
                .to_owned(),
            kind: resource.kind.clone(),
            resource: qualified(&resource.group, &resource.plural),
            namespace: if kind.is_namespaced { namespace } else { "" }.to_owned(),
            name: name.to_owned(),
        }
    }

    /// An object of a built-in kind.
    pub fn of<K: corten_client::Object>(namespace: &str, name: &str) -> Self {
        Self {
            api_version: K::API_VERSION.to_owned(),
            kind: K::KIND.to_owned(),
            resource: qualified(K::GROUP, K::URL_PATH_SEGMENT),
            namespace: namespace.to_owned(),
            name: name.to_owned(),
        }
    }

    /// The object of a change, in the version that it was recorded in.
    pub fn changed_by(change: &Change) -> Self {
        Self {
            api_version: change.object.api_version.clone(),
            kind: change.object.kind.clone(),
            resource: change.object.resource.clone(),
            namespace: change.metadata.namespace.clone(),
            name: change.object.name.clone(),
        }
    }

    /// Plural and group.
    pub fn plural_and_group(&self) -> (&str, &str) {
        self.resource
            .split_once('.')
            .unwrap_or((&self.resource, ""))
    }

    /// The collection that holds it.
    pub fn collection(&self) -> Self {
        Self {
            name: String::new(),
            ..self.clone()
        }
    }

    /// The path of its URL.
    pub fn path(&self) -> String {
        let root = if self.api_version.contains('/') {
            "/apis"
        } else {
            "/api"
        };
        let scope = if self.namespace.is_empty() {
            ""
        } else {
            "namespaces"
        };
        let segments = self.api_version.split('/').chain([
            scope,
            &self.namespace,
            self.plural_and_group().0,
            &self.name,
        ]);
        segments
            .filter(|it| !it.is_empty())
            .fold(root.to_owned(), |path, it| path + "/" + &escape(it))
    }

    /// Its name for kubectl and `corten`, with the flag for its namespace. It is safe in a shell.
    pub fn arguments(&self) -> String {
        let object = corten_why::quote(&self.to_string());
        match self.namespace.as_str() {
            "" => object,
            namespace => format!("{object} -n {}", corten_why::quote(namespace)),
        }
    }
}

/// As kubectl takes it: `deployment/shop`.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        ObjectRef::new(self.plural_and_group().1, &self.kind, "", &self.name).fmt(f)
    }
}

impl Remote {
    /// The kinds that the cluster serves.
    ///
    /// # Errors
    /// The server cannot be reached, or has no aggregated discovery.
    pub async fn kinds(&self) -> Result<Kinds> {
        let read = async |path| {
            self.send(Method::GET, path, AGGREGATED, None)
                .await?
                .success()
        };
        let (core, others) = futures::try_join!(read("/api"), read("/apis"))?;
        Kinds::parse([&core.body, &others.body])
            .context("cannot read the server's aggregated discovery")
    }

    /// An object or a list; `None` if there is none.
    ///
    /// # Errors
    /// The server cannot be reached, or refuses with this message.
    pub async fn get(&self, address: &Address) -> Result<Option<Value>> {
        let reply = self.send(Method::GET, &address.path(), JSON, None).await?;
        (reply.code != 404).then(|| reply.json()).transpose()
    }

    /// Whether the user may do this to the object, or to all of its collection if it has no name.
    ///
    /// # Errors
    /// The server cannot be reached, or does not review access.
    pub async fn may(&self, verb: &str, address: &Address) -> Result<bool> {
        let (resource, group) = address.plural_and_group();
        let attributes = json!({"verb": verb, "group": group, "resource": resource, "namespace": address.namespace, "name": address.name});
        let review = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": {"resourceAttributes": attributes}});
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        Ok(self
            .send(Method::POST, path, JSON, Some(&review))
            .await?
            .json()?["status"]["allowed"]
            == true)
    }
}
