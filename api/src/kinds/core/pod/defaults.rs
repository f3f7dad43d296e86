//! Defaults of pods and pod templates.

use corten_json::{Value, json};

use super::set_service_account;
use crate::json::{Get, default_absent, default_to, items_at, object_at, remove, set};
use crate::kinds::core::persistent_volume_claim;
use crate::kinds::core::volume_source::default_source;
use crate::quantity::Quantity;
use crate::rules::resources::is_limit_only;

/// The default `defaultMode` of the files in secret, configMap, downwardAPI and projected volumes.
const FILE_MODE: i64 = 0o644;
/// The default lifetime of a projected service account token: one hour.
const TOKEN_SECONDS: i64 = 3600;

/// Fills in the defaults of a workload's pod template.
pub fn default_template(template: &mut Value) {
    object_at(template, "metadata");
    if let Some(spec) = object_at(template, "spec") {
        default_spec(spec);
    }
}

/// Fills in the defaults of a pod spec that apply to both pods and pod templates.
pub fn default_spec(spec: &mut Value) {
    for volume in items_at(spec, "volumes") {
        default_volume(volume);
    }
    for key in ["initContainers", "containers", "ephemeralContainers"] {
        containers(spec, key);
    }
    default_to(spec, "restartPolicy", "Always");
    default_to(spec, "terminationGracePeriodSeconds", 30);
    default_to(spec, "dnsPolicy", "ClusterFirst");
    let account = match spec.text("serviceAccountName") {
        "" => spec.text("serviceAccount").to_owned(),
        name => name.to_owned(),
    };
    if !account.is_empty() {
        set_service_account(spec, &account);
    }
    for secret in items_at(spec, "imagePullSecrets") {
        if secret.is_empty_at("name") {
            remove(secret, "name");
        }
    }
    object_at(spec, "securityContext");
    default_to(spec, "schedulerName", crate::rules::keys::DEFAULT_SCHEDULER);
    canonicalize_quantities(spec, "overhead");
}

/// Fills in the defaults that only pods get, and pod templates do not: resource requests from limits, host ports for
/// the host network, and `enableServiceLinks`.
pub(super) fn pod_only(spec: &mut Value) {
    for key in ["initContainers", "containers"] {
        for container in items_at(spec, key) {
            if let Some(resources) = container.get_mut("resources") {
                requests_from_limits(resources, |name| !is_limit_only(name));
            }
        }
    }
    default_to(spec, "enableServiceLinks", true);
    if spec.flag("hostNetwork") {
        host_ports(spec);
    }
}

/// Adds the status fields that Go always serializes, which some clients assume are present.
pub(super) fn status(status: &mut Value) {
    // If `podIP` and the first entry of `podIPs` disagree, `podIP` wins, because older nodes set only that field.
    let first = status.text("podIP").to_owned();
    let known = status.list("podIPs").first().map_or("", |ip| ip.text("ip"));
    if !first.is_empty() && first != known {
        set(status, "podIPs", json!([{"ip": first}]));
    } else if first.is_empty() && !known.is_empty() {
        let known = known.to_owned();
        set(status, "podIP", known);
    }
    for condition in items_at(status, "conditions") {
        default_absent(condition, "lastProbeTime", Value::Null);
        default_absent(condition, "lastTransitionTime", Value::Null);
    }
    for key in [
        "initContainerStatuses",
        "containerStatuses",
        "ephemeralContainerStatuses",
    ] {
        for container in items_at(status, key) {
            object_at(container, "lastState");
            let state = object_at(container, "state");
            if let Some(running) = state.and_then(|state| state.get_mut("running")) {
                default_absent(running, "startedAt", Value::Null);
            }
        }
    }
}

/// Fills in the defaults of each container in the pod spec's list `key`, such as `initContainers`.
pub(super) fn containers(spec: &mut Value, key: &str) {
    for container in items_at(spec, key) {
        default_container(container);
    }
}

fn default_container(container: &mut Value) {
    for port in items_at(container, "ports") {
        default_to(port, "protocol", "TCP");
    }
    for variable in items_at(container, "env") {
        if let Some(field) = variable
            .get_mut("valueFrom")
            .and_then(|from| from.get_mut("fieldRef"))
        {
            default_to(field, "apiVersion", "v1");
        }
    }
    for probe in ["livenessProbe", "readinessProbe", "startupProbe"] {
        if let Some(probe) = container.get_mut(probe).filter(|probe| probe.is_object()) {
            default_probe(probe);
        }
    }
    for hook in ["postStart", "preStop"] {
        let handler = container
            .get_mut("lifecycle")
            .and_then(|lifecycle| lifecycle.get_mut(hook));
        if let Some(http) = handler.and_then(|handler| handler.get_mut("httpGet")) {
            default_http(http);
        }
    }
    if let Some(resources) = object_at(container, "resources") {
        canonicalize_quantities(resources, "limits");
        canonicalize_quantities(resources, "requests");
    }
    default_to(container, "terminationMessagePath", "/dev/termination-log");
    default_to(container, "terminationMessagePolicy", "File");
    if container.is_empty_at("imagePullPolicy") {
        let policy = pull_policy(container.text("image"));
        set(container, "imagePullPolicy", policy);
    }
}

/// The default `imagePullPolicy` for an image reference. An image with no tag or the tag `latest` may change under its
/// name, so it is always pulled unless it has a digest.
fn pull_policy(image: &str) -> &'static str {
    let name = image.rsplit('/').next().unwrap_or(image);
    if name.contains('@') {
        return "IfNotPresent";
    }
    match name.split_once(':') {
        None | Some((_, "latest")) => "Always",
        Some(_) => "IfNotPresent",
    }
}

fn default_probe(probe: &mut Value) {
    for (key, value) in [
        ("timeoutSeconds", 1),
        ("periodSeconds", 10),
        ("successThreshold", 1),
        ("failureThreshold", 3),
    ] {
        if probe.int(key).unwrap_or(0) == 0 {
            set(probe, key, value);
        }
    }
    if let Some(http) = probe.get_mut("httpGet").filter(|http| http.is_object()) {
        default_http(http);
    }
    if let Some(grpc) = probe.get_mut("grpc").filter(|grpc| grpc.is_object())
        && !grpc.has("service")
    {
        set(grpc, "service", "");
    }
}

fn default_http(http: &mut Value) {
    default_to(http, "path", "/");
    default_to(http, "scheme", "HTTP");
}

fn host_ports(spec: &mut Value) {
    for key in ["containers", "initContainers"] {
        for container in items_at(spec, key) {
            for port in items_at(container, "ports") {
                if port.int("hostPort").unwrap_or(0) == 0 {
                    let number = port.at("containerPort").clone();
                    set(port, "hostPort", number);
                }
            }
        }
    }
}

pub(super) fn requests_from_limits(resources: &mut Value, which: impl Fn(&str) -> bool) {
    if resources.is_empty_at("limits") {
        return;
    }
    let limits = resources.at("limits").clone();
    if let Some(requests) = object_at(resources, "requests") {
        for (name, raw) in limits.as_object().into_iter().flatten() {
            if which(name) && !requests.has(name) {
                set(requests, name, raw.clone());
            }
        }
    }
}

/// Rewrites the quantities in the map at `key` in their canonical form, in which every read shows them. Malformed
/// quantities are left for validation to reject.
pub(crate) fn canonicalize_quantities(object: &mut Value, key: &str) {
    let Some(map) = object.get_mut(key).and_then(Value::as_object_mut) else {
        return;
    };
    for raw in map.values_mut() {
        if let Ok(quantity) = Quantity::from_json(raw) {
            *raw = Value::from(quantity.to_string());
        }
    }
}

fn default_volume(volume: &mut Value) {
    let has_source = volume
        .as_object()
        .is_some_and(|map| map.iter().any(|(k, v)| k != "name" && !v.is_null()));
    if !has_source {
        set(volume, "emptyDir", json!({}));
    }
    for key in ["secret", "configMap", "downwardAPI", "projected"] {
        if let Some(source) = volume.get_mut(key).filter(|source| source.is_object()) {
            default_to(source, "defaultMode", FILE_MODE);
        }
    }
    if let Some(source) = volume.get_mut("downwardAPI") {
        default_downward(source);
    }
    if let Some(projected) = volume.get_mut("projected") {
        for source in items_at(projected, "sources") {
            if let Some(downward) = source.get_mut("downwardAPI") {
                default_downward(downward);
            }
            if let Some(token) = source
                .get_mut("serviceAccountToken")
                .filter(|token| token.is_object())
            {
                default_to(token, "expirationSeconds", TOKEN_SECONDS);
            }
        }
    }
    default_source(volume);
    let claim = volume
        .get_mut("ephemeral")
        .and_then(|e| e.get_mut("volumeClaimTemplate"));
    if let Some(claim) = claim {
        object_at(claim, "metadata");
        if let Some(spec) = object_at(claim, "spec") {
            persistent_volume_claim::default_spec(spec);
        }
    }
    if let Some(image) = volume.get_mut("image").filter(|source| source.is_object())
        && image.is_empty_at("pullPolicy")
    {
        let policy = pull_policy(image.text("reference"));
        set(image, "pullPolicy", policy);
    }
}

fn default_downward(source: &mut Value) {
    for item in items_at(source, "items") {
        if let Some(field) = item.get_mut("fieldRef").filter(|field| field.is_object()) {
            default_to(field, "apiVersion", "v1");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pull_policies_follow_the_tag() {
        let cases = [
            ("nginx", "Always"),
            ("nginx:latest", "Always"),
            ("nginx:1.25", "IfNotPresent"),
            ("localhost:5000/nginx", "Always"),
            ("localhost:5000/a/nginx:v1", "IfNotPresent"),
            ("nginx@sha256:abc", "IfNotPresent"),
        ];
        for (image, expected) in cases {
            assert_eq!(pull_policy(image), expected, "{image}");
        }
    }

    #[test]
    fn volumes() {
        let cases = [
            (json!({"name": "a"}), json!({"name": "a", "emptyDir": {}})),
            (
                json!({"name": "a", "secret": {"secretName": "s"}}),
                json!({"name": "a", "secret": {"secretName": "s", "defaultMode": 420}}),
            ),
            (
                json!({"name": "a", "hostPath": {"path": "/x"}}),
                json!({"name": "a", "hostPath": {"path": "/x", "type": ""}}),
            ),
            (
                json!({"name": "a", "projected": {"sources": [{"serviceAccountToken": {"path": "t"}}]}}),
                json!({"name": "a", "projected": {"defaultMode": 420,
                    "sources": [{"serviceAccountToken": {"path": "t", "expirationSeconds": 3600}}]}}),
            ),
        ];
        for (mut volume, expected) in cases {
            default_volume(&mut volume);
            assert_eq!(volume, expected);
        }
    }

    #[test]
    fn containers_and_probes() {
        let mut spec = json!({
            "hostNetwork": true,
            "serviceAccount": "robot",
            "containers": [{
                "name": "c", "image": "x:1", "ports": [{"containerPort": 80}],
                "livenessProbe": {"httpGet": {"port": 80}},
                "env": [{"name": "A", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}],
                "resources": {"limits": {"cpu": "0.5", "memory": "1024Mi"}, "requests": {"cpu": "0.1"}},
            }],
        });
        default_spec(&mut spec);
        pod_only(&mut spec);
        let container = &spec["containers"][0];
        assert_eq!(
            container["ports"],
            json!([{"containerPort": 80, "protocol": "TCP", "hostPort": 80}])
        );
        assert_eq!(
            container["livenessProbe"],
            json!({"httpGet": {"port": 80, "path": "/", "scheme": "HTTP"}, "timeoutSeconds": 1, "periodSeconds": 10,
                   "successThreshold": 1, "failureThreshold": 3})
        );
        assert_eq!(
            container["env"][0]["valueFrom"]["fieldRef"]["apiVersion"],
            "v1"
        );
        assert_eq!(
            container["resources"],
            json!({"limits": {"cpu": "500m", "memory": "1Gi"}, "requests": {"cpu": "100m", "memory": "1Gi"}})
        );
        assert_eq!(container["terminationMessagePath"], "/dev/termination-log");
        for (key, value) in [
            ("restartPolicy", json!("Always")),
            ("dnsPolicy", json!("ClusterFirst")),
            ("terminationGracePeriodSeconds", json!(30)),
            ("schedulerName", json!("default-scheduler")),
            ("securityContext", json!({})),
            ("enableServiceLinks", json!(true)),
            ("serviceAccountName", json!("robot")),
        ] {
            assert_eq!(spec[key], value, "{key}");
        }
    }
}
