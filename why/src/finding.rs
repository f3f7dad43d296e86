//! What the rules find, and the commands that they suggest. Invariant: every word of a command that comes from the
//! cluster is quoted.

use std::fmt;

use corten_api::rules::MetaExt;
use corten_client::Object;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::Serialize;
use serde_json::Value;

use crate::request::PodCall;
use crate::text::{is_name, quote};

/// Starts each call of kubectl. The report puts the user's `--context` and the like in place of the NUL, which no quoted
/// word contains.
pub(crate) const KUBECTL: &str = "kubectl\0";
/// Of the items of one list, such as ports or finalizers. Lists nest, so findings would otherwise multiply.
pub(crate) const FINDINGS_MAX: usize = 32;
/// An event's message or a list of labels can have a megabyte.
const EVIDENCE_CHARS_MAX: usize = 4096;

/// The name of an object of any kind.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct ObjectRef {
    /// Empty for a cluster-scoped object.
    pub namespace: String,
    /// Empty for the core group.
    pub group: String,
    /// Such as `Deployment`.
    pub kind: String,
    /// `metadata.name`.
    pub name: String,
}

/// Whether somebody must act.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum Severity {
    /// It will not pass by itself.
    Problem,
    /// Somebody asked for it, or it is still in progress.
    Expected,
    /// It is over.
    Past,
}

/// A root cause. Two are the same if reason, object and summary are.
#[derive(Clone, Debug, Serialize)]
pub struct Cause {
    /// A stable name in CamelCase, such as `MissingSecret`.
    pub reason: &'static str,
    /// Where the cause lies. It may be an object that does not exist.
    pub object: ObjectRef,
    /// One line.
    pub summary: String,
    /// Whether somebody must act.
    pub severity: Severity,
    /// Lines that support it.
    pub evidence: Vec<String>,
    /// What to do.
    pub next: Option<Next>,
    /// What the container has printed. It is read only for one pod of each cause.
    #[serde(skip)]
    pub(crate) output: Option<Output>,
}

/// The next step.
#[derive(Clone, Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Next {
    /// A sentence.
    pub advice: String,
    /// One line for a POSIX shell. The user replaces placeholders such as `<IMAGE>`.
    pub command: String,
    /// Whether the command changes the cluster. Otherwise it only shows more.
    pub is_fix: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Output {
    pub(crate) pod: ObjectRef,
    /// The Secrets of the pod, whose values a program may have printed.
    pub(crate) secrets: Vec<String>,
    /// A termination message, or what a probe or the runtime has said.
    pub(crate) message: String,
    /// The call for the end of the log.
    pub(crate) log: Option<PodCall>,
}

/// A cause, and the symptoms that lead to it from the outermost.
#[derive(Clone, Debug)]
pub(crate) struct Finding {
    pub(crate) symptoms: Vec<(ObjectRef, String)>,
    pub(crate) cause: Cause,
}

/// Puts a symptom before each of the findings.
pub(crate) fn under(
    object: &ObjectRef,
    symptom: impl Into<String>,
    findings: impl IntoIterator<Item = impl Into<Finding>>,
) -> Vec<Finding> {
    let symptom = symptom.into();
    let prepend = |mut finding: Finding| {
        finding
            .symptoms
            .insert(0, (object.clone(), symptom.clone()));
        finding
    };
    findings.into_iter().map(Into::into).map(prepend).collect()
}

/// The start of a kubectl command in this namespace, if any.
pub(crate) fn kubectl(namespace: &str) -> String {
    match namespace {
        "" => KUBECTL.to_owned(),
        _ => format!("{KUBECTL} -n {}", quote(namespace)),
    }
}

impl ObjectRef {
    /// The group and the namespace may be empty.
    pub fn new(group: &str, kind: &str, namespace: &str, name: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            group: group.to_owned(),
            kind: kind.to_owned(),
            name: name.to_owned(),
        }
    }

    pub(crate) fn named<K: Object>(namespace: &str, name: &str) -> Self {
        Self::new(K::GROUP, K::KIND, namespace, name)
    }

    pub(crate) fn of<K: Object>(object: &K) -> Self {
        Self::named::<K>(object.metadata().namespace(), object.metadata().name())
    }

    /// The controller of an object, which is in its namespace.
    pub(crate) fn controller_of(meta: &ObjectMeta) -> Option<Self> {
        let owner = corten_client::object::controller_of(meta)?;
        let group = owner.api_version.split_once('/').unwrap_or_default().0;
        // The API accepts any kind here, and a suggested command must not take it for a flag.
        is_name(&owner.kind).then(|| Self::new(group, &owner.kind, meta.namespace(), &owner.name))
    }

    pub(crate) fn is<K: Object>(&self) -> bool {
        self.group == K::GROUP && self.kind == K::KIND
    }

    /// `kubectl VERB kind/name REST`. The caller quotes `rest`.
    pub(crate) fn kubectl(&self, verb: &str, rest: &str) -> String {
        let command = format!(
            "{} {verb} {} {rest}",
            kubectl(&self.namespace),
            quote(&self.to_string())
        );
        command.trim_end().to_owned()
    }

    /// A command with a strategic merge patch.
    pub(crate) fn patch(&self, patch: &Value) -> String {
        self.kubectl("patch", &format!("-p {}", quote(&patch.to_string())))
    }

    /// A command with a JSON patch.
    pub(crate) fn json_patch(&self, patch: &Value) -> String {
        self.kubectl(
            "patch",
            &format!("--type json -p {}", quote(&patch.to_string())),
        )
    }

    /// A command that deletes the object and creates it again, for fields that are immutable. An array is a JSON patch.
    pub(crate) fn recreate(&self, patch: &Value) -> String {
        let type_ = if patch.is_array() { " --type json" } else { "" };
        let (get, patch) = (self.kubectl("get", "-o json"), quote(&patch.to_string()));
        format!(
            "{get} | {KUBECTL} patch --local -f - -o json{type_} -p {patch} | {KUBECTL} replace --force -f -"
        )
    }
}

/// As kubectl takes it: `deployment/shop`, or `widget.example.com/blue`.
impl fmt::Display for ObjectRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.kind.to_lowercase())?;
        if self.group.contains('.') && !self.group.ends_with(".k8s.io") {
            write!(f, ".{}", self.group)?;
        }
        write!(f, "/{}", self.name)
    }
}

impl Cause {
    pub(crate) fn new(
        reason: &'static str,
        object: &ObjectRef,
        summary: impl Into<String>,
    ) -> Self {
        Self {
            reason,
            object: object.clone(),
            summary: summary.into(),
            severity: Severity::Problem,
            evidence: Vec::new(),
            next: None,
            output: None,
        }
    }

    /// For a symptom that no rule explains.
    pub(crate) fn unknown(object: &ObjectRef) -> Self {
        Self::new("Unknown", object, "no cause was found").describe(object)
    }

    pub(crate) fn evidence(self, line: impl Into<String>) -> Self {
        self.lines([line.into()])
    }

    pub(crate) fn lines(mut self, lines: impl IntoIterator<Item = String>) -> Self {
        // A message with a newline of its own could pass for the next step.
        let lines = lines
            .into_iter()
            .map(|line| format!("{:.EVIDENCE_CHARS_MAX$}", line.trim()).replace('\n', " "));
        self.evidence.extend(lines.filter(|line| !line.is_empty()));
        self
    }

    pub(crate) fn fix(self, advice: impl Into<String>, command: String) -> Self {
        self.next(advice.into(), command, true)
    }

    pub(crate) fn inspect(self, advice: impl Into<String>, command: String) -> Self {
        self.next(advice.into(), command, false)
    }

    pub(crate) fn describe(self, object: &ObjectRef) -> Self {
        self.inspect(
            "Read its status and events.",
            object.kubectl("describe", ""),
        )
    }

    pub(crate) fn expected(self) -> Self {
        self.expected_if(true)
    }

    pub(crate) fn expected_if(mut self, holds: bool) -> Self {
        if holds {
            self.severity = self.severity.max(Severity::Expected);
        }
        self
    }

    pub(crate) fn past_if(mut self, holds: bool) -> Self {
        if holds {
            self.severity = Severity::Past;
        }
        self
    }

    fn next(mut self, advice: String, command: String, is_fix: bool) -> Self {
        self.next = Some(Next {
            advice,
            command,
            is_fix,
        });
        self
    }
}

impl From<Cause> for Finding {
    fn from(cause: Cause) -> Self {
        Self {
            symptoms: Vec::new(),
            cause,
        }
    }
}
