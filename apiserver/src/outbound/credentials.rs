//! The credentials that the API server presents to admission webhooks, chosen by the webhook's host and port.
//!
//! Invariant: the most specific name wins, in upstream's order (`k8s.io/apiserver/pkg/util/webhook/authentication.go`).

use std::collections::HashMap;

use super::destination::HTTPS_PORT;
use super::{Address, Options};

/// The client certificates and tokens of a kubeconfig whose users are named after servers. The default value has none.
#[derive(Clone, Default)]
pub struct Credentials {
    /// The credentials by the name of their user: `HOST:PORT`, `*.DOMAIN:PORT`, one of those without a port, which
    /// stands for port 443, or `*`.
    pub by_server: HashMap<String, Options>,
    /// The credentials for a server that no name matches: those of the kubeconfig's current context.
    pub fallback: Options,
}

impl Credentials {
    /// The credentials for the server at `address`. A Service's host is `NAME.NAMESPACE.svc`.
    pub(super) fn of(&self, address: &Address) -> &Options {
        let with_port = address.to_string();
        let without_port = (address.port == HTTPS_PORT).then_some(&address.host);
        let mut names = Vec::new();
        for server in std::iter::once(&with_port).chain(without_port) {
            names.push(server.clone());
            let domains = server.match_indices('.').map(|(dot, _)| &server[dot..]);
            names.extend(domains.map(|domain| format!("*{domain}")));
        }
        names.push("*".to_owned());
        let found = names.iter().find_map(|name| self.by_server.get(name));
        found.unwrap_or(&self.fallback)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_specific_name_of_a_server_wins() {
        let names = ["a.b.svc:8443", "*.b.svc:443", "a.b.svc", "*.svc", "*"];
        let token = |name: &str| Options {
            bearer_token: Some(name.to_owned()),
            ..Options::default()
        };
        let credentials = Credentials {
            by_server: names.map(|name| (name.to_owned(), token(name))).into(),
            fallback: token("current"),
        };
        for (host, port, expected) in [
            ("a.b.svc", 8443, "a.b.svc:8443"),
            ("a.b.svc", 443, "*.b.svc:443"),
            ("a.c.svc", 443, "*.svc"),
            ("a.c.svc", 8443, "*"),
        ] {
            let host = host.to_owned();
            let found = credentials.of(&Address::new(host, port));
            assert_eq!(found.bearer_token.as_deref(), Some(expected));
        }
    }
}
