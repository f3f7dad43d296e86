//! The pod subresources `binding` and `eviction`.
//!
//! Invariant: a pod is bound once and never again, and an eviction that is let through has been counted against the
//! budget before the pod is deleted.

use std::sync::Arc;

use corten_api::features::Feature;
use corten_api::json::Get;
use corten_api::kinds::core::pod::binding::{bind as apply, validate_bound, validate_metadata};
use corten_api::kinds::policy::eviction::ignores_budgets;
use corten_api::meta;
use corten_api::rules::json::is_ready;
use corten_api::rules::{ConditionStatus, conditions};
use corten_api::selector::LabelSelector;
use corten_api::status::{Reason, Status};
use corten_api::validation::names;
use corten_json::{Map, Value, json};

use super::write::Part;
use super::{Context, DeleteOptions, Registry, Reply, Target};
use crate::fairness::compute::isolate_for_bytes;
use crate::registry::admission::dynamic::Attributes;
use crate::registry::admission::{Operation, Review};
use crate::storage::cache::Item;

/// `Retry-After` for an eviction, in seconds.
const RETRY_AFTER: u32 = 10;
/// The maximum number of entries in the `status.disruptedPods` of a PodDisruptionBudget. Upstream has the same limit
/// (`pkg/registry/core/pod/storage/eviction.go`).
const DISRUPTED_MAX: usize = 2000;
const POLICY: &str = "policy";
const BUDGETS: &str = "poddisruptionbudgets";

impl Registry {
    /// `pods/binding`: puts a pod on a node.
    pub(super) async fn bind(
        &self,
        context: &Context,
        target: &Target,
        mut binding: Value,
    ) -> Result<Reply, Status> {
        let name = meta::name(&binding);
        // The names are compared only for the subresource `pods/binding`. The URL of the top-level resource `bindings`
        // names no pod.
        if !target.subresource.is_empty() && name != target.name {
            return Err(Status::bad_request(
                "name in URL does not match name in Binding object",
            ));
        }
        let node = binding.at("target").text("name");
        let kind = binding["target"]["kind"].as_str().unwrap_or("Node");
        if node.is_empty() || !matches!(kind, "" | "Node") {
            return Err(Status::bad_request(
                "a binding needs a target of kind Node with a name",
            ));
        }
        if Feature::BindingNodeNameValidation.is_on(self.caches().level())
            && let Some(why) = names::subdomain(node, false).first()
        {
            return Err(Status::bad_request(format!(
                "target.name: Invalid value: {node:?}: {why}"
            )));
        }
        let pod = Target::of("", "pods", &target.namespace, name)?;
        let node = node.to_owned();
        self.admission.admit_binding(self, &node, &mut binding);
        validate_metadata(&binding, self.caches().level())?;
        let review = Review {
            context,
            target,
            operation: Operation::Create,
        };
        self.admission
            .validate(self, &review, Some(&binding), None)?;
        self.validate_dynamic(
            Attributes::new(context, target, Operation::Create),
            &binding,
        )
        .await?;
        let conflict = |why: String| {
            let resource = meta::GroupResource::new("", "pods/binding");
            Status::conflict(&resource, &pod.name, &why)
        };
        let mut compute = |old: &Value| {
            let mut new = old.clone();
            apply(&mut new, &binding, context.now).map_err(|error| conflict(error.to_string()))?;
            validate_bound(&new, old, &binding, self.caches().level())?;
            let revision = meta::resource_version(&binding).to_owned();
            meta::metadata_mut(&mut new).insert("resourceVersion".to_owned(), revision.into());
            Ok(new)
        };
        let bound = self
            .modify(context, &pod, Part::Internal, &mut compute)
            .await?;
        Ok(success(&bound))
    }

    /// `pods/eviction`: deletes a pod if its disruption budget allows it.
    pub(super) async fn evict(
        &self,
        context: &Context,
        target: &Target,
        eviction: &Value,
    ) -> Result<Reply, Status> {
        if meta::name(eviction) != target.name {
            return Err(Status::bad_request(
                "name in URL does not match name in Eviction object",
            ));
        }
        let mut options = DeleteOptions::from_json(&eviction["deleteOptions"])?;
        let pod = Target::of("", "pods", &target.namespace, &target.name)?;
        let item = self.item(&pod, None).await?;
        isolate_for_bytes(item.json_length()).await;
        let object = item.value();
        let review = Review {
            context,
            target,
            operation: Operation::Create,
        };
        self.admission
            .validate(self, &review, Some(eviction), Some(&object))?;
        let harmless = ignores_budgets(&object);
        let budgets = if harmless {
            Vec::new()
        } else {
            self.budgets_of(&pod, &item)?
        };
        let mut free_of = None;
        match budgets.as_slice() {
            [] => {}
            [budget] => {
                let dry_run = context.dry_run || options.dry_run;
                let counted = self.spend(context, budget, &object, dry_run).await?;
                if !counted && options.resource_version.is_none() {
                    // The pod is not ready, so its eviction was not counted against the PodDisruptionBudget. Because it
                    // may become ready at any time, its deletion is made conditional on the resourceVersion at which it
                    // was seen to be unready.
                    options.resource_version = Some(meta::resource_version(&object).to_owned());
                    free_of = Some(&budget.name);
                }
            }
            _ => {
                return Err(Status::internal(
                    "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.",
                ));
            }
        }
        // Delete the pod that was checked, not a replacement with the same name.
        options.uid.get_or_insert_with(|| item.uid().to_owned());
        let ended = self.mark_and_delete(context, &pod, options).await;
        match (ended, free_of) {
            (Err(status), Some(budget)) if status.is(&Reason::Conflict) => {
                Err(being_processed(budget))
            }
            (ended, _) => ended.map(|deleted| success(&deleted)),
        }
    }

    async fn mark_and_delete(
        &self,
        context: &Context,
        pod: &Target,
        mut options: DeleteOptions,
    ) -> Result<Reply, Status> {
        if !(context.dry_run || options.dry_run) {
            self.mark_evicted(context, pod, &mut options).await?;
        }
        self.delete(context, pod, &options).await
    }

    /// Sets the `DisruptionTarget` condition, by which a Job can distinguish an eviction from a failure.
    async fn mark_evicted(
        &self,
        context: &Context,
        pod: &Target,
        options: &mut DeleteOptions,
    ) -> Result<(), Status> {
        let mut compute = |old: &Value| {
            let mut new = old.clone();
            if let Some(uid) = &options.uid {
                meta::set_uid(&mut new, &uid.clone().into());
            }
            if let Some(revision) = &options.resource_version {
                let metadata = meta::metadata_mut(&mut new);
                metadata.insert("resourceVersion", revision.clone().into());
            }
            set_disruption_target(&mut new, context.now);
            Ok(new)
        };
        let marked = self
            .modify(context, pod, Part::Internal, &mut compute)
            .await?;
        if let Some(revision) = &mut options.resource_version {
            // Setting the condition changed the pod's resourceVersion, so the precondition of the following deletion is
            // updated to match.
            meta::resource_version(&marked.into_value()).clone_into(revision);
        }
        Ok(())
    }

    fn budgets_of(&self, pod: &Target, item: &Item) -> Result<Vec<Target>, Status> {
        let any = Target::of(POLICY, BUDGETS, &pod.namespace, "")?;
        let snapshot = self.cache(&any)?.snapshot();
        snapshot.require_complete(Some(&pod.namespace))?;
        let mut found = Vec::new();
        for budget in snapshot.range(Some(&pod.namespace), None) {
            let selector = &budget.value()["spec"]["selector"];
            let selects = !selector.is_null()
                && LabelSelector::from_json(selector).is_ok_and(|selector| selector.matches(item));
            if selects {
                found.push(any.named(budget.name()));
            }
        }
        Ok(found)
    }

    /// Takes one allowed disruption from a PodDisruptionBudget for the eviction of `pod`. Returns false if evicting
    /// this pod does not count against the budget. Fails if the budget allows no disruption.
    async fn spend(
        &self,
        context: &Context,
        budget: &Target,
        pod: &Value,
        dry_run: bool,
    ) -> Result<bool, Status> {
        if dry_run {
            let mut budget = self.item(budget, Some("0")).await?.value();
            return take_disruption(&mut budget, pod, context.now);
        }
        let name = budget.name.clone();
        let pod = pod.clone();
        let now = context.now;
        let change = move |budgets: &mut [Value]| {
            let budget = budgets.iter_mut().find(|budget| meta::name(budget) == name);
            budget.map_or(Ok(false), |budget| take_disruption(budget, &pod, now))
        };
        self.modify_batched(&budget.named(""), Arc::new(change))
            .await
    }
}

/// The response to a binding or an eviction. It has the revision of `pod`, which is the result of the write to the pod.
fn success(pod: &Reply) -> Reply {
    Reply::status(Status::success(None).with_revision(pod.revision())).created()
}

fn take_disruption(budget: &mut Value, pod: &Value, now: jiff::Timestamp) -> Result<bool, Status> {
    if !needs_budget(budget, pod) {
        return Ok(false);
    }
    check_budget(meta::name(budget), budget)?;
    let status = &mut budget["status"];
    status["disruptionsAllowed"] = (status["disruptionsAllowed"].as_i64().unwrap_or(0) - 1).into();
    status["disruptedPods"][meta::name(pod)] = meta::format_time(now).into();
    let is_spent = status["disruptionsAllowed"] == 0;
    let conditions = status.get_mut("conditions").and_then(Value::as_array_mut);
    let mut conditions = conditions.into_iter().flatten().filter(|_| is_spent);
    if let Some(allowed) = conditions.find(|it| it["type"] == "DisruptionAllowed") {
        let mut spent = allowed.clone();
        spent["status"] = ConditionStatus::False.into();
        spent["reason"] = "InsufficientPods".into();
        conditions::set_in_status(status, spent, now);
    }
    Ok(true)
}

fn set_disruption_target(pod: &mut Value, now: jiff::Timestamp) {
    let condition = json!({
        "type": "DisruptionTarget",
        "status": ConditionStatus::True,
        "reason": "EvictionByEvictionAPI",
        "message": "Eviction API: evicting",
        "lastProbeTime": null,
        "observedGeneration": meta::generation(pod),
    });
    conditions::set_in_status(&mut pod["status"], condition, now);
}

/// Whether evicting `pod` counts against the PodDisruptionBudget. A ready pod always counts. An unready pod does not
/// count if the budget's policy is `AlwaysAllow`, or if the application has enough healthy pods without it.
fn needs_budget(budget: &Value, pod: &Value) -> bool {
    if is_ready(pod) {
        return true;
    }
    if budget["spec"]["unhealthyPodEvictionPolicy"] == "AlwaysAllow" {
        return false;
    }
    let count = |name: &str| budget["status"][name].as_i64().unwrap_or(0);
    !(count("currentHealthy") >= count("desiredHealthy") && count("desiredHealthy") > 0)
}

fn refused(why: String) -> Status {
    const REFUSED: &str = "Cannot evict pod as it would violate the pod's disruption budget.";
    Status::failure(Reason::TooManyRequests, REFUSED).cause("DisruptionBudget", "", why)
}

/// The retryable 429 error for an eviction while the status of the PodDisruptionBudget `name` is out of date.
fn being_processed(name: &str) -> Status {
    let why = format!("The disruption budget {name} is still being processed by the server.");
    refused(why).retry_after(RETRY_AFTER)
}

fn check_budget(name: &str, budget: &Value) -> Result<(), Status> {
    let status = &budget["status"];
    let count = |field: &str| status[field].as_i64().unwrap_or(0);
    if count("observedGeneration") < meta::generation(budget) {
        return Err(being_processed(name));
    }
    if status["disruptedPods"].as_object().map_or(0, Map::len) > DISRUPTED_MAX {
        let resource = meta::GroupResource::new(POLICY, "poddisruptionbudget");
        let why = "DisruptedPods map too big - too many evictions not confirmed by PDB controller";
        let cause = format!(
            "The disruption budget {name} does not allow evicting pods currently: too many pending evictions not confirmed by PDB controller"
        );
        return Err(Status::forbidden(Some(&resource), name, why).cause(
            "DisruptionBudget",
            "",
            cause,
        ));
    }
    match count("disruptionsAllowed") {
        // The 429 has no `Retry-After`, because clients would then retry silently and evict the pod as soon as the
        // budget allows it.
        ..=0 => Err(refused(denial_reason(name, status))),
        _ => Ok(()),
    }
}

/// Builds the message that explains why a PodDisruptionBudget allows no disruption. After a failed sync of the budget,
/// the message cites that failure, because the pod counts in the status are then meaningless.
fn denial_reason(name: &str, status: &Value) -> String {
    let conditions = status.list("conditions").iter();
    let mut cause = conditions.filter(|condition| {
        condition["type"] == "DisruptionAllowed" && condition["status"] == ConditionStatus::False
    });
    let cause = cause.next().map(|condition| {
        let text = |field: &str| condition[field].as_str().unwrap_or_default();
        (text("reason"), text("message"))
    });
    let cause = cause.filter(|(_, message)| !message.is_empty());
    let count = |field: &str| status[field].as_i64().unwrap_or(0);
    let desired = count("desiredHealthy");
    let healthy = count("currentHealthy");
    let refuses = format!("The disruption budget {name} does not allow evicting pods currently");
    match cause {
        Some(("SyncFailed", message)) => format!("{refuses} because it failed sync: {message}"),
        _ if healthy <= desired => {
            format!(
                "The disruption budget {name} needs {desired} healthy pods and has {healthy} currently"
            )
        }
        Some((reason, message)) => format!("{refuses} ({reason}): {message}"),
        None => refuses,
    }
}

#[cfg(test)]
mod tests {
    use corten_api::rules::PodPhase;

    use super::*;

    fn refusal(status: Value) -> (Option<u32>, String) {
        let budget = json!({"metadata": {"name": "b", "generation": 2}, "status": status});
        let refused = check_budget("b", &budget).expect_err("refused");
        let cause = refused.to_json()["details"]["causes"][0]["message"].clone();
        let cause = cause.as_str().unwrap_or_default().to_owned();
        (refused.retry_after_seconds(), cause)
    }

    #[test]
    fn a_spent_budget_gets_a_new_transition_time_only_with_a_new_status() {
        let before = "2020-01-01T00:00:00Z";
        let pod = json!({"metadata": {"name": "p"}, "status": {"phase": PodPhase::Running, "conditions": [{"type": "Ready", "status": ConditionStatus::True}]}});
        for (status, time) in [("True", "1970-01-01T00:00:00Z"), ("False", before)] {
            let condition = json!({"type": "DisruptionAllowed", "status": status, "lastTransitionTime": before});
            let mut budget =
                json!({"status": {"disruptionsAllowed": 1, "conditions": [condition]}});
            assert!(take_disruption(&mut budget, &pod, jiff::Timestamp::UNIX_EPOCH).unwrap());
            assert_eq!(budget["status"]["conditions"][0]["status"], "False");
            assert_eq!(
                budget["status"]["conditions"][0]["lastTransitionTime"],
                time
            );
        }
    }

    #[test]
    fn the_last_disruption_turns_the_condition_false() {
        let allowed = json!([{"type": "DisruptionAllowed", "status": ConditionStatus::True}]);
        let mut budget = json!({"metadata": {"name": "b"}, "status": {"disruptionsAllowed": 2, "conditions": allowed}});
        for (name, expected) in [("a", "True"), ("b", "False")] {
            let pod = json!({"metadata": {"name": name}, "status": {"conditions": [{"type": "Ready", "status": ConditionStatus::True}]}});
            assert!(take_disruption(&mut budget, &pod, jiff::Timestamp::UNIX_EPOCH).unwrap());
            assert_eq!(budget["status"]["conditions"][0]["status"], expected);
        }
    }

    #[test]
    fn only_a_stale_budget_sets_retry_after() {
        let (later, why) = refusal(json!({"observedGeneration": 1, "disruptionsAllowed": 1}));
        assert_eq!(later, Some(RETRY_AFTER));
        assert!(
            why.ends_with("is still being processed by the server."),
            "{why}"
        );
        let (later, why) =
            refusal(json!({"observedGeneration": 2, "desiredHealthy": 2, "currentHealthy": 2}));
        assert_eq!(later, None);
        let expected = "The disruption budget b needs 2 healthy pods and has 2 currently";
        assert_eq!(why, expected);
    }

    #[test]
    fn a_denial_cites_counts_only_when_they_explain_it() {
        let cause = |reason: &str, message: &str, healthy: i64| {
            let condition = json!({
                "type": "DisruptionAllowed", "status": "False", "reason": reason, "message": message,
            });
            let status = json!({
                "observedGeneration": 2, "desiredHealthy": 0, "currentHealthy": healthy, "conditions": [condition],
            });
            refusal(status).1
        };
        let refuses = "The disruption budget b does not allow evicting pods currently";
        let cases = [
            ("InsufficientPods", "", 1, String::new()),
            (
                "InsufficientPods",
                "x",
                1,
                " (InsufficientPods): x".to_owned(),
            ),
            (
                "SyncFailed",
                "x",
                0,
                " because it failed sync: x".to_owned(),
            ),
        ];
        for (reason, message, healthy, rest) in cases {
            assert_eq!(cause(reason, message, healthy), format!("{refuses}{rest}"));
        }
    }
}
