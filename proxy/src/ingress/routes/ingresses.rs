//! The routes of Ingresses. Rules for one host are merged; of two equal ones, the older Ingress's wins.

use std::collections::HashMap;
use std::sync::Arc;

use corten_api::rules::gateway::objects::{PathFilter, UrlFilter};
use corten_api::rules::ingress::{HTTP_PORT, HTTPS_PORT, secrets_of};
use corten_client::ObjectName;
use corten_client::object::reference;
use corten_ingress::model::{Action, Certificates, Forward, Match, Route, name_matches};
use k8s_openapi::api::networking::v1::{
    Ingress, IngressBackend, IngressRule, IngressSpec, IngressTLS,
};

use super::annotations::Annotations;
use super::backends::ServiceRef;
use super::{Need, Owner, Part, RANK_DEFAULT, rank};

/// A certificate authority fetches this over plain HTTP, before the host has its certificate.
const ACME_PATH: &str = "/.well-known/acme-challenge";

/// One Ingress, parsed.
struct Source<'a> {
    name: ObjectName,
    owner: Owner,
    spec: &'a IngressSpec,
    annotations: Annotations<'a>,
}

/// The routes of one host pattern.
struct Merge<'a> {
    part: Part,
    host: &'a str,
    /// Whether an Ingress has asked TLS for the host.
    is_secured: bool,
    /// Who has each path and path type.
    taken: HashMap<(String, bool), &'a ObjectName>,
}

/// What does not depend on other Ingresses, and the host patterns that it touches.
pub(super) fn part(ingress: &Arc<Ingress>, certificates: &Certificates) -> Option<Part> {
    let (source, mut part) = (Source::new(ingress)?, Part::default());
    for error in &source.annotations.errors {
        part.warn(&source.owner, "UnsupportedAnnotation", error.clone());
    }
    let is_served = !source.annotations.is_canary;
    for name in secrets_of(ingress) {
        part.need(
            is_served.then_some(&source.owner),
            Need::Secret(ObjectName::new(&source.name.namespace, name)),
        );
    }
    if is_served {
        part.port(&source.owner, HTTP_PORT, false);
        part.port(&source.owner, HTTPS_PORT, true);
        let names = source
            .spec
            .tls
            .iter()
            .flatten()
            .flat_map(|tls| source.tls_names(tls, certificates));
        for pattern in source.hosts().map(str::to_owned).chain(names.cloned()) {
            part.hosts.entry(pattern).or_default();
        }
        part.created
            .clone_from(&ingress.metadata.creation_timestamp);
        part.ingress = Some(Arc::clone(ingress));
    }
    Some(part)
}

/// Merges the Ingresses that touch `host`, which come oldest first.
pub(super) fn merge(
    host: &str,
    ingresses: &[&Ingress],
    oldest_default: Option<&Ingress>,
    certificates: &Certificates,
) -> Part {
    let sources: Vec<_> = ingresses.iter().copied().filter_map(Source::new).collect();
    let mut merge = Merge {
        part: Part::default(),
        host,
        is_secured: false,
        taken: HashMap::new(),
    };
    merge.add_certificate(&sources, certificates);
    for source in &sources {
        for rule in source.spec.rules.iter().flatten() {
            if rule.host.as_deref().unwrap_or_default() == host {
                merge.add_rule(source, rule);
            }
        }
    }
    merge.add_default_backend(&sources, oldest_default);
    merge.part
}

/// The host pattern of each rule; empty for any host.
pub(super) fn hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    ingress.spec.iter().flat_map(hosts_of)
}

fn hosts_of(spec: &IngressSpec) -> impl Iterator<Item = &str> {
    let rules = spec.rules.iter().flatten();
    rules.map(|rule| rule.host.as_deref().unwrap_or_default())
}

impl<'a> Source<'a> {
    fn new(ingress: &'a Ingress) -> Option<Self> {
        Some(Self {
            name: ObjectName::of(ingress),
            owner: Arc::new(reference(ingress)),
            spec: ingress.spec.as_ref()?,
            annotations: Annotations::parse(&ingress.metadata),
        })
    }

    fn secret(&self, tls: &IngressTLS) -> Option<String> {
        let name = tls.secret_name.as_ref().filter(|name| !name.is_empty())?;
        Some(format!("{}/{name}", self.name.namespace))
    }

    /// The hosts of the entry, or else those of its certificate.
    fn tls_names<'b>(&self, tls: &'b IngressTLS, certificates: &'b Certificates) -> &'b [String] {
        let named = tls.hosts.as_ref().filter(|hosts| !hosts.is_empty());
        named
            .or_else(|| Some(&certificates.get(&self.secret(tls)?)?.names))
            .map_or(&[], Vec::as_slice)
    }

    fn hosts(&self) -> impl Iterator<Item = &'a str> {
        hosts_of(self.spec)
    }
}

impl<'a> Merge<'a> {
    fn add_certificate(&mut self, sources: &[Source<'_>], certificates: &Certificates) {
        let mut offers = Vec::new();
        for source in sources {
            let has_rule = source.hosts().any(|it| it == self.host);
            for tls in source.spec.tls.iter().flatten() {
                for name in source.tls_names(tls, certificates) {
                    self.is_secured |=
                        name == self.host || (has_rule && name_matches(name, self.host));
                    if name == self.host
                        && let Some(key) = source.secret(tls)
                    {
                        let is_unnamed = tls.hosts.as_ref().is_none_or(Vec::is_empty);
                        offers.push(((!certificates.contains_key(&key), is_unnamed), key));
                    }
                }
            }
        }
        // A usable Secret wins, then one that was named for the host, then the older Ingress's.
        if let Some((_, key)) = offers.into_iter().min_by_key(|(order, _)| *order) {
            self.part.host(HTTPS_PORT, self.host).certificate = Some(key);
        }
    }

    fn add_rule(&mut self, source: &'a Source<'a>, rule: &'a IngressRule) {
        let host = self.host;
        for port in [HTTP_PORT, HTTPS_PORT] {
            self.part.host(port, host).is_exclusive = true;
        }
        if let Some(root) = source.annotations.app_root {
            self.add_route(
                source,
                rank(host),
                Match::path("/", true),
                Action::Location(302, root.to_owned()),
            );
        }
        let paths = rule
            .http
            .iter()
            .flat_map(|http| &http.paths)
            .flat_map(|entry| {
                let all = source
                    .annotations
                    .alternatives(entry.path.as_deref().unwrap_or("/"));
                all.into_iter().map(move |path| (entry, path))
            });
        for (entry, written) in paths {
            let (path, rewrite) = match source.annotations.path(&written) {
                Ok(parsed) => parsed,
                Err(why) => {
                    self.part.warn(&source.owner, "UnsupportedPath", why);
                    if let Some(prefix) = source.annotations.closed_prefix(&written) {
                        let matches = Match::path(prefix, false);
                        self.add_route(source, rank(host), matches, Action::Refuse(503));
                    }
                    continue;
                }
            };
            let matches = Match::path(path, entry.path_type == "Exact");
            let winner = *self
                .taken
                .entry((matches.path.clone(), matches.is_exact))
                .or_insert(&source.name);
            if *winner == source.name {
                let action = self.action(source, &entry.backend, rewrite);
                self.add_route(source, rank(host), matches, action);
            } else {
                let why = format!("{host}{written} is served by the older Ingress {winner}");
                self.part.warn(&source.owner, "PathConflict", why);
            }
        }
    }

    /// Each host gets the default backend of one of its own Ingresses, or else the oldest of all.
    fn add_default_backend(&mut self, sources: &[Source<'_>], oldest: Option<&Ingress>) {
        let host = self.host;
        let own = || sources.iter().filter(|it| it.hosts().any(|it| it == host));
        let oldest = oldest
            .filter(|_| host.is_empty() || own().next().is_some())
            .and_then(Source::new);
        let offer = own()
            .find(|it| it.spec.default_backend.is_some())
            .or(oldest.as_ref());
        if let Some(source) = offer
            && let Some(backend) = &source.spec.default_backend
        {
            let action = self.action(source, backend, PathFilter::default());
            self.add_route(source, RANK_DEFAULT, Match::default(), action);
        }
    }

    fn action(
        &mut self,
        source: &Source<'_>,
        backend: &IngressBackend,
        path: PathFilter,
    ) -> Action {
        let annotations = &source.annotations;
        if annotations.is_closed {
            return Action::Refuse(503);
        }
        if let Some(url) = annotations.permanent_redirect {
            return Action::Location(301, url.to_owned());
        }
        let Some(service) = &backend.service else {
            self.part.warn(
                &source.owner,
                "UnsupportedBackend",
                "a backend must be a Service".to_owned(),
            );
            return Action::Refuse(503);
        };
        let key = self.part.service(
            Some(&source.owner),
            ServiceRef {
                name: ObjectName::new(&source.name.namespace, &service.name),
                port: service.port.clone().unwrap_or_default(),
                protocol: annotations.protocol,
                must_exist: false,
            },
        );
        Action::Forward(Arc::new(Forward {
            backends: vec![(1, key)],
            rewrite: UrlFilter {
                path,
                ..UrlFilter::default()
            },
            limits: annotations.limits,
            ..Forward::default()
        }))
    }

    fn add_route(&mut self, source: &Source<'_>, rank: usize, matches: Match, action: Action) {
        let annotations = &source.annotations;
        let mut route = Route {
            matches,
            allowed: annotations.allowed.clone(),
            action,
        };
        self.part.route(HTTPS_PORT, self.host, rank, route.clone());
        let redirects = annotations.force_ssl_redirect
            || (self.is_secured && annotations.ssl_redirect != Some(false));
        if redirects && !route.matches.path.starts_with(ACME_PATH) {
            route.action = Action::Redirect(UrlFilter {
                scheme: Some("https".to_owned()),
                status_code: Some(308),
                ..UrlFilter::default()
            });
        }
        self.part.route(HTTP_PORT, self.host, rank, route);
    }
}
