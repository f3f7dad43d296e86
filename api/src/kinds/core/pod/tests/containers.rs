//! Tests of the validation of containers and their volumes. Each case makes one mistake in a valid pod.

use super::*;

#[test]
fn containers() {
    let c = "/spec/containers/0";
    check(&[
        (
            "/spec/containers",
            json!([]),
            &["spec.containers: Required value"],
        ),
        (
            &format!("{c}/name"),
            Value::Null,
            &["spec.containers[0].name: Required value"],
        ),
        (
            &format!("{c}/image"),
            Value::Null,
            &["spec.containers[0].image: Required value"],
        ),
        (
            &format!("{c}/image"),
            json!(" x"),
            &[
                "spec.containers[0].image: Invalid value: \" x\": must not have leading or trailing whitespace",
            ],
        ),
        (
            "/spec/containers/1",
            json!({"name": "c", "image": "x"}),
            &["spec.containers[1].name: Duplicate value: \"c\""],
        ),
        (
            &format!("{c}/imagePullPolicy"),
            json!("Often"),
            &[
                "spec.containers[0].imagePullPolicy: Unsupported value: \"Often\": supported values: \"Always\", \
               \"IfNotPresent\", \"Never\"",
            ],
        ),
        (
            &format!("{c}/ports/0/containerPort"),
            json!(70000),
            &[
                "spec.containers[0].ports[0].containerPort: Invalid value: 70000: must be between 1 and 65535, inclusive",
            ],
        ),
        (
            &format!("{c}/ports"),
            json!([{"containerPort": 1, "hostPort": 5}, {"containerPort": 2, "hostPort": 5}]),
            &["spec.containers[0].ports[1].hostPort: Duplicate value: \"TCP//5\""],
        ),
        ("/spec/hostNetwork", json!(true), &[]),
    ]);
}

#[test]
fn init_and_ephemeral_containers() {
    check(&[
        (
            "/spec/initContainers",
            json!([{"name": "i", "image": "x", "livenessProbe": {"exec": {"command": ["x"]}}}]),
            &[
                "spec.initContainers[0].livenessProbe: Forbidden: may not be set for init containers without \
               restartPolicy=Always",
            ],
        ),
        (
            "/spec/initContainers",
            json!([{"name": "i", "image": "x", "restartPolicy": "Always",
                    "livenessProbe": {"exec": {"command": ["x"]}}}]),
            &[],
        ),
        (
            "/spec/initContainers",
            json!([{"name": "c", "image": "x"}]),
            &["spec.initContainers[0].name: Duplicate value: \"c\""],
        ),
        (
            "/spec/ephemeralContainers",
            json!([{"name": "e", "image": "x"}]),
            &["spec.ephemeralContainers: Forbidden: cannot be set on create"],
        ),
    ]);
}

#[test]
fn environment() {
    let e = "/spec/containers/0/env/0";
    let at = "spec.containers[0].env[0]";
    check(&[
        (
            &format!("{e}/name"),
            json!(""),
            &[&format!("{at}.name: Required value")],
        ),
        (
            e,
            json!({"name": "A", "value": "1", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}}),
            &[&format!(
                "{at}.valueFrom: Invalid value: \"\": may not be specified when `value` is not empty"
            )],
        ),
        (
            e,
            json!({"name": "A", "valueFrom": {"fieldRef": {"fieldPath": "spec.x"}}}),
            &[&format!(
                "{at}.valueFrom.fieldRef.fieldPath: Invalid value: \"spec.x\": error converting fieldPath: field label not supported: spec.x"
            )],
        ),
        (
            e,
            json!({"name": "A", "valueFrom": {"fieldRef": {"fieldPath": "metadata.labels['a/b']"}}}),
            &[],
        ),
        (
            e,
            json!({"name": "A", "valueFrom": {"secretKeyRef": {"name": "s"}}}),
            &[&format!("{at}.valueFrom.secretKeyRef.key: Required value")],
        ),
        (
            "/spec/containers/0/envFrom",
            json!([{}]),
            &[
                "spec.containers[0].envFrom: Invalid value: \"\": must specify one of: `configMapRef` or `secretRef`",
            ],
        ),
    ]);
}

#[test]
fn volumes_and_mounts() {
    let v = "/spec/volumes/0";
    let m = "/spec/containers/0/volumeMounts";
    check(&[
        (
            v,
            json!({"name": "v", "emptyDir": {}, "hostPath": {"path": "/x"}}),
            &["spec.volumes[0].hostPath: Forbidden: may not specify more than 1 volume type"],
        ),
        (
            v,
            json!({"name": "v", "secret": {}}),
            &["spec.volumes[0].secret.secretName: Required value"],
        ),
        (
            v,
            json!({"name": "v", "configMap": {"name": "c", "defaultMode": 1000}}),
            &[
                "spec.volumes[0].configMap.defaultMode: Invalid value: 1000: must be a number between 0 and 0777 \
               (octal), both inclusive",
            ],
        ),
        (
            v,
            json!({"name": "v", "configMap": {"name": "c", "items": [{"key": "k", "path": "../x"}]}}),
            &[
                "spec.volumes[0].configMap.items[0].path: Invalid value: \"../x\": must not contain '..'",
            ],
        ),
        (
            v,
            json!({"name": "v", "projected": {"sources": [
                {"serviceAccountToken": {"path": "t", "expirationSeconds": 5}}]}}),
            &[
                "spec.volumes[0].projected.sources[0].serviceAccountToken.expirationSeconds: Invalid value: 5: may not \
               specify a duration less than 10 minutes",
            ],
        ),
        (
            "/spec/volumes/1",
            json!({"name": "v"}),
            &["spec.volumes[1].name: Duplicate value: \"v\""],
        ),
        (
            m,
            json!([{"name": "w", "mountPath": "/w"}]),
            &["spec.containers[0].volumeMounts[0].name: Not found: \"w\""],
        ),
        (
            m,
            json!([{"name": "v", "mountPath": "/v"}, {"name": "v", "mountPath": "/v"}]),
            &[
                "spec.containers[0].volumeMounts[1].mountPath: Invalid value: \"/v\": must be unique",
            ],
        ),
        (
            m,
            json!([{"name": "v", "mountPath": "/v", "subPath": "/a"}]),
            &[
                "spec.containers[0].volumeMounts.subPath: Invalid value: \"/a\": must be a relative path",
            ],
        ),
        (
            m,
            json!([{"name": "v", "mountPath": "/v", "mountPropagation": "Bidirectional"}]),
            &[
                "spec.containers[0].volumeMounts.mountPropagation: Forbidden: Bidirectional mount propagation is \
               available only to privileged containers",
            ],
        ),
    ]);
}

#[test]
fn probes_and_hooks() {
    let p = "/spec/containers/0/livenessProbe";
    let at = "spec.containers[0].livenessProbe";
    check(&[
        (
            p,
            json!({"periodSeconds": 5}),
            &[&format!(
                "{at}: Required value: must specify a handler type"
            )],
        ),
        (
            p,
            json!({"httpGet": {"port": 80}, "exec": {"command": ["x"]}}),
            &[&format!(
                "{at}.httpGet: Forbidden: may not specify more than 1 handler type"
            )],
        ),
        (
            p,
            json!({"httpGet": {"port": 0}, "periodSeconds": -1}),
            &[
                &format!(
                    "{at}.httpGet.port: Invalid value: 0: must be between 1 and 65535, inclusive"
                ),
                &format!(
                    "{at}.periodSeconds: Invalid value: -1: must be greater than or equal to 0"
                ),
            ],
        ),
        (
            p,
            json!({"httpGet": {"port": 80}, "successThreshold": 2}),
            &[&format!(
                "{at}.successThreshold: Invalid value: 2: must be 1"
            )],
        ),
        (
            "/spec/containers/0/lifecycle",
            json!({"preStop": {"sleep": {"seconds": 31}}}),
            &[
                "spec.containers[0].lifecycle.preStop.sleep: Invalid value: 31: must be non-negative and less than \
               terminationGracePeriodSeconds (30)",
            ],
        ),
    ]);
}

#[test]
fn resources() {
    let r = "/spec/containers/0/resources";
    let at = "spec.containers[0].resources";
    check(&[
        (
            r,
            json!({"requests": {"cpu": "3"}, "limits": {"cpu": "2"}}),
            &[&format!(
                "{at}.requests: Invalid value: \"3\": must be less than or equal to cpu limit of 2"
            )],
        ),
        (
            r,
            json!({"limits": {"memory": "-1Gi"}}),
            &[
                &format!(
                    "{at}.limits[memory]: Invalid value: \"-1Gi\": must be greater than or equal to 0"
                ),
                &format!(
                    "{at}.requests[memory]: Invalid value: \"-1Gi\": must be greater than or equal to 0"
                ),
            ],
        ),
        (
            r,
            json!({"requests": {"rubbish": "1"}}),
            &[
                &format!(
                    "{at}.requests[rubbish]: Invalid value: \"rubbish\": must be a standard resource type or fully qualified"
                ),
                &format!(
                    "{at}.requests[rubbish]: Invalid value: \"rubbish\": must be a standard resource for containers"
                ),
            ],
        ),
        (
            r,
            json!({"requests": {"example.com/x": "1"}}),
            &[&format!(
                "{at}.limits: Required value: Limit must be set for non overcommitable resources"
            )],
        ),
        (r, json!({"limits": {"example.com/x": "1"}}), &[]),
    ]);
}

#[test]
fn names_are_unique_across_lists_and_requests() {
    let claims = json!({"claims": [{"name": "a", "request": "x"}, {"name": "a", "request": "y"}, {"name": "a"}]});
    let mut pod = with(pod(), "/spec/containers/0/resources", claims);
    pod["spec"]["resourceClaims"] = json!([{"name": "a", "resourceClaimName": "a"}]);
    pod["spec"]["initContainers"] =
        json!([{"name": "i", "image": "x"}, {"name": "i", "image": "x"}]);
    assert_eq!(
        create(&Pod, pod),
        [
            "spec.containers[0].resources.claims[2]: Duplicate value: \"a\"",
            "spec.initContainers[1].name: Duplicate value: \"i\"",
        ]
    );
}
