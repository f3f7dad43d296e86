//! Separates the accepted differences between kube-scheduler and corten-scheduler from new ones.
//!
//! Each line of `known/scheduler.tsv` names an edit of the test case that removes one cause of differences. Invariant:
//! a difference counts as known only if the schedulers agree in full after such edits, so a known cause does not hide
//! another one in the same case.

use corten_scheduler::upstream_config::Configuration;
use serde_json::{Value, json};

use super::cluster::{Question, is_terminating, items, name, push, text};
use super::decision::{Comparison, summary};
use super::generate::REQUIRED;
use crate::oracle::process::Upstream;

#[derive(PartialEq)]
pub(super) enum Verdict {
    Same,
    /// The schedulers differ in an accepted way. The field is the reason why the difference is accepted.
    Known(&'static str),
    /// The schedulers still differ after all known causes were removed. The field is the signature of the remaining
    /// difference.
    New(String),
}

/// A change to a test case that removes one known cause of differences between the schedulers.
enum Edit {
    /// Changes only upstream's input, so that upstream reaches Corten's answer. Corten keeps the original input, so the
    /// edit hides no fault of Corten's.
    ForUpstream(fn(&mut Question)),
    /// Changes the input of both schedulers, so that it no longer contains the situation that causes the difference. It
    /// is used when no change to upstream's input alone could make upstream give Corten's answer.
    ForBoth(fn(&mut Question)),
    /// Replaces a part of upstream's answer.
    OfAnswer(fn(&mut Comparison)),
}

/// Decides whether the two schedulers' decisions for `question` are the same, differ in a known way, or differ in a new
/// way.
pub(super) fn judge(question: &Question, answers: &Comparison, upstream: &mut Upstream) -> Verdict {
    if answers.signature().is_none() {
        return Verdict::Same;
    }
    let mut answers = answers.clone();
    let mut to_upstream = question.clone();
    let mut to_corten = question.clone();
    for line in include_str!("../known/scheduler.tsv").lines() {
        let (cause, reason) = line.split_once('\t').expect("two columns");
        let before = to_upstream.clone();
        match edit_for(cause) {
            Edit::ForUpstream(edit) => edit(&mut to_upstream),
            Edit::OfAnswer(edit) => edit(&mut answers),
            Edit::ForBoth(edit) => {
                edit(&mut to_upstream);
                edit(&mut to_corten);
            }
        }
        if to_upstream != before {
            answers = Comparison::between(&to_upstream, &to_corten, upstream);
        }
        if answers.signature().is_none() {
            return Verdict::Known(reason);
        }
    }
    Verdict::New(answers.signature().expect("the sides still differ"))
}

fn edit_for(cause: &str) -> Edit {
    match cause {
        "no scores" => Edit::ForBoth(add_a_score),
        "filter order" => Edit::ForUpstream(use_default_order),
        "uncounted replicas" => Edit::ForBoth(keep_pods_under_default_constraints),
        "node names" => Edit::ForUpstream(filter_all_nodes),
        "skipped filters" => Edit::ForUpstream(run_skipped_filters),
        "uncounted pods" => Edit::ForUpstream(deselect_uncounted_pods),
        "narrow Service" => Edit::ForUpstream(drop_services_of_replicas),
        "ephemeral volume" => Edit::ForUpstream(name_ephemeral_claims),
        "own attachment" => Edit::ForBoth(detach_own_volumes),
        "reserved volume" => Edit::ForBoth(free_reserved_volumes),
        "deleted node" => Edit::ForBoth(unmount_on_deleted_nodes),
        "all devices" => Edit::ForBoth(drop_constraints_on_all_devices),
        "unusable claim" => Edit::OfAnswer(complete_failed_post_filter),
        other => panic!("no edit takes out {other:?}"),
    }
}

/// Gives the pod's profile a score if it has none, so that both schedulers look for all feasible nodes.
fn add_a_score(question: &mut Question) {
    let Ok(parsed) = Configuration::parse(&question.configuration.to_string()) else {
        return;
    };
    let name = question.objects.pod(&question.pod)["spec"]["schedulerName"].clone();
    if !parsed.profiles[text(&name)].weights.is_empty() {
        return;
    }
    let profiles = question.configuration["profiles"].as_array_mut();
    for profile in profiles.into_iter().flatten() {
        if profile["schedulerName"].is_null() || profile["schedulerName"] == name {
            push(
                &mut profile["plugins"]["score"]["enabled"],
                json!({"name": "ImageLocality"}),
            );
        }
    }
}

fn use_default_order(question: &mut Question) {
    question.in_default_order = !question.configuration.is_null();
}

/// Makes terminating pods run on, if a profile has a default spread constraint that filters. Such a constraint has no
/// selector that could be rewritten to leave them out.
fn keep_pods_under_default_constraints(question: &mut Question) {
    if question.configuration.to_string().contains("DoNotSchedule") {
        for pod in question
            .objects
            .all_mut("Pod")
            .filter(|pod| is_terminating(pod))
        {
            pod["metadata"]["deletionTimestamp"].take();
        }
    }
}

/// If another pod has a nominated node, gives the pod being scheduled an anti-affinity term and a disk that conflict
/// with nothing. This makes upstream's scheduler run its filters for inter-pod affinity and for disk conflicts, which
/// it skips for a pod that has neither.
fn run_skipped_filters(Question { objects, pod, .. }: &mut Question) {
    if objects
        .all("Pod")
        .any(|other| name(other) != pod && !text(&other["status"]["nominatedNodeName"]).is_empty())
    {
        let spec = &mut objects.pod(pod)["spec"];
        push(
            &mut spec["affinity"]["podAntiAffinity"][REQUIRED],
            json!({"topologyKey": "unused"}),
        );
        let disk =
            json!({"targetPortal": "portal", "iqn": "iqn.2020-01.com.example:unused", "lun": 0});
        push(
            &mut spec["volumes"],
            json!({"name": "unused", "iscsi": disk}),
        );
    }
}

/// Rewrites the selectors of the pod's `DoNotSchedule` topology spread constraints so that they match only the pods
/// that are counted for spreading. That excludes terminating pods.
fn deselect_uncounted_pods(Question { objects, pod, .. }: &mut Question) {
    let mut constraints = items(&objects.pod(pod)["spec"]["topologySpreadConstraints"]).to_vec();
    if constraints.is_empty() {
        return;
    }
    for constraint in constraints
        .iter_mut()
        .filter(|constraint| constraint["whenUnsatisfiable"] == "DoNotSchedule")
    {
        let selector = &mut constraint["labelSelector"];
        if !selector.is_null() {
            push(
                &mut selector["matchExpressions"],
                json!({"key": "terminating", "operator": "DoesNotExist"}),
            );
        }
    }
    objects.pod(pod)["spec"]["topologySpreadConstraints"] = constraints.into();
    for other in objects.all_mut("Pod").filter(|other| is_terminating(other)) {
        other["metadata"]["labels"]["terminating"] = json!("yes");
    }
}

/// If the pod's required node affinity selects nodes only by name, adds a term that matches no node. Upstream then runs
/// its filters on all nodes.
fn filter_all_nodes(Question { objects, pod, .. }: &mut Question) {
    let path = format!("/spec/affinity/nodeAffinity/{REQUIRED}/nodeSelectorTerms");
    if let Some(terms) = objects.pod(pod).pointer_mut(&path)
        && items(terms)
            .iter()
            .all(|term| !term["matchFields"].is_null())
    {
        push(terms, json!({}));
    }
}

fn drop_services_of_replicas(Question { objects, pod, .. }: &mut Question) {
    let owner = text(&objects.pod(pod)["metadata"]["ownerReferences"][0]["kind"]);
    if ["ReplicaSet", "ReplicationController", "StatefulSet"].contains(&owner) {
        objects.0.retain(|object| object["kind"] != "Service");
    }
}

/// Removes the VolumeAttachments of the volumes of the pod to schedule. It relies on the generator giving a claim, its
/// volume and its attachment the same name.
fn detach_own_volumes(Question { objects, pod, .. }: &mut Question) {
    let volumes = items(&objects.pod(pod)["spec"]["volumes"]).to_vec();
    let is_own = |object: &Value| {
        volumes.iter().any(|volume| {
            volume["persistentVolumeClaim"]["claimName"] == name(object)
                || name(object) == format!("{pod}-{}", text(&volume["name"]))
        })
    };
    objects
        .0
        .retain(|object| object["kind"] != "VolumeAttachment" || !is_own(object));
}

fn free_reserved_volumes(question: &mut Question) {
    for volume in question.objects.all_mut("PersistentVolume") {
        if volume["status"]["phase"] == "Available" && !volume["spec"]["claimRef"].is_null() {
            volume["spec"]["claimRef"].take();
        }
    }
}

/// Makes the pod refer to the bound claims of its ephemeral volumes by name.
fn name_ephemeral_claims(Question { objects, pod, .. }: &mut Question) {
    let volumes = items(&objects.pod(pod)["spec"]["volumes"]).to_vec();
    for (index, volume) in volumes.iter().enumerate() {
        let wanted = format!("{pod}-{}", text(&volume["name"]));
        if objects
            .all("PersistentVolumeClaim")
            .any(|claim| name(claim) == wanted && claim["status"]["phase"] == "Bound")
        {
            objects.pod(pod)["spec"]["volumes"][index] =
                json!({"name": volume["name"], "persistentVolumeClaim": {"claimName": wanted}});
        }
    }
}

fn unmount_on_deleted_nodes(Question { objects, .. }: &mut Question) {
    let nodes = Vec::from_iter(objects.all("Node").map(|node| json!(name(node))));
    for pod in objects.all_mut("Pod") {
        if pod["spec"]["nodeName"].is_string() && !nodes.contains(&pod["spec"]["nodeName"]) {
            pod["spec"]["volumes"].take();
        }
    }
}

fn drop_constraints_on_all_devices(question: &mut Question) {
    for claim in question.objects.all_mut("ResourceClaim") {
        let devices = &mut claim["spec"]["devices"];
        if devices["requests"]
            .to_string()
            .contains(r#""allocationMode":"All""#)
        {
            devices["constraints"].take();
        }
    }
}

/// If upstream's PostFilter step failed with "not found", copies Corten's message and nominated node into upstream's
/// decision. Upstream fails in this way when a claim rules out all nodes, and then has no preemption result to compare.
fn complete_failed_post_filter(Comparison { upstream, corten }: &mut Comparison) {
    if upstream.message == format!("{}. not found", summary(&corten.message)) {
        upstream.message.clone_from(&corten.message);
        upstream.nominated.clone_from(&corten.nominated);
    }
}
