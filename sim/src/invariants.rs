//! What must hold at every step (`objects`, `writes`, `nodes`, `containers`) and after healing (`convergence`).

pub(crate) mod containers;
pub(crate) mod convergence;
pub(crate) mod nodes;
pub(crate) mod objects;
pub(crate) mod writes;

/// `Err` says what is wrong.
pub(crate) type Verdict = Result<(), String>;

/// Fails with `why` unless `holds`.
fn require(holds: bool, why: impl FnOnce() -> String) -> Verdict {
    holds.then_some(()).ok_or_else(why)
}
