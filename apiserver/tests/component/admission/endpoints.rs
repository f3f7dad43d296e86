//! Tests of how the API server's calls to webhooks use a Service's endpoints.

use std::sync::Arc;

use base64::Engine;
use corten_apiserver::http::respond;
use corten_apiserver::outbound::{Address, Client, Resolver, ServiceReference, Unresolved};
use parking_lot::Mutex;
use serde_json::json;

use super::remote::Remote;
use crate::harness::LIMIT;

struct Ports(Mutex<Vec<u16>>);

impl Resolver for Ports {
    fn resolve(&self, _: &ServiceReference) -> Result<Vec<Address>, Unresolved> {
        let address = |port: &u16| Address::new("127.0.0.1".to_owned(), *port);
        Ok(self.0.lock().iter().map(address).collect())
    }
}

#[tokio::test]
async fn calls_spread_over_the_current_endpoints_and_reuse_connections() {
    let mut remotes = Vec::new();
    for _ in 0..3 {
        remotes.push(Remote::start(None, |_, body| Some(respond::json(&body.into()))).await);
    }
    // The CA of the third server is left out of the bundle, so connecting to that server fails.
    let engine = base64::engine::general_purpose::STANDARD;
    let trusted = [0, 1]
        .map(|index| engine.decode(&remotes[index].bundle).unwrap())
        .concat();
    let ports = Arc::new(Ports(Mutex::default()));
    let config = json!({"service": remotes[0].service(), "caBundle": engine.encode(trusted)});
    let client = Client::for_webhook(&config.into(), ports.clone()).unwrap();
    for (endpoints, calls) in [([0, 1], [10, 10, 0]), ([2, 1], [0, 20, 0])] {
        *ports.0.lock() = endpoints.map(|index| remotes[index].port).into();
        for _ in 0..20 {
            client.get(LIMIT, 1024).await.unwrap();
        }
        let seen = [0, 1, 2].map(|index| remotes[index].take());
        assert_eq!(seen.each_ref().map(Vec::len), calls);
        let connections: std::collections::HashSet<u16> =
            seen[1].iter().map(|seen| seen.client_port).collect();
        assert!(connections.len() < 5, "{connections:?}");
    }
}
