//! The Common Expression Language as Kubernetes 1.38 uses it: cel-go v0.33 with the libraries and the two cost models
//! of `k8s.io/apiserver`. Pure: no IO, no clock. Invariant: time, memory and stack are bounded for every input.
//!
//! ```text
//! source -> parser -> checker -> cost::estimate -> optimize -> Program
//! Program + Bindings (borrowed JSON) + Budget -> eval -> Value
//! ```
//!
//! Layers: a module imports only modules that are listed below it, or joined to it by `+`.
//!
//! ```text
//! syntax  the syntax tree for callers that only parse
//! env + optimize + eval + checker + cost + library + parser + decl + ast + value + pattern + types
//! error  what compiling and evaluating can fail with
//! ```

mod ast;
mod checker;
mod cost;
mod decl;
mod env;
mod error;
mod eval;
mod library;
mod optimize;
mod parser;
mod pattern;
mod syntax;
#[cfg(test)]
mod tests;
mod types;
mod value;

pub use cost::{Budget, MATCH_CONDITIONS_BUDGET, PER_CALL_LIMIT, RUNTIME_BUDGET};
pub use decl::{Decl, ListType};
pub use env::{Env, Program};
pub use error::{CompileError, EvalError};
pub use eval::bindings::Bindings;
pub use library::authorizer::{AccessCheck, Authorizer, Decision};
pub use parser::{has_escaped_field, is_identifier, refuse_method};
pub use pattern::{Pattern, PatternError};
pub use syntax::Syntax;
pub use types::Type;
pub use value::Value;
