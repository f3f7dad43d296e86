//! `$(VAR)` references in env values, command, args, subPathExpr and the commands of probes. `$$` is a literal `$`; unknown
//! names stay as written.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::EnvVar;

/// Expands `text` with `lookup`.
pub fn expand(text: &str, lookup: &dyn Fn(&str) -> Option<String>) -> String {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find('$') {
        out.push_str(&rest[..at]);
        rest = &rest[at + 1..];
        if let Some(tail) = rest.strip_prefix('$') {
            out.push('$');
            rest = tail;
        } else if let Some((name, tail)) = rest.strip_prefix('(').and_then(|t| t.split_once(')')) {
            match lookup(name) {
                Some(value) => out.push_str(&value),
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
    out
}

/// Like `expand`, but names without a value are an error that lists them (subPathExpr). An empty value counts as none:
/// it would mount the whole volume in place of one of its directories.
pub fn expand_strictly(
    text: &str,
    lookup: &dyn Fn(&str) -> Option<String>,
) -> Result<String, String> {
    let missing = std::cell::RefCell::new(BTreeSet::new());
    let out = expand(text, &|name| {
        let value = lookup(name).filter(|value| !value.is_empty());
        if value.is_none() {
            missing.borrow_mut().insert(name.to_owned());
        }
        value
    });
    let missing = missing.into_inner();
    if missing.is_empty() {
        return Ok(out);
    }
    Err(missing.into_iter().collect::<Vec<_>>().join(", "))
}

/// The command of an exec probe. It is asked for without the container's environment, so only values that are written plainly
/// in `env` are known; a variable with another source is empty.
pub fn expand_probe_command(command: &[String], env: &[EnvVar]) -> Vec<String> {
    let lookup = |name: &str| {
        let last = env.iter().rev().find(|var| var.name == name)?;
        Some(last.value.clone().unwrap_or_default())
    };
    command.iter().map(|part| expand(part, &lookup)).collect()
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
            ("$($(A))", "$($(A))"),
        ] {
            assert_eq!(expand(text, &lookup), wanted, "{text}");
        }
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
            let wanted = wanted.map(str::to_owned).map_err(str::to_owned);
            assert_eq!(expand_strictly(text, &lookup), wanted, "{text}");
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
            expand_probe_command(&command, &env),
            ["test", "open", "x", "$(NONE)", "$(WORD)"]
        );
    }
}
