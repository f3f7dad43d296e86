//! Pods and Nodes, reduced to what every node needs of all of them: for routes, NetworkPolicies and the ingress.
//!
//! A node may read only its own pods in full, since environment, arguments and annotations often hold secrets. So pods have
//! this view as the subresource `network`. Invariants: a field is sent only if a mask here names it, and a change of other
//! fields sends nothing. An event is reduced once for all watchers.

use std::sync::LazyLock;

use bytes::Bytes;
use corten_api::meta;
use corten_api::rules::ingress::{NODE_LABEL, PORTS_ANNOTATION};
use corten_api::rules::network_policy::POD_SUBRESOURCE;
use corten_api::selector::FieldSelector;
use corten_api::status::Status;
use corten_json::{Value, json};
use corten_proto::corten::api::v1 as pb;

use crate::storage::Revision;
use crate::storage::cache::{Event, EventType, Item};

/// This view among the encodings of an event. Those of REST have lower numbers, and the other views higher ones.
pub(super) const ENCODING: u64 = 100;

/// The fields to keep. `true` keeps all below a field, and the mask of a list applies to its items.
pub(super) struct Mask(Value);

static POD: LazyLock<Mask> = LazyLock::new(|| {
    let container = json!({"ports": true, "restartPolicy": true});
    Mask(json!({
        "metadata": {"namespace": true, "name": true, "uid": true, "creationTimestamp": true, "labels": true},
        "spec": {"nodeName": true, "hostNetwork": true, "containers": container, "initContainers": container},
        "status": {"phase": true, "podIPs": true},
    }))
});

static NODE: LazyLock<Mask> = LazyLock::new(|| {
    Mask(json!({
        "metadata": {
            "name": true, "uid": true, "creationTimestamp": true,
            "labels": {NODE_LABEL: true}, "annotations": {PORTS_ANNOTATION: true},
        },
        "spec": {"podCIDR": true, "podCIDRs": true},
        "status": {"addresses": true, "conditions": {"type": true, "status": true}},
    }))
});

/// Whether a call is a watch of `pods/network`.
pub(super) fn is_of_pods(target: &pb::Target, verb: &str) -> bool {
    verb == "watch"
        && target.group.is_empty()
        && target.resource == "pods"
        && target.subresource == POD_SUBRESOURCE
}

impl Mask {
    /// `None` for a watch of whole objects.
    pub(super) fn of(request: &pb::WatchRequest) -> Option<&'static Self> {
        let target = request.target.as_ref()?;
        if is_of_pods(target, "watch") {
            return Some(&POD);
        }
        (request.network_view && target.group.is_empty() && target.resource == "nodes")
            .then(|| &*NODE)
    }

    /// Refuses a selector on a field that the view lacks, because its matches would give the value away.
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

    /// The view of an object, as JSON.
    pub(super) fn item(&self, item: &Item) -> Bytes {
        item.copy(item.network_view(), || {
            encode(keep(&self.0, &item.value()), item.revision)
        })
    }

    /// The view of an event's object; `None` if the event does not change it.
    pub(super) fn event(&self, kind: EventType, event: &Event) -> Option<Bytes> {
        let json = event.encoded(kind, ENCODING, || {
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
