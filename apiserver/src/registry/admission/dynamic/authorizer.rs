//! Answers the access checks of the CEL variable `authorizer`, by the whole chain of authorizers.
//!
//! CEL is evaluated synchronously, so an expression cannot wait for an authorization webhook. A check that needs one is
//! noted, the webhook is asked afterwards, and the expression is evaluated again with the answer.
//!
//! Invariant: a check whose answer is not known is not allowed, and reports an error.

use std::collections::HashMap;
use std::sync::Arc;

use corten_api::account_token::USER_PREFIX;
use corten_api::status::Status;
use corten_cel::AccessCheck;

use super::request::Request;
use crate::access::authz::{Attributes, Authorizer, Decision};
use crate::access::tokens::GROUP_ALL;
use crate::access::user::User;
use crate::http::verb::Verb;

/// How often expressions are evaluated again for the answers of authorization webhooks. Each round answers at least one
/// more check, and the cost budget of a policy allows fewer checks than this.
const ROUNDS_MAX: usize = 64;

/// The access checks of one request that need an authorization webhook.
#[derive(Default)]
pub(super) struct WebhookChecks {
    answered: HashMap<AccessCheck, Decision>,
    /// The checks that the last evaluation made, and about which no webhook has been asked yet.
    pending: Vec<AccessCheck>,
}

impl Request<'_> {
    /// Returns the result of `evaluate`, which evaluates CEL expressions against this request and has no other effect.
    /// It is called again for as long as it makes new access checks that need an authorization webhook. Fails with 504
    /// if the request runs out of time.
    pub(super) async fn evaluate<T>(&self, evaluate: impl Fn() -> T) -> Result<T, Status> {
        for _ in 0..ROUNDS_MAX {
            let outcome = evaluate();
            let pending = std::mem::take(&mut self.webhook_checks.lock().pending);
            if pending.is_empty() {
                return Ok(outcome);
            }
            for check in pending {
                let user = self.subject(&check);
                let attributes = attributes(&user, &check);
                let decision = self.registry.authorizer().decide(&attributes).await;
                self.webhook_checks.lock().answered.insert(check, decision);
                self.review.context.admission.check_deadline()?;
            }
        }
        Err(Status::internal(
            "an admission expression makes too many access checks",
        ))
    }

    /// The user that `check` asks about: a service account, or the user of the request.
    fn subject(&self, check: &AccessCheck) -> Arc<User> {
        let Some((namespace, name)) = &check.service_account else {
            return Arc::clone(&self.review.context.user);
        };
        Arc::new(User {
            name: format!("{USER_PREFIX}{namespace}:{name}"),
            groups: vec![GROUP_ALL.to_owned(), format!("{GROUP_ALL}:{namespace}")],
            ..User::default()
        })
    }
}

impl corten_cel::Authorizer for Request<'_> {
    fn check(&self, check: &AccessCheck) -> corten_cel::Decision {
        let user = self.subject(check);
        let authorizer = self.registry.authorizer();
        let mut decision = authorizer.authorize(&attributes(&user, check));
        if decision.error().is_some() {
            let mut checks = self.webhook_checks.lock();
            if let Some(answer) = checks.answered.get(check) {
                decision = answer.clone();
            } else if !checks.pending.contains(check) {
                checks.pending.push(check.clone());
            }
        }
        corten_cel::Decision {
            allowed: decision.is_allowed(),
            reason: decision.reason().to_owned(),
            error: decision.error().map(str::to_owned),
        }
    }
}

fn attributes<'a>(user: &'a User, check: &'a AccessCheck) -> Attributes<'a> {
    let given = |selector: &'a String| (!selector.is_empty()).then_some(selector.as_str());
    Attributes {
        subresource: &check.subresource,
        namespace: &check.namespace,
        name: &check.name,
        path: check.path.as_deref().unwrap_or_default(),
        is_resource_request: check.path.is_none(),
        field_selector: given(&check.field_selector),
        label_selector: given(&check.label_selector),
        ..Attributes::resource(
            user,
            Verb::parse(check.verb.as_str()),
            &check.group,
            &check.resource,
        )
    }
}
