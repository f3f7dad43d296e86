//! Builds the ingress's routes from Ingress objects. The rules of all Ingresses for one host are merged. Of two rules
//! with the same path, the rule of the older Ingress wins.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use corten_api::rules::ingress::{HTTP_PORT, HTTPS_PORT, secrets_of};
use corten_client::ObjectName;
use corten_client::object::reference;
use corten_ingress_config::model::{
    Access, Action, Canary, Certificates, Filters, Forward, Frontend, Match, Route, Target, Text,
    name_matches,
};
use corten_ingress_config::template::Template;
use k8s_openapi::api::networking::v1::{
    HTTPIngressPath, Ingress, IngressBackend, IngressSpec, IngressTLS,
};

use super::annotations::Annotations;
use super::backends::{ServiceRef, Use};
use super::{Need, Owner, Part, RANK_DEFAULT, budget, paths, rank, source_of};
use crate::ingress::inputs::{Content, Inputs};
use crate::shares::Claim;

/// The path prefix of ACME HTTP-01 challenges, for which routes require neither TLS nor authentication. A certificate
/// authority fetches it over plain HTTP, before the host has its certificate.
const ACME_PATH: &str = "/.well-known/acme-challenge";
/// The number of rules, and of TLS hosts, in one Ingress.
///
/// Beyond this limit, the Ingress is not served, and gets the event `TooManyHosts`.
///
/// Each host is merged separately, so the work grows with the square of their number.
const HOSTS_MAX: usize = 2000;
/// The number of different TLS Secrets in one Ingress.
///
/// Beyond this limit, the Ingress is not served, and gets the event `TooManySecrets`.
///
/// Each Secret costs a watch from every node, even if it does not exist.
const SECRETS_MAX: usize = 100;
/// The number of paths in one Ingress.
///
/// Beyond this limit, the Ingress is not served, and gets the event `TooManyPaths`.
///
/// A request tries the paths of its host one by one.
const PATHS_MAX: usize = 5000;
/// The length of one path in an Ingress.
///
/// Beyond this limit, the whole Ingress is not served, and gets the event `PathTooLong`.
///
/// The limit equals the length of the longest URLs in common use.
const PATH_BYTES_MAX: usize = 2048;
/// The number of regular expressions in one Ingress.
///
/// Beyond this limit, the Ingress is not served, and gets the event `TooManyPaths`.
///
/// Each merge of a host compiles them, and the ingress process keeps up to 256 KiB for each.
const REGEXES_MAX: usize = 1000;
/// The size of the annotations of an Ingress whose default backend also serves the hosts of other Ingresses.
///
/// Beyond this limit, the default backend does not serve those hosts, and the Ingress gets the event
/// `DefaultBackendTooLarge`.
///
/// The default backend is copied into the hosts of all other Ingresses.
const DEFAULT_BYTES_MAX: usize = 8 << 10;
pub(super) const HTTP: Frontend = Frontend {
    address: None,
    port: HTTP_PORT,
    tls: false,
};
const HTTPS: Frontend = Frontend {
    address: None,
    port: HTTPS_PORT,
    tls: true,
};

/// One Ingress, parsed once for all its hosts.
pub(super) struct Source {
    pub(super) ingress: Arc<Ingress>,
    name: ObjectName,
    owner: Owner,
    annotations: Annotations,
}

/// The state of merging the rules of all Ingresses for one host pattern into routes.
struct Merge<'a> {
    part: Part,
    host: &'a str,
    inputs: &'a Inputs,
    /// The Ingresses that touch this host, without the canaries.
    sources: &'a [&'a Source],
    /// Whether any path of the host is a regular expression.
    has_regex: bool,
    /// The paths of canary Ingresses that have not been paired with the same path of a main Ingress yet.
    canaries: Vec<(&'a Source, &'a HTTPIngressPath)>,
    /// Whether any Ingress has a TLS entry for the host.
    is_secured: bool,
    /// The Ingress that serves each path of the host, keyed by the path and whether its type is `Exact`.
    taken: HashMap<(String, bool), &'a ObjectName>,
}

/// Builds the part of the route table for one Ingress: everything that does not depend on other Ingresses, and the host
/// patterns that the Ingress touches. `None` if it has no spec. `is_cut` says that the budget has no room for it.
pub(super) fn part(ingress: &Arc<Ingress>, inputs: &Inputs, is_cut: bool) -> Option<Part> {
    let source = Source::new(ingress)?;
    let mut part = Part::default();
    let owner = &source.owner;
    let annotations = &source.annotations;
    for error in &annotations.errors {
        part.warn(owner, "UnsupportedAnnotation", error.clone());
    }
    let mut patterns = Vec::from_iter(source.hosts());
    let cost = source.cost(&inputs.certificates);
    part.claim = cost
        .as_ref()
        .ok()
        .map(|cost| Claim::new(&ingress.metadata, *cost));
    let cut = is_cut.then(|| (budget::REASON, budget::EXCESS.to_owned()));
    if let Some((reason, what)) = cost.err().or(cut) {
        let why = format!("the Ingress is not served: it has {what}");
        part.warn(owner, reason, why);
        if annotations.is_restricted() && !annotations.is_canary {
            close(&source, &mut part, inputs);
        }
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
        let entries = source.spec().tls.iter().flatten();
        patterns.extend(
            entries
                .flat_map(|tls| source.tls_names(tls, &inputs.certificates))
                .map(String::as_str),
        );
        // The default backend of an Ingress with access restrictions serves other hosts only if the Ingress names no
        // hosts. A restriction is meant for the hosts that its Ingress names, and other namespaces can influence the
        // routes of all other hosts.
        part.has_default = source.spec().default_backend.is_some()
            && (!annotations.is_restricted() || source.hosts().next().is_none())
            && inputs.settings.allows("", &source.name.namespace);
        if part.has_default && !source.is_small() {
            let why = format!(
                "the default backend does not serve the hosts of other Ingresses: its annotations have more than {DEFAULT_BYTES_MAX} bytes"
            );
            part.warn(owner, "DefaultBackendTooLarge", why);
        }
    }
    for pattern in BTreeSet::from_iter(patterns) {
        if part.may_use(owner, &inputs.settings, pattern) {
            part.hosts.entry(pattern.to_owned()).or_default();
        }
    }
    part.created
        .clone_from(&ingress.metadata.creation_timestamp);
    part.ingress = Some(Box::new(source));
    Some(part)
}

/// Adds routes that answer 503 for an Ingress that has access restrictions but is not served. Otherwise its requests
/// could match other routes that lead to the same backend. The Ingress may be of any size, so each host gets one route
/// for all its paths, and the Ingress takes no part in merging the host.
fn close(source: &Source, part: &mut Part, inputs: &Inputs) {
    let mut by_host: BTreeMap<&str, Vec<&HTTPIngressPath>> = BTreeMap::new();
    for rule in source.spec().rules.iter().flatten() {
        let entries = by_host
            .entry(rule.host.as_deref().unwrap_or_default())
            .or_default();
        entries.extend(rule.http.iter().flat_map(|it| &it.paths));
    }
    part.port(&source.owner, HTTP_PORT, false);
    part.port(&source.owner, HTTPS_PORT, true);
    for (host, entries) in by_host {
        if !part.may_use(&source.owner, &inputs.settings, host) {
            continue;
        }
        let default = source.spec().default_backend.is_some().then(Match::default);
        for matches in paths::cover_all(&entries).into_iter().chain(default) {
            let route = Arc::new(Route {
                source: Some(source_of(&source.owner)),
                matches,
                requires_tls: false,
                access: None,
                action: Action::Refuse(503),
            });
            for frontend in [HTTP, HTTPS] {
                part.route(frontend, host, rank(host), Arc::clone(&route));
            }
        }
    }
}

/// Merges the `ingresses` that touch the host pattern `host` into that pattern's routes. They must be sorted oldest
/// first.
pub(super) fn merge(
    host: &str,
    ingresses: &[&Source],
    oldest_default: Option<&Source>,
    inputs: &Inputs,
) -> Part {
    let all = ingresses.iter().copied();
    let (canaries, sources): (Vec<&Source>, Vec<&Source>) =
        all.partition(|it| it.annotations.is_canary);
    let mut merge = Merge {
        part: Part::default(),
        host,
        inputs,
        sources: &sources,
        has_regex: sources.iter().any(|source| {
            source
                .paths(host)
                .any(|entry| source.annotations.uses_regex(paths::written(entry)))
        }),
        canaries: canaries
            .iter()
            .flat_map(|&it| it.paths(host).map(move |entry| (it, entry)))
            .collect(),
        is_secured: false,
        taken: HashMap::new(),
    };
    merge.add_certificate(&sources, &inputs.certificates);
    for &source in sources
        .iter()
        .filter(|source| source.hosts().any(|served| served == host))
    {
        merge.add_rules(source);
    }
    merge.add_default_backend(&sources, oldest_default);
    for (source, entry) in merge.canaries {
        let why = format!(
            "{host}{} gets no requests: no Ingress of its namespace serves this path, or it has an older canary",
            paths::written(entry)
        );
        merge.part.warn(&source.owner, "UnusedCanary", why);
    }
    merge.part
}

/// The host pattern of each rule of an Ingress. An empty pattern means any host.
pub(super) fn hosts(ingress: &Ingress) -> impl Iterator<Item = &str> {
    ingress.spec.iter().flat_map(hosts_of)
}

fn hosts_of(spec: &IngressSpec) -> impl Iterator<Item = &str> {
    let rules = spec.rules.iter().flatten();
    rules.map(|rule| rule.host.as_deref().unwrap_or_default())
}

impl Source {
    fn new(ingress: &Arc<Ingress>) -> Option<Self> {
        let rules = ingress.spec.as_ref()?.rules.iter().flatten();
        let routes = rules
            .map(|rule| 1 + rule.http.as_ref().map_or(0, |http| http.paths.len()))
            .sum();
        Some(Self {
            ingress: Arc::clone(ingress),
            name: ObjectName::of(&**ingress),
            owner: Arc::new(reference(&**ingress)),
            annotations: Annotations::parse(&ingress.metadata, routes),
        })
    }

    fn spec(&self) -> &IngressSpec {
        let spec = self.ingress.spec.as_ref();
        spec.expect("an Ingress without a spec is not parsed")
    }

    /// What the Ingress asks of the budget for all routes, in bytes. If it exceeds one of the limits for a single Ingress,
    /// returns the reason of the warning event and a description of what it has too much of.
    fn cost(&self, certificates: &Certificates) -> Result<usize, (&'static str, String)> {
        let secured = self.spec().tls.iter().flatten();
        let secured: usize = secured
            .map(|tls| self.tls_names(tls, certificates).len().max(1))
            .sum();
        let rules = self.spec().rules.iter().flatten();
        let entries = rules.flat_map(|it| &it.http).flat_map(|it| &it.paths);
        let all: Vec<&str> = entries.map(paths::written).collect();
        let longest = all.iter().map(|it| it.len()).max().unwrap_or_default();
        // Each path of a canary with `canary-by-header-pattern` counts as a regular expression, because each path has
        // its own copy of that pattern.
        let has_pattern = matches!(self.annotations.canary.header_value, Some(Text::Regex(_)));
        let regexes = all
            .iter()
            .filter(|it| has_pattern || paths::has_operator(it) || self.annotations.uses_regex(it))
            .count();
        let hosts = self.hosts().count().max(secured);
        let secrets = BTreeSet::from_iter(secrets_of(&self.ingress)).len();
        let limits = [
            (hosts, HOSTS_MAX, "TooManyHosts", "rules or TLS hosts"),
            (secrets, SECRETS_MAX, "TooManySecrets", "TLS Secrets"),
            (all.len(), PATHS_MAX, "TooManyPaths", "paths"),
            (longest, PATH_BYTES_MAX, "PathTooLong", "bytes in a path"),
            (regexes, REGEXES_MAX, "TooManyPaths", "regular expressions"),
        ];
        if let Some((_, max, reason, what)) = limits.into_iter().find(|limit| limit.0 > limit.1) {
            return Err((reason, format!("more than {max} {what}")));
        }
        // A host without paths costs as much as one path. Each route exists twice, for HTTP and for HTTPS.
        let routes = all.len().max(hosts).max(1);
        let texts =
            all.iter().map(|path| path.len()).sum::<usize>() + routes * self.annotations.bytes;
        let of_one_port = routes * budget::ROUTE_BYTES + texts + regexes * budget::REGEX_BYTES;
        Ok(2 * of_one_port + secrets * budget::SECRET_BYTES)
    }

    /// Whether the Ingress's annotations are small enough for its default backend to be copied into any number of
    /// hosts.
    fn is_small(&self) -> bool {
        self.annotations.bytes <= DEFAULT_BYTES_MAX
    }

    fn secret(&self, tls: &IngressTLS) -> Option<String> {
        let name = tls.secret_name.as_ref().filter(|name| !name.is_empty())?;
        Some(format!("{}/{name}", self.name.namespace))
    }

    /// The host names of an Ingress's TLS entry, or the DNS names of its certificate if the entry lists no hosts.
    fn tls_names<'b>(&self, tls: &'b IngressTLS, certificates: &'b Certificates) -> &'b [String] {
        let named = tls.hosts.as_ref().filter(|hosts| !hosts.is_empty());
        named
            .or_else(|| Some(&certificates.get(&self.secret(tls)?)?.names))
            .map_or(&[], Vec::as_slice)
    }

    fn paths<'a>(&'a self, host: &'a str) -> impl Iterator<Item = &'a HTTPIngressPath> + use<'a> {
        let rules = self
            .spec()
            .rules
            .iter()
            .flatten()
            .filter(move |it| it.host.as_deref().unwrap_or_default() == host);
        rules.flat_map(|it| &it.http).flat_map(|it| &it.paths)
    }

    fn hosts(&self) -> impl Iterator<Item = &str> {
        hosts_of(self.spec())
    }
}

impl<'a> Merge<'a> {
    fn add_certificate(&mut self, sources: &[&Source], certificates: &Certificates) {
        let mut offers = Vec::new();
        for source in sources {
            let has_rule = source.hosts().any(|it| it == self.host);
            for tls in source.spec().tls.iter().flatten() {
                for name in source.tls_names(tls, certificates) {
                    // A wildcard in a TLS entry also offers its certificate to the hosts of the same Ingress's rules.
                    // So such a host does not depend on which other Ingresses offer a certificate for the wildcard
                    // pattern.
                    let is_offered =
                        name == self.host || (has_rule && name_matches(name, self.host));
                    self.is_secured |= is_offered;
                    if is_offered && let Some(key) = source.secret(tls) {
                        let is_unnamed = tls.hosts.as_ref().is_none_or(Vec::is_empty);
                        offers.push((
                            (
                                !certificates.contains_key(&key),
                                name != self.host,
                                is_unnamed,
                            ),
                            key,
                        ));
                    }
                }
            }
        }
        // Of the offered certificates, a usable Secret wins first. Then one that matches without a wildcard wins, then
        // one whose TLS entry lists hosts, and then the Secret of the older Ingress.
        if let Some(((_, is_wildcard, _), key)) = offers.into_iter().min_by_key(|(order, _)| *order)
        {
            self.part.has_wildcard_offer = is_wildcard;
            self.part.host(HTTPS, self.host).certificate = Some(key);
        }
    }

    fn add_rules(&mut self, source: &'a Source) {
        let host = self.host;
        let annotations = &source.annotations;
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
            // For conflicts, a regular expression is compared as it is written. If it were normalized like a path, it
            // could equal a path that it does not match.
            let winner = *self
                .taken
                .entry((matches.path.clone(), entry.path_type == "Exact"))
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
                // The winning route may match fewer requests than this restricted path. A 503 route that ranks directly
                // below the winner keeps the remaining requests away from unrestricted routes.
                if annotations.is_restricted() {
                    self.add_route(source, rank(host), matches, Action::Refuse(503));
                }
            }
        }
    }

    /// Takes the oldest canary that has the same path as `entry` of the `main` Ingress. A canary in another namespace
    /// could take all requests, so it counts only if the settings give the host to both namespaces.
    fn canary(&mut self, main: &Source, entry: &HTTPIngressPath) -> Option<Canary> {
        let is_shared = self.inputs.settings.is_shared(self.host);
        let is_foreign = |it: &Source| it.name.namespace != main.name.namespace;
        let is_same =
            |it: &HTTPIngressPath| it.path == entry.path && it.path_type == entry.path_type;
        let oldest = |may_be_foreign: bool| {
            self.canaries
                .iter()
                .position(|&(source, it)| is_same(it) && (may_be_foreign || !is_foreign(source)))
        };
        let mut at = oldest(is_shared)?;
        // A canary from another namespace is passed over if a third Ingress outside the main Ingress's namespace has
        // the path too. The canary may have been meant for that Ingress, and may rely on its access restrictions.
        let is_rival = |it: &Source| is_foreign(it) && it.paths(self.host).any(is_same);
        if is_foreign(self.canaries[at].0) && self.sources.iter().copied().any(is_rival) {
            at = oldest(false)?;
        }
        let (source, entry) = self.canaries.remove(at);
        Some(Canary {
            backend: self.backend(source, &entry.backend, &main.annotations)?,
            ..source.annotations.canary.clone()
        })
    }

    /// Adds the host's fallback route. It leads to the default backend of one of the host's own Ingresses, or else to
    /// the `oldest` default backend of all Ingresses.
    fn add_default_backend(&mut self, sources: &[&Source], oldest: Option<&Source>) {
        let host = self.host;
        let own = || {
            sources
                .iter()
                .copied()
                .filter(|source| source.hosts().any(|served| served == host))
        };
        let oldest = oldest.filter(|it| host.is_empty() || own().next().is_some() && it.is_small());
        let offer = own()
            .find(|it| it.spec().default_backend.is_some())
            .or(oldest);
        if let Some(source) = offer
            && let Some(backend) = &source.spec().default_backend
        {
            let action = self.action(source, backend, None, None);
            self.add_route(source, RANK_DEFAULT, Match::default(), action);
        }
    }

    fn action(
        &mut self,
        source: &Source,
        backend: &IngressBackend,
        rewrite: Option<&Template>,
        canary: Option<Canary>,
    ) -> Action {
        let annotations = &source.annotations;
        if annotations.is_closed {
            return Action::Refuse(503);
        }
        // If the `rewrite-target` is a full URL, the request is redirected to it, as in nginx.
        let url = rewrite.filter(|target| {
            ["http://", "https://", "$scheme"]
                .iter()
                .any(|start| target.as_str().starts_with(start))
        });
        let url = url.map(|target| match target.as_str().strip_suffix('?') {
            Some(url) => url.to_owned(),
            None if target.as_str().contains('?') => target.as_str().to_owned(),
            None => format!("{}$is_args$args", target.as_str()),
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
        source: &Source,
        backend: &IngressBackend,
        annotations: &Annotations,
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

    fn add_route(&mut self, source: &Source, rank: usize, matches: Match, action: Action) {
        let annotations = &source.annotations;
        let is_acme = matches.path.starts_with(ACME_PATH);
        let access = if is_acme {
            Some(annotations.access.without_auth())
        } else {
            annotations
                .access
                .build(&mut self.part, &source.owner, self.inputs)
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
