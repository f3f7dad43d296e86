//! The SELinux labels of a container's processes and files (docs/decisions/0077). Pure.

use std::fmt;

use k8s_openapi::api::core::v1::{Container, Pod, SELinuxOptions};

use super::SpecError;

/// An SELinux context, such as `system_u:system_r:container_t:s0:c1,c2`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Label {
    user: String,
    role: String,
    kind: String,
    level: String,
}

/// The labels that the host's policy provides for containers, without the categories that set pods apart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ContainerContexts {
    process: Label,
    file: Label,
}

/// The labels of one container. They have only characters that are safe between the quotes of a mount option.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Labels {
    pub process: String,
    pub file: String,
}

impl ContainerContexts {
    /// Reads the text of a policy's file `lxc_contexts`. `None` if it lacks the entry `process` or `file`.
    pub fn parse(text: &str) -> Option<Self> {
        let entry = |name: &str| {
            let mut entries = text.lines().filter_map(|line| line.split_once('='));
            let (_, value) = entries.find(|(key, _)| key.trim() == name)?;
            let mut parts = value.trim().trim_matches('"').splitn(4, ':');
            Some(Label {
                user: parts.next()?.to_owned(),
                role: parts.next()?.to_owned(),
                kind: parts.next()?.to_owned(),
                level: parts.next()?.to_owned(),
            })
        };
        Some(Self {
            process: entry("process")?,
            file: entry("file")?,
        })
    }

    /// The labels for a container with these `options`, in a pod with the level `pod_level`. As with containerd, the
    /// options' role and type hold only for processes. Fails if an option has a character that no label can have.
    pub fn labels(
        &self,
        options: Option<&SELinuxOptions>,
        pod_level: &str,
    ) -> Result<Labels, SpecError> {
        let options = options.cloned().unwrap_or_default();
        let user = checked("user", options.user, "")?;
        let level = checked("level", options.level, ":,")?;
        let level = match level {
            Some(level) => level,
            None => checked("level", Some(pod_level.to_owned()), ":,")?.unwrap_or_default(),
        };
        let with_user_and_level = |label: &Label| Label {
            user: user.clone().unwrap_or_else(|| label.user.clone()),
            level: level.clone(),
            ..label.clone()
        };
        let mut process = with_user_and_level(&self.process);
        process.role = checked("role", options.role, "")?.unwrap_or(process.role);
        process.kind = checked("type", options.type_, "")?.unwrap_or(process.kind);
        Ok(Labels {
            process: process.to_string(),
            file: with_user_and_level(&self.file).to_string(),
        })
    }
}

impl fmt::Display for Label {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}:{}:{}:{}",
            self.user, self.role, self.kind, self.level
        )
    }
}

/// The `seLinuxOptions` of a pod as a whole.
pub fn options_of_pod(pod: &Pod) -> Option<&SELinuxOptions> {
    let context = pod.spec.as_ref()?.security_context.as_ref()?;
    context.se_linux_options.as_ref()
}

/// The `seLinuxOptions` that hold for a container. Its own replace the pod's as a whole.
pub fn options_of<'a>(pod: &'a Pod, container: &'a Container) -> Option<&'a SELinuxOptions> {
    let context = container.security_context.as_ref();
    let own = context.and_then(|context| context.se_linux_options.as_ref());
    own.or(options_of_pod(pod))
}

/// The value of a field of `seLinuxOptions`, or `None` if it is empty. `separators` are allowed beside the characters of names.
fn checked(
    field: &str,
    value: Option<String>,
    separators: &str,
) -> Result<Option<String>, SpecError> {
    let is_allowed =
        |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c) || separators.contains(c);
    match value.filter(|value| !value.is_empty()) {
        Some(value) if !value.chars().all(is_allowed) => Err(SpecError::Config(format!(
            "seLinuxOptions has the invalid {field} {value:?}"
        ))),
        value => Ok(value),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_options_change_the_policys_labels_and_only_names_are_accepted() {
        let policy =
            "process = \"u:r:container_t:s0\"\nro_file=\"u:o:ro_t:s0\"\nfile = \"u:o:file_t:s0\"\n";
        let contexts = ContainerContexts::parse(policy).unwrap();
        let labels = |options| {
            let options = serde_json::from_value(options).unwrap();
            let labels = contexts.labels(Some(&options), "s0:c1,c2").ok()?;
            Some(format!("{} {}", labels.process, labels.file))
        };
        for (options, expected) in [
            (
                json!({}),
                Some("u:r:container_t:s0:c1,c2 u:o:file_t:s0:c1,c2"),
            ),
            (
                json!({"type": "spc_t", "role": "x"}),
                Some("u:x:spc_t:s0:c1,c2 u:o:file_t:s0:c1,c2"),
            ),
            (
                json!({"user": "v", "level": "s0:c7"}),
                Some("v:r:container_t:s0:c7 v:o:file_t:s0:c7"),
            ),
            (json!({"level": "s0\""}), None),
            (json!({"type": "a:b"}), None),
        ] {
            assert_eq!(labels(options.clone()).as_deref(), expected, "{options}");
        }
        assert_eq!(ContainerContexts::parse("file = \"u:o:file_t:s0\""), None);
    }
}
