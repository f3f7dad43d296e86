//! The verbs get, list and watch. They are served from the watch cache, except that a list at a revision that the cache
//! no longer has is read from the store.
//!
//! This module returns objects and leaves their encoding to the handlers.
//!
//! Invariants: a read without a resourceVersion shows every write that was acknowledged before the read began. All
//! pages of a list show the same revision.

use std::sync::Arc;

use corten_api::features::Feature;
use corten_api::field::{FieldError, Path};
use corten_api::meta::GroupKind;
use corten_api::selector::{FieldSelector, LabelSelector, ShardSelector};
use corten_api::status::Status;
use corten_api::strategy::Fields;
use corten_syntax::quote::quote;

use super::continue_token::Token;
use super::{Registry, Reply, Target, embedded};
use crate::fairness::throttle::Throttle;
use crate::http::verb::Verb;
use crate::storage::cache::{Item, ResourceCache, Selection, Snapshot, Watch, WatchStart};
use crate::storage::{self, RangeQuery, Revision};

/// The `resourceVersionMatch` parameter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RevisionMatch {
    Exact,
    NotOlderThan,
}

/// Parameters of a list, as the client wrote them.
#[derive(Debug, Clone, Default)]
pub struct ListOptions {
    pub label_selector: String,
    pub field_selector: String,
    pub shard_selector: String,
    /// The maximum number of objects in one page of the list. 0 means no limit.
    pub limit: i64,
    /// If set, a page of a list with a `limit` also ends once its objects have this many bytes of JSON.
    pub page_bytes: Option<usize>,
    pub continue_token: String,
    /// The `resourceVersion` parameter of the list. `None` and the empty string both ask for the most recent state.
    pub resource_version: Option<String>,
    pub resource_version_match: Option<RevisionMatch>,
}

/// Parameters of a watch, as the client wrote them.
#[derive(Debug, Clone, Default)]
pub struct WatchOptions {
    pub label_selector: String,
    pub field_selector: String,
    pub shard_selector: String,
    pub resource_version: Option<String>,
    pub resource_version_match: Option<RevisionMatch>,
    pub send_initial_events: Option<bool>,
    pub allow_bookmarks: bool,
}

/// One page of a list.
#[derive(Debug, Clone)]
pub struct List {
    pub revision: Revision,
    pub items: Vec<Arc<Item>>,
    /// Where the next page begins; `None` on the last page.
    pub continue_token: Option<String>,
    /// The number of objects that remain after this page, for `remainingItemCount`. `None` if it is not known.
    pub remaining: Option<i64>,
    /// The shard selector that was applied. A client learns from its absence that the server has ignored its selector.
    pub shard: Option<Arc<ShardSelector>>,
}

/// How many objects a list matches against its selectors before it yields to the list throttle. This takes about 0.05
/// ms.
const OBJECTS_PER_STEP: usize = 512;

/// Where a list request reads its objects: a snapshot of the watch cache, or the store.
enum Source {
    Snapshot(Arc<Snapshot>),
    /// The list is read from the store, because the watch cache no longer has the requested revision. The store may
    /// have compacted it too.
    Store,
}

impl Registry {
    /// Gets one object or subresource. If `resource_version` is given, the result is at least as new as that version.
    pub async fn get(
        &self,
        target: &Target,
        resource_version: Option<&str>,
    ) -> Result<Reply, Status> {
        target.require_verb(Verb::Get)?;
        if target.subresource == "scale" {
            return self.get_scale(target).await;
        }
        if !target.is_own_kind() {
            return Err(target.method_not_allowed(Verb::Get));
        }
        Ok(Reply::item(self.item(target, resource_version).await?))
    }

    /// Reads one object as an item of the watch cache. If `resource_version` is `None` or empty, the read is
    /// consistent. Fails with 404 if the object does not exist.
    pub async fn item(
        &self,
        target: &Target,
        resource_version: Option<&str>,
    ) -> Result<Arc<Item>, Status> {
        match target.custom {
            Some(_) => Box::pin(self.custom_item(target, resource_version)).await,
            None => self.stored_item(target, resource_version).await,
        }
    }

    pub(super) async fn stored_item(
        &self,
        target: &Target,
        resource_version: Option<&str>,
    ) -> Result<Arc<Item>, Status> {
        if target.descriptor.is_virtual() {
            return self.component(target).await;
        }
        let cache = self.cache(target)?;
        let resource_version = resource_version.unwrap_or("");
        check_get(target, resource_version)?;
        self.wait_for_version(resource_version).await?;
        if cache.is_loading() {
            let stored = Box::pin(self.store.get(&target.store_key())).await?;
            return self.decode_stored(target, stored);
        }
        let snapshot = cache.snapshot();
        let found = snapshot.try_get(&target.namespace, &target.name)?;
        found.cloned().ok_or_else(|| target.not_found())
    }

    /// Lists one page of the objects that `options` selects.
    pub async fn list(&self, target: &Target, options: &ListOptions) -> Result<List, Status> {
        target.require_verb(Verb::List)?;
        match target.custom {
            Some(_) => Box::pin(self.custom_list(target, options)).await,
            None => self.stored_list(target, options).await,
        }
    }

    pub(super) async fn stored_list(
        &self,
        target: &Target,
        options: &ListOptions,
    ) -> Result<List, Status> {
        let mut selection = selection(target, &options.label_selector, &options.field_selector)?;
        embedded::check_selector(&self.embedding, target, &selection.fields)?;
        if target.descriptor.is_virtual() {
            return self.components(target, &selection).await;
        }
        let cache = self.cache(target)?;
        check_list(options)?;
        selection.shard = self.shard(&options.shard_selector)?;
        let given = options.resource_version.as_deref().unwrap_or("");
        let token = match options.continue_token.as_str() {
            "" => None,
            token => Some(Token::decode(token, selection.namespace.as_deref())?),
        };
        let exact = options.resource_version_match == Some(RevisionMatch::Exact)
            || (options.resource_version_match.is_none() && options.limit > 0);
        self.caches.wait_for(Revision::ZERO).await?;
        let is_loading = cache.is_loading();
        let (revision, source) = match token.as_ref().map(|token| token.revision) {
            Some(Some(revision)) => {
                self.caches.wait_for(revision).await?;
                (revision, at_revision(cache, revision))
            }
            None if exact && !matches!(given, "" | "0") => {
                let revision = parse(given)?;
                self.wait_for_version(given).await?;
                (revision, at_revision(cache, revision))
            }
            // This arm lists from the watch cache's current state. It also handles a continue token without a revision,
            // which a client gets after its original token has expired.
            later => {
                let given = if later.is_some() { "" } else { given };
                let (revision, snapshot) = self.present(cache, given).await?;
                (revision, Source::Snapshot(snapshot))
            }
        };
        let page = Page {
            cache,
            selection: &selection,
            start: token.as_ref().map(|token| token.start.as_str()),
            left: token.as_ref().and_then(|token| token.left),
            limit: usize::try_from(options.limit).unwrap_or(0),
            bytes_max: options.page_bytes.unwrap_or(usize::MAX),
            revision,
        };
        match source {
            Source::Snapshot(snapshot) if !is_loading => {
                snapshot.require_selectable(&selection, target.descriptor.namespaced())?;
                Ok(page.of_snapshot(&snapshot, &self.lists).await)
            }
            _ => page.of_store(&self.store).await,
        }
    }

    /// Starts a watch. As in upstream, a watch without initial events may start after a revision that the store has not
    /// reached yet.
    ///
    /// Fails with 410 if the revision is too old, and with 504 if the initial events cannot be as new as requested.
    pub async fn watch(&self, target: &Target, options: &WatchOptions) -> Result<Watch, Status> {
        target.require_verb(Verb::Watch)?;
        match target.custom {
            Some(_) => Box::pin(self.custom_watch(target, options)).await,
            None => self.stored_watch(target, options).await,
        }
    }

    pub(super) async fn stored_watch(
        &self,
        target: &Target,
        options: &WatchOptions,
    ) -> Result<Watch, Status> {
        let cache = self.cache(target)?;
        let mut selection = selection(target, &options.label_selector, &options.field_selector)?;
        embedded::check_selector(&self.embedding, target, &selection.fields)?;
        if !target.name.is_empty() {
            // The object's name is added to the client's field selector and does not replace it, because authorization
            // may have depended on that selector.
            selection.fields = selection
                .fields
                .and_equals("metadata.name", target.name.as_str());
        }
        check_watch(options)?;
        selection.shard = self.shard(&options.shard_selector)?;
        let given = options.resource_version.as_deref().unwrap_or("");
        let state = match (options.send_initial_events, given) {
            (Some(initial), _) => initial,
            (None, "" | "0") => true,
            (None, _) => false,
        };
        let waits = state || given.is_empty();
        self.wait_for_version(if waits { given } else { "0" })
            .await?;
        if cache.is_loading() {
            Box::pin(cache.wait_loaded()).await?;
        }
        let observed = self.caches.observed();
        let start = match given {
            _ if state => WatchStart::State,
            "" | "0" => WatchStart::After(observed),
            given => WatchStart::After(parse(given)?),
        };
        if let WatchStart::After(since) = start {
            Box::pin(self.caches.extend_history(cache, since)).await;
        } else {
            cache
                .snapshot()
                .require_selectable(&selection, target.descriptor.namespaced())?;
        }
        // A clone has no spare capacity, and a cluster has about one watch for each pod.
        Ok(Watch::open(cache, selection.clone(), start, observed)?)
    }

    /// Parses the `shardSelector` of a request. At an API level without sharded lists, the parameter is ignored.
    fn shard(&self, selector: &str) -> Result<Option<Arc<ShardSelector>>, Status> {
        if selector.is_empty() || !Feature::ShardedListAndWatch.is_on(self.caches.level()) {
            return Ok(None);
        }
        match ShardSelector::parse(selector) {
            Ok(shard) => Ok(Some(Arc::new(shard))),
            Err(error) => Err(Status::bad_request(error.to_string())),
        }
    }

    /// Waits until the watch cache has reached `resource_version`. An empty string means the store's latest revision,
    /// and `"0"` accepts any revision.
    async fn wait_for_version(&self, resource_version: &str) -> Result<(), Status> {
        match resource_version {
            "" => {
                self.caches.wait_fresh().await?;
            }
            "0" => self.caches.wait_for(Revision::ZERO).await?,
            given => self.caches.wait_for(parse(given)?).await?,
        }
        Ok(())
    }

    /// Waits until the watch cache has reached `resource_version`. Then returns the revision to report as the list's
    /// resourceVersion, and the current snapshot of `cache`.
    async fn present(
        &self,
        cache: &ResourceCache,
        resource_version: &str,
    ) -> Result<(Revision, Arc<Snapshot>), Status> {
        self.wait_for_version(resource_version).await?;
        // Read the revision first, so that the snapshot is at least as new.
        let observed = self.caches.observed();
        let snapshot = cache.snapshot();
        Ok((observed.max(snapshot.revision), snapshot))
    }
}

fn at_revision(cache: &ResourceCache, revision: Revision) -> Source {
    if let Some(snapshot) = cache.page_snapshot(revision) {
        return Source::Snapshot(snapshot);
    }
    let snapshot = cache.snapshot();
    if snapshot.revision <= revision {
        return Source::Snapshot(snapshot);
    }
    Source::Store
}

/// The parameters for reading one page of a list.
struct Page<'a> {
    cache: &'a ResourceCache,
    selection: &'a Selection,
    start: Option<&'a str>,
    /// The number of remaining objects, if the continue token has it.
    left: Option<usize>,
    /// The maximum number of objects in the page. 0 means no limit.
    limit: usize,
    /// The size in bytes of JSON after which the page ends. The page's last object may exceed the limit, so that no
    /// page is empty.
    bytes_max: usize,
    revision: Revision,
}

impl Page<'_> {
    fn is_full(&self, objects: usize, bytes: usize) -> bool {
        self.limit > 0 && (objects >= self.limit || bytes > self.bytes_max)
    }

    async fn of_snapshot(&self, snapshot: &Arc<Snapshot>, throttle: &Arc<Throttle>) -> List {
        let participant = throttle.participant();
        let mut items = Vec::new();
        let mut bytes = 0;
        let mut following = 0;
        for (seen, item) in (1_usize..).zip(snapshot.candidates(self.selection, self.start)) {
            if seen.is_multiple_of(OBJECTS_PER_STEP) {
                participant.acquire().await;
            }
            if !self.selection.matches(item) {
                continue;
            }
            if !self.is_full(items.len(), bytes) {
                bytes += item.json_length();
                items.push(Arc::clone(item));
                continue;
            }
            following += 1;
            // `remainingItemCount` is reported only without selectors.
            if self.selection.has_selectors() {
                break;
            }
            if let Some(left) = self.left.or_else(|| self.all(snapshot)) {
                following = left.saturating_sub(items.len()).max(1);
                break;
            }
        }
        if following > 0 {
            self.cache.keep_for_pages(self.revision, snapshot);
        }
        self.list(items, following)
    }

    /// The number of objects in `snapshot`, if this is the first page of a list across all namespaces. Otherwise
    /// `None`.
    fn all(&self, snapshot: &Snapshot) -> Option<usize> {
        let whole = self.start.is_none() && self.selection.namespace.is_none();
        whole.then(|| snapshot.len())
    }

    async fn of_store(&self, store: &storage::Store) -> Result<List, Status> {
        let prefix = self.cache.prefix();
        let low = self
            .selection
            .namespace
            .as_deref()
            .map(|name| format!("{prefix}{name}/"));
        let low = low.unwrap_or_else(|| prefix.to_owned());
        let start = self
            .start
            .map(|start| format!("{prefix}{start}"))
            .unwrap_or_default();
        let mut query = RangeQuery::paged(&low);
        query.start = start.max(low);
        query.revision = Some(self.revision);
        // The first range read from the store is no larger than the page, because flow control charged the request for
        // only that many objects. If those do not match the selectors, the following ranges grow.
        if let Ok(limit @ 1..) = i64::try_from(self.limit) {
            query.limit = query.limit.min(limit);
        }
        let mut items = Vec::new();
        let mut bytes = 0;
        loop {
            let range = match store.range(&query).await {
                Err(storage::Error::Compacted { .. }) => return Err(self.expired()),
                other => other?,
            };
            if let Some(unreadable) = range.unreadable.first() {
                return Err(storage::Error::from(unreadable.clone()).into());
            }
            let count = range.count;
            let mut seen = 0;
            for stored in &range.items {
                seen += 1;
                let key = &stored.key[prefix.len()..];
                let item = Item::decode(
                    &self.cache.descriptor,
                    key,
                    &stored.value,
                    stored.mod_revision,
                )?;
                if !self.selection.matches(&item) {
                    continue;
                }
                bytes += item.json_length();
                items.push(Arc::new(item));
                if self.is_full(items.len(), bytes) {
                    let following = usize::try_from(count - seen).unwrap_or(0);
                    return Ok(self.list(items, following));
                }
            }
            if !query.advance(&range) {
                return Ok(self.list(items, 0));
            }
        }
    }

    fn list(&self, items: Vec<Arc<Item>>, following: usize) -> List {
        let last = items.last().filter(|_| following > 0);
        let continue_token = last.map(|last| {
            let start = format!("{}\0", last.key);
            Token {
                revision: Some(self.revision),
                start,
                left: (!self.selection.has_selectors()).then_some(following),
            }
            .encode()
        });
        let exact = continue_token.is_some() && !self.selection.has_selectors();
        List {
            revision: self.revision,
            items,
            continue_token,
            remaining: exact.then(|| i64::try_from(following).unwrap_or(i64::MAX)),
            shard: self.selection.shard.clone(),
        }
    }

    fn expired(&self) -> Status {
        match self.start {
            Some(start) => {
                let token = Token {
                    revision: None,
                    start: start.to_owned(),
                    left: None,
                };
                Status::continue_expired(token.encode())
            }
            None => Status::expired(format!(
                "The resourceVersion for the provided list is too old: {}",
                self.revision
            )),
        }
    }
}

/// Parses selectors and rejects fields that the kind does not offer.
pub(super) fn selection(target: &Target, labels: &str, fields: &str) -> Result<Selection, Status> {
    let labels =
        LabelSelector::parse(labels).map_err(|error| Status::bad_request(error.to_string()))?;
    let fields =
        FieldSelector::parse(fields).map_err(|error| Status::bad_request(error.to_string()))?;
    // Selectors are limited in size, because they are matched against whole collections on Tokio's worker threads.
    const REQUIREMENTS_MAX: usize = 100;
    const VALUES_MAX: usize = 4_000;
    let values: usize = labels.requirements().iter().map(|it| it.values.len()).sum();
    if labels.requirements().len() + fields.requirements().len() > REQUIREMENTS_MAX
        || values > VALUES_MAX
    {
        return Err(Status::bad_request(format!(
            "the selectors may have {REQUIREMENTS_MAX} requirements and {VALUES_MAX} values"
        )));
    }
    let nothing = corten_json::json!({});
    let known = Fields::of(target.descriptor.strategy(), &nothing);
    for field in fields.fields() {
        let is_custom = target
            .descriptor
            .custom()
            .is_some_and(|kind| kind.version().selectable_fields().any(|name| name == field));
        if known.get(field).is_none() && !is_custom {
            return Err(Status::bad_request(format!(
                "field label not supported: {field}"
            )));
        }
    }
    let namespace = Some(target.namespace.clone()).filter(|namespace| !namespace.is_empty());
    Ok(Selection {
        namespace,
        labels,
        fields,
        shard: None,
    })
}

fn parse(resource_version: &str) -> Result<Revision, Status> {
    Revision::parse(resource_version)
        .map_err(|error| Status::bad_request(format!("resourceVersion: {error}")))
}

/// Refuses a malformed `resourceVersion` of a get as upstream's storage layer does, which quotes Go's number parser and
/// names the resource in place of the kind (`k8s.io/apiserver/pkg/storage/errors/storage.go`).
fn check_get(target: &Target, resource_version: &str) -> Result<(), Status> {
    if resource_version.is_empty() || Revision::parse(resource_version).is_ok() {
        return Ok(());
    }
    let why = if resource_version.bytes().all(|byte| byte.is_ascii_digit()) {
        "value out of range"
    } else {
        "invalid syntax"
    };
    let detail = format!(
        "strconv.ParseUint: parsing {}: {why}",
        quote(resource_version)
    );
    let error = FieldError::invalid(&Path::new("resourceVersion"), resource_version, detail);
    let kind = GroupKind::new(
        target.descriptor.group().to_owned(),
        target.descriptor.resource().to_owned(),
    );
    Err(Status::invalid(&kind, &target.name, &[error]))
}

fn check_list(options: &ListOptions) -> Result<(), Status> {
    let given = options.resource_version.as_deref().unwrap_or("");
    let refuse = |why: &str| Err(invalid_options("resourceVersionMatch", why));
    if options.limit < 0 {
        return Err(Status::bad_request("limit must not be negative"));
    }
    if !options.continue_token.is_empty() && !matches!(given, "" | "0") {
        return Err(Status::bad_request(
            "specifying resource version is not allowed when using continue",
        ));
    }
    let Some(wanted) = options.resource_version_match else {
        return Ok(());
    };
    if !options.continue_token.is_empty() {
        return refuse("resourceVersionMatch is forbidden when continue is provided");
    }
    if given.is_empty() {
        return refuse("resourceVersionMatch is forbidden unless resourceVersion is provided");
    }
    if wanted == RevisionMatch::Exact && given == "0" {
        return refuse("resourceVersionMatch \"exact\" is forbidden for resourceVersion \"0\"");
    }
    Ok(())
}

fn check_watch(options: &WatchOptions) -> Result<(), Status> {
    let refuse = |field: &str, why: &str| Err(invalid_options(field, why));
    match (options.send_initial_events, options.resource_version_match) {
        (None, Some(_)) => refuse(
            "resourceVersionMatch",
            "resourceVersionMatch is forbidden for watch unless sendInitialEvents is provided",
        ),
        (Some(_), None | Some(RevisionMatch::Exact)) => refuse(
            "resourceVersionMatch",
            "sendInitialEvents requires setting resourceVersionMatch to NotOlderThan",
        ),
        _ => Ok(()),
    }
}

fn invalid_options(field: &str, why: &str) -> Status {
    let kind = GroupKind::new("meta.k8s.io", "ListOptions");
    Status::invalid(&kind, "", &[FieldError::forbidden(&Path::new(field), why)])
}
