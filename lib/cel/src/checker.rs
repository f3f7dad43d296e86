//! The CEL type checker, which resolves names and overloads and gives every node its type. It stops at the first error.
//! Invariant: it accepts what cel-go accepts in Kubernetes' environment, with the same result type.

mod literals;
mod suggest;
mod unify;

use std::sync::Arc;

use self::unify::{Unifier, instantiate};
use crate::ast::{Access, Call, Expr, Fold, Kind};
use crate::cost::Meter;
use crate::decl::unescape;
use crate::env::Env;
use crate::error::Issue;
use crate::library::{self, Overload};
use crate::types::Type;
use crate::value::Value;

type Checked<T = Type> = Result<T, Issue>;

pub(crate) fn check(expr: &mut Expr, env: &Env, meter: &mut Meter) -> Checked<()> {
    let mut checker = Checker {
        env,
        locals: Vec::new(),
        types: Unifier::default(),
    };
    let checked = checker.check(expr).map(|()| checker.finish(expr));
    let charged = meter.allocate(checker.types.large_bytes);
    if checker.types.overflowed || charged.is_err() {
        return Err(Issue::new(
            expr.offset,
            "the type of the expression is too complex",
        ));
    }
    checked.and_then(|()| literals::validate(expr, false))
}

struct Checker<'e> {
    env: &'e Env,
    /// The variables of enclosing macros, innermost last.
    locals: Vec<(Arc<str>, Type)>,
    types: Unifier,
}

impl Checker<'_> {
    fn check(&mut self, expr: &mut Expr) -> Checked<()> {
        if self.resolve_name(expr) {
            return Ok(());
        }
        let outer = self.locals.len();
        for (position, arg) in expr.args.iter_mut().enumerate() {
            self.check(arg)?;
            if position == 0 {
                self.declare(&expr.kind, arg)?;
            }
        }
        let ty = self.infer(expr)?;
        expr.ty = self.types.resolve(&ty);
        self.locals.truncate(outer);
        Ok(())
    }

    fn finish(&mut self, expr: &mut Expr) {
        expr.ty = self.types.finish(&expr.ty);
        for arg in &mut expr.args {
            self.finish(arg);
        }
    }

    /// Resolves dotted names in `expr`, because variables, types and functions may have dots in their names. Returns
    /// whether `expr` is a variable or a type.
    fn resolve_name(&self, expr: &mut Expr) -> bool {
        if let Kind::Call(call) = &mut expr.kind
            && call.has_receiver
            && let Some(namespace) = expr.args[0].qualified_name()
        {
            let name = format!("{namespace}.{}", call.name);
            if self.env.has_function(&name) {
                (call.name, call.has_receiver) = (name, false);
                expr.args.remove(0);
            }
        }
        let Some(name) = expr.qualified_name() else {
            return false;
        };
        let local = self
            .locals
            .iter()
            .rfind(|(local, _)| **local == *name)
            .map(|(_, ty)| ty);
        if let Some(ty) = local.or_else(|| self.env.decl(&name).map(|decl| &decl.ty)) {
            (expr.kind, expr.ty) = (Kind::Ident(name.into()), ty.clone());
        } else if let Some(ty) = self.env.named_type(&name) {
            (expr.kind, expr.ty) = (
                Kind::Constant(Value::Type(name.into())),
                Type::Meta(Arc::new(ty)),
            );
        } else {
            return false;
        }
        expr.args.clear();
        true
    }

    /// Declares the variables of a macro, whose types follow from its first operand.
    fn declare(&mut self, kind: &Kind, first: &Expr) -> Checked<()> {
        match kind {
            Kind::Bind(name) => self.locals.push((name.clone(), first.ty.clone())),
            Kind::OptMap { variable, .. } => {
                let (ty, _) = self.overloads("value", true, &[&first.ty], first.offset)?;
                self.locals.push((variable.clone(), ty));
            }
            Kind::Comprehension(_, variables) => {
                let types = match self.concrete(&first.ty) {
                    Type::List(item) if variables.len() == 1 => vec![(*item).clone()],
                    Type::List(item) => vec![Type::Int, (*item).clone()],
                    Type::Map(key, value) => vec![(*key).clone(), (*value).clone()],
                    Type::Dyn | Type::Any => vec![Type::Dyn, Type::Dyn],
                    other => {
                        let rule =
                            "cannot be range of a comprehension (must be list, map, or dynamic)";
                        return Err(Issue::new(
                            first.offset,
                            format!("expression of type '{}' {rule}", other.short()),
                        ));
                    }
                };
                self.locals.extend(variables.iter().cloned().zip(types));
            }
            _ => {}
        }
        Ok(())
    }

    /// Infers the type of a node whose operands already have their types.
    fn infer(&mut self, expr: &mut Expr) -> Checked {
        let args = &expr.args;
        let offset = expr.offset;
        let types: Vec<&Type> = args.iter().map(|arg| &arg.ty).collect();
        match &mut expr.kind {
            Kind::Constant(value) => Ok(Type::named(value.type_name()).unwrap_or(Type::Dyn)),
            Kind::Ident(name) => Err(undeclared(name, self.env, offset)),
            Kind::Select { key, access, .. } => self.select(types[0], key, *access, offset),
            Kind::Index(Access::Optional) => self.operator("_[?_]", &types, offset),
            Kind::Index(_) => self.operator("_[_]", &types, offset),
            Kind::Conditional => self.operator("_?_:_", &types, offset),
            Kind::Logical { .. } => self.conditions(args),
            Kind::Call(call) => self.call(call, &types, offset),
            Kind::List => self.common_type(args.iter()).map(Type::list),
            Kind::Map => {
                let key = self.common_type(args.iter().step_by(2))?;
                Ok(Type::map(
                    key,
                    self.common_type(args.iter().skip(1).step_by(2))?,
                ))
            }
            Kind::Struct { name, fields } => self.object(name, fields, args, offset),
            Kind::Comprehension(fold, _) => self.comprehension(*fold, args),
            Kind::Bind(_) => Ok(types[1].clone()),
            Kind::OptMap { flat: false, .. } => Ok(Type::optional(types[1].clone())),
            Kind::OptMap { flat: true, .. } => {
                let none = Type::optional(self.types.fresh());
                self.operator("_?_:_", &[&Type::Bool, types[1], &none], offset)
            }
        }
    }

    fn select(
        &mut self,
        operand: &Type,
        key: &mut Arc<str>,
        access: Access,
        offset: usize,
    ) -> Checked {
        let (container, chained) = match self.concrete(operand) {
            Type::Optional(inner) => (self.concrete(&inner), true),
            other => (other, false),
        };
        let ty = match &container {
            Type::Dyn | Type::Any => Type::Dyn,
            Type::Map(_, value) => (**value).clone(),
            Type::Object(object) if object.open => Type::Dyn,
            Type::Object(object) => {
                let found = object.fields.get_key_value(&unescape(key));
                let (name, field) = found.ok_or_else(|| undefined_field(key, offset))?;
                *key = name.as_str().into();
                field.ty.clone()
            }
            other => {
                return Err(Issue::new(
                    offset,
                    format!("type '{}' does not support field selection", other.short()),
                ));
            }
        };
        Ok(match access {
            Access::Presence => Type::Bool,
            Access::Required if !chained => ty,
            _ => Type::optional(ty),
        })
    }

    fn comprehension(&mut self, fold: Fold, args: &[Expr]) -> Checked {
        let body = &args[args.len() - 1];
        self.conditions(&args[1..args.len() - 1])?;
        match fold {
            Fold::All | Fold::Exists | Fold::ExistsOne => self.conditions(&args[1..]),
            Fold::List => Ok(Type::list(body.ty.clone())),
            Fold::MapValues => {
                let (_, key) = &self.locals[self.locals.len() - 2];
                Ok(Type::map(key.clone(), body.ty.clone()))
            }
            Fold::MapEntries => {
                let map = Type::map(self.types.fresh(), self.types.fresh());
                self.expect(body, &map).map(|()| map)
            }
        }
    }

    fn call(&mut self, call: &mut Call, args: &[&Type], offset: usize) -> Checked {
        if !self.env.has_function(&call.name) {
            return Err(undeclared(&call.name, self.env, offset));
        }
        let (ty, overloads) = self.overloads(&call.name, call.has_receiver, args, offset)?;
        call.overloads = overloads;
        Ok(ty)
    }

    fn operator(&mut self, name: &str, args: &[&Type], offset: usize) -> Checked {
        self.overloads(name, false, args, offset).map(|(ty, _)| ty)
    }

    /// Finds the overloads of the function `name` that fit the argument types, and returns the result type with them.
    /// The result type is `dyn` if the overloads disagree on it. Fails if no overload fits.
    fn overloads(
        &mut self,
        name: &str,
        has_receiver: bool,
        args: &[&Type],
        offset: usize,
    ) -> Checked<(Type, Vec<&'static Overload>)> {
        let mut result = None;
        let mut fitting = Vec::new();
        for overload in library::overloads(name) {
            if overload.function.has_receiver != has_receiver
                || overload.parameters.len() != args.len()
            {
                continue;
            }
            let variables = [self.types.fresh(), self.types.fresh()];
            let parameters: Vec<Type> = overload
                .parameters
                .iter()
                .map(|ty| instantiate(ty, &variables))
                .collect();
            if self.types.unify(args.iter().copied().zip(&parameters)) {
                let ty = self
                    .types
                    .resolve(&instantiate(&overload.result, &variables));
                result = Some(if result.is_none_or(|other| other == ty) {
                    ty
                } else {
                    Type::Dyn
                });
                fitting.push(overload);
            }
        }
        result.map(|ty| (ty, fitting)).ok_or_else(|| {
            let mut names: Vec<String> = args
                .iter()
                .map(|ty| self.types.finish(ty).short())
                .collect();
            let receiver = if has_receiver {
                names.remove(0) + "."
            } else {
                String::new()
            };
            let signature = format!("{receiver}({})", names.join(", "));
            Issue::new(
                offset,
                format!("found no matching overload for '{name}' applied to '{signature}'"),
            )
        })
    }

    fn conditions(&mut self, terms: &[Expr]) -> Checked {
        terms
            .iter()
            .try_for_each(|term| self.expect(term, &Type::Bool))?;
        Ok(Type::Bool)
    }

    fn expect(&mut self, expr: &Expr, expected: &Type) -> Checked<()> {
        if self.types.unify([(&expr.ty, expected)]) {
            Ok(())
        } else {
            Err(mismatch(expected, &expr.ty, expr.offset))
        }
    }

    /// Resolves the type of an operand whose structure is needed now. A type variable that is still unbound becomes
    /// `dyn`.
    fn concrete(&mut self, ty: &Type) -> Type {
        let ty = self.types.resolve(ty);
        if !matches!(ty, Type::Variable(_)) {
            return ty;
        }
        self.types.unify([(&Type::Dyn, &ty)]);
        Type::Dyn
    }
}

fn undeclared(name: &str, env: &Env, offset: usize) -> Issue {
    Issue::undeclared(offset, name, &suggest::similar(name, env))
}

fn undefined_field(name: &str, offset: usize) -> Issue {
    Issue::new(offset, format!("undefined field '{name}'"))
}

fn mismatch(expected: &Type, found: &Type, offset: usize) -> Issue {
    Issue::new(
        offset,
        format!(
            "expected type '{}' but found '{}'",
            expected.short(),
            found.short()
        ),
    )
}
