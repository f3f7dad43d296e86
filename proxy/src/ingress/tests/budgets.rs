//! Tests of the budgets that all namespaces and clients of the ingress share: that for routes, and that for memory.

use corten_client::ObjectName;
use corten_proxy_core::ingress::routes::PartKey;

use super::connections::http2;
use super::*;

/// The names of the objects that have the warning that the budget has no room for them, and the hosts that have routes.
fn cut_and_served(routes: &Routes) -> (Vec<&str>, Vec<&str>) {
    let warnings = routes.parts.values().flat_map(|part| &part.warnings);
    let cut = warnings.filter(|warning| warning.reason == "TooManyRoutes");
    let hosts = routes
        .hosts
        .iter()
        .filter(|((frontend, _), host)| !frontend.tls && !host.routes.is_empty());
    (
        cut.filter_map(|warning| warning.owner.name.as_deref())
            .collect(),
        hosts.map(|((_, pattern), _)| pattern.as_str()).collect(),
    )
}

#[test]
fn the_youngest_routes_of_the_largest_namespace_make_room_and_come_back() {
    let listener = json!({"name": "web", "port": 80, "protocol": "HTTP"});
    let regex = json!({"path": {"type": "RegularExpression", "value": "/a+"}});
    let spec = json!({"parentRefs": [{"name": "g"}], "hostnames": ["young"], "rules": [{"matches": [regex]}]});
    let mut young = object("HTTPRoute", "large/young", spec);
    young["metadata"]["creationTimestamp"] = json!("2021-01-01T00:00:00Z");
    let mut objects = vec![
        object(
            "GatewayClass",
            "/corten",
            json!({"controllerName": "corten.dev/ingress"}),
        ),
        object(
            "Gateway",
            "large/g",
            json!({"gatewayClassName": "corten", "listeners": [listener]}),
        ),
        young,
        ingress(
            "large/old",
            &["old /a+ ImplementationSpecific a"],
            &[("use-regex", "true")],
        ),
    ];
    let mut routes = Routes::with_budget(29 << 10);
    let inputs = Inputs::default();
    let all = sources(&objects);
    routes.update(routes.all_objects(&all), Some(&all), &inputs);
    assert_eq!(cut_and_served(&routes), (vec![], vec!["old", "young"]));

    let small = || [PartKey::Ingress(ObjectName::new("small", "web"))].into();
    objects.push(ingress("small/web", &["web / Prefix a"], &[]));
    routes.update(small(), Some(&sources(&objects)), &inputs);
    assert_eq!(cut_and_served(&routes), (vec!["young"], vec!["old", "web"]));

    routes.update(small(), Some(&all), &inputs);
    assert_eq!(cut_and_served(&routes), (vec![], vec!["old", "young"]));
}

#[test]
fn an_ingress_with_access_restrictions_that_is_cut_answers_503() {
    let annotations = [("whitelist-source-range", "192.0.2.0/24")];
    let all = sources(&[ingress("admin", &["x /admin Prefix a"], &annotations)]);
    let mut routes = Routes::with_budget(0);
    routes.update(routes.all_objects(&all), Some(&all), &Inputs::default());
    assert_eq!(cut_and_served(&routes), (vec!["admin"], vec!["x"]));
    for route in routes.hosts.values().flat_map(|host| &host.routes) {
        assert_eq!(
            route.action,
            corten_ingress_config::model::Action::Refuse(503)
        );
    }
}

/// The limit of the ingress's memory in these tests. A holder of more than 512 KiB can be over its share.
const LIMIT: u64 = 50 << 20;

#[tokio::test]
async fn when_memory_is_critical_a_connection_with_queued_frames_ends_and_others_go_on() {
    let mut fixture = Fixture::new([ingress(
        "i",
        &["x / Prefix a", "y / Prefix b"],
        &[("proxy-body-size", "0")],
    )]);
    // This backend reads nothing, so that the bodies of its requests stay queued in the ingress.
    let deaf = bind();
    fixture
        .services
        .insert("a", vec![(deaf.local_addr().unwrap(), json!({}))]);
    fixture.apply();
    let mut quiet = http2(fixture.connect().await).await;
    let mut echo = async |bytes: usize| {
        let request = Request::post("http://y/").body(vec![0; bytes].into());
        let response = quiet.send_request(request.unwrap()).await.unwrap();
        assert!(
            response
                .into_body()
                .collect()
                .await
                .unwrap()
                .to_bytes()
                .len()
                > bytes
        );
    };
    // What has passed through a connection does not count against it.
    echo(4 << 20).await;
    let mut heavy = http2(fixture.connect().await).await;
    let request = Request::post("http://x/").body(vec![0; 32 << 20].into());
    let mut upload = std::pin::pin!(heavy.send_request(request.unwrap()));
    let result = soon(async {
        loop {
            fixture.server.limit_memory(LIMIT / 100 * 95, LIMIT);
            if let Ok(result) = tokio::time::timeout(Duration::from_millis(20), &mut upload).await {
                return result;
            }
        }
    });
    assert!(result.await.is_err());
    echo(1).await;
}

#[tokio::test]
async fn when_memory_is_critical_the_responses_that_a_backend_has_queued_are_freed() {
    let annotations = [("backend-protocol", "GRPC"), ("proxy-body-size", "0")];
    let fixture = Fixture::new([ingress("i", &["x / Prefix a"], &annotations)]);
    // Each client has its own address and holds little, so only the backend's namespace is over its share.
    let mut unread = Vec::new();
    for client in 1..=8 {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 1, client], 0).into()).unwrap();
        let stream = socket
            .connect(fixture.sockets[0].local_addr().unwrap())
            .await;
        let mut sender = http2(stream.unwrap()).await;
        let request = Request::post("http://x/").body(vec![0; 4 << 20].into());
        let response = sender.send_request(request.unwrap()).await.unwrap();
        unread.push((sender, response));
    }
    fixture.server.limit_memory(LIMIT / 100 * 95, LIMIT);
    for (mut sender, response) in unread {
        assert!(soon(response.into_body().collect()).await.is_err());
        let request = Request::get("http://x/").body(Full::default());
        let response = sender.send_request(request.unwrap()).await.unwrap();
        assert_eq!(response.status(), 200);
    }
}
