//! The environment that CEL expressions are compiled in, and the compiled program.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::ast::{Expr, Kind};
use crate::cost::{Budget, estimate};
use crate::cost::{Meter, WORK_MAX};
use crate::decl::Decl;
use crate::error::{CompileError, EvalError, Issue};
use crate::eval::bindings::{AUTHORIZER, Bindings, REQUEST_RESOURCE, VARIABLES};
use crate::types::{JSON_PATCH, Opaque, Type};
use crate::value::Value;
use crate::{checker, eval, library, optimize, parser};

/// The environment in which CEL expressions are compiled: declared variables and optional features, on top of all of
/// Kubernetes' CEL libraries.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Env {
    variables: BTreeMap<String, Decl>,
    mutation_types: bool,
    bind: bool,
}

/// A compiled and type-checked CEL expression. Cloning is cheap.
#[derive(Debug, Clone)]
pub struct Program {
    source: Arc<str>,
    pub(crate) root: Arc<Expr>,
    estimated_cost: u64,
}

impl Env {
    /// An environment without variables.
    pub fn new() -> Env {
        Env::default()
    }

    /// Declares a variable, or replaces its declaration.
    pub fn variable(mut self, name: &str, decl: Decl) -> Env {
        self.variables.insert(name.to_owned(), decl);
        self
    }

    /// Declares `authorizer` and `authorizer.requestResource`. See [`Bindings::authorizer`].
    pub fn with_authorizer(self) -> Env {
        self.variable(AUTHORIZER, Decl::of(Type::Opaque(Opaque::Authorizer)))
            .variable(
                REQUEST_RESOURCE,
                Decl::of(Type::Opaque(Opaque::ResourceCheck)),
            )
    }

    /// Allows `Object{..}`, `Object.spec{..}`, `JSONPatch{..}` and `jsonpatch.escapeKey`, for mutating policies.
    pub fn with_mutation_types(self) -> Env {
        Env {
            mutation_types: true,
            ..self
        }
    }

    /// Allows `cel.bind(name, value, body)`, for device selectors.
    pub fn with_bind(self) -> Env {
        Env { bind: true, ..self }
    }

    /// Declares the object `variables`, which holds the lazily evaluated variables of an admission policy, even if none
    /// of them is declared later.
    pub fn with_lazy_variables(self) -> Env {
        self.extend_lazy_variables(None)
    }

    /// Declares `variables.NAME` for a program with result type `ty`. See [`Bindings::lazy_variable`].
    pub fn lazy_variable(self, name: &str, ty: &Type) -> Env {
        self.extend_lazy_variables(Some((name.to_owned(), Decl::of(erase(ty)))))
    }

    /// Parses and checks `source`. The caller judges the result type and the estimated cost.
    pub fn compile(&self, source: &str) -> Result<Program, CompileError> {
        let mut bytes_left = WORK_MAX;
        self.compile_within(source, &mut bytes_left)
    }

    /// Like `compile`, for one of several expressions that share a memory budget. Large types and regular expressions
    /// are deducted from `bytes_left`, of which at most 128 MiB can be used.
    pub fn compile_within(
        &self,
        source: &str,
        bytes_left: &mut usize,
    ) -> Result<Program, CompileError> {
        let mut meter = Meter::with_room(*bytes_left);
        let program = self.program(source, &mut meter);
        *bytes_left = meter.room();
        program.map_err(|issue| issue.locate(source))
    }

    fn program(&self, source: &str, meter: &mut Meter) -> Result<Program, Issue> {
        let mut root = parser::parse(source, self.bind)?;
        checker::check(&mut root, self, meter)?;
        let estimated_cost = estimate::of(&root, self);
        optimize::optimize(&mut root, meter)?;
        Ok(Program {
            source: source.into(),
            root: Arc::new(root),
            estimated_cost,
        })
    }

    fn extend_lazy_variables(mut self, field: Option<(String, Decl)>) -> Env {
        let empty = || Decl::object::<&str>("kubernetes.variables", []);
        if let Type::Object(object) = &mut self
            .variables
            .entry(VARIABLES.to_owned())
            .or_insert_with(empty)
            .ty
        {
            Arc::make_mut(object).fields.extend(field);
        }
        self
    }

    pub(crate) fn decl(&self, variable: &str) -> Option<&Decl> {
        self.variables.get(variable)
    }

    pub(crate) fn has_function(&self, name: &str) -> bool {
        !library::overloads(name).is_empty()
            && (self.mutation_types || !name.starts_with("jsonpatch."))
    }

    /// The names of all variables and functions. A name may occur several times.
    pub(crate) fn names(&self) -> Vec<&str> {
        let mut names = Vec::from_iter(self.variables.keys().map(String::as_str));
        for name in library::names().filter(|name| self.has_function(name)) {
            names.push(name);
        }
        names
    }

    pub(crate) fn named_type(&self, name: &str) -> Option<Type> {
        match name.split('.').next() {
            Some("Object") if self.mutation_types => Some(Type::open_object(name)),
            _ if self.mutation_types && name == JSON_PATCH => Some(Type::json_patch()),
            _ => Type::named(name),
        }
    }
}

impl Program {
    /// The expression as it was written.
    pub fn source(&self) -> &str {
        &self.source
    }

    /// The static type of the result.
    pub fn result_type(&self) -> &Type {
        &self.root.ty
    }

    /// Whether the expression mentions `variable`. It does not look into lazy variables.
    pub fn uses(&self, variable: &str) -> bool {
        self.root.any(&|expr| {
            expr.is_ident(variable) || (variable == AUTHORIZER && expr.is_ident(REQUEST_RESOURCE))
        })
    }

    /// Whether the expression contains `variable.field` or `variable.?field`.
    pub fn selects(&self, variable: &str, field: &str) -> bool {
        self.root.any(&|expr| {
            matches!(&expr.kind, Kind::Select { key, .. } if **key == *field)
                && expr.args[0].is_ident(variable)
        })
    }

    /// The worst-case cost by the declared size bounds, in the units of [`Budget`]. It saturates at `u64::MAX`.
    pub fn estimated_cost(&self) -> u64 {
        self.estimated_cost
    }

    /// Evaluates the expression. Its actual cost is taken from `budget`, also when it fails.
    pub fn eval<'a>(
        &self,
        bindings: &Bindings<'a>,
        budget: &mut Budget,
    ) -> Result<Value<'a>, EvalError> {
        eval::run(&self.root, bindings, budget, 0)
    }
}

/// Reduces a lazy variable's type to primitive types, lists and maps, as upstream does
/// (`k8s.io/apiserver/pkg/admission/plugin/cel/composition.go`). All other types become `dyn`.
fn erase(ty: &Type) -> Type {
    match ty {
        Type::Optional(_) | Type::Meta(_) | Type::Object(_) | Type::Opaque(_) => Type::Dyn,
        _ => ty.map_parameters(erase),
    }
}
