//! Turns the lists of the live cluster into the entries of a copy's store, and adds stand-ins for objects that the user
//! may not read. No I/O.
//!
//! Invariant: no controller of the copy takes an object that was not copied for one that was deleted.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use anyhow::Result;
use corten_api::decode::{FieldValidation, STACK_BYTES};
use corten_api::handle::Descriptor;
use corten_api::json::{Get, Value, json};
use corten_api::rules::keys::LABEL_HOSTNAME;
use corten_api::rules::simulated_node;
use corten_api::{kinds, meta};
use corten_apiserver::storage::ROOT;
use corten_apiserver::storage::cache::read_built_in;
use corten_remote::Address;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Namespace, Node};
use parking_lot::Mutex;

use super::coverage::Coverage;
use super::list::{self, List};
use crate::state::{ABSENT_OWNER_SUFFIX, CORE_GROUP_NAME, DEFINITIONS, Object, group_of};

/// The stand-in node for a namespace without pods, if the user may not read the nodes.
const ANY_NODE: &str = "any-node";
/// The number of objects that a thread prepares at a time.
const PART_OBJECTS: usize = 250;

/// One object as the copy's store gets it.
pub(crate) struct Entry {
    pub(crate) key: String,
    /// The object's `resourceVersion` in the live cluster, so that a manifest that names it still applies.
    pub(crate) revision: i64,
    pub(crate) object: Arc<Object>,
}

#[derive(Default)]
pub(super) struct Prepared {
    pub(super) entries: Vec<Entry>,
    pub(super) node_leases: BTreeMap<String, Value>,
    pub(super) converters: BTreeMap<String, Value>,
    pub(super) unknown_fields: BTreeSet<String>,
}

/// Consecutive objects of one kind from the live cluster, which one thread turns into entries of the copy's store.
struct Part<'a> {
    address: &'a Address,
    /// The place of the first object in its list.
    start: usize,
    objects: &'a mut [Value],
}

/// Prepares the objects on all cores. The entries keep the order of the lists.
pub(super) fn prepare(
    mut lists: Vec<List>,
    coverage: &Coverage,
    now: Timestamp,
) -> Result<Prepared> {
    lists.extend(stand_ins(&lists, coverage, now));
    let objects = lists.iter().flat_map(|list| &list.objects);
    let uids: HashSet<String> = objects.map(|it| meta::uid(it).to_owned()).collect();
    let parts = lists.iter_mut().flat_map(
        |List {
             address, objects, ..
         }| {
            let address = &*address;
            let chunks = objects.chunks_mut(PART_OBJECTS).enumerate();
            chunks.map(move |(number, objects)| Part {
                address,
                start: number * PART_OBJECTS,
                objects,
            })
        },
    );
    let parts = Mutex::new(parts.enumerate());
    let next_part = || parts.lock().next();
    let done = Mutex::new(BTreeMap::new());
    let work = || {
        while let Some((number, part)) = next_part() {
            let prepared = prepare_part(part, &uids, coverage);
            done.lock().insert(number, prepared);
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            let thread = std::thread::Builder::new().stack_size(STACK_BYTES);
            thread.spawn_scoped(scope, work)?;
        }
        anyhow::Ok(())
    })?;
    let mut all = Prepared::default();
    for part in done.into_inner().into_values() {
        all.entries.extend(part.entries);
        all.node_leases.extend(part.node_leases);
        all.converters.extend(part.converters);
        all.unknown_fields.extend(part.unknown_fields);
    }
    Ok(all)
}

/// Takes the objects out of `part`. `uids` are those of all copied objects.
fn prepare_part(part: Part<'_>, uids: &HashSet<String>, coverage: &Coverage) -> Prepared {
    let mut prepared = Prepared::default();
    // The pods of one controller have the same fields, so only one of them is compared with the schema.
    let mut compared = HashSet::new();
    let address = part.address;
    let (plural, group) = address.plural_and_group();
    let built_in = kinds::registry().type_meta(&address.api_version, &address.kind);
    let prefix = built_in.map_or(format!("{group}/{plural}"), |it| {
        it.storage_prefix.to_owned()
    });
    for (position, mut object) in (part.start..).zip(part.objects.iter_mut().map(Value::take)) {
        object["apiVersion"] = address.api_version.as_str().into();
        object["kind"] = address.kind.as_str().into();
        if address.resource == list::LEASES {
            prepared
                .node_leases
                .insert(meta::name(&object).to_owned(), object);
            continue;
        }
        if address.resource == "persistentvolumes" && !has_claim_of(&object, coverage) {
            continue;
        }
        if address.resource == list::DEFINITIONS {
            let service = &object["spec"]["conversion"]["webhook"]["clientConfig"]["service"];
            let name = meta::name(&object).to_owned();
            prepared.converters.insert(name, service.clone());
        }
        let revision = meta::resource_version(&object).parse().unwrap_or(1);
        meta::metadata_mut(&mut object).remove("resourceVersion");
        mark_absent_owners(&mut object, uids);
        adjust(&address.resource, position, &mut object);
        let owner = meta::controller_of(&object).filter(|_| address.resource == "pods");
        if let Some(kind) = built_in
            && owner.is_none_or(|owner| compared.insert(owner.uid))
        {
            prepared
                .unknown_fields
                .extend(normalize(&kind.into(), &mut object));
        }
        let key = match meta::namespace(&object) {
            "" => format!("{ROOT}{prefix}/{}", meta::name(&object)),
            namespace => format!("{ROOT}{prefix}/{namespace}/{}", meta::name(&object)),
        };
        prepared.entries.push(Entry {
            key,
            revision,
            object: Object::new(&object, object.to_vec().into()),
        });
    }
    prepared
}

/// Gives `object` the form in which the copy's API server reads it, so that a default of Corten never looks like a
/// change. Returns the fields that this has dropped.
fn normalize(descriptor: &Descriptor, object: &mut Value) -> Vec<String> {
    let checked = descriptor.check(object.clone(), FieldValidation::Warn);
    let warnings = checked.map(|it| it.warnings).unwrap_or_default();
    // `read_built_in` fails only when it converts between API versions, and `object` already has the descriptor's version.
    drop(read_built_in(descriptor, object));
    let fields = warnings.iter().filter_map(|it| it.split('"').nth(1));
    fields
        .map(|field| format!("{} {field}", descriptor.kind()))
        .collect()
}

/// Whether the claim of a volume was copied, if it has one. Otherwise the copy would release the volume, and delete it.
fn has_claim_of(volume: &Value, coverage: &Coverage) -> bool {
    let namespace = volume["spec"]["claimRef"].opt_text("namespace");
    namespace.is_none_or(|namespace| coverage.covers("", "PersistentVolumeClaim", namespace))
}

/// Gives the owners that were not copied a kind that the garbage collector does not know, so that it keeps `object`.
fn mark_absent_owners(object: &mut Value, uids: &HashSet<String>) {
    let is_absent = |owner: &Value| !uids.contains(owner.text("uid"));
    if !object["metadata"]
        .list("ownerReferences")
        .iter()
        .any(is_absent)
    {
        return;
    }
    let owners = object["metadata"]["ownerReferences"].as_array_mut();
    for owner in owners.into_iter().flatten().filter(|it| is_absent(it)) {
        let group = match group_of(owner.text("apiVersion")) {
            "" => CORE_GROUP_NAME,
            group => group,
        };
        owner["apiVersion"] = format!("{group}{ABSENT_OWNER_SUFFIX}/v1").into();
    }
}

/// Changes what only a real node or a real webhook could deal with. `position` is the object's place in its list.
fn adjust(resource: &str, position: usize, object: &mut Value) {
    match resource {
        "pods" => adjust_pod(object),
        "nodes" => adjust_node(position, object),
        // The pods of a running Job never end in a copy, so the Job would always miss its deadline.
        "jobs.batch" if object["status"].int("active") > Some(0) => {
            remove(object, "spec", "activeDeadlineSeconds");
        }
        list::DEFINITIONS => object["spec"]["conversion"] = json!({"strategy": "None"}),
        _ => {}
    }
}

fn adjust_pod(pod: &mut Value) {
    if meta::controller_of(pod).is_some() {
        meta::metadata_mut(pod).remove("managedFields");
    }
    // A runtime may report an image by its digest, which a simulated node would take for another image.
    for (list, statuses) in [
        ("containers", "containerStatuses"),
        ("initContainers", "initContainerStatuses"),
    ] {
        let containers = pod["spec"].list(list).to_vec();
        let statuses = pod.get_mut("status").and_then(|it| it.get_mut(statuses));
        for status in statuses.and_then(Value::as_array_mut).into_iter().flatten() {
            if let Some(container) = containers.iter().find(|it| it["name"] == status["name"]) {
                status["image"] = container["image"].clone();
            }
        }
    }
}

fn adjust_node(position: usize, node: &mut Value) {
    // No node would ever report that it has unmounted a volume.
    remove(node, "status", "volumesInUse");
    if !node["spec"].list("podCIDRs").is_empty() {
        return;
    }
    // Many network plugins manage addresses by themselves, but a simulated node takes them from its Node's ranges.
    let number = u32::try_from(position).unwrap_or(0) % 4096;
    let first = Ipv4Addr::from_bits(simulated_node::ADDRESSES.network().to_bits() + 256 * number);
    let mut ranges = vec![format!("{first}/24")];
    let mut addresses = node["status"].list("addresses").iter();
    if addresses.any(|it| it["type"] == "InternalIP" && it.text("address").contains(':')) {
        ranges.push(format!("2001:db8:{number:x}::/112"));
    }
    node["spec"]["podCIDR"] = ranges[0].as_str().into();
    node["spec"]["podCIDRs"] = json!(ranges);
}

fn remove(object: &mut Value, section: &str, field: &str) {
    if let Some(fields) = object.get_mut(section).and_then(Value::as_object_mut) {
        fields.remove(field);
    }
}

/// The Namespaces, Nodes and CustomResourceDefinitions that the copied objects need, if the real ones were not copied.
fn stand_ins(lists: &[List], coverage: &Coverage, now: Timestamp) -> Vec<List> {
    let of_resource = |resource: &'static str| {
        let own = lists
            .iter()
            .filter(move |list| list.address.resource == resource);
        own.flat_map(|list| &list.objects)
    };
    let list = |address, mut objects: Vec<Value>| {
        for object in &mut objects {
            object["metadata"]["uid"] = format!("stand-in-{}", meta::name(object)).into();
            meta::set_creation_timestamp(object, now);
        }
        List {
            address,
            is_namespaced: false,
            objects,
        }
    };
    let mut all = Vec::new();
    if !coverage.has::<Namespace>() {
        let objects = lists.iter().flat_map(|list| &list.objects);
        let mut names = BTreeSet::from_iter(objects.map(meta::namespace));
        names.extend(coverage.namespace.as_deref());
        names.retain(|name| {
            !name.is_empty() && of_resource("namespaces").all(|it| meta::name(it) != *name)
        });
        let namespace =
            |name| json!({"metadata": {"name": name}, "spec": {"finalizers": ["kubernetes"]}});
        all.push(list(
            Address::of::<Namespace>("", ""),
            names.into_iter().map(namespace).collect(),
        ));
    }
    if !coverage.has::<Node>() {
        all.push(list(
            Address::of::<Node>("", ""),
            nodes_of(of_resource("pods")),
        ));
    }
    if !coverage.covers(DEFINITIONS.0, DEFINITIONS.1, "") {
        let custom = lists
            .iter()
            .filter(|it| !list::is_built_in(group_of(&it.address.api_version)));
        let address = Address {
            api_version: format!("{}/v1", DEFINITIONS.0),
            kind: DEFINITIONS.1.to_owned(),
            resource: list::DEFINITIONS.to_owned(),
            ..Address::default()
        };
        all.push(list(address, custom.map(definition_of).collect()));
    }
    all
}

/// A ready Node for each name that `pods` are bound to. It has the labels that its pods select.
fn nodes_of<'a>(pods: impl Iterator<Item = &'a Value>) -> Vec<Value> {
    let mut labels = BTreeMap::<&str, Value>::new();
    for spec in pods.map(|pod| &pod["spec"]) {
        if let Some(name) = spec.opt_text("nodeName") {
            let own = labels
                .entry(name)
                .or_insert_with(|| json!({LABEL_HOSTNAME: name}));
            for (key, value) in spec.entries("nodeSelector") {
                own[key] = value.clone();
            }
        }
    }
    if labels.is_empty() {
        labels.insert(ANY_NODE, json!({LABEL_HOSTNAME: ANY_NODE}));
    }
    let room = json!({"cpu": "100000", "memory": "1Pi", "pods": "100000"});
    let node = |(name, labels)| {
        json!({
            "metadata": {"name": name, "labels": labels},
            "status": {
                "addresses": [{"type": "InternalIP", "address": "192.0.2.1"}],
                "allocatable": room,
                "capacity": room,
                "conditions": [{"type": "Ready", "status": "True"}],
            },
        })
    };
    labels.into_iter().map(node).collect()
}

/// A definition that accepts any object of the kind of `list`.
fn definition_of(list: &List) -> Value {
    let address = &list.address;
    let kind = &address.kind;
    let (plural, group) = address.plural_and_group();
    let version = address.api_version.rsplit('/').next();
    let names = json!({"plural": plural, "singular": kind.to_lowercase(), "kind": kind, "listKind": format!("{kind}List")});
    let schema = json!({"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}});
    let scope = if list.is_namespaced {
        "Namespaced"
    } else {
        "Cluster"
    };
    json!({
        "metadata": {"name": address.resource},
        "spec": {
            "group": group,
            "names": names,
            "scope": scope,
            "versions": [{"name": version, "served": true, "storage": true, "schema": schema}],
        },
        "status": {
            "acceptedNames": names,
            "conditions": [{"type": "NamesAccepted", "status": "True"}, {"type": "Established", "status": "True"}],
            "storedVersions": [version],
        },
    })
}
