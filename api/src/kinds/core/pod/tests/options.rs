//! Tests of the validation of stop signals, probe protocols, file owners, seccomp images and limit-only resources.

use super::*;

#[test]
fn a_stop_signal_must_exist_on_the_operating_system_that_the_pod_names() {
    let at = "spec.containers[0].lifecycle.stopSignal";
    for (os, signal, expected) in [
        (json!({"name": "linux"}), "SIGRTMIN+15", String::new()),
        (
            json!({"name": "windows"}),
            "SIGHUP",
            format!(r#"{at}: Unsupported value: "SIGHUP": supported values: "SIGKILL", "SIGTERM""#),
        ),
        (
            Value::Null,
            "SIGTERM",
            format!("{at}: Forbidden: may not be set for containers with empty `spec.os.name`"),
        ),
    ] {
        let mut sent = with(pod(), "/spec/os", os);
        sent["spec"]["containers"][0]["lifecycle"] = json!({"stopSignal": signal});
        assert_eq!(create(&Pod, sent).concat(), expected);
    }
}

#[test]
fn a_probe_uses_http2_only_in_clear_text_and_without_a_host() {
    let probe = "/spec/containers/0/livenessProbe";
    check(&[
        (
            probe,
            json!({"httpGet": {"port": 80, "protocol": "HTTP2"}}),
            &[],
        ),
        (
            probe,
            json!({"httpGet": {"port": 80, "protocol": "HTTP3"}}),
            &[
                r#"spec.containers[0].livenessProbe.httpGet.protocol: Unsupported value: "HTTP3": supported values: "HTTP1", "HTTP2""#,
            ],
        ),
        (
            probe,
            json!({"httpGet": {"port": 80, "protocol": "HTTP2", "scheme": "HTTPS", "host": "h"}}),
            &[
                r#"spec.containers[0].livenessProbe.httpGet.protocol: Invalid value: "HTTP2": is only supported with HTTP (H2C)"#,
            ],
        ),
        (
            probe,
            json!({"httpGet": {"port": 80, "protocol": "HTTP2", "host": "h"}}),
            &[
                r#"spec.containers[0].livenessProbe.httpGet.host: Invalid value: "h": must be empty when `protocol` is "HTTP2""#,
            ],
        ),
        (
            probe,
            json!({"grpc": {"port": 80, "mode": "SSL"}}),
            &[
                r#"spec.containers[0].livenessProbe.grpc.mode: Unsupported value: "SSL": supported values: "Plaintext", "TLS""#,
            ],
        ),
    ]);
}

#[test]
fn modes_and_owners_in_volumes_have_bounds() {
    let item = json!({"key": "k", "path": "p", "user": -1});
    check(&[
        ("/spec/volumes/0/emptyDir/mode", json!(0o1777), &[]),
        (
            "/spec/volumes/0/emptyDir/mode",
            json!(0o2000),
            &[
                "spec.volumes[0].emptyDir.mode: Invalid value: 1024: must be a number between 0 and 01777 (octal), both inclusive",
            ],
        ),
        (
            "/spec/volumes/0",
            json!({"name": "v", "secret": {"secretName": "s", "defaultUser": -1, "items": [item]}}),
            &[
                "spec.volumes[0].secret.defaultUser: Invalid value: -1: must be between 0 and 2147483647, inclusive",
                "spec.volumes[0].secret.items[0].user: Invalid value: -1: must be between 0 and 2147483647, inclusive",
            ],
        ),
    ]);
}

#[test]
fn a_seccomp_profile_cannot_come_from_an_image() {
    check(&[(
        "/spec/securityContext",
        json!({"seccompProfile": {"type": "RuntimeDefault", "oci": {"ref": "r"}}}),
        &[
            r#"spec.securityContext.seccompProfile.oci: Invalid value: "": may only be specified when `type` is "OCI""#,
        ],
    )]);
}

#[test]
fn limits_of_pids_and_swap_are_refused_and_never_become_requests() {
    check(&[
        (
            "/spec/resources",
            json!({"limits": {"pids": "200"}}),
            &["spec.resources.limits[pids]: Forbidden: requires the PerPodPIDLimit feature gate"],
        ),
        (
            "/spec/resources",
            json!({"requests": {"pids": "200"}}),
            &[
                "spec.resources.requests[pids]: Forbidden: pids may only be specified in limits, not requests",
            ],
        ),
        (
            "/spec/containers/0/resources/limits/swap",
            json!("1Gi"),
            &[
                r#"spec.containers[0].resources.limits[swap]: Invalid value: "swap": must be a standard resource type or fully qualified"#,
                r#"spec.containers[0].resources.limits[swap]: Invalid value: "swap": must be a standard resource for containers"#,
            ],
        ),
    ]);
}

#[test]
fn the_error_for_a_toleration_key_comes_last() {
    let toleration = json!({"key": "a b", "operator": "Exists", "effect": "Sometimes"});
    let errors = create(&Pod, with(pod(), "/spec/tolerations", json!([toleration])));
    let paths = Vec::from_iter(errors.iter().filter_map(|error| error.split(':').next()));
    assert_eq!(
        paths,
        ["spec.tolerations[0].effect", "spec.tolerations[0].key"]
    );
}
