//! Which AppArmor profile confines a container, and whether this host can do it. Pure.

use corten_api::rules;
use k8s_openapi::api::core::v1::{Container, Pod};

/// The prefix of the annotations with which older pods name an AppArmor profile. The container's name follows it.
const ANNOTATION: &str = "container.apparmor.security.beta.kubernetes.io/";

/// The AppArmor profile that a container asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Profile {
    Unconfined,
    RuntimeDefault,
    /// A profile that the host has loaded under this name.
    Localhost(String),
}

impl Profile {
    fn of_field(type_: &str, name: Option<&String>) -> Self {
        match type_ {
            "Unconfined" => Self::Unconfined,
            "Localhost" => Self::Localhost(name.cloned().unwrap_or_default()),
            _ => Self::RuntimeDefault,
        }
    }

    fn of_annotation(value: &str) -> Self {
        match value.split_once('/') {
            Some(("localhost", name)) => Self::Localhost(name.to_owned()),
            _ if value == "unconfined" => Self::Unconfined,
            _ => Self::RuntimeDefault,
        }
    }
}

/// The AppArmor profile that a container asks for: in its own security context, else in its annotation, else in the
/// pod's security context. `None` if none of these names one.
pub fn profile(pod: &Pod, container: &Container) -> Option<Profile> {
    let own = container.security_context.as_ref();
    if let Some(own) = own.and_then(|context| context.app_armor_profile.as_ref()) {
        return Some(Profile::of_field(
            &own.type_,
            own.localhost_profile.as_ref(),
        ));
    }
    let annotations = pod.metadata.annotations.as_ref();
    let key = format!("{ANNOTATION}{}", container.name);
    let value = annotations.and_then(|all| all.get(&key));
    if let Some(value) = value.filter(|value| !value.is_empty()) {
        return Some(Profile::of_annotation(value));
    }
    let context = pod.spec.as_ref()?.security_context.as_ref()?;
    let shared = context.app_armor_profile.as_ref()?;
    let name = shared.localhost_profile.as_ref();
    Some(Profile::of_field(&shared.type_, name))
}

/// The name of the AppArmor profile to pass to the OCI runtime, or `None` for no confinement. The runtime fails if the
/// host has not loaded the profile. As in containerd, a privileged container is confined only by a Localhost profile
/// that it names.
pub fn name(
    pod: &Pod,
    container: &Container,
    privileged: bool,
    has_default: bool,
) -> Option<String> {
    match profile(pod, container) {
        Some(Profile::Localhost(name)) => Some(name),
        Some(Profile::Unconfined) => None,
        asked => (!privileged && (has_default || asked.is_some()))
            .then(|| crate::host::apparmor::DEFAULT.to_owned()),
    }
}

/// Checks that this host can apply the AppArmor profiles that the pod asks for. The error is the message for rejecting
/// the pod.
pub fn check(pod: &Pod, is_enabled: bool) -> Result<(), String> {
    let containers = rules::container::containers(pod);
    let asked = containers.iter().filter_map(|(_, c)| profile(pod, c));
    for profile in asked.filter(|profile| *profile != Profile::Unconfined) {
        let cause = match profile {
            _ if !is_enabled => "AppArmor is not enabled on the host",
            Profile::Localhost(name) if name.trim().is_empty() => {
                "invalid empty AppArmor profile name"
            }
            _ => continue,
        };
        return Err(format!("Cannot enforce AppArmor: {cause}"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_pod_that_cannot_be_confined_as_it_asks_is_refused() {
        let field =
            |type_: &str| json!({"appArmorProfile": {"type": type_, "localhostProfile": "p"}});
        let check = |annotation: &str, of_pod: Value, own: Value, is_enabled: bool| {
            let annotations = match annotation {
                "" => json!({}),
                value => json!({(format!("{ANNOTATION}c")): value}),
            };
            let pod: Pod = serde_json::from_value(json!({
                "metadata": {"annotations": annotations},
                "spec": {"securityContext": of_pod, "containers": [{"name": "c", "securityContext": own}]},
            }))
            .expect("a pod");
            let found = profile(&pod, &pod.spec.as_ref().expect("a spec").containers[0]);
            (found, super::check(&pod, is_enabled).is_ok())
        };
        let none = || json!({});
        let local = || Some(Profile::Localhost("p".to_owned()));
        assert_eq!(check("", none(), none(), false), (None, true));
        assert_eq!(
            check("", field("Localhost"), none(), false),
            (local(), false)
        );
        assert_eq!(check("", field("Localhost"), none(), true), (local(), true));
        assert_eq!(check("localhost/p", none(), none(), true), (local(), true));
        let default = Some(Profile::RuntimeDefault);
        assert_eq!(
            check("runtime/default", none(), none(), true),
            (default, true)
        );
        let free = Some(Profile::Unconfined);
        let own = field("Unconfined");
        assert_eq!(
            check("runtime/default", field("Localhost"), own, false),
            (free, true)
        );
    }
}
