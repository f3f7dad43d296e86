//! Reads of the API for one page. Invariant: what could not be read is noted, and the page says so.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use anyhow::Result;
use corten_api::json::{Get, Value};
use corten_api::selector::FieldSelector;
use corten_client::rest::escape;
use corten_remote::{Address, Remote};
use corten_why::{Kinds, ObjectRef, Question, Report};
use http::Method;
use jiff::Timestamp;

pub(crate) const JSON: &str = "application/json";
pub(crate) const TABLE: &str = "application/json;as=Table;g=meta.k8s.io;v=v1";
pub(crate) const METADATA: &str =
    "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json";

/// What outlives a request.
pub(crate) struct Console {
    pub(crate) remote: Remote,
    /// The namespace of users who may not list the others.
    pub(crate) namespace: String,
    /// The usage of the pods that were looked at, by UID. The cluster keeps only the latest sample.
    pub(crate) usage: RefCell<BTreeMap<String, VecDeque<Sample>>>,
}

/// A pod's usage at one time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    pub(crate) time: Timestamp,
    /// Milli-CPU and bytes.
    pub(crate) values: [i64; 2],
}

/// The cluster while one page is made.
pub(crate) struct Cluster<'a> {
    pub(crate) console: &'a Console,
    pub(crate) remote: &'a Remote,
    pub(crate) kinds: Kinds,
    pub(crate) now: Timestamp,
    /// The paths of the collections whose changes alter the page, each with a query.
    pub(crate) watches: RefCell<BTreeSet<String>>,
    pub(crate) unchecked: RefCell<BTreeSet<String>>,
}

impl<'a> Cluster<'a> {
    pub(crate) async fn new(console: &'a Console) -> Result<Self> {
        let remote = &console.remote;
        Ok(Self {
            console,
            remote,
            kinds: remote.kinds().await?,
            now: Timestamp::now(),
            watches: RefCell::default(),
            unchecked: RefCell::default(),
        })
    }

    /// The object of a resource such as `deployments.apps`.
    pub(crate) fn address(&self, resource: &str, namespace: &str, name: &str) -> Result<Address> {
        Ok(Address::new(self.kinds.find(resource)?, namespace, name))
    }

    pub(crate) fn address_of(&self, object: &ObjectRef) -> Option<Address> {
        let in_group = self
            .kinds
            .iter()
            .filter(|kind| kind.resource.group == object.group);
        let kind =
            corten_api::rules::kind::resolve(&object.kind, in_group, |kind| &kind.resource.kind)?;
        Some(Address::new(kind, &object.namespace, &object.name))
    }

    /// Makes the page follow an object or a collection.
    pub(crate) fn watch(&self, address: &Address) {
        let fields = (!address.name.is_empty())
            .then(|| FieldSelector::equals("metadata.name", &address.name).to_string());
        self.watch_selected(&address.collection(), &fields.unwrap_or_default());
    }

    pub(crate) fn watch_selected(&self, collection: &Address, fields: &str) {
        self.watches.borrow_mut().insert(format!(
            "{}?fieldSelector={}",
            collection.path(),
            escape(fields)
        ));
    }

    /// The value, or else `None` with a note.
    pub(crate) fn optional<T>(&self, result: Result<T>) -> Option<T> {
        result
            .inspect_err(|error| self.note(format!("{error:#}")))
            .ok()
    }

    pub(crate) fn note(&self, text: String) {
        self.unchecked.borrow_mut().insert(text);
    }

    /// A GET with a query, in one of the forms above.
    pub(crate) async fn read(
        &self,
        address: &Address,
        query: &[(&str, &str)],
        accept: &str,
    ) -> Result<Value> {
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(query)
            .finish();
        self.remote
            .send(
                Method::GET,
                &format!("{}?{query}", address.path()),
                accept,
                None,
            )
            .await?
            .json()
    }

    /// The objects of a collection, which the page then follows. A kind that is not served has none.
    pub(crate) async fn list(&self, resource: &str, namespace: &str, accept: &str) -> Vec<Value> {
        let Ok(address) = self.address(resource, namespace, "") else {
            return Vec::new();
        };
        self.watch(&address);
        let list = self
            .optional(self.read(&address, &[], accept).await)
            .unwrap_or_default();
        list.list("items").to_vec()
    }

    /// The findings about an object, or else about a namespace or the cluster.
    pub(crate) async fn why(&self, namespace: &str, object: Option<&Address>) -> Option<Report> {
        let object = object.map(|it| (it.resource.clone(), it.name.clone()));
        let question = Question {
            object,
            namespace: namespace.to_owned(),
            ..Question::default()
        };
        let report = self.optional(Box::pin(self.remote.why(question)).await)?;
        self.unchecked
            .borrow_mut()
            .extend(report.unchecked.iter().cloned());
        Some(report)
    }

    /// The time since a timestamp in JSON, as kubectl prints ages.
    pub(crate) fn age(&self, time: &Value) -> String {
        corten_api::strategy::duration::age(time, self.now)
    }
}
