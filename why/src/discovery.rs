//! The kinds that the cluster serves, from aggregated discovery, and the names that users call them by.

use serde::Deserialize;

use crate::request::{Call, Resource};
use crate::snapshot::Snapshot;

/// A kind in its preferred version.
pub(crate) struct Served {
    pub(crate) resource: Resource,
    pub(crate) is_namespaced: bool,
    pub(crate) can_list: bool,
    /// Plural, singular and short names, in lower case.
    pub(crate) names: Vec<String>,
}

#[derive(Deserialize)]
struct Groups {
    items: Vec<Group>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Group {
    metadata: GroupName,
    versions: Vec<Version>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct GroupName {
    name: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Version {
    version: String,
    resources: Vec<Entry>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Entry {
    resource: String,
    response_kind: Kind,
    scope: String,
    short_names: Vec<String>,
    verbs: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Kind {
    kind: String,
}

/// All kinds in the server's order of preference, which begins with the core group.
pub(crate) fn served(snapshot: &Snapshot) -> Option<Vec<Served>> {
    let responses = ["api", "apis"].map(|root| snapshot.call(Call::Discovery(root)));
    let mut all: Vec<Served> = Vec::new();
    for response in responses {
        for group in serde_json::from_str::<Groups>(&response?.body).ok()?.items {
            let first = all.len();
            for version in group.versions {
                for entry in version.resources {
                    if all[first..]
                        .iter()
                        .all(|it| it.resource.plural != entry.resource)
                    {
                        all.push(Served::new(&group.metadata.name, &version.version, entry));
                    }
                }
            }
        }
    }
    Some(all)
}

impl Served {
    fn new(group: &str, version: &str, entry: Entry) -> Self {
        let mut names = vec![
            entry.response_kind.kind.to_lowercase(),
            entry.resource.clone(),
        ];
        names.extend(entry.short_names);
        Self {
            resource: Resource {
                group: group.to_owned(),
                version: version.to_owned(),
                plural: entry.resource,
                kind: entry.response_kind.kind,
            },
            is_namespaced: entry.scope == "Namespaced",
            can_list: entry.verbs.iter().any(|verb| verb == "list"),
            names,
        }
    }

    /// Whether kubectl would take `word` for this kind: `deploy`, `Deployment`, `deployments.apps`, `deployment.v1.apps`.
    pub(crate) fn is_called(&self, word: &str) -> bool {
        let word = word.to_lowercase();
        let (name, rest) = word.split_once('.').unwrap_or((&word, ""));
        let Resource { group, version, .. } = &self.resource;
        self.names.iter().any(|it| it == name)
            && (rest.is_empty() || rest == group || rest == format!("{version}.{group}"))
    }
}
