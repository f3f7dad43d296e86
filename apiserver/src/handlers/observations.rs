//! Serves the observations of `corten why`, which it asks the node agents for. Nothing is stored.
//!
//! | request under `/apis/observations.corten.dev/v1` | answer | needs |
//! |---|---|---|
//! | `GET [/namespaces/NS]/pods` | the pods and ingress routes | `get pods/log` |
//! | `GET /namespaces/NS/pods/NAME` | one pod, in more detail | `get pods/log` |
//! | `POST /namespaces/NS/pods/NAME/connection?host=&port=` | a connection from the pod | `create pods/exec` |
//! | `GET [/namespaces/NS]/tenants` | what the tenants use in the control plane | `list pods` |
//!
//! Invariant: a node that does not answer is named in the answer, and does not make it fail. A node can report only on
//! its own pods.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use corten_api::json::Get;
use corten_api::observation::{self, Connection, GROUP, Observations, Unobserved, VERSION};
use corten_api::rules::ConditionStatus;
use corten_api::rules::ingress::PORTS_ANNOTATION;
use corten_api::rules::json::is_simulated_node;
use corten_api::rules::keys::MIRROR_POD;
use corten_api::status::Status;
use corten_json::Value;
use http::{Request, Response};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::scrape::{self, BODY_BYTES_MAX, Scraper};
use super::streaming::{self, Agents};
use super::tenants;
use crate::access::authz::Attributes;
use crate::access::user::{Caller, User};
use crate::http::request::{Body, RequestInfo, empty, query_value};
use crate::http::respond;
use crate::http::verb::Verb;
use crate::registry::{ListOptions, Registry, Target};
use crate::storage::cache::Item;

/// How long a node's observations are cached. It bounds the work that users can cause on a node.
const TTL: Duration = Duration::from_secs(1);
/// The time that one node has to report its observations for `corten why`.
///
/// Beyond this limit, `corten why` says that it could not check the node.
///
/// It is long, because an overloaded node is one that users ask about. A node that is not ready is not asked at all.
const TIMEOUT: Duration = Duration::from_secs(8);
const CONNECTION: &str = "connection";
/// The name of the definition of HTTPRoutes.
const HTTP_ROUTES: &str = "httproutes.gateway.networking.k8s.io";
/// The length of a DNS name.
const HOST_BYTES_MAX: usize = 253;

/// The handler of the API group `observations.corten.dev`.
pub struct Observer {
    registry: Arc<Registry>,
    /// `None` if the API server has no client certificate for node agents.
    agents: Option<(Agents, Arc<Scraper<Observations>>)>,
}

/// What a request for observations must be authorized for. `None` for any other request.
pub(crate) fn attributes<'a>(user: &'a User, info: &'a RequestInfo) -> Option<Attributes<'a>> {
    if !info.is_resource_request || info.api_group != GROUP {
        return None;
    }
    let (verb, subresource) = match info.subresource.as_str() {
        "" if info.resource == tenants::RESOURCE => (Verb::List, ""),
        "" => (Verb::Get, "log"),
        _ => (Verb::Create, "exec"),
    };
    let on_pods = Attributes::resource(user, verb, "", "pods").with_subresource(subresource);
    Some(on_pods.in_namespace(&info.namespace).named(&info.name))
}

impl Observer {
    pub fn new(registry: Arc<Registry>, agents: Option<Agents>) -> Arc<Self> {
        let with_scraper = |it: Agents| (it.clone(), Scraper::new(it, TIMEOUT, TTL));
        Arc::new(Self {
            registry,
            agents: agents.map(with_scraper),
        })
    }

    /// Serves a request that has been authorized for the right that the function `attributes` names.
    pub async fn serve(self: Arc<Self>, caller: Caller, request: Request<Body>) -> Response<Body> {
        let query = request.uri().query().unwrap_or_default().to_owned();
        let info = &caller.info;
        let is_known = info.api_version == VERSION && info.resource == "pods";
        let is_report = info.api_version == VERSION && info.resource == tenants::RESOURCE;
        let json = match (&info.verb, info.subresource.as_str()) {
            (Verb::List, "") if is_report && info.name.is_empty() => {
                Ok(encode(tenants::report(&self.registry, &info.namespace)))
            }
            _ if !is_known => Err(Status::no_such_path()),
            (Verb::List, "") if info.name.is_empty() => self.of_namespace(info).await.map(encode),
            (Verb::Get, "") => self.of_pod(info).await.map(encode),
            (Verb::Create, CONNECTION) => self.connect(&caller, &query).await.map(encode),
            _ => Err(Status::method_not_supported()),
        };
        json.map_or_else(|status| respond::status(&status), respond::json_bytes)
    }

    async fn of_namespace(&self, info: &RequestInfo) -> Result<Observations, Status> {
        let (_, scraper) = self.agents()?;
        let options = ListOptions {
            resource_version: Some("0".to_owned()),
            ..ListOptions::default()
        };
        let target = Target::of("", "pods", &info.namespace, "")?;
        let pods = self.registry.list(&target, &options).await?.items;
        let by_name = pods.iter().map(|it| ((it.namespace(), it.name()), &**it));
        let by_name: HashMap<_, _> = by_name.collect();
        let with_pods = BTreeSet::from_iter(pods.iter().filter_map(|it| it.field("spec.nodeName")));
        let has_routes = self.has_routes(&info.namespace);
        let mut all = Observations::default();
        let mut pending = Vec::new();
        let path = format!(
            "/observations/{}",
            utf8_percent_encode(&info.namespace, NON_ALPHANUMERIC)
        );
        for node in self
            .registry
            .caches()
            .builtin("", "nodes")
            .snapshot()
            .iter()
        {
            let has_pods = with_pods.contains(node.name());
            if !has_pods && !has_routes {
                continue;
            }
            let object = node.value();
            let annotations = object.at("metadata").at("annotations");
            if has_pods || !annotations.text(PORTS_ANNOTATION).is_empty() {
                match obstacle(&object) {
                    Some(why) => all.unobserved.push(unobserved(node.name(), why)),
                    None => pending.push((Arc::clone(node), scraper.document(node, &path))),
                }
            }
        }
        for (node, document) in pending {
            let seen = match document.await {
                Ok(seen) => seen,
                Err(error) => {
                    let why = format!("does not answer: {error}");
                    all.unobserved.push(unobserved(node.name(), &why));
                    continue;
                }
            };
            let own = seen.pods.iter().filter(|seen| {
                let pod = by_name.get(&(seen.namespace.as_str(), seen.name.as_str()));
                pod.is_some_and(|pod| is_about(seen, pod, node.name()))
            });
            all.pods.extend(own.cloned());
            let routes = seen.routes.iter();
            let routes =
                routes.filter(|it| info.namespace.is_empty() || it.namespace == info.namespace);
            all.routes.extend(routes.cloned());
            let gap = seen.unobserved.first();
            all.unobserved
                .extend(gap.map(|it| unobserved(node.name(), &it.why)));
        }
        Ok(all)
    }

    /// Whether the ingress of any node may have seen requests for `namespace`, which is empty for all namespaces.
    fn has_routes(&self, namespace: &str) -> bool {
        let caches = self.registry.caches();
        let ingresses = caches.builtin("networking.k8s.io", "ingresses").snapshot();
        let has_ingress = ingresses
            .iter()
            .any(|it| namespace.is_empty() || it.namespace() == namespace);
        let definitions = caches.builtin("apiextensions.k8s.io", "customresourcedefinitions");
        let has_gateway_api = definitions.snapshot().get("", HTTP_ROUTES).is_some();
        has_ingress || has_gateway_api
    }

    async fn of_pod(&self, info: &RequestInfo) -> Result<Observations, Status> {
        let (pod, node) = self.locate(info).await?;
        let gap = |why: &str| Observations {
            unobserved: vec![unobserved(node.name(), why)],
            ..Observations::default()
        };
        if let Some(why) = obstacle(&node.value()) {
            return Ok(gap(why));
        }
        let mut seen: Observations = match self.ask(&pod, &node, "").await {
            Ok(seen) => seen,
            Err(status) => return Ok(gap(&format!("does not answer: {}", status.message))),
        };
        seen.pods.retain(|it| is_about(it, &pod, node.name()));
        seen.routes.clear();
        seen.unobserved = Vec::from_iter(
            seen.unobserved
                .first()
                .map(|it| unobserved(node.name(), &it.why)),
        );
        Ok(seen)
    }

    async fn connect(&self, caller: &Caller, query: &str) -> Result<Connection, Status> {
        let host = query_value(query, "host").unwrap_or_default();
        let is_plain = |it: char| it.is_ascii_alphanumeric() || ".-_:".contains(it);
        if !(1..=HOST_BYTES_MAX).contains(&host.len()) || !host.chars().all(is_plain) {
            return Err(Status::bad_request(
                "host must be a DNS name or an IP address",
            ));
        }
        let port = query_value(query, "port")
            .map(|it| it.parse::<u16>())
            .transpose();
        let port = port.map_err(|_| Status::bad_request("port must be a number up to 65535"))?;
        let port = port.map(|it| format!("&port={it}")).unwrap_or_default();
        self.admit_as_exec(caller, &host).await?;
        let (pod, node) = self.locate(&caller.info).await?;
        if let Some(why) = obstacle(&node.value()) {
            return Err(Status::bad_request(format!(
                "the node {} {why}",
                node.name()
            )));
        }
        let rest = format!("/{CONNECTION}?host={host}{port}");
        self.ask(&pod, &node, &rest).await
    }

    /// Asks admission webhooks and policies about an exec of `corten why HOST`, so that a cluster which forbids exec into
    /// a pod also forbids connections from it.
    async fn admit_as_exec(&self, caller: &Caller, host: &str) -> Result<(), Status> {
        let info = RequestInfo {
            api_group: String::new(),
            subresource: "exec".to_owned(),
            ..RequestInfo::clone(&caller.info)
        };
        let caller = Caller {
            info: Arc::new(info),
            ..caller.clone()
        };
        let uri = format!("/?stdout=true&command=corten&command=why&command={host}");
        let mut request = Request::post(uri).body(empty()).map_err(Status::internal)?;
        Box::pin(streaming::admission::admit(
            &self.registry,
            &caller,
            &mut request,
        ))
        .await
    }

    /// The pod that the request names, and its Node.
    async fn locate(&self, info: &RequestInfo) -> Result<(Arc<Item>, Arc<Item>), Status> {
        let target = Target::of("", "pods", &info.namespace, &info.name)?;
        let pod = self.registry.item(&target, None).await?;
        let nodes = self.registry.caches().builtin("", "nodes").snapshot();
        let node = pod.field("spec.nodeName").and_then(|it| nodes.get("", it));
        let homeless = || Status::bad_request(format!("pod {} is on no node", info.name));
        Ok((Arc::clone(&pod), Arc::clone(node.ok_or_else(homeless)?)))
    }

    /// Gets the JSON at the pod's path of the node agent, followed by `rest`.
    async fn ask<T>(&self, pod: &Item, node: &Item, rest: &str) -> Result<T, Status>
    where
        T: serde::de::DeserializeOwned,
    {
        let (agents, _) = self.agents()?;
        let _share = agents.share(node.name(), pod.namespace())?;
        let path = format!("/observations/{}/{}{rest}", pod.namespace(), pod.name());
        let object = node.value();
        let get = Box::pin(agents.get(node.name(), &object, &path, BODY_BYTES_MAX));
        let body = tokio::time::timeout(TIMEOUT, get).await;
        let body = body.map_err(|_| Status::timeout("the node agent has not answered", 0))??;
        scrape::parse(&body).map_err(Status::internal)
    }

    fn agents(&self) -> Result<&(Agents, Arc<Scraper<Observations>>), Status> {
        self.agents.as_ref().ok_or_else(|| {
            Status::service_unavailable("this server has no certificate to reach node agents with")
        })
    }
}

fn encode(answer: impl serde::Serialize) -> Bytes {
    serde_json::to_vec(&answer).unwrap_or_default().into()
}

fn unobserved(node: &str, why: &str) -> Unobserved {
    Unobserved {
        node: node.to_owned(),
        why: why.to_owned(),
    }
}

/// Why a node need not be asked, as the end of a sentence about it.
fn obstacle(node: &Value) -> Option<&'static str> {
    let status = node.at("status");
    let mut conditions = status.at("conditions").as_array().into_iter().flatten();
    let is_ready = conditions.any(|it| {
        it.text("type") == "Ready" && it.text("status") == ConditionStatus::True.as_str()
    });
    if is_simulated_node(node) {
        Some("is simulated")
    } else if !status
        .at("nodeInfo")
        .text("kubeletVersion")
        .contains("+corten")
    {
        Some("runs a kubelet")
    } else {
        (!is_ready).then_some("is not ready")
    }
}

/// Whether what the node `node` has `seen` is about `pod`, and not about an earlier pod of that name.
fn is_about(seen: &observation::Pod, pod: &Item, node: &str) -> bool {
    let is_its_mirror = || {
        pod.value()
            .at("metadata")
            .at("annotations")
            .text(MIRROR_POD)
            == seen.uid
    };
    pod.field("spec.nodeName") == Some(node) && (pod.uid() == seen.uid || is_its_mirror())
}
