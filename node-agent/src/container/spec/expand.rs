//! `$(VAR)` references in env values, command, args, subPathExpr and the commands of probes. `$$` is a literal `$`; unknown
//! names stay as written.

use std::collections::{BTreeSet, HashMap};

use k8s_openapi::api::core::v1::EnvVar;

use super::SpecError;

/// Linux passes no more than this to a program as arguments and environment (`execve(2)`).
const BYTES_MAX: usize = 6 << 20;

/// The bytes that one environment or command line may still take. References multiply, so a small pod could
/// otherwise ask for any amount of the agent's memory.
pub struct Budget(usize);

impl Default for Budget {
    fn default() -> Self {
        Self(BYTES_MAX)
    }
}

impl Budget {
    /// # Errors
    /// `Config`, once more than 6 MiB are spent.
    pub fn spend(&mut self, bytes: usize) -> Result<(), SpecError> {
        self.0 = self.0.checked_sub(bytes).ok_or_else(|| {
            SpecError::Config(format!(
                "the environment or the command is longer than {} MiB, which Linux cannot pass to a program",
                BYTES_MAX >> 20
            ))
        })?;
        Ok(())
    }
}

/// Expands `text` with `lookup`. The values of references are taken from `budget`.
pub fn expand(
    text: &str,
    lookup: &dyn Fn(&str) -> Option<String>,
    budget: &mut Budget,
) -> Result<String, SpecError> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    // No reference ends in the bytes after the last `)`. Searching them for each `$(` would take quadratic time.
    let unclosed_bytes = text.rsplit(')').next().map_or(0, str::len);
    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(tail) = rest.strip_prefix('$') {
            out.push('$');
            rest = tail;
        } else if rest.len() > unclosed_bytes
            && let Some((name, tail)) = rest.strip_prefix('(').and_then(|t| t.split_once(')'))
        {
            match lookup(name) {
                Some(value) => {
                    budget.spend(value.len())?;
                    out.push_str(&value);
                }
                None => {
                    out.push_str("$(");
                    out.push_str(name);
                    out.push(')');
                }
            }
            rest = tail;
        } else {
            out.push('$');
        }
    }
    out.push_str(rest);
    Ok(out)
}

/// Expands each part of a command line.
pub fn expand_all(
    parts: &[String],
    lookup: &dyn Fn(&str) -> Option<String>,
) -> Result<Vec<String>, SpecError> {
    let mut budget = Budget::default();
    parts
        .iter()
        .map(|part| expand(part, lookup, &mut budget))
        .collect()
}

/// Like `expand`, but names without a value are an error that lists them (subPathExpr). An empty value counts as none:
/// it would mount the whole volume in place of one of its directories.
pub fn expand_strictly(
    text: &str,
    lookup: &dyn Fn(&str) -> Option<String>,
) -> Result<String, SpecError> {
    let missing = std::cell::RefCell::new(BTreeSet::new());
    let noting = |name: &str| {
        let value = lookup(name).filter(|value| !value.is_empty());
        if value.is_none() {
            missing.borrow_mut().insert(name.to_owned());
        }
        value
    };
    let out = expand(text, &noting, &mut Budget::default())?;
    let missing = missing.into_inner();
    if missing.is_empty() {
        return Ok(out);
    }
    let names = Vec::from_iter(missing).join(", ");
    Err(SpecError::Config(format!("missing value for {names}")))
}

/// The command of an exec probe. It is asked for without the container's environment, so only values that are written plainly
/// in `env` are known; a variable with another source is empty.
pub fn expand_probe_command(command: &[String], env: &[EnvVar]) -> Result<Vec<String>, SpecError> {
    let values: HashMap<&str, &str> = env
        .iter()
        .map(|var| (var.name.as_str(), var.value.as_deref().unwrap_or_default()))
        .collect();
    let lookup = |name: &str| values.get(name).map(|value| (*value).to_owned());
    expand_all(command, &lookup)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table() {
        let lookup = |name: &str| (name == "A").then(|| "1".to_owned());
        for (text, wanted) in [
            ("$(A)", "1"),
            ("x$(A)y$(A)", "x1y1"),
            ("$$(A)", "$(A)"),
            ("$$$(A)", "$1"),
            ("$(B)", "$(B)"),
            ("$A $", "$A $"),
            ("$(A", "$(A"),
            ("$(A)$(A$$$(", "1$(A$$("),
            ("$($(A))", "$($(A))"),
        ] {
            let expanded = expand(text, &lookup, &mut Budget::default());
            assert_eq!(expanded.unwrap(), wanted, "{text}");
        }
    }

    #[test]
    fn the_parts_of_a_command_line_share_one_budget() {
        let lookup = |_: &str| Some("x".repeat(BYTES_MAX / 2));
        let parts = ["$(A)"; 3].map(str::to_owned);
        assert!(expand_all(&parts[..2], &lookup).is_ok());
        let error = expand_all(&parts, &lookup).unwrap_err().to_string();
        assert!(error.contains("longer than 6 MiB"), "{error}");
    }

    /// An empty variable used to mount the whole volume.
    #[test]
    fn a_sub_path_needs_a_value_for_each_of_its_variables() {
        let lookup = |name: &str| match name {
            "A" => Some("1".to_owned()),
            "EMPTY" => Some(String::new()),
            _ => None,
        };
        for (text, wanted) in [
            ("$(A)/x", Ok("1/x")),
            ("$$(EMPTY)", Ok("$(EMPTY)")),
            ("$(EMPTY)", Err("EMPTY")),
            ("a$(EMPTY)", Err("EMPTY")),
            ("$(NONE)/$(A)/$(EMPTY)/$(NONE)", Err("EMPTY, NONE")),
        ] {
            let wanted = wanted
                .map(str::to_owned)
                .map_err(|names| format!("missing value for {names}"));
            let expanded = expand_strictly(text, &lookup).map_err(|it| it.to_string());
            assert_eq!(expanded, wanted, "{text}");
        }
    }

    #[test]
    fn a_probe_command_knows_the_values_that_are_written_in_env() {
        let env: Vec<EnvVar> = serde_json::from_value(serde_json::json!([
            {"name": "WORD", "value": "old"},
            {"name": "WORD", "value": "open"},
            {"name": "FIELD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
        ]))
        .expect("env");
        let command = ["test", "$(WORD)", "x$(FIELD)", "$(NONE)", "$$(WORD)"].map(str::to_owned);
        assert_eq!(
            expand_probe_command(&command, &env).unwrap(),
            ["test", "open", "x", "$(NONE)", "$(WORD)"]
        );
    }
}
