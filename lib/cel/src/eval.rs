//! The tree-walking evaluator of CEL expressions. Invariant: every node and every allocation is counted by the
//! [`Meter`], and an exceeded limit is never absorbed like an error value, so an evaluation always ends within its
//! limits.

mod access;
pub(crate) mod bindings;
mod comprehension;

use std::collections::BTreeMap;
use std::sync::Arc;

use self::bindings::Bindings;
use crate::ast::{Call, Expr, HEIGHT_MAX, Kind};
use crate::cost::{Budget, LIST_COST, MAP_COST, Meter, OBJECT_COST, actual};
use crate::error::{EvalError, Result, failed, no_overload};
use crate::library::Args;
use crate::pattern::Pattern;
use crate::value::map::MapBuilder;
use crate::value::{Text, Value};

/// The maximum nesting depth of the values that an expression builds. It bounds the recursion of comparing, converting
/// and dropping these values.
const VALUE_DEPTH_MAX: usize = 100;

/// Evaluates the expression `root` and charges its cost to `budget`. If `root` is a lazy variable, `outer_height` is
/// the total tree height of the expressions that wait for its value, which share the stack with it.
pub(crate) fn run<'a>(
    root: &Expr,
    bindings: &Bindings<'a>,
    budget: &mut Budget,
    outer_height: u16,
) -> Result<Value<'a>> {
    let height = outer_height + root.height;
    if height > HEIGHT_MAX {
        return Err(failed("variables are nested too deeply"));
    }
    let mut evaluator = Evaluator {
        bindings,
        budget,
        height,
        meter: Meter::default(),
        locals: Vec::new(),
        patterns: BTreeMap::new(),
    };
    let result = evaluator.eval(root);
    evaluator.budget.spend(&evaluator.meter).and(result)
}

struct Evaluator<'p, 'a> {
    bindings: &'p Bindings<'a>,
    budget: &'p mut Budget,
    height: u16,
    meter: Meter,
    /// The variables of the enclosing macros, innermost last. A variable may hold an error, which is raised only if the
    /// variable is read.
    locals: Vec<(&'p str, Result<Value<'a>>)>,
    /// The compiled regular expressions whose pattern was not a constant, cached by pattern for this evaluation.
    patterns: BTreeMap<String, Pattern>,
}

impl<'p, 'a> Evaluator<'p, 'a> {
    fn eval(&mut self, expr: &'p Expr) -> Result<Value<'a>> {
        self.meter.charge(access::base_cost(expr))?;
        self.resolve(expr)
    }

    /// Evaluates `expr` without charging [`access::base_cost`]. It is used for the operands, indices and branches
    /// inside a chain of selections and indexes such as `a.b[c]`, because cel-go charges the base cost only once for
    /// the whole chain.
    fn resolve(&mut self, expr: &'p Expr) -> Result<Value<'a>> {
        self.meter.visit(0)?;
        let args = &expr.args[..];
        let result = match &expr.kind {
            Kind::Constant(value) => return Ok(value.clone()),
            Kind::Ident(name) => self.variable(name),
            Kind::Select { access, .. } | Kind::Index(access) => self.access(expr, *access),
            Kind::Logical { decisive } => self.logical(args, *decisive),
            Kind::Conditional => self.conditional(args),
            Kind::Call(call) if matches!(&*call.name, "or" | "orValue") => {
                self.or(args, call.name == "orValue")
            }
            Kind::Call(call) => self.call(call, args),
            Kind::List => self.list(args),
            Kind::Map => self.map(args),
            Kind::Struct { name, fields } => self.object(name, fields, args),
            Kind::Comprehension(fold, variables) => self.comprehension(*fold, variables, args),
            Kind::Bind(name) => self.bind(name, args),
            Kind::OptMap { variable, flat } => self.opt_map(variable, *flat, args),
        };
        self.account(result)
    }

    fn account(&mut self, result: Result<Value<'a>>) -> Result<Value<'a>> {
        match &result {
            Ok(value) if value.depth() > VALUE_DEPTH_MAX => {
                return Err(failed("value is nested too deeply"));
            }
            Ok(value) => self.meter.allocate(value.unshared_bytes())?,
            // An error message that quotes a large value is copied like a value, so it is charged as an allocation.
            Err(EvalError::Failed(message)) if message.len() > 1 << 10 => {
                self.meter.allocate(message.len())?
            }
            Err(EvalError::Failed(message)) => self.meter.visit(message.len())?,
            Err(_) => {}
        }
        result
    }

    fn variable(&self, name: &str) -> Result<Value<'a>> {
        match self.locals.iter().rfind(|(local, _)| *local == name) {
            Some((_, value)) => value.clone(),
            None => self.bindings.get(name),
        }
    }

    fn condition(&mut self, expr: &'p Expr) -> Result<bool> {
        self.eval(expr)?.as_bool().ok_or_else(no_overload)
    }

    fn conditional(&mut self, args: &'p [Expr]) -> Result<Value<'a>> {
        let branch = if self.condition(&args[0])? { 1 } else { 2 };
        self.resolve(&args[branch])
    }

    /// Evaluates a chain of `||` (`decisive` is true) or `&&` (`decisive` is false). A term with the decisive value
    /// wins over an error in any other term.
    fn logical(&mut self, terms: &'p [Expr], decisive: bool) -> Result<Value<'a>> {
        let mut outcome = Ok(!decisive);
        for term in terms {
            match catch(self.condition(term))? {
                Ok(value) if value == decisive => return Ok(decisive.into()),
                other => outcome = outcome.and(other),
            }
        }
        outcome.map(Value::Bool)
    }

    /// Evaluates `or` on an optional, or `orValue` if `unwrap`. The alternative is evaluated only for an empty
    /// optional.
    fn or(&mut self, args: &'p [Expr], unwrap: bool) -> Result<Value<'a>> {
        match self.eval(&args[0])? {
            Value::Optional(None) => self.eval(&args[1]),
            Value::Optional(Some(value)) if unwrap => Ok((*value).clone()),
            present @ Value::Optional(_) => Ok(present),
            _ => Err(no_overload()),
        }
    }

    /// Evaluates the operands of a call and applies the function. The first operand that fails ends the call. Such a
    /// call costs nothing, except that cel-go still charges for `==` and `!=`.
    fn call(&mut self, call: &Call, operands: &'p [Expr]) -> Result<Value<'a>> {
        let mut values = Vec::with_capacity(operands.len());
        for operand in operands {
            match catch(self.eval(operand))? {
                Ok(value) => values.push(value),
                Err(failure) => {
                    if matches!(&*call.name, "_==_" | "_!=_") {
                        values.resize(operands.len(), Value::Null);
                        self.charge(call, &values)?;
                    }
                    return Err(failure);
                }
            }
        }
        self.charge(call, &values)?;
        self.apply(call, &values)
    }

    fn charge(&mut self, call: &Call, values: &[Value<'a>]) -> Result<()> {
        self.meter.visit(values.iter().map(Value::byte_len).sum())?;
        let cost = actual::of(call, values, &mut self.meter)?;
        self.meter.charge(cost)
    }

    fn apply(&mut self, call: &Call, values: &[Value<'a>]) -> Result<Value<'a>> {
        let overload = match &call.overloads[..] {
            [only] => only,
            several => several
                .iter()
                .find(|overload| overload.accepts(values))
                .ok_or_else(no_overload)?,
        };
        (overload.function.run)(&mut Args {
            values,
            overload,
            meter: &mut self.meter,
            constant_pattern: call.pattern.as_ref(),
            patterns: &mut self.patterns,
            authorizer: self.bindings.authorizer,
        })
    }

    /// Evaluates an item or value of a literal. `None` if it is marked with `?` and is an empty optional, which is left
    /// out.
    fn entry(&mut self, expr: &'p Expr) -> Result<Option<Value<'a>>> {
        match self.eval(expr)? {
            value if !expr.omittable => Ok(Some(value)),
            Value::Optional(value) => Ok(value.as_deref().cloned()),
            _ => Err(failed(
                "cannot initialize optional entry from non-optional value",
            )),
        }
    }

    fn list(&mut self, items: &'p [Expr]) -> Result<Value<'a>> {
        self.meter.charge(LIST_COST)?;
        let mut values = Vec::with_capacity(items.len());
        for item in items {
            values.extend(self.entry(item)?);
        }
        Ok(Value::from_iter(values))
    }

    fn map(&mut self, entries: &'p [Expr]) -> Result<Value<'a>> {
        self.meter.charge(MAP_COST)?;
        let mut map = MapBuilder::default();
        for [key, value] in entries.as_chunks().0 {
            let key = self.eval(key)?;
            if let Some(value) = self.entry(value)? {
                map.insert(&key, value, &mut self.meter)?;
            }
        }
        Ok(map.finish())
    }

    fn object(
        &mut self,
        name: &Arc<str>,
        fields: &[Arc<str>],
        values: &'p [Expr],
    ) -> Result<Value<'a>> {
        self.meter.charge(OBJECT_COST)?;
        let mut object = MapBuilder::object(name.clone());
        for (field, value) in fields.iter().zip(values) {
            if let Some(value) = self.entry(value)? {
                object.insert(
                    &Value::String(Text::Shared(field.clone())),
                    value,
                    &mut self.meter,
                )?;
            }
        }
        Ok(object.finish())
    }

    fn bind(&mut self, name: &'p str, args: &'p [Expr]) -> Result<Value<'a>> {
        let value = catch(self.eval(&args[0]))?;
        self.with_local(name, value, &args[1])
    }

    fn opt_map(&mut self, variable: &'p str, flat: bool, args: &'p [Expr]) -> Result<Value<'a>> {
        let before = self.meter.cost;
        let Value::Optional(value) = self.eval(&args[0])? else {
            return Err(no_overload());
        };
        let operand_cost = self.meter.cost - before;
        self.meter.charge(2)?;
        let Some(value) = value else {
            return Ok(Value::Optional(None));
        };
        // cel-go evaluates the operand a second time here, so its cost is charged again.
        self.meter.charge(operand_cost + u64::from(!flat))?;
        let result = self.with_local(variable, Ok((*value).clone()), &args[1])?;
        Ok(if flat {
            result
        } else {
            Value::optional(Some(result))
        })
    }

    fn with_local(
        &mut self,
        name: &'p str,
        value: Result<Value<'a>>,
        body: &'p Expr,
    ) -> Result<Value<'a>> {
        self.locals.push((name, value));
        let result = self.eval(body);
        self.locals.pop();
        result
    }
}

/// Splits the error of an evaluation result by kind. An ordinary CEL error value goes into the inner `Result`, where
/// operators such as `||` can absorb it. An exceeded limit goes into the outer `Result`, and ends the evaluation.
fn catch<T>(result: Result<T>) -> Result<Result<T>> {
    match result {
        Err(fatal @ (EvalError::CostLimit | EvalError::OutOfBudget)) => Err(fatal),
        other => Ok(other),
    }
}
