//! Lists all objects of the live cluster that the user may read.
//!
//! Invariant: the lists are of one revision wherever the server allows that, so that no pod lacks its owner.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail};
use corten_api::json::{Get, Value};
use corten_api::meta::{self, NAMESPACE_NODE_LEASE};
use corten_api::{history, kinds};
use corten_client::rest::escape;
use corten_remote::Address;
use corten_why::{Kinds, Served};
use futures::{StreamExt, TryStreamExt, stream};
use k8s_openapi::api::core::v1::Pod;

use super::coverage::{Coverage, Gap};
use crate::live::Live;

/// The objects in one page of a list.
const PAGE_OBJECTS: usize = 1000;
/// The lists that are read at once.
const LISTS_AT_ONCE: usize = 8;
/// How often one list is tried again, after a second, if the server has too many requests.
const RETRIES_MAX: usize = 10;
const FORBIDDEN: &str = "you may not list them";
/// The kinds that are not copied, because they only record or coordinate what has happened. Each is `PLURAL.GROUP`.
const LEFT_OUT: [&str; 6] = [
    "events",
    "events.events.k8s.io",
    "leasecandidates.coordination.k8s.io",
    "certificatesigningrequests.certificates.k8s.io",
    "podcertificaterequests.certificates.k8s.io",
    "storageversions.internal.apiserver.k8s.io",
];
pub(super) const DEFINITIONS: &str = "customresourcedefinitions.apiextensions.k8s.io";
pub(super) const LEASES: &str = "leases.coordination.k8s.io";

/// The error for objects that exceed the limit.
#[derive(Debug)]
pub(super) struct TooLarge {
    /// Whether only one namespace was read.
    pub(super) is_narrow: bool,
}

impl std::fmt::Display for TooLarge {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the objects exceed the memory limit")
    }
}

impl std::error::Error for TooLarge {}

/// The objects of one kind.
pub(super) struct List {
    /// The address of the kind's collection.
    pub(super) address: Address,
    pub(super) is_namespaced: bool,
    pub(super) objects: Vec<Value>,
}

/// All that was read.
pub(super) struct Listed {
    pub(super) lists: Vec<List>,
    pub(super) coverage: Coverage,
    /// The size of the objects' JSON.
    pub(super) bytes: u64,
}

/// The answer to a list: its objects, or why there are none.
type Answer = Result<Vec<Value>, String>;

pub(super) struct Reader<'a> {
    live: Live<'a>,
    kinds: &'a Arc<Kinds>,
    namespace: &'a str,
    /// Whether only `namespace` is read, with the kinds that have no namespace.
    is_narrow: bool,
    revision: String,
    bytes: Cell<u64>,
    bytes_max: u64,
}

impl<'a> Reader<'a> {
    /// Prepares to read the cluster at its present revision. Only `namespace` is read if `is_narrow`, or if the user may
    /// not list the pods of all namespaces.
    pub(super) async fn open(
        live: Live<'a>,
        kinds: &'a Arc<Kinds>,
        namespace: &'a str,
        mut is_narrow: bool,
        bytes_max: u64,
    ) -> Result<Self> {
        let probe = async |namespace| {
            let pods = Address::of::<Pod>(namespace, "").path();
            live.get(&format!("{pods}?limit=1")).await
        };
        let mut first = probe(if is_narrow { namespace } else { "" }).await?;
        if first.code == 403 && !is_narrow {
            is_narrow = true;
            first = probe(namespace).await?;
        }
        if first.code == 403 {
            bail!(
                "a plan needs the right to list the pods of the namespace {namespace}; name another with -n"
            );
        }
        Ok(Self {
            live,
            kinds,
            namespace,
            is_narrow,
            revision: meta::resource_version(&first.json()?).to_owned(),
            bytes: Cell::new(0),
            bytes_max,
        })
    }

    pub(super) async fn read_all(self) -> Result<Listed> {
        let name = |kind: &Served| history::qualified(&kind.resource.group, &kind.resource.plural);
        let stored = self.kinds.iter().filter(|kind| kind.is_stored);
        let copied = stored.filter(|kind| !LEFT_OUT.contains(&name(kind).as_str()));
        let (built_in, extensions): (Vec<_>, Vec<_>) =
            copied.partition(|it| is_built_in(&it.resource.group));
        let mut read = self.read_kinds(built_in).await?;
        // A kind without a definition belongs to an aggregated server, which a copy cannot stand in for.
        let definitions = read
            .iter()
            .find(|(list, _)| list.address.resource == DEFINITIONS);
        let definitions = definitions.filter(|(_, gap)| gap.is_none());
        let (custom, aggregated): (Vec<_>, Vec<_>) = extensions.into_iter().partition(|kind| {
            let name = name(kind);
            definitions.is_none_or(|(list, _)| list.objects.iter().any(|it| meta::name(it) == name))
        });
        read.extend(self.read_kinds(custom).await?);
        let (lists, gaps): (Vec<_>, Vec<_>) = read.into_iter().unzip();
        let aggregated = aggregated.into_iter().map(|kind| Gap {
            resource: kind.resource.clone(),
            copied_in: None,
            reason: "a copy cannot serve them".to_owned(),
        });
        Ok(Listed {
            lists,
            coverage: Coverage {
                kinds: Arc::clone(self.kinds),
                namespace: self.is_narrow.then(|| self.namespace.to_owned()),
                gaps: gaps.into_iter().flatten().chain(aggregated).collect(),
            },
            bytes: self.bytes.get(),
        })
    }

    async fn read_kinds(&self, kinds: Vec<&Served>) -> Result<Vec<(List, Option<Gap>)>> {
        let reads = stream::iter(kinds).map(|kind| self.read_kind(kind));
        reads.buffer_unordered(LISTS_AT_ONCE).try_collect().await
    }

    /// Reads the objects of one kind, or at least those in the namespace of the change.
    async fn read_kind(&self, kind: &Served) -> Result<(List, Option<Gap>)> {
        let address = Address::new(kind, "", "");
        let gap = |copied_in, reason| Gap {
            resource: kind.resource.clone(),
            copied_in,
            reason,
        };
        let within = |namespace| Address::new(kind, namespace, "");
        let scope = if self.is_narrow { self.namespace } else { "" };
        let (objects, gap) = if address.resource == LEASES {
            let of_nodes = self.list(&within(NAMESPACE_NODE_LEASE)).await?;
            (of_nodes.unwrap_or_default(), None)
        } else {
            match self.list(&within(scope)).await? {
                Ok(objects) if is_servable(kind) || objects.is_empty() => (objects, None),
                Ok(_) => (
                    Vec::new(),
                    Some(gap(None, "Corten lacks their version".to_owned())),
                ),
                Err(reason) if address.resource == "pods" => {
                    bail!("cannot read the pods: {reason}")
                }
                Err(reason) if address.resource == "namespaces" => {
                    (self.own_namespace(kind).await?, Some(gap(None, reason)))
                }
                Err(reason) if kind.is_namespaced && !self.is_narrow && is_servable(kind) => {
                    let own = self.list(&within(self.namespace)).await?.ok();
                    let copied_in = own.is_some().then(|| self.namespace.to_owned());
                    (own.unwrap_or_default(), Some(gap(copied_in, reason)))
                }
                Err(reason) => (Vec::new(), Some(gap(None, reason))),
            }
        };
        let list = List {
            address,
            is_namespaced: kind.is_namespaced,
            objects,
        };
        Ok((list, gap))
    }

    /// The Namespace object of the change, which a user may read who may not list all.
    async fn own_namespace(&self, kind: &Served) -> Result<Vec<Value>> {
        let address = Address::new(kind, "", self.namespace);
        let reply = self.live.get(&address.path()).await?;
        Ok(Vec::from_iter(reply.json().ok()))
    }

    /// Lists a collection at the revision of the first list. If the server cannot do that, any revision has to do.
    async fn list(&self, collection: &Address) -> Result<Answer> {
        let revision = escape(&self.revision);
        let exact = format!("&resourceVersion={revision}&resourceVersionMatch=Exact");
        match self.pages(collection, exact).await? {
            Err(reason) if reason != FORBIDDEN => self.pages(collection, String::new()).await,
            answer => Ok(answer),
        }
    }

    /// Reads all pages of a list. `parameters` are those of the first page.
    async fn pages(&self, collection: &Address, mut parameters: String) -> Result<Answer> {
        let mut objects = Vec::new();
        let mut retries = 0;
        loop {
            let path = format!("{}?limit={PAGE_OBJECTS}{parameters}", collection.path());
            let reply = self.live.get(&path).await?;
            match reply.code {
                200 => {}
                429 if retries < RETRIES_MAX => {
                    retries += 1;
                    tokio::time::sleep(Duration::from_secs(1)).await;
                    continue;
                }
                403 => return Ok(Err(FORBIDDEN.to_owned())),
                code => return Ok(Err(format!("the cluster answers their list with {code}"))),
            }
            self.bytes.update(|bytes| bytes + reply.body.len() as u64);
            if self.bytes.get() > self.bytes_max {
                let is_narrow = self.is_narrow;
                return Err(TooLarge { is_narrow }.into());
            }
            // The other lists go on meanwhile.
            let mut page = tokio::task::spawn_blocking(move || reply.json()).await??;
            objects.extend(
                page["items"]
                    .as_array_mut()
                    .map(std::mem::take)
                    .unwrap_or_default(),
            );
            match page["metadata"]
                .opt_text("continue")
                .filter(|it| !it.is_empty())
            {
                Some(token) => parameters = format!("&continue={}", escape(token)),
                None => return Ok(Ok(objects)),
            }
        }
    }
}

/// Whether Corten has built-in kinds in this API group.
pub(super) fn is_built_in(group: &str) -> bool {
    kinds::registry().all().any(|kind| kind.group == group)
}

/// Whether a copy can hold the objects of `kind`, as a built-in kind or by a definition.
fn is_servable(kind: &Served) -> bool {
    let resource = &kind.resource;
    let built_in = kinds::registry().resource(&resource.group, &resource.version, &resource.plural);
    built_in.is_some() || !is_built_in(&resource.group)
}
