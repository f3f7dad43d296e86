//! Explains why a controller cannot create pods. This module only classifies the messages with which the API server
//! refused the pods.

use corten_api::messages::admission::{Forbidden, MissingAccount, MissingClass};
use corten_api::messages::limit_range::{Bound, Ratio, Side};
use corten_api::messages::pod_security::Denied;
use corten_api::messages::quota::{Exceeded, Unspecified};
use corten_api::messages::webhook::{CallFailed, Configuration, PolicyDenied, Rejection};
use corten_api::quantity::Quantity;
use corten_api::rules::{MetaExt, quantity};
use k8s_openapi::api::admissionregistration::v1::{
    MutatingWebhookConfiguration, ValidatingWebhookConfiguration,
};
use k8s_openapi::api::core::v1::{PodSpec, ResourceQuota, Service, ServiceAccount};
use serde_json::{Map, Value, json};

use crate::finding::{Cause, ObjectRef, kubectl};
use crate::owner::{Owner, containers};
use crate::reason::Reason;
use crate::request::Resource;
use crate::snapshot::{Lookup, Snapshot};
use crate::text::{or_empty, quote};

const ADMISSION: &str = "admissionregistration.k8s.io";

/// The API server's refusal to create a workload's pod: its message, with the pod's spec and owner.
pub(crate) struct Refusal<'a> {
    pub(crate) snapshot: &'a Snapshot,
    pub(crate) owner: &'a Owner,
    pub(crate) spec: &'a PodSpec,
    pub(crate) message: &'a str,
    /// How many pods the workload lacks.
    pub(crate) missing: i32,
}

impl Refusal<'_> {
    pub(crate) fn cause(&self) -> Cause {
        let rules: [fn(&Self) -> Option<Cause>; 7] = [
            Self::webhook,
            Self::quota,
            Self::requests,
            Self::limit_range,
            Self::pod_security,
            Self::account,
            Self::class,
        ];
        let object = &self.owner.object;
        let cause = rules.iter().find_map(|rule| rule(self));
        let mut cause = cause.unwrap_or_else(|| {
            Cause::new(
                Reason::PodsRefused,
                object,
                "the API server refuses its pods",
            )
            .describe(object)
        });
        // These fixes are what lets new pods in, so the present refusal must not hold them back.
        if let Some(next) = &mut cause.next {
            next.effect.replaces = None;
        }
        cause.evidence(
            Forbidden::parse(self.message).map_or(self.message, |forbidden| forbidden.why),
        )
    }

    fn namespace(&self) -> &str {
        &self.owner.object.namespace
    }

    fn quota(&self) -> Option<Cause> {
        let exceeded = Exceeded::parse(self.message)?;
        let name = exceeded.quota;
        let needed =
            exceeded
                .requested
                .into_iter()
                .zip(exceeded.used)
                .map(|((key, each), (_, used))| {
                    (
                        key.to_owned(),
                        json!((used + each.times(self.missing.max(1).unsigned_abs())).to_string()),
                    )
                });
        let object = ObjectRef::named::<ResourceQuota>(self.namespace(), name);
        let patch = json!({"spec": {"hard": Map::from_iter(needed)}});
        let cause = Cause::new(
            Reason::QuotaExceeded,
            &object,
            format!("the quota {name} is used up"),
        );
        Some(cause.fix("Ask for less, or raise the quota.", object.patch(&patch)))
    }

    fn requests(&self) -> Option<Cause> {
        // The message's length is limited, because anybody can write an event and the container names in it are
        // compared pairwise.
        let refusal = Unspecified::parse(self.message).filter(|it| it.missing.len() <= 16 << 10)?;
        let name = refusal.quota;
        let mut resources: Vec<(&str, Value)> = Vec::new();
        for (key, names) in refusal.entries()? {
            let (field, resource) = key.split_once('.').unwrap_or(("requests", key));
            for name in names {
                let at = resources
                    .iter()
                    .position(|it| it.0 == name)
                    .unwrap_or_else(|| {
                        resources.push((name, json!({})));
                        resources.len() - 1
                    });
                resources[at].1[field][resource] = placeholder(resource);
            }
        }
        let patch = self.each_container(|name| {
            Some(json!({"resources": resources.iter().find(|it| it.0 == name)?.1}))
        });
        let cause = Cause::new(
            Reason::QuotaNeedsResources,
            &self.owner.object,
            format!("the quota {name} admits only containers with requests or limits"),
        );
        Some(cause.fix("Set them.", self.owner.patch(patch)))
    }

    fn limit_range(&self) -> Option<Cause> {
        if !Ratio::is_in(self.message) && !Bound::is_in(self.message) {
            return None;
        }
        let cause = Cause::new(
            Reason::LimitRange,
            &self.owner.object,
            "its resources are outside the namespace's LimitRange",
        );
        let Some(Bound {
            side,
            resource,
            threshold: bound,
            ..
        }) = Bound::parse(self.message, "Container")
        else {
            return Some(cause.inspect(
                "Compare them with its bounds.",
                format!("{} describe limitrange", kubectl(self.namespace())),
            ));
        };
        let is_maximum = side == Side::Maximum;
        let patch = self.each_container(|name| {
            let resources = containers(self.spec)
                .find(|it| it.name == name)?
                .resources
                .as_ref()?;
            let mut changed = Map::new();
            for (field, list) in [
                ("requests", &resources.requests),
                ("limits", &resources.limits),
            ] {
                let amount = list
                    .as_ref()
                    .and_then(|it| it.get(resource)?.0.parse::<Quantity>().ok());
                if amount.is_some_and(|it| if is_maximum { it > bound } else { it < bound }) {
                    changed.insert(field.to_owned(), json!({resource: bound.to_string()}));
                }
            }
            (!changed.is_empty()).then(|| json!({"resources": changed}))
        });
        Some(cause.fix("Keep within its bounds.", self.owner.patch(patch)))
    }

    fn pod_security(&self) -> Option<Cause> {
        let level = Denied::parse(self.message)?.level();
        let cause = Cause::new(
            Reason::PodSecurity,
            &self.owner.object,
            format!("its pods violate the namespace's Pod Security level {level}"),
        );
        if level != "restricted" || Denied::needs_host(self.message) {
            // Tenants can write an Event with this message, so no command that lowers the Pod Security level is
            // suggested.
            let advice =
                "Remove what it names. Lower the level only if you trust all that runs here.";
            return Some(cause.fix(advice, self.owner.object.change("edit", "")));
        }
        let context = json!({"securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}}});
        let mut patch = self.each_container(|_| Some(context.clone()));
        let user = self
            .spec
            .security_context
            .as_ref()
            .and_then(|it| it.run_as_user)
            .filter(|user| *user != 0);
        patch["securityContext"] = json!({"runAsNonRoot": true, "runAsUser": user.unwrap_or(65534),
            "seccompProfile": {"type": "RuntimeDefault"}});
        Some(cause.fix(
            "Run them without privileges. The image must work as this user.",
            self.owner.patch(patch),
        ))
    }

    fn webhook(&self) -> Option<Cause> {
        let object = &self.owner.object;
        if let Some(failed) = CallFailed::parse(self.message) {
            let name = failed.webhook;
            let kind = failed
                .configuration
                .map(|Configuration { is_mutating, name }| {
                    if is_mutating {
                        ObjectRef::new(ADMISSION, "MutatingWebhookConfiguration", "", name)
                    } else {
                        ObjectRef::new(ADMISSION, "ValidatingWebhookConfiguration", "", name)
                    }
                });
            let cause = Cause::new(
                Reason::WebhookUnreachable,
                kind.as_ref().unwrap_or(object),
                format!("the webhook {name} does not answer"),
            );
            return Some(match kind {
                // Tenants can write an Event with this message, so deleting the configuration is suggested only if the
                // webhook's Service is really missing.
                Some(it) if self.lacks_service(&it, name) == Some(true) => cause.fix(
                    "Repair its server. If that is gone for good, remove its configuration.",
                    it.change("delete", ""),
                ),
                Some(it) => cause.describe(&it),
                None => cause.describe(object),
            });
        }
        let advice = "Change the pods as the message asks.";
        if let Some(Rejection { webhook: name, .. }) = Rejection::parse(self.message) {
            return Some(
                Cause::new(
                    Reason::WebhookDenied,
                    object,
                    format!("the webhook {name} denies its pods"),
                )
                .fix(advice, object.change("edit", "")),
            );
        }
        let name = PolicyDenied::parse(self.message)?.by.policy;
        Some(
            Cause::new(
                Reason::PolicyDenied,
                object,
                format!("the admission policy {name} denies its pods"),
            )
            .fix(advice, object.change("edit", "")),
        )
    }

    /// Whether the Service behind `webhook` in this webhook configuration does not exist. `None` if the webhook is not
    /// found, has no Service, or the objects cannot be read.
    fn lacks_service(&self, configuration: &ObjectRef, webhook: &str) -> Option<bool> {
        let snapshot = self.snapshot;
        let name = &configuration.name;
        let service = if configuration.is::<MutatingWebhookConfiguration>() {
            let found = snapshot.get::<MutatingWebhookConfiguration>("", name)?;
            let entry = found
                .webhooks
                .as_ref()?
                .iter()
                .find(|it| it.name == webhook)?;
            entry.client_config.service.clone()?
        } else {
            let found = snapshot.get::<ValidatingWebhookConfiguration>("", name)?;
            let entry = found
                .webhooks
                .as_ref()?
                .iter()
                .find(|it| it.name == webhook)?;
            entry.client_config.service.clone()?
        };
        let found = snapshot.lookup::<Service>(&service.namespace, &service.name)?;
        Some(matches!(found, Lookup::Absent))
    }

    fn account(&self) -> Option<Cause> {
        MissingAccount::parse(self.message)?;
        let name = self
            .spec
            .service_account_name
            .as_deref()
            .unwrap_or("default");
        let object = ObjectRef::named::<ServiceAccount>(self.namespace(), name);
        let cause = Cause::new(
            Reason::MissingServiceAccount,
            &object,
            format!("the ServiceAccount {name} does not exist"),
        )
        .lines(self.snapshot.similar(
            &Resource::of::<ServiceAccount>(),
            self.namespace(),
            name,
        ));
        Some(cause.fix(
            "Create it, or correct the name.",
            format!(
                "{} create serviceaccount {}",
                kubectl(self.namespace()),
                quote(name)
            ),
        ))
    }

    fn class(&self) -> Option<Cause> {
        let (reason, kind, field, name) = match MissingClass::parse(self.message)? {
            MissingClass::Priority { .. } => (
                Reason::MissingPriorityClass,
                "PriorityClass",
                "priorityClassName",
                &self.spec.priority_class_name,
            ),
            MissingClass::Runtime { .. } => (
                Reason::MissingRuntimeClass,
                "RuntimeClass",
                "runtimeClassName",
                &self.spec.runtime_class_name,
            ),
        };
        let cause = Cause::new(
            reason,
            &self.owner.object,
            format!("the {kind} {} does not exist", or_empty(name)),
        );
        Some(cause.fix(
            "Create it, or do without it.",
            self.owner.patch(json!({field: null})),
        ))
    }

    /// Builds a patch of the pod's spec that sets, in each container, the fields that `fields` returns for the
    /// container's name.
    fn each_container(&self, fields: impl Fn(&str) -> Option<Value>) -> Value {
        let mut patch = json!({});
        for (key, list) in [
            (
                "initContainers",
                self.spec.init_containers.as_deref().unwrap_or_default(),
            ),
            ("containers", &self.spec.containers),
        ] {
            let entries = Vec::from_iter(list.iter().filter_map(|container| {
                let mut entry = fields(&container.name)?;
                entry["name"] = json!(container.name);
                Some(entry)
            }));
            if !entries.is_empty() {
                patch[key] = json!(entries);
            }
        }
        patch
    }
}

/// Finds a quota for all pods of `namespace` that is below what they use. Users who may not create pods can see that too.
pub(crate) fn overdrawn_quota(snapshot: &Snapshot, namespace: &str) -> Option<Cause> {
    let is_for_pods = |name: &str| {
        let resource = name
            .trim_start_matches("requests.")
            .trim_start_matches("limits.");
        matches!(
            resource,
            "pods" | "count/pods" | "cpu" | "memory" | "ephemeral-storage"
        )
    };
    snapshot
        .list::<ResourceQuota>(namespace)?
        .iter()
        .find_map(|quota| {
            let spec = quota
                .spec
                .as_ref()
                .filter(|it| it.scopes.is_none() && it.scope_selector.is_none())?;
            let used = quota.status.as_ref()?.used.as_ref();
            let over = quantity::entries(used).filter(|(name, used)| {
                is_for_pods(name)
                    && quantity::entries(spec.hard.as_ref())
                        .any(|(key, hard)| key == *name && hard < *used)
            });
            let needed =
                Map::from_iter(over.map(|(name, used)| (name.to_owned(), json!(used.to_string()))));
            let object = ObjectRef::of(&**quota);
            let summary = format!(
                "the quota {} is below what the namespace uses",
                quota.metadata.name()
            );
            (!needed.is_empty()).then(|| {
                let patch = json!({"spec": {"hard": needed}});
                Cause::new(Reason::QuotaExceeded, &object, summary)
                    .fix("Ask for less, or raise the quota.", object.patch(&patch))
            })
        })
}

fn placeholder(resource: &str) -> Value {
    json!(format!("<{}>", resource.to_uppercase()))
}
