//! Follows the advice of `corten why` for objects that Flux, Argo CD or an operator manages.

use anyhow::{Context, Result};
use corten_e2e::cluster::step;
use corten_e2e::shell::Shell;
use corten_e2e::wait::has;
use serde_json::Value;

use super::{Ecosystem, git};
use crate::why::until_cause;

/// Breaks the Deployment `web` by a commit. The suggested command must print `source`, which tells the user where the
/// commit went, and the direct fix must not last, as the advice warns.
pub(crate) fn leads_to_the_repository(
    it: &Ecosystem,
    manager: &str,
    source: &[&str],
) -> Result<()> {
    step("the advice for a broken commit leads to its repository");
    let shell = shell(it)?;
    it.shows("get deployment web", "1/1")?;
    git::commit(it, "sed -i s/web:1/web:missing/ web.yaml")?;
    let next = next_step(&shell, "deployment/web", "ImageNotFound", manager)?;
    shell.expect(text(&next["command"])?, 0, source)?;

    step("the direct fix works, and is undone");
    let direct = text(&next["direct"]["command"])?;
    shell.run(&direct.replace("<IMAGE>", "registry.test/web:1"))?;
    it.shows("get deployment web -o wide", "web:missing")?;
    it.shows("get deployment web", "1/1")?;

    step("the fix in the repository lasts");
    git::commit(it, "sed -i s/web:missing/web:1/ web.yaml")?;
    it.shows("get deployment web -o wide", "web:1")?;
    shell.run("kubectl rollout status deployment/web").map(drop)
}

/// A shell in the namespace `default`.
pub(crate) fn shell(it: &Ecosystem) -> Result<Shell<'_>> {
    let shell = Shell::new(&it.cluster, "admin")?;
    shell.run("kubectl config set-context --current --namespace default")?;
    Ok(shell)
}

/// Waits until `corten why` names `reason`, and returns its next step, which must name `manager`.
pub(crate) fn next_step(
    shell: &Shell<'_>,
    question: &str,
    reason: &str,
    manager: &str,
) -> Result<Value> {
    let next = until_cause(shell, question, reason)?["cause"]["next"].take();
    step(&shell.output(&format!("corten why {question}"))?.1);
    has(&next.to_string(), &[manager])?;
    Ok(next)
}

pub(crate) fn text(value: &Value) -> Result<&str> {
    value.as_str().context("the answer lacks a field")
}
