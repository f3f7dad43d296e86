//! Aggregated API servers, and request-header authentication.

use corten_apiserver::config::FrontProxy;
use corten_apiserver::http::request::{Body, empty};
use corten_apiserver::http::respond;
use corten_apiserver::{Config, Server};
use corten_base::pki::{Authority, CertRequest};
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tls::TlsFiles;
use http::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::remote::{Remote, create_service, redirect};
use super::*;
use crate::harness::until;

const API_SERVICES: &str = "/apis/apiregistration.k8s.io/v1/apiservices";
const CUPS: &str = "/apis/tea.example.org/v1/namespaces/default/cups";
const AGGREGATED: &str = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList";

fn tea(head: &http::request::Parts, body: &Value) -> Option<Response<Body>> {
    let resource = |name: &str| json!({"name": name, "singularName": "", "kind": "Cup", "namespaced": true, "verbs": ["get"]});
    Some(respond::json(
        &match head.uri.path().trim_start_matches(CUPS) {
            "/apis/tea.example.org/v1" => {
                json!({"groupVersion": "tea.example.org/v1", "resources": [resource("cups"), resource("cups/status")]})
            }
            "/openapi/v3" => {
                json!({"paths": {"apis/tea.example.org/v1": {"serverRelativeURL": "/x?hash=AB"}}})
            }
            "/openapi/v2" => {
                json!({"paths": {CUPS: {}, "/other": {}}, "definitions": {"Cup": {"type": "object"}, "io.k8s.api.core.v1.Pod": {}}})
            }
            "/moved" => return redirect("/elsewhere"),
            "/c/exec" => {
                return Response::builder()
                    .status(101)
                    .header("connection", "upgrade")
                    .header("upgrade", "echo")
                    .body(empty())
                    .ok();
            }
            path => json!({"path": path, "received": body}),
        }.into(),
    ))
}

/// Writes a front-proxy CA and its client certificates `front-proxy-client` and `other-proxy` into the directory of the
/// test users' certificates.
fn with_front_proxy(config: &mut Config) {
    let dir = config
        .client_ca_file
        .as_ref()
        .and_then(|file| file.parent())
        .expect("a directory");
    let ca = Authority::create("proxy-ca").expect("a CA");
    ca.write(dir, "proxy-ca").expect("written");
    for name in ["other-proxy", FrontProxy::CLIENT_NAME] {
        let cert = dir.join(format!("{name}.crt"));
        let key = dir.join(format!("{name}.key"));
        let request = CertRequest {
            common_name: name.to_owned(),
            ..CertRequest::default()
        };
        ca.issue_to_files(&request, &cert, &key).expect("issued");
        config.front_proxy = FrontProxy::of(TlsFiles {
            ca: dir.join("proxy-ca.crt"),
            cert,
            key,
        });
    }
}

async fn start_tea() -> (Api, Remote) {
    let api = Api::start(with_front_proxy).await;
    let remote = Remote::start(Some(&api.dir().join("proxy-ca.crt")), tea).await;
    let spec = json!({
        "group": "tea.example.org", "version": "v1", "groupPriorityMinimum": 20_000, "versionPriority": 1,
        "service": remote.service(), "caBundle": remote.bundle,
    });
    let built_in = with_spec("v1.apps", with(spec.clone(), json!({"group": "apps"})));
    expect(
        &post(&api, API_SERVICES, built_in).await,
        422,
        "built-in group version",
    );
    create_service(&api).await;
    create(&api, API_SERVICES, with_spec("v1.tea.example.org", spec)).await;
    wait_for_reason(&api, "v1.tea.example.org", "Passed").await;
    (api, remote)
}

async fn wait_for_reason(api: &Api, name: &str, reason: &str) {
    until(reason, async || {
        let object = api
            .rest("jane", "GET", &format!("{API_SERVICES}/{name}"), None)
            .await
            .json();
        (object["status"]["conditions"][0]
            .get("reason")
            .unwrap_or(&object["reason"])
            == reason)
            .then_some(())
    })
    .await;
}

fn with_headers(method: &str, path: &str, headers: &[(&'static str, &str)]) -> Request<Body> {
    let mut request = request(
        method,
        path,
        "application/json",
        if method == "POST" {
            full("{}")
        } else {
            empty()
        },
    );
    for (name, value) in headers {
        request
            .headers_mut()
            .append(*name, value.parse().expect("a header value"));
    }
    request
}

#[tokio::test]
async fn the_aggregated_server_gets_authorized_requests_with_the_authenticated_user() {
    let (api, remote) = start_tea().await;
    expect(&api.rest("nobody", "GET", CUPS, None).await, 403, "");
    let claims = [
        ("x-remote-user", "someone"),
        ("x-remote-group", "others"),
        ("authorization", "Bearer x"),
    ];
    let reply = api
        .send(
            "jane",
            with_headers("POST", &format!("{CUPS}?a=b=c"), &claims),
        )
        .await;
    assert_eq!(expect(&reply, 200, "")["received"], json!({}));
    let mut seen = remote.take();
    seen.retain(|seen| seen.head.uri.path() == CUPS);
    assert_eq!((seen.len(), seen[0].head.uri.query()), (1, Some("a=b%3Dc")));
    let values = |name: &str| Vec::from_iter(seen[0].head.headers.get_all(name));
    assert_eq!(values("x-remote-user"), ["jane"]);
    assert_eq!(values("x-remote-group"), ["system:authenticated"]);
    assert_eq!(
        values("x-remote-extra-authentication.kubernetes.io%2fcredential-id").len(),
        1
    );
    assert!(values("authorization").is_empty());
    expect(
        &api.rest("jane", "GET", &format!("{CUPS}/moved"), None)
            .await,
        502,
        "redirect",
    );
    expect(
        &api.rest("jane", "GET", &format!("{CUPS}/./c"), None).await,
        400,
        "",
    );

    let stream = TokioIo::new(api.tls("jane", false).await);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(stream).await.unwrap();
    spawn(
        "test-client",
        TaskKind::Connection,
        connection.with_upgrades(),
    );
    let upgrade = with_headers(
        "GET",
        &format!("{CUPS}/c/exec"),
        &[("connection", "upgrade"), ("upgrade", "echo")],
    );
    let response = sender.send_request(upgrade).await.unwrap();
    let mut stream = TokioIo::new(hyper::upgrade::on(response).await.unwrap());
    stream.write_u32(42).await.unwrap();
    stream.flush().await.unwrap();
    assert_eq!(stream.read_u32().await.unwrap(), 42);
}

// Only a connection that no other request shares can be charged to a tenant's share of a node's tunnel.
#[tokio::test]
async fn a_tenants_watch_of_an_aggregated_api_has_a_connection_of_its_own() {
    let (api, remote) = start_tea().await;
    for query in ["", "?watch=1", "?watch=1", ""] {
        let path = format!("{CUPS}{query}");
        expect(&api.rest("jane", "GET", &path, None).await, 200, "");
    }
    let seen = remote.take();
    let watches = seen
        .iter()
        .filter(|it| it.head.uri.query() == Some("watch=1"));
    let on_connection = |port| seen.iter().filter(|it| it.client_port == port).count();
    let requests = watches.map(|watch| on_connection(watch.client_port));
    assert_eq!(Vec::from_iter(requests), [1, 1]);
}

#[tokio::test]
async fn discovery_and_openapi_include_the_aggregated_server() {
    let (api, _remote) = start_tea().await;
    assert_eq!(
        get(&api, "/apis").await["groups"][0]["name"],
        "tea.example.org"
    );
    assert_eq!(
        get(&api, "/apis/tea.example.org").await["preferredVersion"]["version"],
        "v1"
    );
    assert_eq!(
        get(&api, "/apis/tea.example.org/v1").await["resources"][0]["name"],
        "cups"
    );
    let index = get(&api, "/openapi/v3").await;
    let url = index["paths"]["apis/tea.example.org/v1"]["serverRelativeURL"]
        .as_str()
        .unwrap();
    assert_eq!(
        get(&api, url).await["path"],
        "/openapi/v3/apis/tea.example.org/v1"
    );
    let v2 = get(&api, "/openapi/v2").await;
    assert!(v2["paths"][CUPS].is_object() && v2["paths"]["/other"].is_null());
    assert!(
        ["Cup", "io.k8s.api.core.v1.Pod"]
            .iter()
            .all(|name| v2["definitions"][name]["type"] == "object")
    );
}

#[tokio::test]
async fn availability_follows_the_service_and_the_certificate() {
    let (api, _remote) = start_tea().await;
    let discovered = async || {
        let reply = api
            .send(
                "jane",
                with_headers("GET", "/apis", &[("accept", AGGREGATED)]),
            )
            .await;
        let version = &reply.json()["items"][0]["versions"][0];
        assert_eq!(
            version["resources"][0]["subresources"][0]["subresource"],
            "status"
        );
        version["freshness"].clone()
    };
    assert_eq!(discovered().await, "Current");
    delete(&api, "/api/v1/namespaces/default/services/remote").await;
    wait_for_reason(&api, "v1.tea.example.org", "ServiceNotFound").await;
    assert_eq!(discovered().await, "Stale");
    expect(
        &api.rest("jane", "GET", CUPS, None).await,
        503,
        "is not available",
    );
    create_service(&api).await;
    wait_for_reason(&api, "v1.tea.example.org", "Passed").await;

    let path = format!("{API_SERVICES}/v1.tea.example.org");
    patch(
        &api,
        &path,
        json!({"spec": {"caBundle": Remote::start(None, tea).await.bundle}}),
    )
    .await;
    wait_for_reason(&api, "v1.tea.example.org", "FailedDiscoveryCheck").await;
    patch(
        &api,
        &path,
        json!({"spec": {"caBundle": null, "insecureSkipTLSVerify": true}}),
    )
    .await;
    wait_for_reason(&api, "v1.tea.example.org", "Passed").await;
    delete(&api, &path).await;
    expect(&api.rest("jane", "GET", CUPS, None).await, 404, "");
    assert_ne!(
        get(&api, "/apis").await["groups"][0]["name"],
        "tea.example.org"
    );
}

#[tokio::test]
async fn each_local_group_version_has_an_api_service() {
    let api = start().await;
    define_limits(&api).await;
    for name in ["v1.", "v1.apps", "v1.example.org"] {
        wait_for_reason(&api, name, "Local").await;
    }
    let path = format!("{API_SERVICES}/v1.example.org");
    let service = json!({"spec": {"service": {"namespace": "default", "name": "remote"}}});
    expect(&patch(&api, &path, service).await, 200, "");
    crate::harness::until("an edit is undone", async || {
        let reply = api.rest("jane", "GET", &path, None).await;
        (reply.code == 200 && reply.json()["spec"]["service"].is_null()).then_some(())
    })
    .await;
    delete(&api, DEFINITIONS).await;
    wait_for_reason(&api, "v1.example.org", "NotFound").await;
}

#[tokio::test]
async fn only_an_allowed_front_proxy_names_users_in_headers() {
    let mut used = Config::default();
    let api = Api::start(|config| {
        with_front_proxy(config);
        used = config.clone();
    })
    .await;
    let claim = [("x-remote-user", "someone")];
    for (certificate, headers, user) in [
        (FrontProxy::CLIENT_NAME, &claim[..], Some("someone")),
        (FrontProxy::CLIENT_NAME, &[], None),
        ("other-proxy", &claim, None),
        ("dev", &claim, Some("dev")),
    ] {
        let review = with_headers(
            "POST",
            "/apis/authentication.k8s.io/v1/selfsubjectreviews",
            headers,
        );
        let review = expect(
            &api.send(certificate, review).await,
            user.map_or(401, |_| 201),
            "",
        );
        assert_eq!(review["status"]["userInfo"]["username"].as_str(), user);
    }
    let path = "/api/v1/namespaces/kube-system/configmaps/extension-apiserver-authentication";
    let data = until("the CA is published", async || {
        api.rest("jane", "GET", path, None)
            .await
            .json()
            .get("data")
            .cloned()
    })
    .await;
    assert_eq!(
        data["requestheader-client-ca-file"],
        std::fs::read_to_string(api.dir().join("proxy-ca.crt")).unwrap()
    );
    assert_eq!(
        data["requestheader-allowed-names"],
        r#"["front-proxy-client"]"#
    );

    used.front_proxy.requestheader_client_ca_file = used.client_ca_file.clone();
    let refused = Server::build_on(&used, corten_store_services::memory::channel())
        .await
        .err();
    assert!(
        format!("{refused:?}").contains("it must sign nothing else"),
        "{refused:?}"
    );
}
