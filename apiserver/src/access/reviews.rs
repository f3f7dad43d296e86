//! The review APIs: TokenReview, SelfSubjectReview and the four access reviews.
//!
//! Results are computed and never stored. Invariant: an access review gives the same decision as the filter chain,
//! because both use the same authorizer.

mod selectors;
#[cfg(test)]
mod tests;

use corten_api::json::Get;
use corten_api::kinds::registry;
use corten_api::meta::{self, GroupKind};
use corten_api::status::Status;
use corten_api::strategy::Operation;
use corten_base::clock;
use corten_base::tenants::Tenant;
use corten_json::{Map, Value, json};
use k8s_openapi::api::authentication::v1::{TokenReviewStatus, UserInfo};
use k8s_openapi::api::authorization::v1::{SubjectAccessReviewSpec, SubjectAccessReviewStatus};
use serde::Deserialize;

use self::selectors::Selectors;
use crate::access::authn::Authenticator;
use crate::access::authz::Attributes;
use crate::access::authz::live::ClusterAuthorizer;
use crate::access::authz::policy::Rule;
use crate::access::user::User;
use crate::http::verb::Verb;

const AUTHENTICATION: &str = "authentication.k8s.io";
const AUTHORIZATION: &str = "authorization.k8s.io";

/// The kind of a review resource; `None` for other resources.
pub fn kind_of(group: &str, resource: &str) -> Option<&'static str> {
    match (group, resource) {
        (AUTHENTICATION, "tokenreviews") => Some("TokenReview"),
        (AUTHENTICATION, "selfsubjectreviews") => Some("SelfSubjectReview"),
        (AUTHORIZATION, "subjectaccessreviews") => Some("SubjectAccessReview"),
        (AUTHORIZATION, "localsubjectaccessreviews") => Some("LocalSubjectAccessReview"),
        (AUTHORIZATION, "selfsubjectaccessreviews") => Some("SelfSubjectAccessReview"),
        (AUTHORIZATION, "selfsubjectrulesreviews") => Some("SelfSubjectRulesReview"),
        _ => None,
    }
}

/// Evaluates TokenReviews, SelfSubjectReviews and access reviews.
#[derive(Clone, Copy)]
pub struct Reviewer<'a> {
    /// The authenticator that verifies the token in a TokenReview.
    pub authenticator: &'a Authenticator,
    /// The authorizer that decides access reviews.
    pub authorizer: &'a ClusterAuthorizer,
}

impl Reviewer<'_> {
    /// Evaluates `review`, an object of the review kind `kind` that `user` sent, and returns it with its status filled
    /// in.
    pub async fn evaluate(
        &self,
        kind: &str,
        user: &User,
        namespace: &str,
        mut review: Value,
    ) -> Result<Value, Status> {
        if !review.is_object() {
            return Err(Status::bad_request(format!("the body is not a {kind}")));
        }
        let status = match kind {
            "TokenReview" => Value::of(&self.token(user, review.at("spec")).await?),
            "SelfSubjectReview" => json!({"userInfo": Value::of(&user_info(user))}),
            "SelfSubjectRulesReview" => self.rules(user, review.at("spec"))?,
            "SelfSubjectAccessReview" => {
                Value::of(&self.access(user, &validated(kind, &mut review)?).await)
            }
            "SubjectAccessReview" | "LocalSubjectAccessReview" => {
                if kind == "LocalSubjectAccessReview" {
                    place(&mut review, namespace)?;
                }
                let spec = validated(kind, &mut review)?;
                Value::of(&self.access(&subject(&spec), &spec).await)
            }
            _ => return Err(Status::no_such_path()),
        };
        let group = if kind.starts_with("Token") || kind == "SelfSubjectReview" {
            AUTHENTICATION
        } else {
            AUTHORIZATION
        };
        review["kind"] = kind.into();
        review["apiVersion"] = format!("{group}/v1").into();
        let metadata = meta::metadata_mut(&mut review);
        if kind == "SelfSubjectReview" {
            // A SelfSubjectReview returns none of the metadata that the client sent. Upstream does the same
            // (`pkg/registry/authentication/selfsubjectreview/rest.go`).
            *metadata = Map::new();
            metadata.insert("creationTimestamp", meta::format_time(clock::now()).into());
        }
        review["status"] = status;
        Ok(review)
    }

    async fn token(&self, asker: &User, spec: &Value) -> Result<TokenReviewStatus, Status> {
        let token = spec.text("token");
        if token.is_empty() {
            return Err(Status::bad_request(
                "token is required for TokenReview in authentication",
            ));
        }
        let audiences = spec.strings("audiences");
        let asker = Tenant::user(&asker.name);
        Ok(
            match self
                .authenticator
                .verify_token(&asker, token, &audiences)
                .await
            {
                Ok(verified) => TokenReviewStatus {
                    authenticated: Some(true),
                    user: Some(user_info(&verified.user)),
                    audiences: Some(verified.audiences),
                    error: None,
                },
                Err(error) => TokenReviewStatus {
                    user: Some(UserInfo::default()),
                    error: Some(error.to_string()),
                    ..TokenReviewStatus::default()
                },
            },
        )
    }

    async fn access(
        &self,
        user: &User,
        spec: &SubjectAccessReviewSpec,
    ) -> SubjectAccessReviewStatus {
        let resource = spec.resource_attributes.clone().unwrap_or_default();
        let other = spec.non_resource_attributes.clone().unwrap_or_default();
        let selectors = Selectors::of(&resource);
        let is_resource_request = spec.resource_attributes.is_some();
        let attributes = Attributes {
            user,
            verb: Verb::parse(text(if is_resource_request {
                &resource.verb
            } else {
                &other.verb
            })),
            group: text(&resource.group),
            version: match text(&resource.version) {
                "" if is_resource_request => "*",
                version => version,
            },
            resource: text(&resource.resource),
            subresource: text(&resource.subresource),
            namespace: text(&resource.namespace),
            name: text(&resource.name),
            path: text(&other.path),
            is_resource_request,
            field_selector: selectors.fields.as_deref(),
            label_selector: selectors.labels.as_deref(),
        };
        let decision = self.authorizer.decide(&attributes).await;
        let mut errors = Vec::from_iter(decision.error());
        errors.extend(selectors.ignored.iter().map(String::as_str));
        SubjectAccessReviewStatus {
            allowed: decision.is_allowed(),
            denied: decision.is_denied().then_some(true),
            reason: present(decision.reason()),
            evaluation_error: present(&errors.join("; ")),
        }
    }

    fn rules(&self, user: &User, spec: &Value) -> Result<Value, Status> {
        let namespace = spec.text("namespace");
        if namespace.is_empty() {
            return Err(Status::bad_request("no namespace on request"));
        }
        let permissions = self.authorizer.permissions(user, namespace);
        let (urls, resources): (Vec<Rule>, Vec<Rule>) = permissions
            .rules
            .into_iter()
            .partition(|rule| !rule.non_resource_urls.is_empty());
        let values = |rules: Vec<Rule>| rules.iter().map(Rule::to_value).collect::<Vec<_>>();
        let mut status = json!({
            "resourceRules": values(resources),
            "nonResourceRules": values(urls),
            "incomplete": !permissions.unlisted.is_empty(),
        });
        match permissions.unlisted.as_slice() {
            [] => {}
            [one] => status["evaluationError"] = (*one).into(),
            several => status["evaluationError"] = format!("[{}]", several.join(", ")).into(),
        }
        Ok(status)
    }
}

/// Drops the disabled fields of an access review, validates the review and returns its spec. A SelfSubjectAccessReview
/// has the same spec as a SubjectAccessReview, but without a user or groups.
fn validated(kind: &str, review: &mut Value) -> Result<SubjectAccessReviewSpec, Status> {
    // The options belong to the feature `ConditionalAuthorization`, which is off at every API level.
    if let Some(spec) = review.get_mut("spec").and_then(Value::as_object_mut) {
        spec.remove("authorizationOptions");
    }
    let descriptor = registry().type_meta("authorization.k8s.io/v1", kind);
    let strategy = descriptor.ok_or_else(Status::no_such_path)?.strategy;
    if let Err(errors) = Operation::Create.validate(strategy, review).into_result() {
        return Err(Status::invalid(
            &GroupKind::new(AUTHORIZATION, kind.to_owned()),
            "",
            &errors,
        ));
    }
    SubjectAccessReviewSpec::deserialize(review.at("spec"))
        .map_err(|error| Status::bad_request(error.to_string()))
}

/// Sets the namespace of a LocalSubjectAccessReview to the namespace in the request's URL, in which the sender was
/// authorized. Fails with 400 if the review names another namespace.
fn place(review: &mut Value, namespace: &str) -> Result<(), Status> {
    if !["", namespace].contains(&meta::namespace(review)) {
        return Err(Status::bad_request(
            "the namespace of the provided object does not match the namespace sent on the request",
        ));
    }
    meta::set_namespace(review, namespace.to_owned());
    Ok(())
}

/// The user that a (Local)SubjectAccessReview asks about.
fn subject(spec: &SubjectAccessReviewSpec) -> User {
    User {
        name: text(&spec.user).to_owned(),
        uid: text(&spec.uid).to_owned(),
        groups: spec.groups.clone().unwrap_or_default(),
        extra: spec.extra.clone().unwrap_or_default(),
    }
}

/// Converts `user` to the `UserInfo` type of the `authentication.k8s.io` API.
fn user_info(user: &User) -> UserInfo {
    UserInfo {
        username: Some(user.name.clone()),
        uid: present(&user.uid),
        groups: (!user.groups.is_empty()).then(|| user.groups.clone()),
        extra: (!user.extra.is_empty()).then(|| user.extra.clone()),
    }
}

fn text(field: &Option<String>) -> &str {
    field.as_deref().unwrap_or_default()
}

fn present(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}
