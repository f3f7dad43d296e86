//! Parses the command line by the rules of Go's package `flag`, and reads the variables `ETCD_*` as etcd does.
//!
//! Invariant: every flag in [`Flags`] is accepted by this program, and its value has the flag's type.

use std::collections::BTreeMap;
use std::ffi::OsString;

use anyhow::{Context, Result, anyhow, bail, ensure};

use super::known::{self, Flag, Treatment, Type};

/// What the command line asks for.
#[derive(Debug)]
pub(super) enum Command {
    Help,
    Version,
    Serve(Flags),
}

/// The last value of each flag that is given. Numbers are decimal, and booleans are `true` or `false`.
#[derive(Debug, Default)]
pub(super) struct Flags(BTreeMap<&'static str, String>);

impl Command {
    /// Parses `arguments`, and adds the flags that `variable` finds in the environment. Fails on an unknown or refused
    /// flag, and on a value of the wrong type.
    pub(super) fn parse(
        arguments: Vec<OsString>,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self> {
        let texts: Result<Vec<_>, _> = arguments.into_iter().map(OsString::into_string).collect();
        let texts = texts.map_err(|text| anyhow!("the argument {text:?} is not UTF-8"))?;
        let mut rest = texts.iter().map(String::as_str);
        let mut flags = Flags::default();
        while let Some(argument) = rest.next() {
            if argument == "--" && rest.len() == 0 {
                break;
            }
            let (name, value) = split(argument)?;
            if matches!(name, "h" | "help") {
                return Ok(Self::Help);
            }
            let flag = known::all().find(|flag| flag.name == name);
            let flag = flag.with_context(|| format!("flag provided but not defined: -{name}"))?;
            let value = match (value, flag.treatment) {
                (Some(value), _) => Some(value),
                (None, Treatment::Refused) => Some(""),
                (None, _) if flag.kind == Type::Boolean => Some("true"),
                (None, _) => rest.next(),
            };
            let value = value.with_context(|| format!("flag needs an argument: -{name}"))?;
            flags.set(flag, value)?;
        }
        if flags.text("version") == Some("true") {
            return Ok(Self::Version);
        }
        flags.add_environment(variable)?;
        Ok(Self::Serve(flags))
    }
}

impl Flags {
    /// The value of the flag `name`. An empty value counts as none.
    pub(super) fn text(&self, name: &str) -> Option<&str> {
        let value = self.0.get(name).map(String::as_str);
        value.filter(|value| !value.is_empty())
    }

    /// The value of the numeric flag `name`. Fails if it does not fit into `T`.
    pub(super) fn number<T: std::str::FromStr>(&self, name: &str) -> Result<Option<T>> {
        let parse = |text: &str| {
            let number = text.parse().ok();
            number.with_context(|| format!("--{name}={text}: the value is out of range"))
        };
        self.text(name).map(parse).transpose()
    }

    fn set(&mut self, flag: Flag, text: &str) -> Result<()> {
        let name = flag.name;
        ensure!(
            flag.treatment != Treatment::Refused,
            "--{name}: a test cluster does not support this flag"
        );
        let value = normalize(flag.kind, text);
        let value = value.with_context(|| format!("invalid value {text:?} for flag -{name}"))?;
        if let Treatment::Fixed(accepted) = flag.treatment {
            ensure!(
                normalize(flag.kind, accepted).as_ref() == Some(&value),
                "--{name}={text}: a test cluster supports only {accepted}"
            );
        }
        self.0.insert(name, value);
        Ok(())
    }

    /// Adds the flags that variables set, as `ETCD_DATA_DIR` sets `--data-dir`. etcd ignores `ETCD_VERSION`, which many
    /// Makefiles export.
    fn add_environment(&mut self, variable: impl Fn(&str) -> Option<String>) -> Result<()> {
        for flag in known::all().filter(|flag| flag.name != "version") {
            let name = format!("ETCD_{}", flag.name.to_uppercase().replace('-', "_"));
            let Some(value) = variable(&name).filter(|value| !value.is_empty()) else {
                continue;
            };
            ensure!(
                !self.0.contains_key(flag.name),
                "the variable {name} conflicts with the flag --{}: remove one of them",
                flag.name
            );
            self.set(flag, &value).context(name)?;
        }
        Ok(())
    }
}

/// Splits an argument such as `-name`, `--name` or `--name=value`.
fn split(argument: &str) -> Result<(&str, Option<&str>)> {
    let flag = argument.strip_prefix("--").or(argument.strip_prefix('-'));
    let Some(flag) = flag.filter(|flag| !flag.is_empty() && !flag.starts_with(['-', '='])) else {
        bail!("{argument:?} is not a valid flag");
    };
    Ok(match flag.split_once('=') {
        Some((name, value)) => (name, Some(value)),
        None => (flag, None),
    })
}

/// The one spelling of all that Go accepts for the value `text`. `None` if `text` does not have the type `kind`.
fn normalize(kind: Type, text: &str) -> Option<String> {
    match kind {
        Type::Text => Some(text.to_owned()),
        Type::Boolean => corten_syntax::boolean::parse(text).map(|value| value.to_string()),
        Type::Unsigned => unsigned(text).map(|number| number.to_string()),
        Type::Signed => {
            let number = match text.strip_prefix('-') {
                Some(digits) => 0_i64.checked_sub_unsigned(unsigned(digits)?)?,
                None => i64::try_from(unsigned(text.strip_prefix('+').unwrap_or(text))?).ok()?,
            };
            Some(number.to_string())
        }
        Type::Duration => {
            let duration = corten_syntax::duration::parse(text).ok()?;
            Some(duration.as_nanos().to_string())
        }
    }
}

/// Parses an integer literal of Go, whose prefix selects the base, and whose digits may be grouped by underscores.
fn unsigned(text: &str) -> Option<u64> {
    let is_literal = text.starts_with(|first: char| first.is_ascii_digit())
        && !text.ends_with('_')
        && !text.contains("__")
        && !text.contains('+');
    let text = text.to_ascii_lowercase();
    let (radix, digits) = match text.split_at_checked(2) {
        Some(("0x", digits)) => (16, digits),
        Some(("0o", digits)) => (8, digits),
        Some(("0b", digits)) => (2, digits),
        _ if text.starts_with('0') => (8, text.as_str()),
        _ => (10, text.as_str()),
    };
    let number = u64::from_str_radix(&digits.replace('_', ""), radix);
    number.ok().filter(|_| is_literal)
}
