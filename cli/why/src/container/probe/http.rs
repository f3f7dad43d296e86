//! Explains an HTTP probe whose request is the wrong one for the program.

use corten_api::messages::probe::ProbeFailure;
use k8s_openapi::api::core::v1::HTTPGetAction;
use serde_json::{Value, json};

use crate::container::Subject;
use crate::finding::Cause;
use crate::text::or_empty;

/// Words in lower case with which a client reports that its peer does not speak TLS.
const NOT_TLS: [&str; 4] = ["corrupt message", "handshake", "https client", "tls"];
/// Words in lower case with which a client reports that its peer does not speak plain HTTP/1.
const NOT_HTTP: [&str; 2] = ["invalid http", "malformed http"];

/// Returns a more exact cause than `failure`, if what the probe `got` shows that its request `get` is wrong. The fix
/// changes each probe of the container that sends the same request.
pub(super) fn cause(
    subject: &Subject<'_>,
    get: &HTTPGetAction,
    got: &str,
    failure: &Cause,
) -> Option<Cause> {
    let because = |why: &str, advice: &str, fields: Value| {
        let cause = Cause {
            summary: format!("{}, because {why}", failure.summary),
            ..failure.clone()
        };
        let container = subject.spec;
        let probes = [
            ("startupProbe", &container.startup_probe),
            ("livenessProbe", &container.liveness_probe),
            ("readinessProbe", &container.readiness_probe),
        ];
        let alike = probes.into_iter().filter(|(_, it)| {
            it.as_ref()
                .is_some_and(|it| it.http_get.as_ref() == Some(get))
        });
        let patch = alike.map(|(field, _)| (field, json!({"httpGet": fields})));
        cause.fix(advice, subject.patch(Value::from_iter(patch)))
    };
    let has_status = |status| got.contains(&ProbeFailure::HttpStatus { status }.to_string());
    let has_any = |words: &[&str]| words.iter().any(|it| got.to_lowercase().contains(it));
    let path = or_empty(&get.path);
    let uses_tls = or_empty(&get.scheme) == "HTTPS";
    let uses_http2 = or_empty(&get.protocol) == "HTTP2";
    let is_loopback = matches!(or_empty(&get.host), "localhost" | "127.0.0.1" | "::1");
    Some(
        if is_loopback && subject.case.spec.host_network != Some(true) {
            because(
                "its `host` is the node's loopback, and not the pod's",
                "Remove `host`. The program must then listen on the pod's address.",
                json!({"host": null}),
            )
        } else if ProbeFailure::is_http_not_found(got) {
            let why = format!("the program has no path {path}");
            let advice = "Probe a path that it serves. If it is configured with a prefix, the probe needs that too.";
            because(&why, advice, json!({"path": "<PATH>"}))
        } else if has_status(401) || has_status(403) {
            let why = format!("the program wants a login for {path}");
            let advice = "Probe a path that is open to all, or use a tcpSocket probe.";
            because(&why, advice, json!({"path": "<PATH>"}))
        } else if uses_tls && has_any(&NOT_TLS) && !ProbeFailure::is_timeout(got) {
            let why = "it uses HTTPS, and the program does not";
            because(why, "Probe with HTTP.", json!({"scheme": "HTTP"}))
        } else if uses_http2 && has_any(&["http2"]) {
            let why = "it uses HTTP/2 without TLS, and the program does not";
            because(why, "Probe with HTTP/1.", json!({"protocol": null}))
        } else if !uses_tls
            && !uses_http2
            && (has_any(&NOT_HTTP) || (has_status(400) && wants_tls(subject, get)))
        {
            let why = "it uses plain HTTP, and the program does not";
            let advice = "Probe with HTTPS. For a port with gRPC or another protocol, use a grpc or tcpSocket probe. For HTTP/2 without TLS, set protocol to HTTP2.";
            because(why, advice, json!({"scheme": "HTTPS"}))
        } else if has_status(400) && !has_host_header(get) {
            because(
                "the program refuses its request, which has the pod's address as its Host",
                "Send a host name that the program accepts. If the port has TLS, set the scheme HTTPS instead.",
                json!({"httpHeaders": with_host_header(get)}),
            )
        } else {
            return None;
        },
    )
}

/// Whether the number or the name of the probe's port is one that people choose for TLS.
fn wants_tls(subject: &Subject<'_>, get: &HTTPGetAction) -> bool {
    let port = json!(get.port);
    let mut declared = subject.spec.ports.iter().flatten();
    let declared = declared.find(|it| port == json!(it.container_port) || port == json!(it.name));
    let text = format!("{port} {}", json!(declared));
    text.contains("443") || text.contains("https")
}

fn has_host_header(get: &HTTPGetAction) -> bool {
    let mut headers = get.http_headers.iter().flatten();
    headers.any(|it| it.name.eq_ignore_ascii_case("host"))
}

fn with_host_header(get: &HTTPGetAction) -> Vec<Value> {
    let others = get.http_headers.iter().flatten().map(|it| json!(it));
    others
        .chain([json!({"name": "Host", "value": "<HOST>"})])
        .collect()
}
