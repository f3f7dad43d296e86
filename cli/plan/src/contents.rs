//! What a plan has read of the live cluster. Every copy starts from these contents.
//!
//! Invariant: each kind that the cluster stores is copied, or is named in the [`Coverage`], or is one of the few that
//! no change depends on.

mod coverage;
mod list;
mod prepare;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{Context, Result, anyhow};
use corten_api::json::{Get, Value};
use corten_api::level::ApiLevel;
use corten_why::size;
use jiff::Timestamp;

pub(crate) use self::coverage::Coverage;
use self::list::{Reader, TooLarge};
pub(crate) use self::prepare::Entry;
use crate::live::Live;
use crate::state::State;

/// The bytes of memory that a running copy takes for each byte of its objects' JSON.
const MEMORY_PER_BYTE: u64 = 24;

/// Which part of a cluster a plan is about, and how much of the cluster it may copy.
#[derive(Clone, Debug)]
pub struct Scope {
    /// The namespace of the change. Only this namespace is copied if the user may not list the pods of all.
    pub namespace: String,
    /// Whether only that namespace is copied if the whole cluster exceeds the limit. Otherwise that is an error.
    pub may_narrow: bool,
    /// The most bytes of memory that the copies may take together.
    pub memory_limit: u64,
}

/// The objects of the live cluster, and the facts about it that a copy imitates.
pub(crate) struct Contents {
    pub(crate) entries: Vec<Entry>,
    /// The objects of `entries`, for lookups.
    pub(crate) state: State,
    pub(crate) coverage: Coverage,
    /// The Leases of the nodes, by name. A copy gets one only when its node is lost, for fenced failover.
    pub(crate) node_leases: BTreeMap<String, Value>,
    /// The Service of the conversion webhook of each CustomResourceDefinition, by the definition's name, or null. In a copy,
    /// the definitions have no such webhook.
    pub(crate) converters: BTreeMap<String, Value>,
    /// The fields that the cluster's objects have and Corten's schema lacks, such as `Pod spec.newField`.
    pub(crate) unknown_fields: BTreeSet<String>,
    /// The cluster's answer to `/version`.
    pub(crate) version: Value,
    /// The versions of the named API groups that the cluster serves, such as `apps/v1`.
    pub(crate) served_versions: BTreeSet<String>,
    /// The `userInfo` of the user.
    pub(crate) user: Value,
    /// The name of the kubeconfig's context.
    pub(crate) context: Option<String>,
    /// The namespace of the change.
    pub(crate) namespace: String,
    /// The time of the reading, by the cluster's clock.
    pub(crate) now: Timestamp,
    /// An estimate of the bytes of memory that one copy takes.
    pub(crate) memory: u64,
    /// The bytes of memory that a copy may take, with the record of its changes.
    pub(crate) memory_limit: u64,
}

impl Contents {
    /// Reads the live cluster.
    ///
    /// # Errors
    /// The cluster does not answer, the user may not list the pods of the namespace, or the objects exceed the limit.
    pub(crate) async fn read(live: Live<'_>, scope: &Scope) -> Result<Self> {
        let (kinds, version, groups, user) = futures::try_join!(
            live.kinds(),
            live.get("/version"),
            live.get("/apis"),
            live.user()
        )?;
        let kinds = Arc::new(kinds);
        let bytes_max = scope.memory_limit / MEMORY_PER_BYTE;
        let read = async |is_narrow| {
            let reader = Reader::open(live, &kinds, &scope.namespace, is_narrow, bytes_max).await?;
            Box::pin(reader.read_all()).await
        };
        let listed = match read(false).await {
            Err(error) if error.is::<TooLarge>() && scope.may_narrow => read(true).await,
            listed => listed,
        };
        let listed = listed.map_err(|error| with_advice(error, scope))?;
        let now = live.now();
        let prepared = prepare::prepare(listed.lists, &listed.coverage, now)?;
        let version = version
            .json()
            .context("cannot read the cluster's version")?;
        let groups = groups.json().context("cannot read the API groups")?;
        let versions = groups
            .list("groups")
            .iter()
            .flat_map(|it| it.list("versions"));
        let mut state = State::default();
        for entry in &prepared.entries {
            state.insert(Arc::clone(&entry.object));
        }
        Ok(Self {
            entries: prepared.entries,
            state,
            coverage: listed.coverage,
            node_leases: prepared.node_leases,
            converters: prepared.converters,
            unknown_fields: prepared.unknown_fields,
            version,
            served_versions: versions
                .map(|it| it.text("groupVersion").to_owned())
                .collect(),
            user,
            context: live.context_name(),
            namespace: scope.namespace.clone(),
            now,
            memory: listed.bytes.saturating_mul(MEMORY_PER_BYTE),
            memory_limit: scope.memory_limit,
        })
    }

    /// The minor version of Kubernetes that the cluster serves, which is the emulated one if its API server names that.
    /// Some vendors write it as `34+`.
    pub(crate) fn minor(&self) -> Option<u32> {
        let number = |field| self.version.text(field).trim_end_matches('+').parse().ok();
        number("emulationMinor").or_else(|| number("minor"))
    }

    /// The API level of a copy: the lowest that has all of the cluster's version, or else the latest.
    pub(crate) fn level(&self) -> ApiLevel {
        let is_enough = |level: &ApiLevel| self.minor().is_some_and(|it| it <= u32::from(*level));
        let level = ApiLevel::ALL.into_iter().find(is_enough);
        level.unwrap_or(ApiLevel::LATEST)
    }

    /// Whether the cluster has Corten's own additions, which a test cluster lacks. Of those, discovery shows the history
    /// behind `corten undo`.
    pub(crate) fn is_corten(&self) -> bool {
        let mut versions = self.served_versions.iter();
        versions.any(|version| crate::state::group_of(version) == corten_api::history::GROUP)
    }

    /// The name by which the cluster knows the user.
    pub(crate) fn user_name(&self) -> &str {
        self.user.opt_text("username").unwrap_or("plan")
    }
}

/// Replaces the error for too many objects with one that says what the user can do.
fn with_advice(error: anyhow::Error, scope: &Scope) -> anyhow::Error {
    let limit = size(scope.memory_limit);
    match error.downcast_ref::<TooLarge>() {
        Some(TooLarge { is_narrow: true }) => anyhow!(
            "a copy of the namespace {} would take more than {limit} of memory; raise --memory-limit",
            scope.namespace
        ),
        Some(_) => anyhow!(
            "a copy of this cluster would take more than {limit} of memory; \
             plan for one namespace with -n NAMESPACE, or raise --memory-limit"
        ),
        None => error,
    }
}
