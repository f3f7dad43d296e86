//! The commands that `corten why` suggests. Invariant: every word of a command that comes from the cluster is quoted.

use serde_json::Value;

use super::ObjectRef;
use crate::program::program;
use crate::text::{arguments, quote};

/// The start of each suggested kubectl command. The NUL character is a placeholder, which the report replaces with the
/// user's flags, such as `--context`. It cannot be confused with an argument, because quoted arguments never contain a
/// control character.
pub(crate) const KUBECTL: &str = "kubectl\0";
/// The start of each suggested Helm command, with a placeholder like that of [`KUBECTL`].
const HELM: &str = "helm\x01";

/// A line for a POSIX shell, and what running it does to the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Command {
    pub(crate) text: String,
    pub(crate) effect: Effect,
}

/// What a command does to existing objects. The report checks the command against their managers and against admission.
#[derive(Clone, Debug, Default)]
pub(crate) struct Effect {
    /// The object that the command changes or deletes. A tool that manages this object may undo that.
    pub(crate) changes: Option<ObjectRef>,
    /// The workload or pod whose pods the command deletes, counting on new ones being admitted.
    pub(crate) replaces: Option<ObjectRef>,
    /// Whether the command only takes back the latest change of the object.
    pub(crate) is_rollback: bool,
}

impl From<String> for Command {
    /// A command that creates objects, or changes none that a tool could manage.
    fn from(text: String) -> Self {
        Self {
            text,
            effect: Effect::default(),
        }
    }
}

impl Command {
    /// Marks the command as one that changes `object`.
    pub(crate) fn changing(mut self, object: &ObjectRef) -> Self {
        self.effect.changes = Some(object.clone());
        self
    }

    /// Marks the command as one that replaces the pods of `workload`.
    pub(crate) fn replacing(mut self, workload: &ObjectRef) -> Self {
        self.effect.replaces = Some(workload.clone());
        self
    }

    /// Runs `next` too, if this command succeeds.
    pub(crate) fn then(self, next: impl Into<Self>) -> Self {
        let next = next.into();
        Self {
            text: format!("{} && {}", self.text, next.text),
            effect: Effect {
                changes: self.effect.changes.or(next.effect.changes),
                replaces: self.effect.replaces.or(next.effect.replaces),
                is_rollback: false,
            },
        }
    }

    /// Removes the quotes around `placeholder` in a patch, so that the user can fill in a JSON number.
    pub(crate) fn with_number(mut self, placeholder: &str) -> Self {
        self.text = self
            .text
            .replace(&format!("\"{placeholder}\""), placeholder);
        self
    }
}

/// The start of a kubectl command with `-n` for `namespace`, or without `-n` if `namespace` is empty.
pub(crate) fn kubectl(namespace: &str) -> String {
    match namespace {
        "" => KUBECTL.to_owned(),
        _ => format!("{KUBECTL} -n {}", quote(namespace)),
    }
}

/// The start of a Helm command for the releases of `namespace`.
pub(crate) fn helm(namespace: &str) -> String {
    format!("{HELM} -n {}", quote(namespace))
}

/// The command `corten VERB kind/name` for `object`. It has kubectl's placeholder, because it takes the same flags.
pub(crate) fn command_about(verb: &str, object: &ObjectRef) -> String {
    let start = format!("{} {verb} {}", program(), quote(&object.to_string()));
    match object.namespace.as_str() {
        "" => format!("{start}\0"),
        namespace => format!("{start} -n {}\0", quote(namespace)),
    }
}

/// Gives each kubectl and Helm in `command` the user's kubectl `flags`, under the names that the program has for them.
pub(crate) fn with_flags(command: &str, flags: &[String]) -> String {
    let for_helm = Vec::from_iter(flags.iter().map(|flag| match flag.split_once('=') {
        Some(("--context", value)) => format!("--kube-context={value}"),
        Some(("--as", value)) => format!("--kube-as-user={value}"),
        _ => flag.clone(),
    }));
    command
        .replace('\0', &arguments(flags))
        .replace('\x01', &arguments(&for_helm))
}

impl ObjectRef {
    /// Builds the command `kubectl VERB kind/name REST` for this object. The caller quotes `rest`.
    pub(crate) fn kubectl(&self, verb: &str, rest: &str) -> String {
        let command = format!(
            "{} {verb} {} {rest}",
            kubectl(&self.namespace),
            quote(&self.to_string())
        );
        command.trim_end().to_owned()
    }

    /// Builds a command like [`Self::kubectl`], for a verb that changes or deletes this object.
    pub(crate) fn change(&self, verb: &str, rest: &str) -> Command {
        Command::from(self.kubectl(verb, rest)).changing(self)
    }

    /// Builds a kubectl command that applies a strategic merge patch to this object.
    pub(crate) fn patch(&self, patch: &Value) -> Command {
        self.change("patch", &format!("-p {}", quote(&patch.to_string())))
    }

    /// Builds a kubectl command that applies a JSON patch to this object.
    pub(crate) fn json_patch(&self, patch: &Value) -> Command {
        self.change(
            "patch",
            &format!("--type json -p {}", quote(&patch.to_string())),
        )
    }

    /// Builds a command that deletes the object and creates it again with `patch` applied, for fields that are
    /// immutable. A `patch` that is an array is applied as a JSON patch.
    pub(crate) fn recreate(&self, patch: &Value) -> Command {
        let type_ = if patch.is_array() { " --type json" } else { "" };
        let get = self.kubectl("get", "-o json");
        let patch = quote(&patch.to_string());
        let text = format!(
            "{get} | {KUBECTL} patch --local -f - -o json{type_} -p {patch} | {KUBECTL} replace --force -f -"
        );
        Command::from(text).changing(self)
    }
}
