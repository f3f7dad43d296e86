//! Estimates the worst-case cost of a checked CEL expression. Invariant: the estimate equals upstream's figure, because
//! that figure decides which CustomResourceDefinitions are valid. Evaluation has limits of its own and never relies on
//! the estimate.

use super::{LIST_COST, MAP_COST, OBJECT_COST, calls, sum};
use crate::ast::{Access, Expr, Fold, Kind};
use crate::decl::Decl;
use crate::env::Env;
use crate::parser::is_reserved;
use crate::types::Type;
use crate::value::Value;

pub(crate) fn of(root: &Expr, env: &Env) -> u64 {
    Estimator {
        env,
        schema_root: env.decl("self"),
        locals: Vec::new(),
    }
    .visit(root)
    .cost
}

/// Bounds on the length of a string, list or map.
#[derive(Debug, Clone, Copy)]
pub(super) struct Size {
    pub(super) min: u64,
    pub(super) max: u64,
}

/// The worst-case cost of an expression node, and what is known about the size of its value.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Estimate<'e> {
    pub(super) cost: u64,
    pub(super) size: Option<Size>,
    /// The size bounds of the keys and values, if the value is a list or map that the expression builds.
    pub(super) entries: Option<Entries>,
    pub(super) origin: Origin<'e>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Entries {
    is_list: bool,
    key: Size,
    value: Size,
}

/// Whether a value is computed or is part of a declared variable. A declaration gives the size bounds for the cost
/// estimate.
#[derive(Debug, Clone, Copy, Default)]
pub(super) enum Origin<'e> {
    #[default]
    Computed,
    Declared(&'e Decl),
    /// A part of a variable that its declaration does not describe.
    Undeclared,
}

struct Estimator<'e> {
    env: &'e Env,
    /// The declaration of `self`, if the CEL expression is a validation rule of a custom resource. For such rules,
    /// upstream's cost estimate takes the size bounds of every variable, and of the items of computed values, from this
    /// declaration.
    schema_root: Option<&'e Decl>,
    locals: Vec<(&'e str, Estimate<'e>)>,
}

impl Size {
    pub(super) const UNKNOWN: Size = Size::up_to(u64::MAX);

    pub(super) const fn up_to(max: u64) -> Size {
        Size { min: 0, max }
    }

    pub(super) fn exactly(size: u64) -> Size {
        Size {
            min: size,
            max: size,
        }
    }

    pub(super) fn union(self, other: Size) -> Size {
        Size {
            min: self.min.min(other.min),
            max: self.max.max(other.max),
        }
    }

    /// These bounds, with the upper one multiplied by `factor`.
    pub(super) fn stretched(self, factor: u64) -> Size {
        Size {
            max: self.max.saturating_mul(factor),
            ..self
        }
    }

    /// Applies `operation` to the lower bounds and to the upper bounds.
    pub(super) fn combine(self, other: Size, operation: fn(u64, u64) -> u64) -> Size {
        Size {
            min: operation(self.min, other.min),
            max: operation(self.max, other.max),
        }
    }
}

impl Estimate<'_> {
    pub(super) fn costing(cost: u64) -> Self {
        Estimate {
            cost,
            ..Estimate::default()
        }
    }

    pub(super) fn sized(cost: u64, size: Size) -> Self {
        Estimate {
            size: Some(size),
            ..Estimate::costing(cost)
        }
    }

    pub(super) fn bounds(&self) -> Size {
        self.size.unwrap_or(Size::UNKNOWN)
    }

    pub(super) fn entries_with(&self, other: &Self) -> Option<Entries> {
        let (ours, theirs) = self.entries.zip(other.entries)?;
        Some(Entries {
            key: ours.key.union(theirs.key),
            value: ours.value.union(theirs.value),
            ..ours
        })
    }
}

impl Entries {
    fn of_list(value: Size) -> Option<Entries> {
        Some(Entries {
            is_list: true,
            key: Size::exactly(1),
            value,
        })
    }
}

impl<'e> Estimator<'e> {
    fn visit(&mut self, expr: &'e Expr) -> Estimate<'e> {
        let outer = self.locals.len();
        let mut args = Vec::with_capacity(expr.args.len());
        for arg in &expr.args {
            args.push(self.visit(arg));
            if let [first] = &args[..] {
                self.declare(expr, first);
            }
        }
        self.locals.truncate(outer);
        let mut estimate = self.node(expr, &args);
        estimate.size = estimate.size.or(implied_size(estimate.origin, &expr.ty));
        estimate
    }

    /// Declares the variables of a macro.
    fn declare(&mut self, expr: &'e Expr, first: &Estimate<'e>) {
        match &expr.kind {
            Kind::Bind(name) => self.locals.push((name, *first)),
            Kind::OptMap { variable, .. } => self.locals.push((variable, Estimate::default())),
            Kind::Comprehension(_, variables) => {
                let is_list = first
                    .entries
                    .map_or(matches!(expr.args[0].ty, Type::List(_)), |entries| {
                        entries.is_list
                    });
                let key = Estimate {
                    size: first.entries.map(|entries| entries.key),
                    origin: self.descend(first, |decl| decl.elements.as_ref()?.key.as_ref()),
                    ..Estimate::default()
                };
                let skipped = usize::from(is_list && variables.len() == 1);
                let values = [key, self.element(first)].into_iter().skip(skipped);
                self.locals
                    .extend(variables.iter().map(|name| &**name).zip(values));
            }
            _ => {}
        }
    }

    fn node(&self, expr: &Expr, args: &[Estimate<'e>]) -> Estimate<'e> {
        let plus_operands = |own: u64| sum(args.iter().map(|arg| arg.cost)).saturating_add(own);
        let union = |skip, step| {
            let sizes = args.iter().skip(skip).step_by(step).map(Estimate::bounds);
            sizes.reduce(Size::union).unwrap_or(Size::exactly(0))
        };
        let own = match &expr.kind {
            Kind::Ident(name) | Kind::Constant(Value::Type(name)) => self.name(name),
            Kind::Constant(value) => {
                Estimate::sized(0, Size::exactly(value.size().unwrap_or(1) as u64))
            }
            Kind::Select {
                access: Access::Presence,
                ..
            } => Estimate::costing(is_computed_in_branch(&expr.args[0]).into()),
            Kind::Logical { .. } => Estimate::costing(0),
            Kind::Select {
                field,
                key,
                access: Access::Required,
            } => self.field(&args[0], field, key),
            Kind::Index(Access::Required) if !matches!(expr.args[0].ty, Type::Optional(_)) => {
                self.element(&args[0])
            }
            Kind::Select { .. } | Kind::Index(_) => Estimate::costing(1),
            Kind::Call(call) => calls::estimate(call, &expr.args, args),
            Kind::List => Estimate {
                entries: Entries::of_list(union(0, 1)),
                ..Estimate::sized(LIST_COST, Size::exactly(args.len() as u64))
            },
            Kind::Map => Estimate {
                entries: Some(Entries {
                    is_list: false,
                    key: union(0, 2),
                    value: union(1, 2),
                }),
                ..Estimate::sized(MAP_COST, Size::exactly(args.len() as u64 / 2))
            },
            Kind::Struct { .. } => Estimate::costing(OBJECT_COST),
            // cel-go implements `cel.bind` as a comprehension over an empty list, so it costs as much as creating a
            // list.
            Kind::Bind(_) => Estimate {
                cost: LIST_COST,
                origin: Origin::Computed,
                ..args[1]
            },
            // cel-go implements `optMap` with a binding, which costs a list, and reads the optional twice: for
            // `hasValue()` and for `value()`.
            Kind::OptMap { flat, .. } => {
                Estimate::costing(sum([args[0].cost, 2, LIST_COST, u64::from(!flat)]))
            }
            Kind::Conditional => return conditional(args),
            Kind::Comprehension(fold, _) => return comprehension(*fold, args),
        };
        Estimate {
            cost: plus_operands(own.cost),
            ..own
        }
    }

    fn name(&self, name: &str) -> Estimate<'e> {
        if let Some((_, local)) = self.locals.iter().rfind(|(local, _)| *local == name) {
            let declared = match local.origin {
                Origin::Declared(decl) => Some(Size::up_to(decl.max_size)),
                _ => None,
            };
            return Estimate {
                cost: 1,
                size: declared.or(local.size),
                ..*local
            };
        }
        let decl = self.schema_root.or(self.env.decl(name));
        Estimate {
            origin: decl.map_or(Origin::Undeclared, Origin::Declared),
            ..Estimate::costing(1)
        }
    }

    /// The estimate for `parent.field`, without the cost of `parent`. `key` is the field's name as in JSON.
    fn field(&self, parent: &Estimate<'e>, field: &str, key: &str) -> Estimate<'e> {
        // Outside of custom resources, the only declared map of dynamic values is that of a device's attributes. For
        // that map alone, upstream knows the size of a value that is selected like a field.
        let is_attribute = |value: &&Decl| self.schema_root.is_none() && value.ty.is_dynamic();
        let origin = match parent.origin {
            Origin::Computed => Origin::Computed,
            _ => self.descend(parent, |decl| {
                let attribute = decl.element().filter(is_attribute);
                attribute.or(decl.field(key).filter(|_| !is_reserved(field)))
            }),
        };
        Estimate {
            origin,
            ..Estimate::costing(1)
        }
    }

    fn element(&self, container: &Estimate<'e>) -> Estimate<'e> {
        Estimate {
            size: container.entries.map(|entries| entries.value),
            origin: self.descend(container, Decl::element),
            ..Estimate::costing(1)
        }
    }

    fn descend(
        &self,
        parent: &Estimate<'e>,
        step: impl Fn(&'e Decl) -> Option<&'e Decl>,
    ) -> Origin<'e> {
        let decl = match parent.origin {
            Origin::Computed => self.schema_root,
            Origin::Declared(decl) => step(decl),
            Origin::Undeclared => None,
        };
        decl.map_or(Origin::Undeclared, Origin::Declared)
    }
}

/// Whether `operand` is a conditional, or a part of its result, and one of its branches computes its value instead of
/// reading a variable. Only then does `has()` on `operand` have a cost of its own.
fn is_computed_in_branch(operand: &Expr) -> bool {
    let is_computed = |branch: &Expr| match branch.kind {
        Kind::Select {
            access: Access::Presence,
            ..
        } => true,
        Kind::Ident(_) | Kind::Select { .. } | Kind::Index(_) | Kind::Conditional => {
            is_computed_in_branch(branch)
        }
        _ => true,
    };
    match operand.kind {
        Kind::Select {
            access: Access::Required | Access::Optional,
            ..
        }
        | Kind::Index(_) => is_computed_in_branch(&operand.args[0]),
        Kind::Conditional => operand.args[1..].iter().any(is_computed),
        _ => false,
    }
}

fn conditional<'e>(args: &[Estimate<'e>]) -> Estimate<'e> {
    let cost = args[0].cost.saturating_add(args[1].cost.max(args[2].cost));
    Estimate {
        entries: args[1].entries_with(&args[2]),
        ..Estimate::sized(cost, args[1].bounds().union(args[2].bounds()))
    }
}

/// Estimates the cost of a comprehension macro. The constants are the cost of the accumulator, loop condition and step
/// that cel-go expands the macro to.
fn comprehension<'e>(fold: Fold, args: &[Estimate<'e>]) -> Estimate<'e> {
    let (once, per_item) = match fold {
        Fold::All => (1, 3),
        Fold::Exists => (1, 4),
        Fold::ExistsOne => (2, 2),
        Fold::List => (LIST_COST + 1, LIST_COST + 2),
        Fold::MapValues => (MAP_COST + 1, 3),
        Fold::MapEntries => (MAP_COST + 1, 2),
    };
    let range = &args[0];
    let body = &args[args.len() - 1];
    let step = sum(args[1..].iter().map(|arg| arg.cost)).saturating_add(per_item);
    let cost = sum([range.cost, once, range.bounds().max.saturating_mul(step)]);
    match fold {
        Fold::All | Fold::Exists | Fold::ExistsOne => Estimate::costing(cost),
        Fold::MapValues | Fold::MapEntries => Estimate::sized(cost, range.bounds()),
        Fold::List => Estimate {
            entries: Entries::of_list(Size::up_to(body.bounds().max)),
            ..Estimate::sized(cost, range.bounds())
        },
    }
}

fn implied_size(origin: Origin<'_>, ty: &Type) -> Option<Size> {
    match (origin, ty) {
        (Origin::Declared(decl), _) => Some(Size::up_to(decl.max_size)),
        (_, Type::Optional(inner)) => implied_size(origin, inner),
        (_, Type::Meta(_)) => Some(Size::exactly(1)),
        (
            _,
            Type::Bool | Type::Int | Type::Uint | Type::Double | Type::Duration | Type::Timestamp,
        ) => Some(Size::exactly(1)),
        _ => None,
    }
}
