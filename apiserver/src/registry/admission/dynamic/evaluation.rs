//! Evaluates the CEL expressions of webhooks and policies against a request.
//!
//! Invariant: every CEL evaluation is charged to a cost budget. A stored expression that no longer compiles is an
//! error, which the failure policy of its webhook or policy handles.

use corten_api::json::Get;
use corten_api::kinds::admissionregistration::expressions::{Compiler, Purpose};
use corten_cel::{AccessCheck, Bindings, Budget, EvalError, MATCH_CONDITIONS_BUDGET, Program};
use corten_json::Value;

use super::request::{Request, View};

/// A compiled expression, or the compiler's error.
pub(super) struct Expression(Result<Program, String>);

/// The `matchConditions` of a webhook or policy.
pub(super) struct MatchConditions(Vec<Expression>);

impl Expression {
    pub(super) fn new(compiler: &Compiler, source: &Value, purpose: Purpose) -> Self {
        Self(compiler.compile(source.as_str().unwrap_or_default(), purpose))
    }

    /// Evaluates the CEL expression within `budget`. An error is a message for the client, worded as upstream words it.
    pub(super) fn eval<'a>(
        &'a self,
        bindings: &Bindings<'a>,
        budget: &mut Budget,
    ) -> Result<corten_cel::Value<'a>, String> {
        let program = self
            .0
            .as_ref()
            .map_err(|error| format!("compilation error: {error}"))?;
        program.eval(bindings, budget).map_err(|error| match error {
            EvalError::OutOfBudget => error.to_string(),
            _ => format!(
                "expression '{}' resulted in error: {error}",
                program.source()
            ),
        })
    }
}

impl MatchConditions {
    pub(super) fn new(compiler: &Compiler, spec: &Value) -> Self {
        let compile = |condition: &Value| {
            Expression::new(
                compiler,
                condition.at("expression"),
                Purpose::MatchCondition,
            )
        };
        Self(spec.list("matchConditions").iter().map(compile).collect())
    }

    /// Whether all match conditions are true for the request. One false condition gives `Ok(false)`, even if another
    /// condition fails to evaluate.
    pub(super) fn hold(
        &self,
        request: &Request<'_>,
        view: &View,
        params: &Value,
    ) -> Result<bool, String> {
        if self.0.is_empty() {
            return Ok(true);
        }
        // Match conditions get a null `namespaceObject`, as in upstream
        // (`k8s.io/apiserver/pkg/admission/plugin/webhook/matchconditions/matcher.go`).
        let no_namespace = Value::Null;
        let bindings = bindings(request, view, params, &no_namespace);
        let mut budget = Budget::new(MATCH_CONDITIONS_BUDGET);
        let mut outcome = Ok(true);
        for condition in &self.0 {
            match condition.eval(&bindings, &mut budget) {
                Ok(value) if value.as_bool() == Some(false) => return Ok(false),
                Ok(_) => {}
                Err(error) => outcome = outcome.and(Err(error)),
            }
        }
        outcome
    }
}

/// The CEL variables of an admission expression: `object`, `oldObject`, `request`, `params`, `namespaceObject` and
/// `authorizer`. The `variables` that a policy defines are not included.
pub(super) fn bindings<'a>(
    request: &'a Request<'_>,
    view: &'a View,
    params: &'a Value,
    namespace: &'a Value,
) -> Bindings<'a> {
    let target = request.review.target;
    let request_resource = AccessCheck {
        group: target.descriptor.group().to_owned(),
        resource: target.descriptor.resource().to_owned(),
        subresource: target.subresource.clone(),
        namespace: target.namespace.clone(),
        name: target.name.clone(),
        ..AccessCheck::default()
    };
    Bindings::new()
        .json("object", &view.object)
        .json("oldObject", &view.old)
        .json("request", &view.request)
        .json("params", params)
        .json("namespaceObject", namespace)
        .authorizer(request, request_resource)
}
