//! Turns the text of a static pod's manifest into the pod that runs, with the API server's defaults and validation. Does no I/O.

use corten_api::codec::Decode;
use corten_api::decode::{Encoding, FieldValidation, decode};
use corten_api::field::aggregate;
use corten_api::json::Get;
use corten_api::kinds::core::pod::DESCRIPTOR;
use corten_api::level::ApiLevel;
use corten_api::references::references_of;
use corten_api::rules::keys::MIRROR_POD;
use corten_api::rules::pod::CRITICAL_PRIORITY;
use corten_api::rules::{MetaExt, TaintEffect};
use corten_api::strategy::Operation;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{Pod, Toleration};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use sha2::{Digest, Sha256};

use crate::pod::{SOURCE_ANNOTATION, SOURCE_FILE};

/// An annotation that the node agent sets on a static pod and on its mirror pod. Its value is the name of the pod's file in
/// the node's directory of static pods.
pub(super) const FILE: &str = "corten.dev/static-pod-file";
/// The kubelet's annotation with the UID of a static pod.
const HASH: &str = "kubernetes.io/config.hash";
/// The kubelet's annotation with the time at which the node first read a static pod.
const SEEN: &str = "kubernetes.io/config.seen";
/// The sources of volumes that need objects of the API, whatever names they give.
const API_VOLUMES: [&str; 3] = ["projected", "csi", "ephemeral"];

/// The static pod that `text`, the content of `file`, describes for `node`. Its UID changes with everything that the
/// manifest says, and not with its comments or its layout.
pub(super) fn parse(text: &[u8], file: &str, node: &str, now: Timestamp) -> Result<Pod, String> {
    let gvk = DESCRIPTOR.gvk();
    let read = |text: &[u8], encoding| {
        let decoded = decode(text, encoding, &gvk, FieldValidation::Strict);
        Ok::<_, String>(decoded.map_err(|error| error.to_string())?.object)
    };
    let given = read(text, Encoding::Yaml)?.to_vec();
    let given = Pod::from_json(&given).map_err(|error| error.to_string())?;
    if given.metadata.name().is_empty() {
        return Err("the pod has no name".to_owned());
    }
    let json = serde_json::to_vec(&for_node(given, file, node, now));
    let mut object = read(&json.map_err(|error| error.to_string())?, Encoding::Json)?;
    DESCRIPTOR.strategy.default(&mut object);
    Operation::Create
        .validate_at(ApiLevel::LATEST, DESCRIPTOR.strategy, &object)
        .into_result()
        .map_err(|errors| aggregate(&errors))?;
    let spec = object.at("spec");
    let has_api_volume = (spec.list("volumes").iter()).any(|volume| {
        API_VOLUMES
            .iter()
            .any(|source| volume.at(source).is_object())
    });
    if has_api_volume || !references_of(spec).is_empty() || !spec.list("resourceClaims").is_empty()
    {
        return Err(
            "a static pod cannot use service accounts, Secrets, ConfigMaps, claims, or projected and CSI volumes".to_owned(),
        );
    }
    let mut pod = Pod::from_json(&object.to_vec()).map_err(|error| error.to_string())?;
    // The kubelet treats every static pod as critical, because no controller would replace one that it evicts.
    let spec = pod.spec.get_or_insert_default();
    spec.priority = spec.priority.max(Some(CRITICAL_PRIORITY));
    Ok(pod)
}

/// Gives the pod of a manifest its name, UID and node, and the kubelet's annotations and toleration
/// (`pkg/kubelet/config/common.go`). Drops the metadata and status that only an API server sets.
fn for_node(given: Pod, file: &str, node: &str, now: Timestamp) -> Pod {
    let content = serde_json::to_vec(&(&given, file, node)).unwrap_or_default();
    let uid = hex::encode(&Sha256::digest(content)[..16]);
    let name = format!("{}-{node}", given.metadata.name());
    let namespace = given.metadata.namespace.filter(|name| !name.is_empty());
    let mut annotations = given.metadata.annotations.unwrap_or_default();
    annotations.remove(MIRROR_POD);
    for (key, value) in [
        (SOURCE_ANNOTATION, SOURCE_FILE),
        (FILE, file),
        (HASH, &uid),
        (SEEN, &now.to_string()),
    ] {
        annotations.insert(key.to_owned(), value.to_owned());
    }
    let mut spec = given.spec.unwrap_or_default();
    spec.node_name = Some(node.to_owned());
    let toleration = Toleration {
        operator: Some("Exists".to_owned()),
        effect: Some(TaintEffect::NoExecute.to_string()),
        ..Toleration::default()
    };
    let tolerations = spec.tolerations.get_or_insert_default();
    if !tolerations.contains(&toleration) {
        tolerations.push(toleration);
    }
    Pod {
        metadata: ObjectMeta {
            name: Some(name),
            namespace: namespace.or(Some("default".to_owned())),
            uid: Some(uid),
            labels: given.metadata.labels,
            annotations: Some(annotations),
            creation_timestamp: Some(Time(now)),
            ..ObjectMeta::default()
        },
        spec: Some(spec),
        status: None,
    }
}

#[cfg(test)]
mod tests {
    use corten_api::rules::pod::is_critical;

    use super::*;
    use crate::pod::is_static;

    const WEB: &str = "apiVersion: v1\nkind: Pod\nmetadata: {name: web, uid: ../x, resourceVersion: '7'}\nspec:\n  containers: [{name: c, image: i}]\n";

    fn parsed(text: &str) -> Result<Pod, String> {
        parse(text.as_bytes(), "web.yaml", "h1", Timestamp::now())
    }

    #[test]
    fn a_static_pod_is_replaced_when_its_manifest_changes_and_not_for_a_comment() {
        let pod = parsed(WEB).unwrap();
        assert_eq!(pod.metadata.name(), "web-h1");
        assert!(is_static(&pod) && is_critical(&pod));
        let uid = |text: &str| parsed(text).unwrap().metadata.uid;
        assert_eq!(uid(&format!("# A comment.\n{WEB}")), pod.metadata.uid);
        assert_ne!(uid(&WEB.replace("image: i", "image: j")), pod.metadata.uid);
    }

    #[test]
    fn a_pod_from_the_api_cannot_pose_as_static() {
        let mut pod = parsed(WEB).unwrap();
        pod.metadata.resource_version = Some("7".to_owned());
        assert!(!is_static(&pod));
    }

    #[test]
    fn a_manifest_that_the_api_would_refuse_or_that_needs_the_api_is_refused() {
        for (text, named) in [
            (WEB.replace("kind: Pod", "kind: Service"), "Service"),
            (WEB.replace("name: web, ", ""), "no name"),
            (WEB.replace("name: c", "name: ../c"), "containers[0].name"),
            (
                WEB.replace("name: web", "name: web, namespace: ../x"),
                "namespace",
            ),
            (format!("{WEB}  hostnetwork: true"), "hostnetwork"),
            (format!("{WEB}  serviceAccountName: a"), "service accounts"),
            (
                format!("{WEB}  volumes: [{{name: v, secret: {{secretName: s}}}}]"),
                "Secrets",
            ),
        ] {
            let error = parsed(&text).unwrap_err();
            assert!(error.contains(named), "{text}: {error}");
        }
    }
}
