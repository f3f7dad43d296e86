//! Explains why a container's image cannot be pulled. The node agent's message tells the causes apart.

use corten_api::rules::MetaExt;
use corten_api::rules::image::{full_name, registry};
use k8s_openapi::api::core::v1::{Node, Secret};
use serde_json::json;

use super::{PULL_SECONDS, Subject, is_creating};
use crate::finding::{Cause, Command, ObjectRef, kubectl};
use crate::reason::Reason;
use crate::request::Resource;
use crate::text::{list, or_empty, quote, quote_name};

/// The name that is suggested for a new pull Secret.
const PULL_SECRET: &str = "registry-credentials";

/// Returns a cause if the pod was given a new image since the container last failed or exited, and the node is pulling
/// that image. Until the pull has a result, the container's status still describes the old image.
pub(super) fn pulls_replacement(subject: &Subject<'_>) -> Option<Cause> {
    let state = subject.status.state.as_ref()?;
    let is_edited = subject.case.pod.metadata.generation > Some(1);
    if !is_edited || state.running.is_some() || is_creating(subject.status) {
        return None;
    }
    let image = format!("image \"{}\"", or_empty(&subject.spec.image));
    let pulling = subject.event("Pulling", &image)?;
    if subject
        .event("Pulled", &image)
        .or_else(|| subject.event("Failed", &image))
        .is_some()
    {
        return None;
    }
    let is_recent = subject
        .case
        .snapshot
        .is_within(pulling.last_timestamp.as_ref(), PULL_SECONDS);
    let cause = subject
        .cause(Reason::Starting, "it is still starting")
        .evidence(or_empty(&pulling.message));
    Some(cause.describe(&subject.case.object).expected_if(is_recent))
}

/// Finds the cause for a container that waits for its image. `None` if the waiting `reason` is about something else.
pub(super) fn cause(subject: &Subject<'_>, reason: &str, message: &str) -> Option<Cause> {
    let image = or_empty(&subject.spec.image);
    let has = |parts: &[&str]| parts.iter().any(|part| message.contains(part));
    let cause = match reason {
        "InvalidImageName" => other_image(
            subject,
            Reason::InvalidImageName,
            format!("{image} is not a valid name of an image"),
        ),
        "ErrImageNeverPull" => subject
            .cause(
                Reason::ImageNotOnNode,
                format!("{image} is not on the node, and must not be pulled"),
            )
            .fix(
                "Load it on every node with `corten image import`, or let it be pulled.",
                subject.patch(json!({"imagePullPolicy": "IfNotPresent"})),
            ),
        "ErrImagePull" | "ImagePullBackOff" | "RegistryUnavailable" | "ImageInspectError" => {
            if has(&["no match for platform"]) {
                other_image(
                    subject,
                    Reason::WrongArchitecture,
                    format!("{image} is not built for the node's architecture"),
                )
            } else if has(&["pull access denied", "were refused for this repository"]) {
                credentials(subject, image, has(&["were refused"]))
            } else if has(&["not found"]) {
                other_image(
                    subject,
                    Reason::ImageNotFound,
                    format!("the registry has no {image}"),
                )
            } else if has(&[
                "cannot connect",
                "the connection failed",
                "hosts.toml",
                "registry is unavailable",
            ]) {
                unreachable_registry(subject, image)
            } else {
                subject
                    .cause(Reason::ImagePullFailed, format!("{image} cannot be pulled"))
                    .describe(&subject.case.object)
            }
        }
        _ => return None,
    };
    // Only the innermost error is shown, because each wrapping error in the message repeats the image's name.
    let last = message
        .rsplit_once("\": ")
        .map_or(message, |(_, last)| last);
    let mut by_endpoint = Vec::from_iter(last.split("; ").map(str::to_owned));
    by_endpoint.dedup();
    Some(with_other_nodes(subject, cause.lines(by_endpoint)))
}

/// Adds to `cause` that other nodes have the container's image, if their status lists it, and how to get it onto the
/// pod's node. That is the usual result of importing an image on only one node of a cluster.
fn with_other_nodes(subject: &Subject<'_>, mut cause: Cause) -> Cause {
    if matches!(
        cause.reason,
        Reason::InvalidImageName | Reason::WrongArchitecture
    ) {
        return cause;
    }
    let image = full_name(or_empty(&subject.spec.image));
    let has_image = |node: &Node| {
        let images = node
            .status
            .iter()
            .flat_map(|status| &status.images)
            .flatten();
        let mut names = images.flat_map(|listed| &listed.names).flatten();
        names.any(|name| full_name(name) == image)
    };
    let nodes = subject.case.snapshot.list::<Node>("").unwrap_or_default();
    let holders = nodes.iter().filter(|node| has_image(node));
    let holders = Vec::from_iter(holders.map(|node| node.metadata.name()));
    let own = or_empty(&subject.case.spec.node_name);
    if holders.is_empty() || holders.contains(&own) {
        return cause;
    }
    let policy = match subject.spec.image_pull_policy.as_deref() {
        Some("Always") => ", and set imagePullPolicy to IfNotPresent",
        _ => "",
    };
    if let Some(next) = &mut cause.next {
        next.advice = format!(
            "Nodes do not share images. Run `corten image import FILE` on the pod's node too{policy}. Otherwise: {}",
            next.advice
        );
    }
    cause.evidence(format!(
        "The image is on {}, but not on {own}.",
        list(holders)
    ))
}

/// Builds a cause whose suggested fix is to give the container another image.
pub(super) fn other_image(subject: &Subject<'_>, reason: Reason, summary: String) -> Cause {
    subject
        .cause(reason, summary)
        .fix("Check the registry, name and tag.", set_image(subject))
}

/// Builds the cause for a registry that does not answer. The image's name may be right, so the advice names other ways.
fn unreachable_registry(subject: &Subject<'_>, image: &str) -> Cause {
    let summary = format!("the node cannot reach the registry {}", registry(image));
    let advice = "Check the node's DNS, proxy and mirrors. Without a registry, run `corten image import` on each node. \
                  If the registry's name is wrong, correct it.";
    subject
        .cause(Reason::RegistryUnreachable, summary)
        .fix(advice, set_image(subject))
}

/// The command that gives the container another image.
fn set_image(subject: &Subject<'_>) -> Command {
    let short = subject
        .case
        .owner
        .set("image", &format!("{}=<IMAGE>", quote(&subject.spec.name)));
    short.unwrap_or_else(|| subject.patch(json!({"image": "<IMAGE>"})))
}

fn credentials(subject: &Subject<'_>, image: &str, were_refused: bool) -> Cause {
    let case = subject.case;
    let namespace = &case.object.namespace;
    let create = |name: &str| {
        let kubectl = kubectl(namespace);
        let name = quote_name(name);
        let server = quote(registry(image));
        format!(
            "{kubectl} create secret docker-registry {name} --docker-server={server} --docker-username=<USER> --docker-password=<PASSWORD>"
        )
    };
    let names = Vec::from_iter(
        case.spec
            .image_pull_secrets
            .iter()
            .flatten()
            .map(|it| it.name.as_str()),
    );
    if were_refused {
        let cause = subject.cause(
            Reason::CredentialsRefused,
            format!("{} refuses the credentials for {image}", registry(image)),
        );
        return match names[..] {
            [name] => cause.fix(
                "Replace them.",
                Command::from(format!(
                    "{} --dry-run=client -o json | {} replace -f -",
                    create(name),
                    kubectl(namespace)
                ))
                .changing(&ObjectRef::named::<Secret>(namespace, name)),
            ),
            _ => cause.describe(&case.object),
        };
    }
    let existing = names
        .first()
        .and_then(|_| case.snapshot.metadata(&Resource::of::<Secret>(), namespace));
    if let Some(name) = existing.and_then(|all| {
        names
            .iter()
            .find(|name| all.iter().all(|it| it.name() != **name))
    }) {
        return Cause::new(
            Reason::MissingPullSecret,
            &ObjectRef::named::<Secret>(namespace, name),
            format!("the pull Secret {name} does not exist"),
        )
        .lines(
            case.snapshot
                .similar(&Resource::of::<Secret>(), namespace, name),
        )
        .fix("Create it in this namespace.", create(name));
    }
    let mut all = Vec::from_iter(names.iter().map(|name| json!({"name": name})));
    all.push(json!({"name": PULL_SECRET}));
    subject
        .cause(
            Reason::PullDenied,
            format!("{image} is private, or its repository does not exist"),
        )
        .fix(
            "Check the name. If it is right, give the pods credentials.",
            Command::from(create(PULL_SECRET))
                .then(case.owner.patch(json!({"imagePullSecrets": all}))),
        )
}
