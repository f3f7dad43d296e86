//! What an undo will do, as data and as text. Invariant: the text has no value of a Secret and no control character.

use std::collections::BTreeSet;
use std::fmt;

use corten_api::history::Field;
use corten_api::json::Value;
use corten_api::meta;
use corten_why::printable;

use crate::history::diff;
use crate::object::Address;

/// Labels and annotations by which deployment tools mark their objects. Flux also sets Helm's, and so comes first.
const MANAGERS: [(&str, &str); 5] = [
    ("kustomize.toolkit.fluxcd.io/name", "Flux"),
    ("helm.toolkit.fluxcd.io/name", "Flux"),
    ("argocd.argoproj.io/tracking-id", "Argo CD"),
    ("argocd.argoproj.io/instance", "Argo CD"),
    ("meta.helm.sh/release-name", "Helm"),
];

/// What the user asks of an undo.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// A revision of the object's history. Without it, the last change is taken back.
    pub to: Option<u64>,
    /// The revision of one update to take back instead. Later changes of other fields stay.
    pub change: Option<u64>,
    /// Whether what was created or changed since may be overwritten, and an earlier namespace's objects may come back.
    pub force: bool,
    /// Whether finished Jobs and pods are created, and so run, again.
    pub rerun_jobs: bool,
}

/// The writes of an undo, in their order.
#[derive(Debug, Default)]
pub struct Plan {
    /// One sentence.
    pub title: String,
    /// Empty if there is nothing to do.
    pub steps: Vec<Step>,
    /// What will not be as it was.
    pub missing: Vec<String>,
    /// What else the user should know.
    pub warnings: Vec<String>,
}

/// What is done to one object.
#[derive(Debug)]
pub struct Step {
    /// The object.
    pub address: Address,
    /// Its deleted version, or the live one for an update.
    pub(super) object: Value,
    pub(super) action: Action,
}

#[derive(Debug)]
pub(super) enum Action {
    /// Create this object. A claim that names a volume then gets it back.
    Create(Value),
    /// An earlier run has created it. Its owners and field managers are still to be set.
    Finish,
    /// Set these fields, if they still have their old values.
    Update(Vec<Field>),
}

impl Step {
    /// What it does, as in `create deployment/shop`.
    pub fn title(&self) -> String {
        let address = &self.address;
        match &self.action {
            Action::Create(object) => match object["spec"]["volumeName"]
                .as_str()
                .filter(|_| address.resource == crate::history::CLAIMS)
            {
                Some(volume) => format!("create {address}, with the data of pv/{volume}"),
                None => format!("create {address}"),
            },
            Action::Finish => format!("finish {address}"),
            Action::Update(_) => format!("update {address}"),
        }
    }

    /// The lines of an update's diff.
    pub fn diff(&self) -> Vec<String> {
        match &self.action {
            Action::Update(fields) => diff(&self.address.resource, &self.object, fields),
            _ => Vec::new(),
        }
    }
}

impl Plan {
    pub(super) fn warn_of_managers(&mut self) {
        let manager = |step: &Step| {
            let mark = |key| meta::label(&step.object, key).or(meta::annotation(&step.object, key));
            let found = MANAGERS
                .iter()
                .find_map(|(key, tool)| Some((*tool, mark(key)?.split(':').next()?)));
            found.map(|(tool, name)| format!("{tool} manages this as {name}, and its source will win the next time that it is applied"))
        };
        self.warnings
            .extend(BTreeSet::from_iter(self.steps.iter().filter_map(manager)));
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}", printable(&self.title))?;
        let namespaces = BTreeSet::from_iter(
            self.steps
                .iter()
                .map(|it| &it.address.namespace)
                .filter(|it| !it.is_empty()),
        );
        for step in &self.steps {
            let namespace = &step.address.namespace;
            let place = if namespaces.len() > 1 && !namespace.is_empty() {
                format!(" in {namespace}")
            } else {
                String::new()
            };
            writeln!(f, "  {}", printable(&(step.title() + &place)))?;
            step.diff()
                .iter()
                .try_for_each(|line| writeln!(f, "    {line}"))?;
        }
        for (label, lines) in [("missing", &self.missing), ("warning", &self.warnings)] {
            lines
                .iter()
                .try_for_each(|line| writeln!(f, "{label}: {}", printable(line)))?;
        }
        Ok(())
    }
}
