//! The validating phase of dynamic admission: ValidatingAdmissionPolicies one after another, then all validating
//! webhooks concurrently.
//!
//! Invariant: a denial by one policy does not hide the warnings and audit annotations of the others.

use std::collections::{BTreeMap, BTreeSet};

use corten_api::messages::webhook::{PolicyBinding, PolicyDenied};
use corten_api::status::{Reason, Status};
use corten_cel::{Bindings, Budget, RUNTIME_BUDGET};
use corten_json::{Value, json};

use super::configuration::Candidates;
use super::policy::{Binding, Policy, Validation};
use super::request::{Request, View};
use crate::access::audit;

/// The maximum size in bytes of the result of a policy's `messageExpression`. `ANNOTATION_BYTES_MAX` limits the result
/// of an audit annotation's `valueExpression`. Upstream has the same limits.
const MESSAGE_BYTES_MAX: usize = 5 * 1024;
const ANNOTATION_BYTES_MAX: usize = 10 * 1024;
/// The maximum number of failed policy validations that are listed in the audit annotation of one request.
const AUDITED_MAX: usize = 50;

pub(super) async fn run(
    mut request: Request<'_>,
    candidates: &Candidates<'_>,
) -> Result<(), Status> {
    let mut verdict = Verdict::default();
    for bound in &candidates.policies {
        for invocation in bound.invocations(&mut request).await? {
            request.review.context.admission.checkpoint().await?;
            let view = request.view(invocation.version).await;
            let findings = match (view.map_err(|status| status.message), invocation.params) {
                (Ok(view), Ok(params)) => {
                    let find = || findings(&request, &bound.policy, &view, &params);
                    request.evaluate(find).await?
                }
                (Err(error), _) | (_, Err(error)) => vec![Finding::Misconfigured(error)],
            };
            let mut evaluation = Evaluation {
                request: &request,
                policy: &bound.policy,
                binding: invocation.binding,
                verdict: &mut verdict,
            };
            for finding in findings {
                evaluation.record(finding);
            }
        }
    }
    verdict.finish()?;

    let mut selected = Vec::new();
    for webhook in &candidates.webhooks {
        if let Some(view) = webhook.select(&mut request).await? {
            selected.push((webhook, view, format!("round_0_index_{}", selected.len())));
        }
    }
    let mut calls = Vec::new();
    for (webhook, view, position) in &selected {
        calls.push(webhook.admit(&request, view, position));
    }
    let outcomes = futures::future::join_all(calls).await;
    outcomes
        .into_iter()
        .try_for_each(|outcome| outcome.map(drop))
}

/// The combined result of the ValidatingAdmissionPolicies that have been evaluated for a request so far.
#[derive(Default)]
struct Verdict {
    /// The error for the client from the first policy that denied the request, if any did.
    denial: Option<Status>,
    /// The failed validations of policy bindings with the action `Audit`, which go into an audit annotation.
    audited: Vec<Value>,
    annotations: BTreeMap<String, BTreeSet<String>>,
}

impl Verdict {
    fn finish(self) -> Result<(), Status> {
        for (key, values) in self.annotations {
            audit::annotate(&key, &Vec::from_iter(values).join(", "));
        }
        if !self.audited.is_empty() {
            let failures = Value::Array(self.audited).to_string();
            audit::annotate(
                "validation.policy.admission.k8s.io/validation_failure",
                &failures,
            );
        }
        self.denial.map_or(Ok(()), Err)
    }
}

/// One result of a ValidatingAdmissionPolicy's expressions.
enum Finding {
    /// The validation at `index` has failed.
    Violated {
        index: usize,
        message: String,
        reason: Reason,
    },
    /// An audit annotation has a value.
    Annotation { key: String, value: String },
    /// The policy or its binding cannot be evaluated. The string is the error.
    Misconfigured(String),
}

/// Evaluates the expressions of `policy` against a request, with the parameter object `params`.
fn findings(request: &Request<'_>, policy: &Policy, view: &View, params: &Value) -> Vec<Finding> {
    let errored = |index, message| Finding::Violated {
        index,
        message,
        reason: Reason::Invalid,
    };
    let compiled = policy.compiled();
    match compiled.conditions.hold(request, view, params) {
        Ok(true) => {}
        Err(error) if !policy.fails_open => return vec![errored(0, error)],
        _ => return Vec::new(),
    }
    let mut findings = Vec::new();
    let bindings = compiled.bindings(request, view, params);
    let mut budget = Budget::new(RUNTIME_BUDGET);
    for (index, validation) in compiled.validations.iter().enumerate() {
        match validation.expression.eval(&bindings, &mut budget) {
            Ok(value) if value.as_bool() == Some(true) => {}
            Ok(_) => findings.push(Finding::Violated {
                index,
                message: message(validation, &bindings, &mut budget),
                reason: validation.reason.clone(),
            }),
            Err(_) if policy.fails_open => {}
            Err(error) => findings.push(errored(index, error)),
        }
    }
    let mut budget = Budget::new(RUNTIME_BUDGET);
    for (key, expression) in &compiled.audit_annotations {
        findings.push(match expression.eval(&bindings, &mut budget) {
            Ok(value) => Finding::Annotation {
                key: key.clone(),
                value: value.as_str().unwrap_or_default().trim().to_owned(),
            },
            Err(error) => Finding::Misconfigured(error),
        });
    }
    findings
}

/// The evaluation of one ValidatingAdmissionPolicy with one of its bindings for a request.
struct Evaluation<'a> {
    request: &'a Request<'a>,
    policy: &'a Policy,
    binding: &'a Binding,
    verdict: &'a mut Verdict,
}

impl Evaluation<'_> {
    fn record(&mut self, finding: Finding) {
        match finding {
            Finding::Violated {
                index,
                message,
                reason,
            } => self.violated(index, &message, &reason),
            Finding::Annotation { key, value } => self.annotate(&key, &value),
            Finding::Misconfigured(error) => self.misconfigured(&error),
        }
    }

    fn annotate(&mut self, key: &str, value: &str) {
        if !value.is_empty() {
            let values = self
                .verdict
                .annotations
                .entry(format!("{}/{key}", self.policy.name()));
            values
                .or_default()
                .insert(value[..value.floor_char_boundary(ANNOTATION_BYTES_MAX)].to_owned());
        }
    }

    /// Handles the failure of the policy's validation at `index` by carrying out each of the binding's
    /// `validationActions`: deny, warn or audit.
    fn violated(&mut self, index: usize, message: &str, reason: &Reason) {
        let binding = self.binding;
        for action in &binding.actions {
            self.request
                .registry
                .dynamic
                .metrics
                .policy_violated(binding, action);
            match *action {
                "Deny" => self.deny(message, reason),
                "Warn" => {
                    let warning = format!("Validation failed for {}: {message}", self.subject());
                    self.request.review.context.admission.warn(&warning);
                }
                _ if self.verdict.audited.len() == AUDITED_MAX => {}
                _ => self.verdict.audited.push(json!({
                    "message": message,
                    "policy": binding.policy,
                    "binding": binding.name,
                    "expressionIndex": index,
                    "validationActions": binding.actions,
                })),
            }
        }
    }

    /// Handles an error in the configuration of a policy or binding. Unless the failure policy is `Ignore`, the request
    /// is denied whatever the binding's actions are, as in upstream
    /// (`k8s.io/apiserver/pkg/admission/plugin/policy/validating/dispatcher.go`).
    fn misconfigured(&mut self, error: &str) {
        if !self.policy.fails_open {
            self.deny(error, &Reason::Invalid);
        }
    }

    fn deny(&mut self, message: &str, reason: &Reason) {
        if self.verdict.denial.is_none() {
            let why = PolicyDenied {
                by: self.subject(),
                why: message,
            }
            .to_string();
            let forbidden = self.request.forbidden(&why).cause("", "", why);
            let mut status = Status::failure(reason.clone(), forbidden.message);
            status.details = forbidden.details;
            self.verdict.denial = Some(status);
        }
    }

    fn subject(&self) -> PolicyBinding<'_> {
        let Binding { policy, name, .. } = self.binding;
        PolicyBinding {
            is_mutating: false,
            policy,
            binding: name,
        }
    }
}

/// The message for a failed policy validation: the result of its message expression if that is a single line of
/// acceptable length, and otherwise its static message.
fn message<'a>(validation: &'a Validation, bindings: &Bindings<'a>, budget: &mut Budget) -> String {
    let expression = validation.message_expression.as_ref();
    let value = expression.and_then(|expression| expression.eval(bindings, budget).ok());
    let computed = value
        .as_ref()
        .and_then(|value| value.as_str())
        .map(str::trim);
    let usable =
        |line: &&str| (1..=MESSAGE_BYTES_MAX).contains(&line.len()) && !line.contains('\n');
    computed
        .filter(usable)
        .unwrap_or(&validation.message)
        .to_owned()
}
