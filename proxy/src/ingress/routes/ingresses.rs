//! The routes of Ingresses. Rules for one host are merged; of two equal ones, the older Ingress's wins.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use corten_api::rules::ingress::{HTTP_PORT, HTTPS_PORT, secrets_of};
use corten_client::ObjectName;
use corten_client::object::reference;
use corten_ingress::model::{
    Access, Action, Canary, Certificates, Filters, Forward, Frontend, Match, Route, Target,
    name_matches,
};
use corten_ingress::template::Template;
use k8s_openapi::api::networking::v1::{
    HTTPIngressPath, Ingress, IngressBackend, IngressSpec, IngressTLS,
};

use super::annotations::Annotations;
use super::backends::{ServiceRef, Use};
use super::{Need, Owner, Part, RANK_DEFAULT, paths, rank, source_of};
use crate::ingress::inputs::{Content, Inputs};

/// A certificate authority fetches this over plain HTTP, before the host has its certificate.
const ACME_PATH: &str = "/.well-known/acme-challenge";
/// The rules and TLS hosts of one Ingress. Each host is merged by itself, so the work grows with their square.
const HOSTS_MAX: usize = 2000;
const HTTP: Frontend = Frontend {
    address: None,
    port: HTTP_PORT,
    tls: false,
};
const HTTPS: Frontend = Frontend {
    address: None,
    port: HTTPS_PORT,
    tls: true,
};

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
    inputs: &'a Inputs,
    /// Whether a path of the host is a regular expression.
    has_regex: bool,
    /// The paths of canaries that have not met their main path yet.
    canaries: Vec<(&'a Source<'a>, &'a HTTPIngressPath)>,
    /// Whether an Ingress has asked TLS for the host.
    is_secured: bool,
    /// Who has each path and path type.
    taken: HashMap<(String, bool), &'a ObjectName>,
}

/// What does not depend on other Ingresses, and the host patterns that it touches.
pub(super) fn part(ingress: &Arc<Ingress>, inputs: &Inputs) -> Option<Part> {
    let (source, mut part) = (Source::new(ingress)?, Part::default());
    let (owner, annotations) = (&source.owner, &source.annotations);
    for error in &annotations.errors {
        part.warn(owner, "UnsupportedAnnotation", error.clone());
    }
    let mut patterns = Vec::from_iter(source.hosts());
    let secured = source.spec.tls.iter().flatten();
    let secured = secured.map(|tls| source.tls_names(tls, &inputs.certificates).len().max(1));
    if patterns.len().max(secured.sum()) > HOSTS_MAX {
        let why =
            format!("the Ingress is not served: it has more than {HOSTS_MAX} rules or TLS hosts");
        part.warn(owner, "TooManyHosts", why);
        return Some(part);
    }
    if !annotations.is_canary {
        for name in secrets_of(ingress) {
            part.need(
                Some(owner),
                Need::Content(
                    Content::KeyPair,
                    ObjectName::new(&source.name.namespace, name),
                ),
            );
        }
        if let Some(name) = &annotations.access.secret {
            part.need(Some(owner), Need::Content(Content::Users, name.clone()));
        }
        part.port(owner, HTTP_PORT, false);
        part.port(owner, HTTPS_PORT, true);
        let entries = source.spec.tls.iter().flatten();
        patterns.extend(
            entries
                .flat_map(|tls| source.tls_names(tls, &inputs.certificates))
                .map(String::as_str),
        );
        part.has_default = source.spec.default_backend.is_some()
            && inputs.settings.allows("", &source.name.namespace);
    }
    for pattern in BTreeSet::from_iter(patterns) {
        if part.may_use(owner, &inputs.settings, pattern) {
            part.hosts.entry(pattern.to_owned()).or_default();
        }
    }
    part.created
        .clone_from(&ingress.metadata.creation_timestamp);
    part.ingress = Some(Arc::clone(ingress));
    Some(part)
}

/// Merges the Ingresses that touch `host`, which come oldest first.
pub(super) fn merge(
    host: &str,
    ingresses: &[&Ingress],
    oldest_default: Option<&Ingress>,
    inputs: &Inputs,
) -> Part {
    let all = ingresses.iter().copied().filter_map(Source::new);
    let (canaries, sources): (Vec<_>, Vec<_>) = all.partition(|it| it.annotations.is_canary);
    let mut merge = Merge {
        part: Part::default(),
        host,
        inputs,
        has_regex: sources.iter().any(|it| {
            it.paths(host)
                .any(|entry| it.annotations.uses_regex(paths::written(entry)))
        }),
        canaries: canaries
            .iter()
            .flat_map(|it| it.paths(host).map(move |entry| (it, entry)))
            .collect(),
        is_secured: false,
        taken: HashMap::new(),
    };
    merge.add_certificate(&sources, &inputs.certificates);
    for source in sources.iter().filter(|it| it.hosts().any(|it| it == host)) {
        merge.add_rules(source);
    }
    merge.add_default_backend(&sources, oldest_default);
    for (source, entry) in merge.canaries {
        let why = format!(
            "{host}{} gets no requests: no Ingress of its namespace has this path, or it has an older canary",
            paths::written(entry)
        );
        merge.part.warn(&source.owner, "UnusedCanary", why);
    }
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
        let rules = ingress.spec.as_ref()?.rules.iter().flatten();
        let routes = rules
            .map(|it| 1 + it.http.as_ref().map_or(0, |it| it.paths.len()))
            .sum();
        Some(Self {
            name: ObjectName::of(ingress),
            owner: Arc::new(reference(ingress)),
            spec: ingress.spec.as_ref()?,
            annotations: Annotations::parse(&ingress.metadata, routes),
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

    fn paths(&self, host: &'a str) -> impl Iterator<Item = &'a HTTPIngressPath> + use<'a> {
        let rules = self
            .spec
            .rules
            .iter()
            .flatten()
            .filter(move |it| it.host.as_deref().unwrap_or_default() == host);
        rules.flat_map(|it| &it.http).flat_map(|it| &it.paths)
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
            self.part.host(HTTPS, self.host).certificate = Some(key);
        }
    }

    fn add_rules(&mut self, source: &'a Source<'a>) {
        let (host, annotations) = (self.host, &source.annotations);
        for frontend in [HTTP, HTTPS] {
            self.part.host(frontend, host).is_exclusive = true;
        }
        if let Some(root) = annotations.app_root.clone() {
            self.add_route(
                source,
                rank(host),
                Match::path("/", true),
                Action::Location(302, root),
            );
        }
        for entry in source.paths(host) {
            let written = paths::written(entry);
            let matches = match paths::parse(entry, annotations, self.has_regex) {
                Ok(matches) => matches,
                Err(why) => {
                    self.part.warn(&source.owner, "UnsupportedPath", why);
                    if annotations.is_restricted() {
                        self.add_route(
                            source,
                            rank(host),
                            paths::cover(written),
                            Action::Refuse(503),
                        );
                    }
                    continue;
                }
            };
            let literal = Match::path(written, entry.path_type == "Exact");
            let winner = *self
                .taken
                .entry((literal.path, literal.is_exact))
                .or_insert(&source.name);
            if *winner == source.name {
                let canary = self.canary(source, entry);
                let action =
                    self.action(source, &entry.backend, annotations.rewrite(written), canary);
                if self.has_regex
                    && let Some(longer) = paths::with_final_slash(written, &matches)
                {
                    self.add_route(source, rank(host), longer, action.clone());
                }
                self.add_route(source, rank(host), matches, action);
            } else {
                let why = format!("{host}{written} is served by the older Ingress {winner}");
                self.part.warn(&source.owner, "PathConflict", why);
            }
        }
    }

    /// A canary of another namespace could take all requests, so it counts only if the settings give the host to both.
    fn canary(&mut self, main: &Source<'_>, entry: &HTTPIngressPath) -> Option<Canary> {
        let is_shared = self.inputs.settings.owners(self.host).is_some();
        let at = self.canaries.iter().position(|(source, it)| {
            (&it.path, &it.path_type) == (&entry.path, &entry.path_type)
                && (is_shared || source.name.namespace == main.name.namespace)
        })?;
        let (source, entry) = self.canaries.remove(at);
        Some(Canary {
            backend: self.backend(source, &entry.backend, &main.annotations)?,
            ..source.annotations.canary.clone()
        })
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
            let action = self.action(source, backend, None, None);
            self.add_route(source, RANK_DEFAULT, Match::default(), action);
        }
    }

    fn action(
        &mut self,
        source: &Source<'_>,
        backend: &IngressBackend,
        rewrite: Option<&Template>,
        canary: Option<Canary>,
    ) -> Action {
        let annotations = &source.annotations;
        if annotations.is_closed {
            return Action::Refuse(503);
        }
        // nginx redirects to a rewrite's target if that is a URL.
        let url = rewrite.filter(|it| {
            ["http://", "https://", "$scheme"]
                .iter()
                .any(|start| it.as_str().starts_with(start))
        });
        let url = url.map(|it| match it.as_str().strip_suffix('?') {
            Some(url) => url.to_owned(),
            None if it.as_str().contains('?') => it.as_str().to_owned(),
            None => format!("{}$is_args$args", it.as_str()),
        });
        if let Some((status, url)) = annotations
            .redirect
            .clone()
            .or_else(|| Some((302, Template::parse(&url?)?)))
        {
            return Action::Location(status, url);
        }
        let Some(backend) = self.backend(source, backend, annotations) else {
            return Action::Refuse(503);
        };
        Action::Forward(Arc::new(Forward {
            targets: vec![Target {
                weight: 1,
                backend,
                filters: None,
            }],
            is_grpc: false,
            canary,
            rewrite: rewrite.cloned(),
            forwarded_prefix: annotations.forwarded_prefix.clone(),
            filters: (annotations.filters != Filters::default())
                .then(|| annotations.filters.clone().into()),
            limits: annotations.limits,
        }))
    }

    fn backend(
        &mut self,
        source: &Source<'_>,
        backend: &IngressBackend,
        annotations: &Annotations<'_>,
    ) -> Option<String> {
        let Some(service) = &backend.service else {
            self.part.warn(
                &source.owner,
                "UnsupportedBackend",
                "a backend must be a Service".to_owned(),
            );
            return None;
        };
        let service = ServiceRef {
            name: ObjectName::new(&source.name.namespace, &service.name),
            port: service.port.clone().unwrap_or_default(),
            used_by: Use::Ingress(annotations.protocol),
        };
        Some(self.part.service(Some(&source.owner), service))
    }

    fn add_route(&mut self, source: &Source<'_>, rank: usize, matches: Match, action: Action) {
        let (annotations, is_acme) = (&source.annotations, matches.path.starts_with(ACME_PATH));
        let access = match is_acme {
            true => Some(annotations.access.without_auth()),
            false => annotations
                .access
                .build(&mut self.part, &source.owner, self.inputs),
        };
        let requires_tls = annotations.force_ssl_redirect
            || (self.is_secured && annotations.ssl_redirect != Some(false));
        let route = Arc::new(Route {
            source: Some(source_of(&source.owner)),
            matches,
            requires_tls: requires_tls && !is_acme,
            action: access.as_ref().map_or(Action::Refuse(503), |_| action),
            access: access.filter(|it| *it != Access::default()).map(Arc::new),
        });
        for frontend in [HTTP, HTTPS] {
            self.part
                .route(frontend, self.host, rank, Arc::clone(&route));
        }
    }
}
