//! The part of the CEL type checker for list, map and object literals: their types, and the checks that need final
//! types.

use std::sync::Arc;

use super::unify::generalizes;
use super::{Checked, Checker, mismatch, undeclared, undefined_field};
use crate::ast::{Expr, Kind};
use crate::error::Issue;
use crate::library::printf;
use crate::types::Type;
use crate::value::Value;

impl Checker<'_> {
    /// The common type of a literal's items, keys or values. It is `dyn` if their types do not unify.
    pub(super) fn common_type<'x>(&mut self, entries: impl Iterator<Item = &'x Expr>) -> Checked {
        let mut common = None;
        for entry in entries {
            let ty = entry_type(entry)?;
            common = Some(match common {
                Some(before) if !self.types.unify([(&before, ty)]) => Type::Dyn,
                Some(before) if generalizes(&before, ty) => before,
                _ => ty.clone(),
            });
        }
        Ok(common.unwrap_or_else(|| self.types.fresh()))
    }

    pub(super) fn object(
        &mut self,
        name: &str,
        fields: &[Arc<str>],
        values: &[Expr],
        offset: usize,
    ) -> Checked {
        let ty = self
            .env
            .named_type(name)
            .ok_or_else(|| undeclared(name, self.env, offset))?;
        let Type::Object(object) = &ty else {
            return Err(Issue::new(
                offset,
                format!("'{name}' is not a message type"),
            ));
        };
        for (field, value) in fields.iter().zip(values) {
            let given = entry_type(value)?;
            let wanted = match object.fields.get(&**field) {
                Some(decl) => &decl.ty,
                None if object.open => &Type::Dyn,
                None => return Err(undefined_field(field, value.offset)),
            };
            if !self.types.unify([(wanted, given)]) {
                let message = format!(
                    "expected type of field '{field}' is '{wanted}' but provided type is '{given}'"
                );
                return Err(Issue::new(value.offset, message));
            }
        }
        Ok(ty)
    }
}

/// Checks that each list and map literal in `expr` holds only one type. Literals within a call of `format` are exempt,
/// and its arguments must fit the clauses of the format string instead.
pub(super) fn validate(expr: &Expr, mut in_format: bool) -> Checked<()> {
    match &expr.kind {
        Kind::Call(call) if call.name == "format" => {
            in_format = true;
            if let (Some(Value::String(template)), Kind::List) =
                (expr.args[0].constant(), &expr.args[1].kind)
            {
                printf::check(template, &expr.args[1].args)
                    .map_err(|error| Issue::new(expr.offset, error.to_string()))?;
            }
        }
        Kind::List if !in_format => homogeneous(expr.args.iter())?,
        Kind::Map if !in_format => {
            homogeneous(expr.args.iter().step_by(2))?;
            homogeneous(expr.args.iter().skip(1).step_by(2))?;
        }
        _ => {}
    }
    expr.args
        .iter()
        .try_for_each(|arg| validate(arg, in_format))
}

fn homogeneous<'x>(entries: impl Iterator<Item = &'x Expr>) -> Checked<()> {
    let mut first = None;
    for entry in entries {
        let ty = entry_type(entry)?;
        let first = *first.get_or_insert(ty);
        if ty != first {
            return Err(mismatch(first, ty, entry.offset));
        }
    }
    Ok(())
}

fn entry_type(entry: &Expr) -> Checked<&Type> {
    match &entry.ty {
        ty if !entry.omittable || ty.is_dynamic() => Ok(ty),
        Type::Optional(inner) => Ok(inner),
        ty => Err(mismatch(&Type::optional(ty.clone()), ty, entry.offset)),
    }
}
