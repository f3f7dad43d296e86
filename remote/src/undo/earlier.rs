//! Finds the changes of an earlier namespace of the same name, by the rule of [`NamespaceStart`].
//!
//! Invariant: without `--force`, a plan writes nothing of theirs into the present namespace.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use corten_api::history::Change;
use corten_api::json::{Get, json};
use corten_why::NamespaceStart;
use http::Method;
use k8s_openapi::api::core::v1::Namespace;

use super::plan::{Options, Plan};
use super::taken::content_namespace;
use crate::client::{JSON, Remote};
use crate::history::typed;
use crate::object::Address;

/// The namespace of each such change, by its revision.
pub(super) struct Earlier(BTreeMap<u64, String>);

impl Earlier {
    pub(super) async fn among(remote: &Remote, changes: Vec<&Change>) -> Result<Self> {
        let (mut starts, mut found) = (BTreeMap::new(), BTreeMap::new());
        for change in changes {
            let name = content_namespace(change);
            let known: Option<NamespaceStart> = starts.get(name).copied();
            let start = match known {
                Some(it) => it,
                None => Box::pin(start_of(remote, name)).await?,
            };
            starts.insert(name, start);
            if start.is_after(change) {
                found.insert(change.revision(), name.to_owned());
            }
        }
        Ok(Self(found))
    }

    /// Fails if a namespace of these changes was created since they were checked. A plan would take it for the old one.
    pub(super) async fn check_again(
        remote: &Remote,
        changes: Vec<&Change>,
        options: Options,
    ) -> Result<()> {
        if !options.force
            && let Some(name) = Self::among(remote, changes).await?.0.values().next()
        {
            bail!("the namespace {name} was created just now; run this again");
        }
        Ok(())
    }

    pub(super) fn has(&self, change: &Change) -> bool {
        self.0.contains_key(&change.revision())
    }

    /// For the change that the user has asked for.
    pub(super) fn check(&self, change: &Change, options: Options) -> Result<()> {
        if self.has(change) && !options.force {
            bail!(
                "that version of {} is from {}; --force brings it into the present one",
                Address::changed_by(change),
                describe(content_namespace(change))
            );
        }
        Ok(())
    }

    /// Says in the plan what was left out, or what `--force` has let in.
    pub(super) fn note(&self, plan: &mut Plan, options: Options) {
        for name in BTreeSet::from_iter(self.0.values()) {
            let earlier = describe(name);
            if options.force {
                plan.warnings
                    .push(format!("this brings back objects of {earlier}"));
            } else {
                plan.missing.push(format!(
                    "what was in {earlier}; --force brings it into the present one"
                ));
            }
        }
    }
}

fn describe(name: &str) -> String {
    format!("an earlier namespace {name}, which may have been somebody else's")
}

async fn start_of(remote: &Remote, name: &str) -> Result<NamespaceStart> {
    if name.is_empty() {
        return Ok(NamespaceStart::default());
    }
    let address = Address::of::<Namespace>("", name);
    let reply = remote
        .send(Method::GET, &address.path(), JSON, None)
        .await?;
    // Users of a namespace often may not read the Namespace, nor its history. For them the server applies the bound.
    if matches!(reply.code, 403 | 404) {
        return Ok(NamespaceStart::default());
    }
    let live: Namespace = typed(&reply.json()?)?;
    let changes = remote.changes_of(&address).await.unwrap_or_default();
    let mut user = String::new();
    if changes.iter().any(Change::is_by_undo) {
        let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
        let review = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
        let reply = remote.send(Method::POST, path, JSON, Some(&review)).await?;
        user.push_str(reply.json()?.at("status").at("userInfo").text("username"));
    }
    Ok(NamespaceStart::of(&live.metadata, &changes, &user))
}
