//! Decides who may see a Change in the history API. The user needs permission to read the changed object, and for a
//! Secret also `get changes/secrets`.
//!
//! Invariant: permissions within a namespace do not give access to the changes in an earlier, deleted namespace of the
//! same name. What a user is told about missing permissions does not depend on what is stored.

use std::collections::BTreeMap;

use corten_api::history::{self, CHANGES, GROUP, SECRETS};
use corten_api::kinds;
use corten_api::status::Status;

use crate::access::authz::Attributes;
use crate::access::user::Caller;
use crate::http::verb::Verb;
use crate::registry::{Registry, Target};
use crate::storage::Revision;
use crate::storage::history::{Entry, Scope};

/// The maximum number of resources that are listed by name in the warning about history that the user may not read.
const NAMED_MAX: usize = 12;

/// Makes and caches the authorization decisions for one request to the history API.
pub(super) struct Access<'a> {
    registry: &'a Registry,
    caller: &'a Caller,
    /// Whether the request selects the changes of one named object. If so, the verb `get` on that object is enough.
    /// Otherwise the response reveals object names, which requires `list`.
    is_named: bool,
    /// Whether the user may see the changes of a resource, cached by namespace and resource.
    decided: BTreeMap<(String, String), bool>,
    /// The store revision at which each namespace was created. `None` if the namespace does not exist.
    created: BTreeMap<String, Option<Revision>>,
}

impl<'a> Access<'a> {
    pub(super) fn new(registry: &'a Registry, caller: &'a Caller, is_named: bool) -> Self {
        Self {
            registry,
            caller,
            is_named,
            decided: BTreeMap::new(),
            created: BTreeMap::new(),
        }
    }

    /// Checks the user's access to the history in `scope`. If `scope` names a resource, fails with 403 unless the user
    /// may read its history. Otherwise returns a warning that lists the resources whose history the user may not read,
    /// if there are any.
    pub(super) async fn check(&mut self, scope: &Scope<'_>) -> Result<Option<String>, Status> {
        let namespace = scope.namespace.unwrap_or_default();
        let name = scope.name.unwrap_or_default();
        if let Some(resource) = scope.resource {
            let mut decision = Err(Status::no_such_path());
            for attributes in self.needed(namespace, resource, name) {
                decision = self.registry.authorizer().require(&attributes).await;
                if decision.is_err() {
                    break;
                }
            }
            return decision.map(|()| None);
        }
        let is_namespaced = self.caller.info.resource == CHANGES;
        let catalog = self.registry.caches().catalog();
        let built_in = kinds::registry()
            .stored()
            .map(|it| (it.group, it.resource, it.namespaced));
        let custom = catalog
            .definitions()
            .map(|it| (it.group.as_str(), it.plural.as_str(), it.namespaced));
        let all = built_in
            .chain(custom)
            .filter(|it| it.2 == is_namespaced && history::has_history(it.0, it.1));
        let mut hidden = Vec::new();
        for resource in Vec::from_iter(all.map(|it| history::qualified(it.0, it.1))) {
            if !self.decide(namespace, &resource, name).await {
                hidden.push(resource);
            }
        }
        hidden.sort_by_key(|it| it != SECRETS);
        if hidden.len() > NAMED_MAX {
            let more = hidden.split_off(NAMED_MAX).len();
            hidden.push(format!("and {more} more"));
        }
        Ok((!hidden.is_empty())
            .then(|| format!("you may not read the history of {}", hidden.join(", "))))
    }

    pub(super) async fn allows(&mut self, entry: &Entry) -> Result<bool, Status> {
        let (namespace, resource, name) = entry.object();
        // The object's own namespace is asked about first, because an authorization webhook may deny there what the
        // user may do cluster-wide.
        if !self.decide(namespace, resource, name).await {
            return Ok(false);
        }
        if self.decide("", resource, name).await {
            return Ok(true);
        }
        if !self.created.contains_key(namespace) {
            let key = Target::of("", "namespaces", "", namespace)?.store_key();
            let stored = self.registry.store.get(&key).await?;
            self.created
                .insert(namespace.to_owned(), stored.map(|it| it.create_revision));
        }
        Ok(self.created[namespace].is_some_and(|it| it < entry.revision))
    }

    /// Whether the user may see the changes of `resource` in `namespace`. The answer is cached without `name`, because
    /// the name matters only when the request selects one object, and is then the same in every call.
    async fn decide(&mut self, namespace: &str, resource: &str, name: &str) -> bool {
        let key = (namespace.to_owned(), resource.to_owned());
        if let Some(known) = self.decided.get(&key) {
            return *known;
        }
        let mut is_allowed = true;
        for attributes in self.needed(namespace, resource, name) {
            is_allowed = is_allowed
                && self
                    .registry
                    .authorizer()
                    .decide(&attributes)
                    .await
                    .is_allowed();
        }
        self.decided.insert(key, is_allowed);
        is_allowed
    }

    fn needed<'b>(
        &self,
        namespace: &'b str,
        resource: &'b str,
        name: &'b str,
    ) -> Vec<Attributes<'b>>
    where
        'a: 'b,
    {
        let user = &*self.caller.user;
        let info = &*self.caller.info;
        let (plural, group) = resource.split_once('.').unwrap_or((resource, ""));
        let mut needed = vec![Attributes::of_request(user, info)];
        needed.push(if self.is_named {
            Attributes::resource(user, Verb::Get, group, plural).named(name)
        } else {
            Attributes::resource(user, Verb::List, group, plural)
        });
        if resource == SECRETS {
            needed.push(
                Attributes::resource(user, Verb::Get, GROUP, CHANGES).with_subresource(SECRETS),
            );
        }
        needed
            .into_iter()
            .map(|it| it.in_namespace(namespace))
            .collect()
    }
}
