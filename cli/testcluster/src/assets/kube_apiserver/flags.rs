//! Parses the command line by the rules of pflag, the Go library that kube-apiserver uses.
//!
//! Invariant: reading a flag removes it, and [`Flags::finish`] fails if one is left. So no flag is ignored by mistake.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fmt::Display;
use std::path::PathBuf;
use std::str::FromStr;

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::known::{self, Flag, Treatment};

/// What the command line asks for.
#[derive(Debug)]
pub(super) enum Command {
    Help,
    Version,
    Serve(Flags),
}

/// The honoured flags of a command line, each with its values in the given order.
#[derive(Debug, Default)]
pub(super) struct Flags(BTreeMap<&'static str, Vec<String>>);

impl Command {
    /// Parses `arguments`. Fails on an unknown or refused flag.
    pub(super) fn parse(arguments: Vec<OsString>) -> Result<Self> {
        let texts = arguments.into_iter().map(OsString::into_string);
        let texts: Result<Vec<_>, _> = texts.collect();
        let texts = texts.map_err(|text| anyhow!("the argument {text:?} is not UTF-8"))?;
        let mut rest = texts.iter().map(String::as_str);
        let mut given: BTreeMap<&str, (Flag, Vec<String>)> = BTreeMap::new();
        while let Some(argument) = rest.next() {
            let (name, value) = match argument {
                // Upstream skips empty arguments, which envtest's templates produce.
                "" => continue,
                "-h" => return Ok(Self::Help),
                _ => split(argument)?,
            };
            match (name.as_str(), value) {
                ("help", _) => return Ok(Self::Help),
                ("version", Some("false")) => continue,
                ("version", None | Some("true" | "raw")) => return Ok(Self::Version),
                _ => {}
            }
            let flag = known::all().find(|flag| flag.name == name);
            let flag = flag.with_context(|| format!("unknown flag: --{name}"))?;
            ensure!(
                flag.treatment != Treatment::Refused,
                "--{name}: a test cluster does not support this flag"
            );
            let value = if flag.is_boolean {
                let value = boolean(value.unwrap_or("true"));
                value.with_context(|| format!("--{name}"))?.to_string()
            } else {
                let value = value.or_else(|| rest.next());
                value
                    .with_context(|| format!("flag needs an argument: --{name}"))?
                    .to_owned()
            };
            let (_, values) = given.entry(flag.name).or_insert((flag, Vec::new()));
            values.push(value);
        }
        Flags::of(given.into_values()).map(Self::Serve)
    }
}

impl Flags {
    fn of(given: impl Iterator<Item = (Flag, Vec<String>)>) -> Result<Self> {
        let mut flags = Self::default();
        for (
            Flag {
                name, treatment, ..
            },
            values,
        ) in given
        {
            match (treatment, values.last()) {
                (Treatment::Honoured, _) => drop(flags.0.insert(name, values)),
                (Treatment::Fixed(accepted), Some(value))
                    if !accepted.contains(&value.as_str()) =>
                {
                    bail!(
                        "--{name}={value}: a test cluster supports only {}",
                        accepted[0]
                    )
                }
                _ => {}
            }
        }
        Ok(flags)
    }

    /// Whether the flag `name` is given and has not been read yet.
    pub(super) fn has(&self, name: &str) -> bool {
        self.0.contains_key(name)
    }

    /// The name of a flag that begins with `prefix`, is given, and has not been read yet.
    pub(super) fn first_with(&self, prefix: &str) -> Option<&'static str> {
        self.0.keys().copied().find(|name| name.starts_with(prefix))
    }

    /// All values of a flag that may be repeated.
    pub(super) fn repeated(&mut self, name: &str) -> Vec<String> {
        self.0.remove(name).unwrap_or_default()
    }

    /// The items of a flag that may be repeated, and whose values are lists with commas.
    pub(super) fn list(&mut self, name: &str) -> Vec<String> {
        let values = self.repeated(name);
        values.iter().flat_map(|value| csv_fields(value)).collect()
    }

    /// The last value of a flag. An empty value counts as none.
    pub(super) fn text(&mut self, name: &str) -> Option<String> {
        self.repeated(name).pop().filter(|value| !value.is_empty())
    }

    pub(super) fn path(&mut self, name: &str) -> Option<PathBuf> {
        self.text(name).map(PathBuf::from)
    }

    /// The last value of a flag, parsed.
    pub(super) fn parsed<T: FromStr<Err: Display>>(&mut self, name: &str) -> Result<Option<T>> {
        let parse = |text: String| {
            text.parse()
                .map_err(|error| anyhow!("--{name}={text}: {error}"))
        };
        self.text(name).map(parse).transpose()
    }

    /// Fails if a flag has not been read.
    pub(super) fn finish(self) -> Result<()> {
        match self.0.keys().next() {
            Some(name) => bail!("--{name}: a test cluster would ignore this flag"),
            None => Ok(()),
        }
    }
}

/// Splits an argument into the name of a flag and the value that is attached to it.
fn split(argument: &str) -> Result<(String, Option<&str>)> {
    if let Some(long) = argument.strip_prefix("--") {
        let (name, value) = match long.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (long, None),
        };
        return Ok((name.replace('_', "-"), value));
    }
    match argument.strip_prefix("-v") {
        Some("") => Ok(("v".to_owned(), None)),
        Some(level) => Ok(("v".to_owned(), Some(level.trim_start_matches('=')))),
        None if argument.starts_with('-') => bail!("unknown shorthand flag in {argument}"),
        None => bail!("kube-apiserver does not take any arguments, got {argument:?}"),
    }
}

/// Parses a boolean as Go does.
pub(super) fn boolean(text: &str) -> Result<bool> {
    let value = corten_syntax::boolean::parse(text);
    value.with_context(|| format!("{text:?} is neither true nor false"))
}

/// The fields of one line of CSV. A comma between double quotes belongs to its field.
pub(super) fn csv_fields(line: &str) -> Vec<String> {
    if line.is_empty() {
        return Vec::new();
    }
    let mut is_quoted = false;
    let is_separator = |character| {
        is_quoted ^= character == '"';
        character == ',' && !is_quoted
    };
    let unquote = |field: &str| {
        let inner = field
            .strip_prefix('"')
            .and_then(|rest| rest.strip_suffix('"'));
        inner.map_or_else(|| field.to_owned(), |inner| inner.replace("\"\"", "\""))
    };
    line.split(is_separator).map(unquote).collect()
}
