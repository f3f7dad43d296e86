//! Configuration files in TOML, and flags on top of them: defaults < file < environment < flags. Unknown keys are refused.

use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;
use toml::{Table, Value};

/// Why a configuration could not be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file could not be read.
    #[error("cannot read configuration file {path}")]
    Read {
        /// The path of the configuration file.
        path: PathBuf,
        /// The OS error.
        source: std::io::Error,
    },
    /// The file is not valid TOML, or has a key or type that the component does not know.
    #[error("configuration file {path} is not valid: {source}")]
    Parse {
        /// The path of the configuration file.
        path: PathBuf,
        /// The parser's error, with the position in the file and the reason.
        source: Box<toml::de::Error>,
    },
    /// Settings contradict each other or are out of range. Holds one message for each problem.
    #[error("configuration is not usable: {}", .0.join("; "))]
    Invalid(Vec<String>),
}

/// Reads the TOML configuration file at `path`. Returns the defaults if `path` is `None`.
pub fn load<T: DeserializeOwned + Default>(path: Option<&Path>) -> Result<T, ConfigError> {
    let Some(path) = path else {
        return Ok(T::default());
    };
    let text = std::fs::read_to_string(path).map_err(|source| ConfigError::Read {
        path: path.to_owned(),
        source,
    })?;
    toml::from_str(&text).map_err(|source| ConfigError::Parse {
        path: path.to_owned(),
        source: Box::new(source),
    })
}

/// Returns `config` with its settings overridden by the command-line flags that were given. `flags` has the same keys
/// as `config`. `None` and an empty list mean "not given".
///
/// # Errors
/// Fails on a value that TOML cannot hold, such as a path that is not UTF-8.
pub fn with_flags<C: Serialize + DeserializeOwned>(
    config: &C,
    flags: &impl Serialize,
) -> Result<C, ConfigError> {
    fn retain_given(flags: &mut Table) {
        flags.retain(|_, value| {
            if let Value::Table(inner) = value {
                retain_given(inner);
            }
            value.as_array().is_none_or(|list| !list.is_empty())
        });
    }
    let mut flags = to_table(flags)?;
    retain_given(&mut flags);
    with_overrides(config, flags)
}

/// `config` with the values of `overrides`. Tables are merged, and everything else is replaced.
///
/// # Errors
/// Fails if `overrides` has a key that `config` does not have, or a value of the wrong type.
pub fn with_overrides<C: Serialize + DeserializeOwned>(
    config: &C,
    overrides: Table,
) -> Result<C, ConfigError> {
    let mut table = to_table(config)?;
    merge(&mut table, overrides);
    // The table is printed and parsed again, so that the same TOML decoder as in `load` is used.
    toml::from_str(&table.to_string()).map_err(|error| invalid(error.message()))
}

/// Converts settings to a TOML table, which prints as a configuration file with these settings.
///
/// # Errors
/// Fails on a value that TOML cannot hold.
pub fn to_table(config: &impl Serialize) -> Result<Table, ConfigError> {
    Table::try_from(config).map_err(invalid)
}

/// Writes the values of `overrides` into `base`. Tables are merged, and everything else is replaced.
pub fn merge(base: &mut Table, overrides: Table) {
    for (key, value) in overrides {
        match (base.get_mut(&key), value) {
            (Some(Value::Table(base)), Value::Table(value)) => merge(base, value),
            (_, value) => drop(base.insert(key, value)),
        }
    }
}

fn invalid(error: impl ToString) -> ConfigError {
    ConfigError::Invalid(vec![error.to_string()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, Default, PartialEq, serde::Deserialize)]
    #[serde(deny_unknown_fields, default)]
    struct Sample {
        name: String,
    }

    #[test]
    fn refuses_unknown_keys_and_names_the_file() {
        let file = std::env::temp_dir().join(format!("corten-config-{}.toml", std::process::id()));
        std::fs::write(&file, "name = \"a\"\nnmae = 1\n").expect("temp file");
        let error = load::<Sample>(Some(&file))
            .expect_err("unknown key")
            .to_string();
        std::fs::remove_file(&file).expect("remove");
        assert!(
            error.contains("nmae") && error.contains("corten-config"),
            "{error}"
        );
        assert_eq!(load::<Sample>(None).expect("defaults"), Sample::default());
    }

    #[test]
    fn only_the_flags_that_are_given_override_the_file() {
        let file: Table = "port = 1\nname = 'a'\n[client]\nca = 'x'\nservers = ['s']"
            .parse()
            .unwrap();
        #[derive(Serialize)]
        struct Flags {
            port: Option<u16>,
            name: Option<String>,
            client: Table,
        }
        let flags = Flags {
            port: Some(2),
            name: None,
            client: "ca = 'y'\nservers = []".parse().unwrap(),
        };
        let expected: Table = "port = 2\nname = 'a'\n[client]\nca = 'y'\nservers = ['s']"
            .parse()
            .unwrap();
        assert_eq!(with_flags(&file, &flags).unwrap(), expected);
    }
}
