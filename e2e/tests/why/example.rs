//! Runs one broken manifest: applies it, asks `corten why`, and runs the command that it suggests.
//! `examples/broken/README.md` explains the comments at the top of a manifest.
//!
//! Invariant: whether an example is broken or fixed is judged by kubectl or curl, never only by `corten why`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use corten_e2e::cluster::{Cluster, step};
use serde_json::{Value, json};

use super::{Shell, until_finding};

/// Prints a line `KIND/NAME WANTED READY` for each workload with replicas. kubectl leaves out a count of zero.
const WORKLOADS: &str = r#"kubectl get deployments,statefulsets -o jsonpath='{range .items[*]}{.kind}/{.metadata.name} {.spec.replicas} {.status.readyReplicas}{"\n"}{end}'"#;

/// A manifest with one mistake, and the instructions in its comments.
pub(super) struct Example {
    /// The file's name without its extension, which is also the example's namespace.
    pub(super) name: String,
    path: PathBuf,
    text: String,
}

/// How many pods a workload should have, and how many of them are ready.
#[derive(Clone, Copy)]
struct Replicas {
    wanted: u32,
    ready: u32,
}

impl Example {
    /// Reads the manifests of a directory.
    pub(super) fn all_in(directory: &Path) -> Result<Vec<Self>> {
        let mut examples = Vec::new();
        for entry in std::fs::read_dir(directory)? {
            let path = entry?.path();
            let file_name = path.file_name().and_then(|name| name.to_str());
            if let Some(name) = file_name.and_then(|name| name.strip_suffix(".yaml")) {
                examples.push(Self {
                    name: name.to_owned(),
                    text: std::fs::read_to_string(&path)?,
                    path,
                });
            }
        }
        Ok(examples)
    }

    /// Whether the example changes the whole cluster, so that no other may run beside it.
    pub(super) fn runs_alone(&self) -> bool {
        self.header("cleanup").next().is_some()
    }

    /// Whether the example has objects of the Gateway API, whose definitions a new cluster lacks.
    pub(super) fn needs_gateway_api(&self) -> bool {
        self.text.contains("apiVersion: gateway.networking.k8s.io/")
    }

    /// Runs the example, and returns the file and line of the rule whose command it has run.
    pub(super) fn run(&self, cluster: &Cluster) -> Result<String> {
        let shell = Shell::new(cluster, &self.name)?;
        let Some(roles) = self.header("in memory").next() else {
            return self.run_in(&shell);
        };
        let with = match roles {
            "apiserver" => String::new(),
            _ => format!("--with {roles}"),
        };
        shell.run(&format!(
            "corten test start {with} > memory; cp $(cat memory) $KUBECONFIG
             kubectl create namespace $NAMESPACE
             kubectl config set-context --current --namespace $NAMESPACE"
        ))?;
        let result = self.run_in(&shell);
        shell.run("corten test stop --kubeconfig $(cat memory)")?;
        result
    }

    fn header<'a>(&'a self, key: &'a str) -> impl Iterator<Item = &'a str> {
        self.text.lines().filter_map(move |line| {
            line.strip_prefix("# ")?
                .strip_prefix(key)?
                .strip_prefix(": ")
        })
    }

    fn run_in(&self, shell: &Shell<'_>) -> Result<String> {
        let question = self.header("ask").next().context("no ask")?;
        let result = self.break_and_follow(shell, question);
        for script in self.header("cleanup") {
            shell.run(script)?;
        }
        let source = result?;
        if self.is_repaired() {
            let is_well =
                |code, text: &str| code == 0 || (code == 2 && text.contains("does not exist"));
            shell.until(&format!("corten why {question}"), is_well)?;
        }
        // The cluster must be healthy at the end, and its nodes have no room for the pods of all the rarer cases.
        let is_rare = self.path.with_file_name("").ends_with("advice");
        if (is_rare || !self.is_repaired()) && self.header("in memory").next().is_none() {
            shell.run("kubectl delete namespace $NAMESPACE --wait=false")?;
        }
        Ok(source)
    }

    /// Whether the example ends with a repair. Otherwise it only checks what a reading command shows.
    fn is_repaired(&self) -> bool {
        self.header("shows").next().is_none() || self.header("fix").next().is_some()
    }

    /// Applies the broken manifest, checks the cause that `corten why` names, and follows its advice. Returns the file
    /// and line of the rule that gave the advice.
    fn break_and_follow(&self, shell: &Shell<'_>, question: &str) -> Result<String> {
        self.apply(shell)?;
        let reason = self.header("cause").next().context("no cause")?;
        let severity = self.header("severity").next().unwrap_or("Problem");
        until_finding(shell, question, reason, severity)?;
        let says = |_, text: &str| self.header("says").all(|part| text.contains(part));
        let answer = shell.until(&format!("corten why {question}"), says)?;
        step(&format!("{}\n{answer}", self.name));
        let works = self.header("works").next();
        let works = works.map_or_else(|| default_check(question), str::to_owned);
        if self.is_repaired() {
            shell.until(&works, |code, _| code != 0)?;
        }

        let finding = until_finding(shell, question, reason, severity)?;
        let next = &finding["cause"]["next"];
        let before = workloads(&shell.run(WORKLOADS)?);
        self.follow(shell, next)?;
        for script in self.header("fix").chain(self.header("then")) {
            shell.run(script)?;
        }
        if self.is_repaired() {
            shell.until(&works, |code, _| code == 0)?;
        }
        shell
            .until(WORKLOADS, |code, text| {
                code == 0 && self.is_no_worse(&before, &workloads(text))
            })
            .context("a workload has lost ready pods")?;
        Ok(next["source"].as_str().context("no source")?.to_owned())
    }

    fn apply(&self, shell: &Shell<'_>) -> Result<()> {
        std::os::unix::fs::symlink(self.path.with_file_name("files"), shell.dir.join("files"))?;
        for script in self.header("before") {
            shell.run(script)?;
        }
        shell.run(&format!("kubectl apply -f {}", self.path.display()))?;
        for object in serde_saphyr::from_multiple::<Value>(&self.text)? {
            if object["status"].is_object() {
                let status = json!({"status": object["status"]});
                std::fs::write(shell.dir.join("object.json"), object.to_string())?;
                std::fs::write(shell.dir.join("status.json"), status.to_string())?;
                shell.run("kubectl patch -f object.json --subresource status --type merge --patch-file status.json")?;
            }
        }
        for script in self.header("after") {
            shell.run(script)?;
        }
        Ok(())
    }

    /// Runs the suggested command `next`, with the example's values in its placeholders.
    fn follow(&self, shell: &Shell<'_>, next: &Value) -> Result<()> {
        let only_reads = self.header("fix").chain(self.header("shows")).count() > 0;
        ensure!(
            next["isFix"] != only_reads,
            "the example expects another kind of command than {next}"
        );
        let mut command = next["command"]
            .as_str()
            .context("no command is suggested")?
            .to_owned();
        let values = self.header("fill").flat_map(|line| line.split(' '));
        for (placeholder, value) in values.filter_map(|pair| pair.split_once('=')) {
            command = command.replace(&format!("<{placeholder}>"), value);
        }
        command.extend(self.header("confirm").flat_map(|flag| [" ", flag]));
        if let Some(script) = self.header("edit").next() {
            std::fs::write(shell.dir.join("edit.sed"), script)?;
            command = format!("export KUBE_EDITOR='sed -i -f edit.sed'; {command}");
        }
        for variable in self.header("environment") {
            command = format!("export {variable}; {command}");
        }
        let exit_code = self.header("exits").next().map_or(Ok(0), str::parse)?;
        let shown = Vec::from_iter(self.header("shows").filter(|text| *text != "(anything)"));
        shell.expect(&command, exit_code, &shown).map(drop)
    }

    /// Whether each workload has as many ready pods as before, or as many as it now wants.
    fn is_no_worse(
        &self,
        before: &BTreeMap<String, Replicas>,
        after: &BTreeMap<String, Replicas>,
    ) -> bool {
        before.iter().all(|(name, old)| {
            let is_given_up = self.header("gives up").any(|object| object == name);
            let keeps_pods = |new: &Replicas| new.ready >= old.ready.min(new.wanted.max(1));
            old.ready == 0 || is_given_up || after.get(name).is_some_and(keeps_pods)
        })
    }
}

/// Parses the output of [`WORKLOADS`]. The keys are names such as `deployment/web`.
fn workloads(text: &str) -> BTreeMap<String, Replicas> {
    let parse = |line: &str| {
        let mut words = line.split_whitespace();
        let name = words.next()?.to_lowercase();
        let wanted = words.next()?.parse().ok()?;
        let ready = words.next().map_or(Ok(0), str::parse).ok()?;
        Some((name, Replicas { wanted, ready }))
    };
    text.lines().filter_map(parse).collect()
}

/// A script that succeeds only if `object`, such as `pod/web`, works as intended.
fn default_check(object: &str) -> String {
    let field = |path: &str| format!("$(kubectl get {object} -o jsonpath={{{path}}})");
    match object.split('/').next().unwrap_or_default() {
        "pod" => format!("kubectl wait {object} --for=condition=Ready --timeout=0"),
        "job" => format!("kubectl wait {object} --for=condition=Complete --timeout=0"),
        "service" => format!("curl -fsS -m 3 {}", field(".spec.clusterIP")),
        "ingress" => format!(
            "curl -fsS -m 3 -H Host:{} 127.0.0.1",
            field(".spec.rules[0].host")
        ),
        _ => format!(
            "kubectl rollout status {object} --watch=false | grep -E 'successfully|complete[: ]'"
        ),
    }
}
