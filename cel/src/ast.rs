//! The syntax tree, which the checker annotates in place. Macros are nodes of their own and are never expanded.
//! Invariant: no tree is higher than [`HEIGHT_MAX`], so every pass may recurse.

use std::sync::Arc;

use crate::error::Issue;
use crate::library::Overload;
use crate::pattern::Pattern;
use crate::types::Type;
use crate::value::Value;

/// cel-go's limit on recursion. Chains of `&&` and `||` count as one level.
pub(crate) const HEIGHT_MAX: u16 = 250;

#[derive(Debug)]
pub(crate) struct Expr {
    pub(crate) kind: Kind,
    /// The operands, as each [`Kind`] lists them.
    pub(crate) args: Vec<Expr>,
    /// `dyn` until the checker has run.
    pub(crate) ty: Type,
    /// The byte offset in the source that errors point to.
    pub(crate) offset: usize,
    pub(crate) height: u16,
    /// An item or value marked with `?` in a literal: an optional that is left out when empty.
    pub(crate) omittable: bool,
}

#[derive(Debug)]
pub(crate) enum Kind {
    Constant(Value<'static>),
    Ident(Arc<str>),
    /// `[operand]`. `field` is spelled as in the source, `key` as in JSON.
    Select {
        field: Arc<str>,
        key: Arc<str>,
        access: Access,
    },
    /// `[operand, index]`.
    Index(Access),
    /// Two or more terms of `||` (decisive: true) or `&&` (decisive: false).
    Logical {
        decisive: bool,
    },
    /// `[condition, then, else]`.
    Conditional,
    /// The receiver, if any, then the arguments.
    Call(Box<Call>),
    /// The items.
    List,
    /// Keys and values in turns.
    Map,
    /// One value per field.
    Struct {
        name: Arc<str>,
        fields: Vec<Arc<str>>,
    },
    /// `[range, body]` or `[range, filter, body]`, with one or two variables.
    Comprehension(Fold, Vec<Arc<str>>),
    /// `cel.bind`: `[value, body]`.
    Bind(Arc<str>),
    /// `optMap` and `optFlatMap`: `[optional, body]`.
    OptMap {
        variable: Arc<str>,
        flat: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Access {
    /// `a.b`, `a[b]`
    Required,
    /// `a.?b`, `a[?b]`
    Optional,
    /// `has(a.b)`
    Presence,
}

#[derive(Debug)]
pub(crate) struct Call {
    pub(crate) name: String,
    pub(crate) has_receiver: bool,
    /// Those that fit the static types. With several, the values decide.
    pub(crate) overloads: Vec<&'static Overload>,
    /// The second argument, when it is a constant regular expression.
    pub(crate) pattern: Option<Pattern>,
    /// cel-go turns `x in [constants]` into a set lookup that costs nothing.
    pub(crate) free: bool,
}

/// What a comprehension makes of its body's values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fold {
    All,
    Exists,
    ExistsOne,
    /// `map`, `filter`, `transformList`
    List,
    /// `transformMap`
    MapValues,
    /// `transformMapEntry`
    MapEntries,
}

impl Expr {
    pub(crate) fn new(kind: Kind, args: Vec<Expr>, offset: usize) -> Result<Expr, Issue> {
        let height = 1 + args.iter().map(|arg| arg.height).max().unwrap_or(0);
        if height > HEIGHT_MAX {
            return Err(Issue::new(
                offset,
                format!("expression recursion limit exceeded: {HEIGHT_MAX}"),
            ));
        }
        Ok(Expr {
            kind,
            args,
            ty: Type::Dyn,
            offset,
            height,
            omittable: false,
        })
    }

    pub(crate) fn constant(&self) -> Option<&Value<'static>> {
        match &self.kind {
            Kind::Constant(value) => Some(value),
            _ => None,
        }
    }

    pub(crate) fn is_ident(&self, name: &str) -> bool {
        matches!(&self.kind, Kind::Ident(ident) if **ident == *name)
    }

    /// `a.b.c`, if the expression is nothing more.
    pub(crate) fn qualified_name(&self) -> Option<String> {
        match &self.kind {
            Kind::Ident(name) => Some(name.to_string()),
            Kind::Select {
                field,
                access: Access::Required,
                ..
            } => Some(self.args[0].qualified_name()? + "." + field),
            _ => None,
        }
    }

    /// Whether `test` holds for this node or one below it.
    pub(crate) fn any(&self, test: &dyn Fn(&Expr) -> bool) -> bool {
        test(self) || self.args.iter().any(|arg| arg.any(test))
    }
}

impl Kind {
    pub(crate) fn call(name: &str, has_receiver: bool) -> Kind {
        Kind::Call(Box::new(Call {
            name: name.to_owned(),
            has_receiver,
            overloads: Vec::new(),
            pattern: None,
            free: false,
        }))
    }
}
