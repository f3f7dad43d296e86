//! The syntax of an expression, for small languages that borrow CEL's grammar and are never evaluated.

use crate::ast::{Access, Expr, Kind};
use crate::parser;
use crate::value::Value;

/// A parsed CEL expression whose names and types have not been checked.
#[derive(Debug)]
pub enum Syntax {
    /// A call of a function or an operator. Operators have cel-go's names, such as `_||_`, and a chain of `||` or `&&`
    /// is one call. The receiver of a method is not among the arguments.
    Call {
        function: String,
        arguments: Vec<Syntax>,
    },
    /// An identifier, or an identifier followed by field selections, such as `a.b.c`.
    Name(String),
    /// A field selection whose operand is not a name, such as `f().a`, with that operand.
    Select(Box<Syntax>),
    /// A constant, such as a number or a string.
    Literal(Value<'static>),
    /// A list literal.
    List,
    /// A map literal.
    Map,
    /// An object literal.
    Struct,
    /// A macro, such as `has` or `all`.
    Macro,
}

impl Syntax {
    /// Parses `source`. The error is the message of the first syntax error, without its position.
    pub fn parse(source: &str) -> Result<Self, String> {
        let expr = parser::parse(source, false).map_err(|issue| issue.message)?;
        Ok(Self::of(&expr))
    }

    fn of(expr: &Expr) -> Self {
        let call = |function: &str, arguments: &[Expr]| Self::Call {
            function: function.to_owned(),
            arguments: arguments.iter().map(Self::of).collect(),
        };
        match &expr.kind {
            Kind::Constant(value) => Self::Literal(value.clone()),
            Kind::Ident(name) => Self::Name(name.to_string()),
            Kind::Select { field, access, .. } => match (access, Self::of(&expr.args[0])) {
                (Access::Required, Self::Name(name)) => Self::Name(format!("{name}.{field}")),
                (Access::Presence, _) => Self::Macro,
                (_, operand) => Self::Select(Box::new(operand)),
            },
            Kind::Index(_) => call("_[_]", &expr.args),
            Kind::Logical { decisive: true } => call("_||_", &expr.args),
            Kind::Logical { decisive: false } => call("_&&_", &expr.args),
            Kind::Conditional => call("_?_:_", &expr.args),
            Kind::Call(called) => {
                call(&called.name, &expr.args[usize::from(called.has_receiver)..])
            }
            Kind::List => Self::List,
            Kind::Map => Self::Map,
            Kind::Struct { .. } => Self::Struct,
            Kind::Comprehension(..) | Kind::Bind(_) | Kind::OptMap { .. } => Self::Macro,
        }
    }
}
