//! Tests of what the API server charges to tenants, who may see that, and what it refuses when memory is short.

use std::num::NonZeroU32;

use corten_apiserver::http::request::{empty, full};
use serde_json::{Value, json};

use crate::harness::{Api, config_map, request, until};

const REPORT: &str = "/apis/observations.corten.dev/v1/tenants";
const OWN_REPORT: &str = "/apis/observations.corten.dev/v1/namespaces/careless/tenants";
const MAPS: &str = "/api/v1/namespaces/careless/configmaps";
const LEASES: &str = "/apis/coordination.k8s.io/v1/namespaces/careless/leases";
const LARGE_BYTES: usize = 100 << 10;

/// Starts a server on which `dev` may do anything in the namespace `careless`.
async fn start(memory_limit_mib: u32) -> Api {
    let api = Api::start(|config| config.memory_limit = NonZeroU32::new(memory_limit_mib)).await;
    let namespace = json!({"metadata": {"name": "careless"}});
    create(&api, "admin", "/api/v1/namespaces", &namespace).await;
    let binding = json!({"metadata": {"name": "dev"}, "subjects": [{"kind": "User", "name": "dev"}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": "cluster-admin"}});
    let bindings = "/apis/rbac.authorization.k8s.io/v1/namespaces/careless/rolebindings";
    create(&api, "admin", bindings, &binding).await;
    let may_list = async || (api.rest("dev", "GET", MAPS, None).await.code == 200).then_some(());
    until("the user has its rights", may_list).await;
    api
}

async fn create(api: &Api, user: &str, path: &str, object: &Value) {
    let reply = api.rest(user, "POST", path, Some(object)).await;
    assert_eq!(reply.code, 201, "{}", reply.json());
}

/// What the API server's report says about `tenant`. Null if it does not name it.
async fn usage(api: &Api, tenant: &str) -> Value {
    let report = api.rest("admin", "GET", REPORT, None).await.json();
    let mut tenants = report["roles"][0]["tenants"]
        .as_array()
        .into_iter()
        .flatten();
    tenants
        .find(|it| it["tenant"] == tenant)
        .cloned()
        .unwrap_or_default()
}

async fn until_held(api: &Api, holds: impl Fn(usize) -> bool) {
    until("the namespace's memory is charged", async || {
        let held = usage(api, "careless").await["heldBytes"].as_u64();
        holds(usize::try_from(held.unwrap_or(0)).ok()?).then_some(())
    })
    .await;
}

/// Puts the namespace over its share on a server with a limit of 16 MiB. Memory is short until the result is dropped.
async fn exceed_share(api: &Api) -> Vec<u8> {
    let ballast = std::hint::black_box(vec![1_u8; 16 << 20]);
    create(api, "dev", MAPS, &config_map("large", 4 * LARGE_BYTES)).await;
    until_held(api, |held| held > 4 * LARGE_BYTES).await;
    let is_short = async || {
        let report = api.rest("admin", "GET", REPORT, None).await.json();
        (report["roles"][0]["shareBytes"] == 167_772).then_some(())
    };
    until("the shortage is known", is_short).await;
    ballast
}

#[tokio::test]
async fn a_namespace_is_charged_for_its_objects_writes_and_watches_until_they_are_gone() {
    let api = start(0).await;
    for number in 0..10 {
        create(
            &api,
            "dev",
            MAPS,
            &config_map(&format!("m{number}"), LARGE_BYTES),
        )
        .await;
    }
    until_held(&api, |held| {
        (10 * LARGE_BYTES..11 * LARGE_BYTES).contains(&held)
    })
    .await;
    assert!(
        api.metric(r#"corten_tenant_held_bytes{tenant="careless"}"#)
            .await
            > 1e6
    );
    let mut connection = api.h1("dev").await;
    let watch = request("GET", &format!("{LEASES}?watch=1"), "", empty());
    let response = connection.send_request(watch).await.unwrap();
    assert_eq!(api.rest("dev", "DELETE", MAPS, None).await.code, 200);
    let used = usage(&api, "careless").await;
    assert_eq!(used["open"], 1);
    for figure in ["cores", "operationsPerSecond", "writtenBytesPerSecond"] {
        assert!(used[figure].as_f64() > Some(0.0), "{figure}: {used}");
    }
    drop((response, connection));
    until_held(&api, |held| held < 10_000).await;
}

#[tokio::test]
async fn nobody_can_put_a_cost_on_a_namespace_or_see_the_others_without_rights_there() {
    let api = start(0).await;
    let forbidden = "/api/v1/namespaces/victim/pods";
    // A report leaves out a tenant that takes less than a thousandth of a core.
    until(
        "the denied requests are charged to their user",
        async || {
            assert_eq!(api.rest("dev", "GET", forbidden, None).await.code, 403);
            (!usage(&api, "user:dev").await.is_null()).then_some(())
        },
    )
    .await;
    assert_eq!(usage(&api, "victim").await, Value::Null);

    assert_eq!(api.rest("dev", "GET", REPORT, None).await.code, 403);
    let own = api.rest("dev", "GET", OWN_REPORT, None).await.json();
    let tenants = own["roles"][0]["tenants"].as_array().unwrap();
    assert_eq!(
        Vec::from_iter(tenants.iter().map(|it| &it["tenant"])),
        ["careless"]
    );
}

#[tokio::test]
async fn a_namespace_over_its_share_cannot_grow_but_can_read_renew_and_clean_up() {
    // The test's process alone takes more than this limit, so memory is short, and the share is a hundredth of it.
    let api = start(16).await;
    let mut lease = json!({"metadata": {"name": "leader"}, "spec": {"holderIdentity": "a"}});
    create(&api, "dev", LEASES, &lease).await;
    let _ballast = exceed_share(&api).await;

    let refused = api
        .rest("dev", "POST", MAPS, Some(&config_map("more", 1)))
        .await;
    let message = refused.json()["message"].to_string();
    assert_eq!(refused.code, 403);
    assert!(
        message.contains("careless holds 0.4 MiB of it, which is more than its share of 0.2 MiB"),
        "{message}"
    );
    let large = format!("{MAPS}/large");
    for (user, patch, code) in [
        ("dev", json!({"data": {"y": "grows"}}), 403),
        ("admin", json!({"data": {"y": "grows a little"}}), 200),
        (
            "admin",
            json!({"data": {"y": "y".repeat(LARGE_BYTES)}}),
            403,
        ),
        ("dev", json!({"data": {"y": null}}), 200),
    ] {
        let patch = request(
            "PATCH",
            &large,
            "application/merge-patch+json",
            full(patch.to_string()),
        );
        assert_eq!(api.send(user, patch).await.code, code, "{user}");
    }
    let leader = format!("{LEASES}/leader");
    lease = api.rest("dev", "GET", &leader, None).await.json();
    lease["spec"]["holderIdentity"] = json!("a holder with a longer name");
    assert_eq!(
        api.rest("dev", "PUT", &leader, Some(&lease)).await.code,
        200
    );
    create(
        &api,
        "admin",
        "/api/v1/namespaces/default/configmaps",
        &config_map("quiet", 1),
    )
    .await;
    assert!(usage(&api, "careless").await["refusalsPerSecond"].as_f64() > Some(0.0));

    assert_eq!(api.rest("dev", "DELETE", &large, None).await.code, 200);
    until_held(&api, |held| held < LARGE_BYTES).await;
    create(&api, "dev", MAPS, &config_map("more", 1)).await;
}

#[tokio::test]
async fn the_endpoints_of_a_namespace_over_its_share_still_follow_its_pods() {
    const ENDPOINTS: &str = "/api/v1/namespaces/careless/endpoints";
    let endpoints = |count: u8| {
        let addresses = (1..=count).map(|number| json!({"ip": format!("10.244.0.{number}")}));
        let subset = json!({"addresses": Vec::from_iter(addresses), "ports": [{"port": 80}]});
        json!({"metadata": {"name": "web"}, "subsets": [subset]})
    };
    let api = start(16).await;
    create(&api, "admin", ENDPOINTS, &endpoints(1)).await;
    let _ballast = exceed_share(&api).await;

    let web = format!("{ENDPOINTS}/web");
    for (user, code) in [("dev", 403), ("admin", 200)] {
        let reply = api.rest(user, "PUT", &web, Some(&endpoints(250))).await;
        assert_eq!(reply.code, code, "{user}: {}", reply.json());
    }
}
