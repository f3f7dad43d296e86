//! The network view of Pods and Nodes in gRPC watches: only the fields that every node needs from all of them for
//! routes, NetworkPolicies and the ingress.
//!
//! A node may read only its own pods in full, because environment variables, arguments and annotations often hold
//! secrets. So the network view of pods is a separate subresource, `pods/network`.
//!
//! Invariants: a field is sent only if a mask in this module names it, and a change of other fields sends no event. A
//! watch event is reduced once for all watchers.

use std::sync::LazyLock;

use bytes::Bytes;
use corten_api::meta;
use corten_api::rules::cloud::{HOST_IPS, PROVIDED_NODE_IP};
use corten_api::rules::ingress::{NODE_LABEL, PORTS_ANNOTATION};
use corten_api::rules::keys::MIRROR_POD;
use corten_api::rules::network_policy::POD_SUBRESOURCE;
use corten_api::rules::node::CONTROL_PLANE;
use corten_api::rules::wireguard::{ANNOTATION as WIREGUARD_ANNOTATION, ROTATE_ANNOTATION};
use corten_api::selector::FieldSelector;
use corten_api::status::Status;
use corten_json::{Value, json};
use corten_proto::corten::api::v1 as pb;

use crate::http::verb::Verb;
use crate::storage::Revision;
use crate::storage::cache::{Event, EventEncoding, EventType, Item};

/// A JSON template that names the fields of an object to keep in a reduced view. `true` keeps a field with everything
/// below it, and the mask of a list applies to each item.
pub(super) struct Mask(Value);

static POD: LazyLock<Mask> = LazyLock::new(|| {
    let container = json!({"ports": true, "restartPolicy": true});
    Mask(json!({
        "metadata": {
            "namespace": true, "name": true, "uid": true, "creationTimestamp": true, "labels": true,
            "annotations": {MIRROR_POD: true},
        },
        "spec": {"nodeName": true, "hostNetwork": true, "containers": container, "initContainers": container},
        "status": {"phase": true, "podIPs": true},
    }))
});

static NODE: LazyLock<Mask> = LazyLock::new(|| {
    Mask(json!({
        "metadata": {
            "name": true, "uid": true, "creationTimestamp": true,
            "labels": {NODE_LABEL: true, CONTROL_PLANE: true},
            "annotations": {
                HOST_IPS: true, PROVIDED_NODE_IP: true, PORTS_ANNOTATION: true,
                WIREGUARD_ANNOTATION: true, ROTATE_ANNOTATION: true,
            },
        },
        "spec": {"podCIDR": true, "podCIDRs": true},
        "status": {"addresses": true, "conditions": {"type": true, "status": true}},
    }))
});

/// Whether a call is a watch of `pods/network`.
pub(super) fn is_of_pods(target: &pb::Target, verb: Verb<&str>) -> bool {
    verb == Verb::Watch
        && target.group.is_empty()
        && target.resource == "pods"
        && target.subresource == POD_SUBRESOURCE
}

impl Mask {
    /// The field mask for a watch that asks for the network view of Pods or Nodes. `None` for a watch of whole objects.
    pub(super) fn of(request: &pb::WatchRequest) -> Option<&'static Self> {
        let target = request.target.as_ref()?;
        if is_of_pods(target, Verb::Watch) {
            return Some(&POD);
        }
        (request.network_view && target.group.is_empty() && target.resource == "nodes")
            .then(|| &*NODE)
    }

    /// Rejects a field selector that names a field outside this mask, because the selector's matches would reveal the
    /// field's value.
    pub(super) fn check_selector(&self, fields: &str) -> Result<(), Status> {
        let selector =
            FieldSelector::parse(fields).map_err(|error| Status::bad_request(error.to_string()))?;
        for field in selector.fields() {
            let mask = field.split('.').fold(&self.0, |mask, step| &mask[step]);
            if mask.as_bool() != Some(true) {
                return Err(Status::bad_request(format!(
                    "field label not supported: {field}"
                )));
            }
        }
        Ok(())
    }

    /// The JSON of a cached object, reduced to the fields in this mask.
    pub(super) fn item(&self, item: &Item) -> Bytes {
        item.copy(item.network_view(), || {
            encode(keep(&self.0, &item.value()), item.revision)
        })
    }

    /// The JSON of a watch event's object, reduced to the fields in this mask. `None` if the event changes none of
    /// those fields.
    pub(super) fn event(&self, kind: EventType, event: &Event) -> Option<Bytes> {
        let json = event.encoded(kind, EventEncoding::NetworkView, || {
            let [old, new] =
                [&event.old, &event.new].map(|item| Some(keep(&self.0, &item.as_ref()?.value())));
            let shown = match kind {
                EventType::Modified if old == new => None,
                EventType::Modified | EventType::Added => new,
                EventType::Deleted => old,
            };
            shown.map_or_else(Bytes::new, |it| encode(it, event.revision))
        });
        (!json.is_empty()).then_some(json)
    }
}

fn keep(mask: &Value, value: &Value) -> Value {
    match (mask.as_object(), value) {
        (None, _) => value.clone(),
        (Some(_), Value::Array(items)) => items.iter().map(|item| keep(mask, item)).collect(),
        (Some(fields), _) => fields
            .iter()
            .filter_map(|(name, mask)| Some((name.clone(), keep(mask, value.get(name)?))))
            .collect(),
    }
}

fn encode(mut view: Value, revision: Revision) -> Bytes {
    meta::set_revision(&mut view, Some(revision));
    Bytes::copy_from_slice(&view.to_vec())
}

#[cfg(test)]
mod tests {
    use corten_json::json;

    #[test]
    fn only_the_fields_of_the_view_can_be_selected() {
        for (fields, is_allowed) in [
            ("", true),
            ("spec.nodeName=a,status.phase!=Failed", true),
            ("spec.nodeName=a,spec.serviceAccountName=b", false),
        ] {
            let checked = super::POD.check_selector(fields);
            assert_eq!(checked.is_ok(), is_allowed, "{fields}");
        }
    }

    #[test]
    fn other_nodes_learn_only_labels_addresses_and_ports() {
        let container = json!({"image": "private", "args": ["private"], "env": [{"name": "private"}], "ports": [{"name": "public"}]});
        let pod = json!({
            "metadata": {"labels": {"app": "public"}, "annotations": {"a": "private"}},
            "spec": {"containers": [container], "initContainers": [container], "volumes": [{"name": "private"}]},
            "status": {"message": "private", "podIPs": [{"ip": "public"}]},
        });
        let text = super::keep(&super::POD.0, &pod).to_string();
        assert_eq!(text.matches("public").count(), 4, "{text}");
        assert!(!text.contains("private"), "{text}");
    }
}
