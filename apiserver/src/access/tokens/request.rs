//! The subresource serviceaccounts/token: issuing tokens.
//!
//! The request has already been authorized. This module checks the objects that the token is to be bound to.
//!
//! Invariant: no token is issued for an object that does not exist, or for a pod that runs under another
//! ServiceAccount. A node agent gets no token for a pod on another node.

use corten_api::json::Get;
use corten_api::kinds::authentication::token_request;
use corten_api::meta::{self, GroupKind, GroupResource};
use corten_api::status::Status;
use corten_json::{Value, json};

use super::claims::{Bound, Claims, Reference};
use super::{POD_TOKEN_SECONDS, Tokens, USER_PREFIX, audiences};
use crate::access::authz::restriction;
use crate::access::user::User;
use crate::objects::Resource;

/// The lifetime, in seconds, of a token whose expiration is extended. Upstream's is a year too
/// (`pkg/registry/core/serviceaccount/storage/token.go`).
const EXTENDED_SECONDS: i64 = 365 * 24 * 3600;

impl Tokens {
    /// Issues a service account token for a TokenRequest, and returns the TokenRequest with its status filled in.
    pub async fn request(
        &self,
        user: &User,
        namespace: &str,
        name: &str,
        mut request: Value,
    ) -> Result<Value, Status> {
        let accounts = GroupResource::new("", "serviceaccounts");
        self.check_names(namespace, name, &mut request)?;
        check_node(user, name, &request)?;
        // The ServiceAccount is read consistently, because the account and the pod may have just been created. This
        // read also brings the cache up to date for the later reads of the bound objects.
        let account = self
            .objects
            .latest(Resource::core("serviceaccounts"), namespace, name)
            .await?
            .ok_or_else(|| Status::not_found(&accounts, name))?;
        check_uid(&mut request, &account)?;
        let seconds = expiration(&mut request)?;
        let audiences = self.requested_audiences(&request);
        let mut bound = Bound {
            namespace: namespace.to_owned(),
            serviceaccount: Reference::to(name, &account),
            ..Bound::default()
        };
        self.bind(user, request.at("spec"), &mut bound).await?;

        let now = self.clock.wall().as_second();
        let is_extended = self.extends_expiration
            && seconds == POD_TOKEN_SECONDS
            && bound.pod.is_some()
            && audiences.iter().all(|asked| self.audiences.contains(asked));
        bound.warnafter = is_extended.then_some(now + seconds);
        let claims = Claims {
            aud: audiences.clone(),
            exp: now
                + if is_extended {
                    EXTENDED_SECONDS
                } else {
                    seconds
                },
            iat: now,
            iss: self.issuer.clone(),
            jti: Some(uuid::Uuid::new_v4().to_string()),
            bound,
            nbf: now,
            sub: format!("{USER_PREFIX}{namespace}:{name}"),
        };
        let expires = jiff::Timestamp::from_second(now + seconds).map_err(Status::internal)?;
        request["kind"] = "TokenRequest".into();
        request["apiVersion"] = "authentication.k8s.io/v1".into();
        request["metadata"]["creationTimestamp"] = self
            .clock
            .wall()
            .strftime("%Y-%m-%dT%H:%M:%SZ")
            .to_string()
            .into();
        request["spec"]["audiences"] = json!(audiences);
        request["status"] = json!({
            "token": self.keys.sign(&serde_json::json!(claims)),
            "expirationTimestamp": expires.strftime("%Y-%m-%dT%H:%M:%SZ").to_string(),
        });
        Ok(request)
    }

    fn check_names(&self, namespace: &str, name: &str, request: &mut Value) -> Result<(), Status> {
        if !request.is_object() {
            return Err(Status::bad_request("the body is not a TokenRequest"));
        }
        for (field, wanted) in [("namespace", namespace), ("name", name)] {
            let given = request.at("metadata").text(field);
            if !given.is_empty() && given != wanted {
                let message = format!(
                    "the {field} of the TokenRequest ({given}) does not match the URL ({wanted})"
                );
                return Err(Status::bad_request(message));
            }
            request["metadata"][field] = wanted.into();
        }
        Ok(())
    }

    /// The audiences that a TokenRequest asks for, or the API server's own audiences if it names none.
    pub(crate) fn requested_audiences(&self, request: &Value) -> Vec<String> {
        let asked = request.at("spec").list("audiences");
        match asked {
            [] => self.audiences.clone(),
            some => some
                .iter()
                .filter_map(|item| item.as_str().map(str::to_owned))
                .collect(),
        }
    }

    async fn bind(&self, user: &User, spec: &Value, bound: &mut Bound) -> Result<(), Status> {
        let Some(reference) = spec.opt("boundObjectRef") else {
            return Ok(());
        };
        let (resource, claim) = match (reference.text("apiVersion"), reference.text("kind")) {
            ("v1", "Pod") => ("pods", &mut bound.pod),
            ("v1", "Secret") => ("secrets", &mut bound.secret),
            ("v1", "Node") => ("nodes", &mut bound.node),
            (version, kind) => {
                return Err(Status::bad_request(format!(
                    "cannot bind token to object of type {version}, Kind={kind}"
                )));
            }
        };
        let namespace = bound.namespace.as_str();
        let account = bound.serviceaccount.name.as_str();
        let name = reference.text("name");
        let within = if resource == "nodes" { "" } else { namespace };
        let group_resource = GroupResource::new("", resource);
        let object = self
            .objects
            .get(Resource::core(resource), within, name)
            .await?
            .ok_or_else(|| Status::not_found(&group_resource, name))?;
        let uid = object.at("metadata").text("uid");
        let wanted = reference.text("uid");
        if !wanted.is_empty() && wanted != uid {
            let why = format!(
                "the UID in the bound object reference ({wanted}) does not match the UID in record. The object might \
                 have been deleted and then recreated"
            );
            return Err(Status::conflict(&group_resource, name, &why));
        }
        *claim = Some(Reference::to(name, &object));
        if resource == "pods" {
            bound.node = self.node_of(user, account, &object).await?;
            if user.node_name().is_some() {
                self.check_audience(account, &object, spec).await?;
            }
        }
        Ok(())
    }

    async fn check_audience(&self, account: &str, pod: &Value, spec: &Value) -> Result<(), Status> {
        let accounts = GroupResource::new("", "serviceaccounts");
        let requested = spec.list("audiences");
        let audience = requested
            .first()
            .and_then(Value::as_str)
            .unwrap_or_default();
        let why = if requested.len() > 1 {
            "node may only request 0 or 1 audiences".to_owned()
        } else if audiences::is_referenced(&*self.objects, pod, audience).await? {
            return Ok(());
        } else {
            format!("audience {audience:?} not found in pod spec volume")
        };
        Err(Status::forbidden(Some(&accounts), account, &why))
    }

    /// Checks that `user` may get a token of the ServiceAccount `account` that is bound to `pod`, and returns a
    /// reference to the pod's Node. Returns `None` if the pod is not scheduled or its Node does not exist.
    async fn node_of(
        &self,
        user: &User,
        account: &str,
        pod: &Value,
    ) -> Result<Option<Reference>, Status> {
        let pods = GroupResource::new("", "pods");
        let name = pod.at("metadata").text("name");
        if pod.at("spec").text("serviceAccountName") != account {
            return Err(Status::bad_request(format!(
                "cannot bind token for serviceaccount {account:?} to pod running with different serviceaccount name."
            )));
        }
        let node = pod.at("spec").text("nodeName");
        if user.node_name().is_some_and(|own| own != node) {
            let why = "node requested token bound to a pod scheduled on a different node";
            return Err(Status::forbidden(Some(&pods), name, why));
        }
        if node.is_empty() {
            return Ok(None);
        }
        let object = self.objects.get(Resource::core("nodes"), "", node).await?;
        Ok(object.map(|object| Reference::to(node, &object)))
    }
}

/// Defaults and validates the token's lifetime, in seconds.
fn expiration(request: &mut Value) -> Result<i64, Status> {
    token_request::default(request);
    let errors = token_request::validate(request);
    match request.at("spec").int("expirationSeconds") {
        Some(seconds) if errors.is_empty() => Ok(seconds),
        _ => {
            let kind = GroupKind::new("authentication.k8s.io", "TokenRequest");
            Err(Status::invalid(&kind, "", &errors))
        }
    }
}

/// Fails with a conflict if the TokenRequest has a UID that differs from the ServiceAccount's. Otherwise copies the
/// account's UID into the TokenRequest for the response.
fn check_uid(request: &mut Value, account: &Value) -> Result<(), Status> {
    let wanted = meta::uid(request);
    let uid = meta::uid(account);
    if !wanted.is_empty() && wanted != uid {
        let resource = GroupResource::new("authentication.k8s.io", "TokenRequest");
        let why = format!(
            "the UID in the token request ({wanted}) does not match the UID of the service account ({uid})"
        );
        return Err(Status::conflict(&resource, meta::name(account), &why));
    }
    request["metadata"]["uid"] = uid.into();
    Ok(())
}

/// Applies the rules of the NodeRestriction admission plugin to a TokenRequest for the ServiceAccount `name`.
fn check_node(user: &User, name: &str, request: &Value) -> Result<(), Status> {
    let write = restriction::Write {
        user,
        operation: restriction::Operation::Create,
        group: "",
        resource: "serviceaccounts",
        subresource: "token",
        name,
        old: None,
        new: Some(request),
    };
    let accounts = GroupResource::new("", "serviceaccounts");
    restriction::check(&write).map_err(|why| Status::forbidden(Some(&accounts), name, &why))
}
