//! Finds admission webhooks whose server cannot answer. Such a webhook refuses requests long before any object shows it.

use corten_api::rules::selector::selects;
use k8s_openapi::api::admissionregistration::v1::{
    MutatingWebhookConfiguration, RuleWithOperations, ValidatingWebhookConfiguration,
    WebhookClientConfig,
};
use k8s_openapi::api::core::v1::{Namespace, Service};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;

use crate::finding::{Cause, FINDINGS_MAX, Finding, ObjectRef, Severity, under};
use crate::reason::Reason;
use crate::request::Resource;
use crate::service::{self, Access};
use crate::snapshot::{Lookup, Snapshot};
use crate::text::{age, list, or_empty};

/// The port of a webhook's Service if its configuration names none.
const DEFAULT_PORT: i32 = 443;

/// One mutating or validating webhook.
pub(crate) struct Webhook {
    pub(crate) configuration: ObjectRef,
    name: String,
    client: WebhookClientConfig,
    rules: Vec<RuleWithOperations>,
    namespaces: Option<LabelSelector>,
    /// Whether a request is admitted when the webhook does not answer.
    fails_open: bool,
    /// Whether the configuration is so new that its CA may not have been injected yet.
    is_new: bool,
}

/// The webhooks of the cluster. `None` if neither kind of configuration can be read.
pub(crate) fn all(snapshot: &Snapshot) -> Option<Vec<Webhook>> {
    macro_rules! of_kind {
        ($kind:ty) => {
            snapshot.list::<$kind>("").map(|configurations| {
                Vec::from_iter(configurations.iter().flat_map(|configuration| {
                    configuration
                        .webhooks
                        .iter()
                        .flatten()
                        .take(FINDINGS_MAX)
                        .map(|webhook| Webhook {
                            configuration: ObjectRef::of(&**configuration),
                            name: webhook.name.clone(),
                            client: webhook.client_config.clone(),
                            rules: webhook.rules.clone().unwrap_or_default(),
                            namespaces: webhook.namespace_selector.clone(),
                            fails_open: or_empty(&webhook.failure_policy) == "Ignore",
                            is_new: snapshot
                                .is_recent(configuration.metadata.creation_timestamp.as_ref()),
                        })
                }))
            })
        };
    }
    let both = [
        of_kind!(MutatingWebhookConfiguration),
        of_kind!(ValidatingWebhookConfiguration),
    ];
    both.into_iter()
        .flatten()
        .reduce(|first, second| first.into_iter().chain(second).collect())
}

impl Webhook {
    /// Whether the webhook is known to be called for objects in `namespace`. Any webhook is if `namespace` is empty.
    pub(crate) fn applies_to(&self, snapshot: &Snapshot, namespace: &str) -> bool {
        let selects_it = |selector| {
            let found = snapshot.get::<Namespace>("", namespace);
            found.is_some_and(|it| selects(selector, it.metadata.labels.as_ref()))
        };
        namespace.is_empty() || self.namespaces.as_ref().is_none_or(selects_it)
    }

    /// Whether the webhook's server is a Service of the cluster. Nothing is known about a server behind a URL.
    pub(crate) fn has_service(&self) -> bool {
        self.client.service.is_some()
    }

    pub(crate) fn findings(&self, snapshot: &Snapshot) -> Vec<Finding> {
        if self.rules.is_empty() {
            return Vec::new();
        }
        let mut found = self.of_server(snapshot).unwrap_or_default();
        if found.is_empty() {
            found.extend(self.of_authority(snapshot).map(Finding::from));
        }
        let resources = self
            .rules
            .iter()
            .flat_map(|it| it.resources.iter().flatten());
        let resources = list(std::collections::BTreeSet::from_iter(resources));
        let symptom = if self.fails_open {
            for finding in &mut found {
                finding.cause.severity = finding.cause.severity.max(Severity::Expected);
            }
            format!("its webhook is skipped for {resources}")
        } else {
            format!("its webhook refuses requests for {resources}")
        };
        under(&self.configuration, symptom, found)
    }

    fn cause(&self) -> Cause {
        let summary = format!("the webhook {} does not answer", self.name);
        Cause::new(Reason::WebhookUnreachable, &self.configuration, summary)
    }

    fn of_server(&self, snapshot: &Snapshot) -> Option<Vec<Finding>> {
        let named = self.client.service.as_ref()?;
        let object = ObjectRef::named::<Service>(&named.namespace, &named.name);
        let Lookup::Found(server) = snapshot.lookup::<Service>(&named.namespace, &named.name)?
        else {
            let cause = self
                .cause()
                .evidence(format!(
                    "Its Service {} does not exist in namespace {}.",
                    named.name, named.namespace
                ))
                .lines(snapshot.similar(&Resource::of::<Service>(), &named.namespace, &named.name))
                .fix(
                    "Repair its server. If that is gone for good, remove its configuration.",
                    self.configuration.change("delete", ""),
                );
            return Some(vec![cause.into()]);
        };
        let port = named.port.unwrap_or(DEFAULT_PORT);
        let spec = server
            .spec
            .as_ref()
            .filter(|it| it.external_name.is_none())?;
        let ports = Vec::from_iter(spec.ports.iter().flatten().map(|it| it.port));
        if !ports.contains(&port) {
            let cause = self
                .cause()
                .evidence(format!(
                    "It is called on port {port} of {object}, whose ports are: {}.",
                    list(ports)
                ))
                .fix(
                    "Name a port of the Service.",
                    self.configuration.change("edit", ""),
                );
            return Some(vec![cause.into()]);
        }
        let access = Access {
            port: Some(port),
            ..Access::default()
        };
        let mut found = service::without_past(service::findings(snapshot, &server, access));
        // A server without pods may be intended by its owner, but not by those whose requests fail.
        for finding in &mut found {
            if matches!(
                finding.cause.reason,
                Reason::ScaledToZero | Reason::SelectorMatchesNothing
            ) {
                finding.cause.severity = Severity::Problem;
            }
        }
        Some(found)
    }

    /// Returns a cause if the API server has no CA with which it could verify the webhook's Service.
    fn of_authority(&self, snapshot: &Snapshot) -> Option<Cause> {
        self.client.service.as_ref()?;
        let bundle = self.client.ca_bundle.as_ref().map_or(&[][..], |it| &it.0);
        let cause = if bundle.is_empty() {
            let evidence =
                "Its caBundle is empty, so the API server does not trust the server's certificate.";
            self.cause().evidence(evidence).expected_if(self.is_new)
        } else {
            let certificates =
                x509_parser::pem::Pem::iter_from_buffer(bundle).map_while(Result::ok);
            let ends = certificates
                .filter_map(|pem| Some(pem.parse_x509().ok()?.validity().not_after.timestamp()));
            let end = jiff::Timestamp::from_second(ends.max()?)
                .ok()
                .filter(|it| *it < snapshot.now())?;
            self.cause().evidence(format!(
                "The CA in its caBundle expired {} ago.",
                age(end, snapshot.now())
            ))
        };
        let advice = "See which program should write the caBundle, such as cert-manager's cainjector or a chart's Job.";
        let flags = "-o yaml --show-managed-fields";
        Some(cause.inspect(advice, self.configuration.kubectl("get", flags)))
    }
}
