//! The `matchConditions` of an authorization webhook: CEL expressions that select the requests which it is asked about.
//!
//! Invariant: one false condition excludes the request, even if another condition cannot be evaluated.

use corten_cel::{Bindings, Budget, Decl, Env, PER_CALL_LIMIT, Program, Type};
use corten_json::Value;

use crate::section::Section;

/// The maximum number of match conditions of one authorization webhook. Upstream has the same limit.
const CONDITIONS_MAX: usize = 64;
const VERSION_FIELD: &str = "matchConditionSubjectAccessReviewVersion";

/// The compiled match conditions of one authorization webhook. The default value matches all requests.
#[derive(Default)]
pub(super) struct MatchConditions(Vec<Program>);

impl MatchConditions {
    /// Compiles the match conditions in `settings`, which is the field `webhook` of an authorizer.
    pub(super) fn parse(settings: &Section) -> Result<Self, String> {
        let conditions = settings.sections("matchConditions", &["expression"])?;
        match settings.get::<String>(VERSION_FIELD)?.as_str() {
            "v1" => {}
            "" if conditions.is_empty() => {}
            _ => return Err(settings.error(VERSION_FIELD, "must be v1")),
        }
        if conditions.len() > CONDITIONS_MAX {
            let reason = format!("at most {CONDITIONS_MAX} are allowed");
            return Err(settings.error("matchConditions", reason));
        }
        let env = Env::new().variable("request", request_type());
        let mut programs: Vec<Program> = Vec::new();
        for condition in &conditions {
            let invalid = |reason: String| condition.error("expression", reason);
            let source: String = condition.required("expression")?;
            if programs.iter().any(|earlier| earlier.source() == source) {
                return Err(invalid("repeats an earlier condition".to_owned()));
            }
            let program = env
                .compile(&source)
                .map_err(|error| invalid(format!("compilation failed: {error}")))?;
            let found = program.result_type();
            if *found != Type::Bool {
                return Err(invalid(format!("must evaluate to bool but got {found}")));
            }
            programs.push(program);
        }
        Ok(Self(programs))
    }

    /// Whether all conditions are true for the request that `spec`, a SubjectAccessReview's spec, describes.
    pub(super) fn hold(&self, spec: &Value) -> Result<bool, String> {
        let bindings = Bindings::new().json("request", spec);
        let mut outcome = Ok(true);
        for program in &self.0 {
            match program.eval(&bindings, &mut Budget::new(PER_CALL_LIMIT)) {
                Ok(value) if value.as_bool() == Some(false) => return Ok(false),
                Ok(_) => {}
                Err(error) => {
                    let source = program.source();
                    outcome = Err(format!("expression '{source}' resulted in error: {error}"));
                }
            }
        }
        outcome
    }
}

/// The type of the CEL variable `request`, which is the spec of a SubjectAccessReview (v1).
fn request_type() -> Decl {
    let strings = || Decl::list(Decl::string());
    let requirement = object(
        "SelectorRequirement",
        &["key", "operator"],
        vec![("values", strings())],
    );
    let selector = |name: &str| {
        let requirements = ("requirements", Decl::list(requirement.clone()));
        object(name, &["rawSelector"], vec![requirements])
    };
    let resource = object(
        "ResourceAttributes",
        &[
            "namespace",
            "verb",
            "group",
            "version",
            "resource",
            "subresource",
            "name",
        ],
        vec![
            ("fieldSelector", selector("FieldSelectorAttributes")),
            ("labelSelector", selector("LabelSelectorAttributes")),
        ],
    );
    let non_resource = object("NonResourceAttributes", &["path", "verb"], Vec::new());
    object(
        "SubjectAccessReviewSpec",
        &["user", "uid"],
        vec![
            ("groups", strings()),
            ("extra", Decl::map(strings())),
            ("resourceAttributes", resource),
            ("nonResourceAttributes", non_resource),
        ],
    )
}

/// Declares a CEL object type with the string fields `strings` and the further fields `others`.
fn object(name: &str, strings: &[&'static str], others: Vec<(&'static str, Decl)>) -> Decl {
    let strings = strings.iter().map(|field| (*field, Decl::string()));
    Decl::object(&format!("kubernetes.{name}"), strings.chain(others))
}
