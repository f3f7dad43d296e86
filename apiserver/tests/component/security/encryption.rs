//! Tests of encryption at rest: key rotation and KMS, with several API servers on one store.

mod resources;

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::Bytes;
use corten_apiserver::Config;
use corten_apiserver::http::request::full;
use corten_apiserver::storage::crypt::Census;
use corten_base::tasks::{TaskKind, spawn};
use corten_proto::etcd::etcdserverpb::{PutRequest, RangeRequest, kv_client::KvClient};
use corten_proto::plugins::kms;
use kms::key_management_service_server::{KeyManagementService, KeyManagementServiceServer};
use serde_json::json;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::{SECRETS, create_secret};
use crate::harness::{Api, request, until};

async fn server(store: &Channel, settings: impl FnOnce(&mut Config)) -> Api {
    let api = Api::build(settings, Some(store.clone())).await;
    until("ready", async || {
        (api.admin.handle("/readyz", None)?.status() == 200).then_some(())
    })
    .await;
    api
}

async fn post(api: &Api, user: &str, step: &str, key: &str) -> u16 {
    let path = format!("/encryption/{step}");
    let request = request("POST", &path, "text/plain", full(key.to_owned()));
    api.send(user, request).await.code
}

/// Asserts that the API server lists `count` readable Secrets, and that the store has no Secret in plaintext.
async fn assert_readable_and_encrypted(api: &Api, store: &Channel, count: usize) {
    let list = api
        .rest("admin", "GET", SECRETS, None)
        .await
        .json()
        .to_string();
    assert_eq!(list.matches("aHVudGVyMg").count(), count, "{list}");
    let range = RangeRequest {
        key: "/registry/secrets/".into(),
        range_end: "/registry/secrets0".into(),
        ..Default::default()
    };
    let stored = KvClient::new(store.clone())
        .range(range)
        .await
        .expect("a range")
        .into_inner()
        .kvs;
    assert_eq!(stored.len(), count);
    assert!(!format!("{stored:?}").contains("aHVudGVyMg"));
}

#[tokio::test]
async fn after_a_rotation_the_new_key_alone_reads_all_secrets() {
    let store = corten_store_services::memory::channel();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("key");
    let [old, new] = [1, 2].map(|byte| BASE64_STANDARD.encode([byte; 32]));
    create_secret(&server(&store, |_| {}).await, "plaintext").await;
    std::fs::write(&file, &old).unwrap();
    let api = server(&store, |config| {
        config.encryption_key_file = Some(file.clone())
    })
    .await;
    api.ready().await;
    // These are more Secrets than the key rotation rewrites in one page.
    for number in 0..70 {
        create_secret(&api, &format!("s{number}")).await;
    }
    create_secret(&api, "deleted").await;
    api.rest("admin", "DELETE", &format!("{SECRETS}/deleted"), None)
        .await;
    assert_eq!(post(&api, "jane", "keys", &new).await, 403);
    assert_eq!(post(&api, "admin", "keys", "short").await, 400);
    assert_eq!(post(&api, "admin", "primary", &new).await, 400);
    for step in ["keys", "keys", "primary", "primary", "rewrite"] {
        assert_eq!(post(&api, "admin", step, &new).await, 200, "{step}");
    }
    assert_eq!(
        std::fs::read_to_string(&file).unwrap(),
        format!("{new}\n{old}\n")
    );
    std::fs::write(&file, &new).unwrap();
    let restarted = server(&store, |config| config.encryption_key_file = Some(file)).await;
    assert_readable_and_encrypted(&restarted, &store, 71).await;
    let path = "/apis/history.corten.dev/v1/changes?limit=1";
    let changes = restarted.rest("admin", "GET", path, None).await.json();
    assert_eq!(
        changes["items"][0]["before"]["data"]["password"], "aHVudGVyMg==",
        "{changes}"
    );
    let range = RangeRequest {
        key: "/history/".into(),
        range_end: "/history0".into(),
        ..Default::default()
    };
    let records = KvClient::new(store)
        .range(range)
        .await
        .expect("a range")
        .into_inner()
        .kvs;
    assert!(records.len() > 71 && !format!("{records:?}").contains("aHVudGVyMg"));
}

#[tokio::test]
async fn servers_share_secrets_through_a_kms_and_outlast_its_outage() {
    let store = corten_store_services::memory::channel();
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("kms.sock");
    let key = Plugin::start(&socket);
    let settings = |config: &mut Config| {
        // With all resources encrypted, the server's own first writes must wait for the KMS.
        config.security.encryption_resources = vec!["*.*".to_owned()];
        config.security.encryption_kms_endpoint = Some(format!("unix://{}", socket.display()))
    };
    let first = server(&store, settings).await;
    let second = server(&store, settings).await;
    create_secret(&first, "a").await;
    assert_readable_and_encrypted(&second, &store, 1).await;

    key.store(DOWN, Ordering::SeqCst);
    create_secret(&first, "b").await;
    assert_readable_and_encrypted(&second, &store, 2).await;
    let third = Api::build(settings, Some(store.clone())).await;
    assert_eq!(post(&third, "admin", "rewrite", "").await, 503);
    assert_ne!(third.admin.handle("/readyz", None).unwrap().status(), 200);

    key.store(2, Ordering::SeqCst);
    third.ready().await;
    assert_eq!(post(&third, "admin", "rewrite", "").await, 200);
    assert_eq!(
        first.rest("admin", "GET", "/encryption", None).await.json()["secrets"],
        json!({"kms:2": 2})
    );
    assert_readable_and_encrypted(&first, &store, 2).await;
}

/// The watch cache has one watch for all resources, so a single Secret with an unknown seed would stop all of it.
#[tokio::test]
async fn the_first_secret_of_a_restarted_server_is_readable_while_the_kms_is_down() {
    let store = corten_store_services::memory::channel();
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("kms.sock");
    let key = Plugin::start(&socket);
    let settings = |config: &mut Config| {
        config.security.encryption_kms_endpoint = Some(format!("unix://{}", socket.display()))
    };
    let first = server(&store, settings).await;
    create_secret(&first, "a").await;
    let restarted = server(&store, settings).await;

    key.store(DOWN, Ordering::SeqCst);
    create_secret(&restarted, "b").await;
    assert_readable_and_encrypted(&first, &store, 2).await;
}

#[tokio::test]
async fn a_rotation_takes_many_secrets_in_parts_and_counts_each_once() {
    const COUNT: usize = 2100;
    let store = corten_store_services::memory::channel();
    let mut client = KvClient::new(store.clone());
    for number in 0..COUNT {
        let name = format!("plain-{number}");
        let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"namespace": "default", "name": name}});
        let put = PutRequest {
            key: format!("/registry/secrets/default/{name}").into(),
            value: secret.to_string().into(),
            ..Default::default()
        };
        client.put(put).await.expect("written");
    }
    let key = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&key, BASE64_STANDARD.encode([1; 32])).unwrap();
    let api = server(&store, |config| {
        config.encryption_key_file = Some(key.path().to_owned())
    })
    .await;
    let part = async |query: &str| -> Census {
        let path = format!("/encryption/rewrite?{query}");
        let reply = api.rest("admin", "POST", &path, None).await;
        serde_json::from_value(reply.json()).expect("a census")
    };
    let mut whole = part("paged=true").await;
    assert!(whole.secrets["plaintext"] < COUNT, "{whole:?}");
    while let Some(next) = &whole.next {
        whole.add(part(&format!("continue={next}")).await);
    }
    assert_eq!(whole.secrets.values().sum::<usize>(), COUNT);
    assert!(whole.rewritten > 2000, "{whole:?}");
}

/// The value of the fake KMS plugin's key that simulates an outage: the plugin then fails every call.
const DOWN: u8 = 0;

/// A fake KMS plugin. Its key is a single byte, which is also the key ID and is sent along in an annotation.
struct Plugin(Arc<AtomicU8>);

type Answer<T> = Result<Response<T>, Status>;

impl Plugin {
    fn start(socket: &Path) -> Arc<AtomicU8> {
        let key = Arc::new(AtomicU8::new(1));
        let listener = tokio::net::UnixListener::bind(socket).expect("a socket");
        let server = tonic::transport::Server::builder()
            .add_service(KeyManagementServiceServer::new(Self(Arc::clone(&key))));
        spawn(
            "kms",
            TaskKind::Background,
            server.serve_with_incoming(tokio_stream::wrappers::UnixListenerStream::new(listener)),
        );
        key
    }

    fn key(&self) -> Result<u8, Status> {
        Some(self.0.load(Ordering::SeqCst))
            .filter(|key| *key != DOWN)
            .ok_or_else(|| Status::unknown("down"))
    }
}

#[tonic::async_trait]
impl KeyManagementService for Plugin {
    async fn status(&self, _: Request<kms::StatusRequest>) -> Answer<kms::StatusResponse> {
        Ok(Response::new(kms::StatusResponse {
            version: "v2".into(),
            healthz: "ok".into(),
            key_id: self.key()?.to_string(),
        }))
    }

    async fn encrypt(&self, request: Request<kms::EncryptRequest>) -> Answer<kms::EncryptResponse> {
        let key = self.key()?;
        Ok(Response::new(kms::EncryptResponse {
            ciphertext: xor(&request.get_ref().plaintext, key),
            key_id: key.to_string(),
            annotations: [("key.example.org".to_owned(), vec![key].into())].into(),
        }))
    }

    async fn decrypt(&self, request: Request<kms::DecryptRequest>) -> Answer<kms::DecryptResponse> {
        self.key()?;
        let request = request.get_ref();
        Ok(Response::new(kms::DecryptResponse {
            plaintext: xor(
                &request.ciphertext,
                request.annotations["key.example.org"][0],
            ),
        }))
    }
}

fn xor(data: &[u8], key: u8) -> Bytes {
    data.iter().map(|byte| byte ^ key).collect()
}
