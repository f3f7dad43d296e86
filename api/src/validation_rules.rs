//! `x-kubernetes-validations`: the CEL rules in the schema of a custom resource. Schemas are the JSON of a structural
//! `openAPIV3Schema`. Invariant: a rule that cannot be compiled or evaluated refuses the object; it is never skipped.

mod compile;
mod declare;
mod evaluate;
mod rule;
#[cfg(test)]
mod tests;

use corten_cel::Decl;
use corten_json::Value;

use self::compile::Compiler;
pub use self::declare::declare;
use self::evaluate::Evaluation;
use self::rule::Rule;
use crate::features::Feature;
use crate::field::{ErrorKind, Errors, FieldError, Path};
use crate::level::ApiLevel;
use crate::structural::VALIDATIONS;

/// The compiled CEL validation rules (`x-kubernetes-validations`) of a custom resource's schema.
#[derive(Debug)]
pub struct CompiledRules(Result<Node, FieldError>);

/// The result of evaluating the CEL validation rules of a schema on an object.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Why the object is refused.
    pub errors: Vec<FieldError>,
    /// The texts of `Warning` headers for CEL rules that failed on parts of the object that the update leaves
    /// unchanged. Such failures do not reject the update (validation ratcheting).
    pub warnings: Vec<String>,
}

/// A node of a custom resource's schema, with its compiled CEL rules. Only the schema nodes that evaluation needs are
/// kept: those with rules at or below them, and those on the way from a node with rules down to a list with
/// `x-kubernetes-list-map-keys`.
#[derive(Debug, Default)]
struct Node {
    rules: Vec<Rule>,
    /// Whether this schema node or any node below it has CEL rules.
    has_rules: bool,
    /// The CEL type of `self` in this node's rules. Set only if the node has rules.
    decl: Option<Decl>,
    /// The schema's `type`, which evaluation errors show in place of the value.
    type_name: String,
    properties: Vec<(String, Node)>,
    /// The node for the items of a list (`items`) or the values of a map (`additionalProperties`).
    elements: Option<Box<Node>>,
    /// The key fields of a list, from `x-kubernetes-list-map-keys`. Only in a list with keys can an item be matched
    /// with its value before the update.
    list_keys: Vec<String>,
}

/// Validates the CEL rules (`x-kubernetes-validations`) in the CRD schema at `path`. It checks each rule's fields,
/// types and estimated cost, and also checks that the schema's default values satisfy the rules.
pub fn check_schema(schema: &Value, path: &Path<'_>, level: ApiLevel) -> Vec<FieldError> {
    let mut compiler = Compiler {
        errors: Errors::at(level),
        defaults: Some(Evaluation::new()),
        ..Compiler::default()
    };
    compiler.root(schema, path);
    compiler.finish(path)
}

/// Rejects a CEL expression that has a field name in backticks or calls `includes`, unless the cluster's API level
/// supports that.
///
/// The cluster can still be rolled back to the release of its API level, which could not compile such an expression.
pub(crate) fn check_syntax_level(source: &str, path: &Path<'_>, errors: &mut Errors) {
    if !Feature::CELEscapedFields.is_on(errors.level()) && corten_cel::has_escaped_field(source) {
        errors.invalid(path, source, "compilation failed: unsupported syntax: '`'");
    }
    if !Feature::CELIncludes.is_on(errors.level())
        && let Some(error) = corten_cel::refuse_method(source, "includes")
    {
        errors.invalid(path, source, format!("compilation failed: {error}"));
    }
}

impl CompiledRules {
    /// Compiles the CEL rules in `schema`. Returns `None` if the schema has no rules. If a rule does not compile, the
    /// result rejects every object.
    pub fn compile(schema: &Value) -> Option<CompiledRules> {
        let mut compiler = Compiler::default();
        let root = compiler.root(schema, &Path::ROOT);
        match compiler.errors.finish().first() {
            Some(error) => Some(CompiledRules(Err(FieldError::invalid(
                &Path::ROOT,
                "object",
                format!("rule compile error: {error}"),
            )))),
            None => root.map(|root| CompiledRules(Ok(root))),
        }
    }

    /// Evaluates the CEL rules like [`CompiledRules::validate`], after the object was validated against its schema with
    /// the result `schema_errors`. The rules are not evaluated if those errors show wrong types, missing fields or
    /// exceeded size limits, because the rules and their cost estimates rely on those.
    pub fn validate_after(
        &self,
        schema_errors: &[FieldError],
        new: &Value,
        old: Option<&Value>,
    ) -> Outcome {
        use ErrorKind::{NotSupported, Required, TooLong, TooMany, TypeInvalid};
        let blocks = |error: &FieldError| {
            matches!(
                error.kind,
                NotSupported | Required | TooLong | TooMany | TypeInvalid
            )
        };
        if !schema_errors.iter().any(blocks) {
            return self.validate(new, old);
        }
        let detail = "some validation rules were not checked because the object was invalid; correct the existing \
            errors to complete validation";
        Outcome {
            errors: vec![FieldError::invalid(&Path::ROOT, Value::Null, detail)],
            warnings: Vec::new(),
        }
    }

    /// Evaluates the rules on a whole object, within one cost budget. `old` is `None` for a create.
    pub fn validate(&self, new: &Value, old: Option<&Value>) -> Outcome {
        let mut evaluation = Evaluation::new();
        match &self.0 {
            Ok(root) => evaluation.object(root, new, old),
            Err(error) => evaluation.outcome.errors.push(error.clone()),
        }
        evaluation.outcome
    }
}
