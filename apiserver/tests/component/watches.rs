//! Watches from a revision that a restarted server no longer has, as other clients than client-go meet them.

use std::net::TcpListener;

use futures::{StreamExt, TryStreamExt};
use k8s_openapi::api::core::v1::ConfigMap;
use kube::ResourceExt;
use kube::runtime::watcher::{self, Event, watcher};
use serde_json::Value;

use crate::harness::{Api, LIMIT, config_map, until};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

async fn create(api: &Api, name: &str) {
    let map = config_map(name, 1);
    until("the ConfigMap is created", async || {
        (api.rest("admin", "POST", MAPS, Some(&map)).await.code == 201).then_some(())
    })
    .await;
}

fn kube_client(api: &Api) -> kube::Client {
    use rustls::pki_types::CertificateDer;
    use rustls::pki_types::pem::PemObject;

    let path = |name: &str| api.dir().join(name).display().to_string();
    let mut config = kube::Config::new(format!("https://{}", api.address).parse().expect("a URL"));
    let ca = CertificateDer::from_pem_file(path("ca.crt")).expect("a certificate");
    config.root_cert = Some(vec![ca.to_vec()]);
    config.auth_info.client_certificate = Some(path("admin.crt"));
    config.auth_info.client_key = Some(path("admin.key"));
    config.try_into().expect("a client")
}

#[tokio::test]
async fn the_watcher_of_kube_rs_lists_again_after_a_restart() {
    let store = corten_store::memory::channel();
    let port = Some(corten_base::ports::free_port());
    let first = Api::build(|config| config.secure_port = port, Some(store.clone())).await;
    first.ready().await;
    let other = Api::build(|_| {}, Some(store.clone())).await;
    let maps = kube::Api::<ConfigMap>::namespaced(kube_client(&first), "default");
    let mut events = watcher(maps, watcher::Config::default()).boxed();
    while !matches!(
        events.try_next().await.expect("a list"),
        Some(Event::InitDone)
    ) {}
    create(&first, "before").await;
    while !matches!(
        events.try_next().await.expect("a watch"),
        Some(Event::Apply(_))
    ) {}

    first.shutdown.trigger();
    until("the port is free", async || {
        TcpListener::bind(first.address).ok().map(drop)
    })
    .await;
    create(&other, "meanwhile").await;
    let same_address = |config: &mut corten_apiserver::Config| {
        config.secure_port = port;
        config.tls_cert_file = Some(first.dir().join("apiserver.crt"));
        config.tls_private_key_file = Some(first.dir().join("apiserver.key"));
        config.client_ca_file = Some(first.dir().join("ca.crt"));
    };
    let _restarted = Api::build(same_address, Some(store)).await;

    let listed_again = async {
        // The watcher reports errors and goes on.
        while let Some(event) = events.next().await {
            if matches!(event, Ok(Event::InitApply(map)) if map.name_any() == "meanwhile") {
                return;
            }
        }
        panic!("the watcher ended");
    };
    tokio::time::timeout(LIMIT, listed_again)
        .await
        .expect("a new list");
}

#[tokio::test]
async fn a_watch_over_websocket_gets_the_error_event() {
    let store = corten_store::memory::channel();
    let first = Api::build(|_| {}, Some(store.clone())).await;
    first.ready().await;
    let restarted = Api::build(|_| {}, Some(store)).await;
    create(&restarted, "a").await;
    let url = format!("wss://127.0.0.1{MAPS}?watch=1&resourceVersion=1");
    let connected = tokio_tungstenite::client_async(url, restarted.tls("admin", false).await).await;
    let message = connected
        .expect("an upgrade")
        .0
        .try_next()
        .await
        .expect("no error");
    let event: Value =
        serde_json::from_slice(&message.expect("a message").into_data()).expect("JSON");
    assert_eq!(event["type"], "ERROR");
    assert_eq!(event["object"]["code"], 410);
}
