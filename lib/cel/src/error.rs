//! The errors of compiling and evaluating CEL expressions. Their texts reach API clients, and follow cel-go's.

pub(crate) type Result<T, E = EvalError> = std::result::Result<T, E>;

/// The length in bytes of the longest source line that is quoted in a [`CompileError`].
const SNIPPET_BYTES_MAX: usize = 16_384;

/// The first error in an expression. It prints as `ERROR: <input>:LINE:COLUMN: MESSAGE`, followed by the source line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct CompileError(String);

/// Why an evaluation gave no value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum EvalError {
    /// An error value of CEL, such as `no such key: x`. `&&`, `||`, `all` and `exists` can absorb it.
    #[error("{0}")]
    Failed(String),
    /// This evaluation exceeded [`crate::PER_CALL_LIMIT`], or the limit on time and memory.
    #[error("operation cancelled: actual cost limit exceeded")]
    CostLimit,
    /// The [`crate::Budget`] shared with other evaluations is used up.
    #[error(
        "validation failed due to running out of cost budget, no further validation rules will be run"
    )]
    OutOfBudget,
}

/// A compile error at a byte offset of the source.
#[derive(Debug)]
pub(crate) struct Issue {
    offset: usize,
    pub(crate) message: String,
}

impl Issue {
    pub(crate) fn new(offset: usize, message: impl Into<String>) -> Self {
        Issue {
            offset,
            message: message.into(),
        }
    }

    /// The error for a variable, function or type that the environment does not have. It suggests the names in
    /// `similar`.
    pub(crate) fn undeclared(offset: usize, name: &str, similar: &[&str]) -> Self {
        let mut message = format!("undeclared reference to '{name}'");
        if !similar.is_empty() {
            message += &format!(" (did you mean '{}'?)", similar.join("' or '"));
        }
        Issue { offset, message }
    }

    pub(crate) fn locate(self, source: &str) -> CompileError {
        let before = source.get(..self.offset).unwrap_or(source);
        let start = before.rfind('\n').map_or(0, |newline| newline + 1);
        let line = before.matches('\n').count() + 1;
        let column = before[start..].chars().count();
        let mut text = format!("ERROR: <input>:{line}:{}: {}", column + 1, self.message);
        let snippet = source[start..].lines().next().unwrap_or_default();
        if snippet.len() <= SNIPPET_BYTES_MAX {
            text += &format!(
                "\n | {}\n | {}^",
                snippet.replace('\t', " "),
                ".".repeat(column)
            );
        }
        CompileError(text)
    }
}

pub(crate) fn failed(message: impl Into<String>) -> EvalError {
    EvalError::Failed(message.into())
}

pub(crate) fn no_overload() -> EvalError {
    failed("no such overload")
}
