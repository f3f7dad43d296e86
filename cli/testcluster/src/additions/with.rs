//! The list of what runs beside a test cluster's API server, as `--with` and `CORTEN_TEST_WITH` give it. No I/O, except
//! for reading that variable.

use std::fmt;
use std::str::FromStr;

use anyhow::{Context, Result, anyhow};
use corten_controllers::app::Choice;
use serde::{Deserialize, Serialize};

use crate::nodes::NODES_MAX;

const VARIABLE: &str = "CORTEN_TEST_WITH";
/// The controllers that the word `gc` stands for. With them, whatever is deleted really goes away.
const GC: [&str; 7] = [
    "garbagecollector",
    "namespace",
    "serviceaccount",
    "pvc-protection",
    "pv-protection",
    "podgroup-protection-controller",
    "volumeattributesclass-protection-controller",
];
/// Upstream's names of the controllers whose work Corten's API server does.
const IN_API_SERVER: [&str; 3] = [
    "clusterrole-aggregation",
    "clusterrole-aggregation-controller",
    "validatingadmissionpolicy-status-controller",
];

/// What runs beside the API server. It is written as words with commas, such as `gc,deployment,nodes=3`. The default
/// value asks for nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub(crate) struct With {
    words: Vec<String>,
    pub(super) controllers: Choice,
    /// The number of simulated nodes. `None` also means that no scheduler runs.
    pub(super) nodes: Option<u16>,
    controller_work: bool,
    history: bool,
}

impl With {
    /// The list in `CORTEN_TEST_WITH`, or `None` if that variable is unset or empty.
    pub(crate) fn from_environment() -> Result<Option<Self>> {
        let text = std::env::var_os(VARIABLE).filter(|text| !text.is_empty());
        let parsed = text.map(|text| text.to_string_lossy().parse::<Self>());
        parsed
            .transpose()
            .with_context(|| format!("{VARIABLE} is invalid"))
    }

    /// Whether each namespace gets the ServiceAccount `default`.
    pub(crate) fn makes_service_accounts(&self) -> bool {
        self.controllers.contains("serviceaccount")
    }

    /// Whether the API server must record its changes, for `corten history`.
    pub(crate) fn has_history(&self) -> bool {
        self.history
    }

    /// Whether the API server must do the work that upstream leaves to controllers, such as aggregating ClusterRoles.
    pub(crate) fn needs_controller_work(&self) -> bool {
        self.controller_work
    }

    fn add(&mut self, word: &str) -> Result<()> {
        if let Some(count) = word.strip_prefix("nodes=") {
            let count = count.parse().ok().filter(|count| *count <= NODES_MAX);
            let count =
                count.with_context(|| format!("{word:?} needs a number from 0 to {NODES_MAX}"))?;
            self.nodes = Some(count);
            return self.add("controllers");
        }
        match word {
            "history" => self.history = true,
            "gc" => GC.iter().try_for_each(|name| self.controllers.add(name))?,
            "controllers" => {
                self.controllers.add_upstream_defaults();
                self.controller_work = true;
            }
            _ if IN_API_SERVER.contains(&word) => self.controller_work = true,
            _ => self.controllers.add(word).map_err(|unknown| {
                let [aggregation, _, policies] = IN_API_SERVER;
                let others = "gc, controllers, nodes=N and history";
                anyhow!("{unknown}, {aggregation}, {policies}. You can also ask for {others}")
            })?,
        }
        Ok(())
    }
}

impl FromStr for With {
    type Err = anyhow::Error;

    fn from_str(text: &str) -> Result<Self> {
        let mut with = Self::default();
        for word in text
            .split(',')
            .map(str::trim)
            .filter(|word| !word.is_empty())
        {
            with.add(word)?;
            with.words.push(word.to_owned());
        }
        Ok(with)
    }
}

impl fmt::Display for With {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.words.join(","))
    }
}

impl TryFrom<String> for With {
    type Error = anyhow::Error;

    fn try_from(text: String) -> Result<Self> {
        text.parse()
    }
}

impl From<With> for String {
    fn from(with: With) -> Self {
        with.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(text: &str) -> With {
        text.parse().unwrap()
    }

    #[test]
    fn a_controller_has_both_of_its_upstream_names() {
        let chosen = with("job, garbage-collector-controller").controllers;
        assert_eq!(chosen, with("garbagecollector,job-controller").controllers);
        assert!(chosen.contains("job") && !chosen.contains("cronjob"));
    }

    #[test]
    fn nodes_imply_the_controllers_that_upstream_runs_by_default() {
        let nodes = with("nodes=3");
        assert_eq!(nodes.controllers, with("controllers").controllers);
        assert!(nodes.makes_service_accounts() && nodes.needs_controller_work());
        assert!(!nodes.controllers.contains("nodeipam"));
        assert!(!with("gc").needs_controller_work());
    }

    #[test]
    fn an_unknown_word_is_refused_with_the_known_ones() {
        for word in ["deployments", "nodes", "load-balancer-controller"] {
            let error = word.parse::<With>().unwrap_err().to_string();
            assert!(
                error.contains(word) && error.contains(" deployment, "),
                "{error}"
            );
        }
        for word in ["nodes=", "nodes=-1", "nodes=1001"] {
            assert!(word.parse::<With>().is_err(), "{word}");
        }
    }

    #[test]
    fn a_list_survives_saving() {
        for text in ["", "gc,history,nodes=0"] {
            let saved = serde_json::to_value(with(text)).unwrap();
            assert_eq!(saved, text);
            assert_eq!(serde_json::from_value::<With>(saved).unwrap(), with(text));
        }
    }
}
