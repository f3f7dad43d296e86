//! The typed form of a pod that the Pod Security checks read, and helpers that format container names for their
//! messages.

use std::collections::BTreeMap;

use corten_api::codec::Decode;
use corten_json::Value;
use k8s_openapi::api::core::v1::{Container, PodSpec, PodTemplateSpec, SecurityContext};

use super::policy::Version;

/// A pod or a pod template, decoded for the Pod Security checks. It is typed and not JSON, because a misspelt JSON key
/// would read as "not set", which most checks allow.
pub(super) struct Pod {
    pub(super) annotations: BTreeMap<String, String>,
    /// The pod's spec, with its containers moved out into `containers`.
    pub(super) spec: PodSpec,
    /// The pod-level security context, reduced to the settings that a container's security context also has.
    pub(super) context: SecurityContext,
    /// The pod's init, regular and ephemeral containers, each with its security context.
    pub(super) containers: Vec<(Container, SecurityContext)>,
}

impl Pod {
    pub(super) fn read(pod: &Value) -> serde_json::Result<Self> {
        let PodTemplateSpec { metadata, spec } = PodTemplateSpec::from_json(&pod.to_vec())?;
        let mut spec = spec.unwrap_or_default();
        let mut all = spec.init_containers.take().unwrap_or_default();
        all.append(&mut spec.containers);
        all.extend(
            spec.ephemeral_containers
                .take()
                .into_iter()
                .flatten()
                .map(|container| Container {
                    name: container.name,
                    security_context: container.security_context,
                    ports: container.ports,
                    liveness_probe: container.liveness_probe,
                    readiness_probe: container.readiness_probe,
                    startup_probe: container.startup_probe,
                    lifecycle: container.lifecycle,
                    ..Container::default()
                }),
        );
        let with_context = |mut container: Container| {
            let context = container.security_context.take().unwrap_or_default();
            (container, context)
        };
        let own = spec.security_context.clone().unwrap_or_default();
        Ok(Self {
            annotations: metadata.and_then(|it| it.annotations).unwrap_or_default(),
            spec,
            context: SecurityContext {
                app_armor_profile: own.app_armor_profile,
                run_as_non_root: own.run_as_non_root,
                run_as_user: own.run_as_user,
                se_linux_options: own.se_linux_options,
                seccomp_profile: own.seccomp_profile,
                windows_options: own.windows_options,
                ..SecurityContext::default()
            },
            containers: all.into_iter().map(with_context).collect(),
        })
    }

    /// Whether `version` of the Pod Security Standards relaxes some checks for this pod. Since v1.35 it does for a pod
    /// in a user namespace, whose root is unprivileged on the host.
    pub(super) fn is_relaxed(&self, version: Version) -> bool {
        self.spec.host_users == Some(false) && version.includes(35)
    }

    /// The security context of the pod, followed by those of its containers.
    pub(super) fn contexts(&self) -> impl Iterator<Item = &SecurityContext> {
        std::iter::once(&self.context).chain(self.containers.iter().map(|(_, context)| context))
    }

    /// The names of the containers whose security context satisfies `holds`.
    pub(super) fn named(&self, holds: impl Fn(&SecurityContext) -> bool) -> Vec<&str> {
        let found = self.containers.iter().filter(|(_, context)| holds(context));
        found
            .map(|(container, _)| container.name.as_str())
            .collect()
    }

    /// Describes, for a violation message, whose security context satisfies `holds`: `pod`, a list of containers, or
    /// both. `None` if no security context does.
    pub(super) fn setters(&self, holds: impl Fn(&SecurityContext) -> bool) -> Option<String> {
        let names = self.named(&holds);
        let pod = holds(&self.context).then(|| "pod".to_owned());
        let containers = (!names.is_empty()).then(|| words(&names));
        pod.into_iter()
            .chain(containers)
            .reduce(|pod, containers| format!("{pod} and {containers}"))
    }

    /// Calls `forbidden` on each container to collect the values that violate a check. Returns the names of the
    /// offending containers and the distinct values in sorted order, or `None` if there are none.
    pub(super) fn offenders<'a, T: Ord>(
        &'a self,
        forbidden: impl Fn(&'a Container, &'a SecurityContext) -> Vec<T>,
    ) -> Option<(Vec<&'a str>, Vec<T>)> {
        let mut names = Vec::new();
        let mut values = Vec::new();
        for (container, context) in &self.containers {
            let own = forbidden(container, context);
            names.extend((!own.is_empty()).then_some(container.name.as_str()));
            values.extend(own);
        }
        values.sort();
        values.dedup();
        (!names.is_empty()).then_some((names, values))
    }

    /// The violation message for containers that add Linux capabilities other than those in `allowed`. `None` if no
    /// container does.
    pub(super) fn added_capabilities(&self, allowed: &[&str]) -> Option<String> {
        let (names, added) = self.offenders(|_, context| {
            let added = context
                .capabilities
                .iter()
                .flat_map(|it| it.add.iter().flatten());
            added
                .filter(|name| !allowed.contains(&name.as_str()))
                .collect()
        })?;
        let who = words(&names);
        let added = quoted(&added);
        Some(format!(
            "{who} must not include {added} in securityContext.capabilities.add"
        ))
    }
}

/// The type of the seccomp profile, if one is set.
pub(super) fn seccomp_type(context: &SecurityContext) -> Option<&str> {
    Some(&context.seccomp_profile.as_ref()?.type_)
}

/// Formats container names for a message, as `container "a"` or `containers "a", "b"`.
pub(super) fn words(names: &[&str]) -> String {
    format!("{} {}", plural("container", names.len()), quoted(names))
}

pub(super) fn plural(word: &str, count: usize) -> String {
    if count == 1 {
        word.to_owned()
    } else {
        format!("{word}s")
    }
}

pub(super) fn quoted<S: AsRef<str>>(names: &[S]) -> String {
    let quoted: Vec<String> = names
        .iter()
        .map(|name| format!("{:?}", name.as_ref()))
        .collect();
    quoted.join(", ")
}

/// Sorts `names` and removes duplicates.
pub(super) fn distinct<'a>(names: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let set: std::collections::BTreeSet<&str> = names.collect();
    set.into_iter().collect()
}
