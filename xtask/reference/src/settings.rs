//! The reference of settings: a page for `cluster.toml`, and one for each role's file.
//!
//! Keys, types and meanings come from the structs that the files are parsed into. Defaults come from those structs'
//! `Default`, and flags from clap.

use std::fmt::Write;

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, Command};
use corten_base::config::to_table;
use syn::{GenericArgument, Item, ItemEnum, ItemStruct, PathArguments, Type};
use toml::Table;

use crate::Pages;
use crate::source::{Found, Sources, derives, paragraphs, serde_option};

/// A configuration file, and where its type is declared.
struct ConfigFile {
    /// The file name of this configuration file's reference page, without the extension.
    page: &'static str,
    title: &'static str,
    /// The path of the source file that declares the configuration's struct, and the name of that struct.
    declared: (&'static str, &'static str),
    defaults: Table,
    /// The command line of the component that reads this configuration file, with the flags that correspond to its
    /// settings.
    flags: Command,
}

/// How a field of a configuration struct appears in the TOML file, judging by the field's Rust type: as a single value
/// or as a table.
enum Shape {
    /// A single value, with the name of its type for the reader.
    Value(String),
    /// A table whose keys are the fields of this struct.
    Table(Box<Found>),
}

fn config_files() -> Result<[ConfigFile; 7]> {
    fn flags<Flags: Args>() -> Command {
        Flags::augment_args(Command::new("role"))
    }
    Ok([
        ConfigFile {
            page: "cluster",
            title: "`cluster.toml`",
            declared: ("corten/src/host/config.rs", "ClusterConfig"),
            defaults: to_table(&corten::host::config::ClusterConfig::default())?,
            flags: Command::new("none"),
        },
        ConfigFile {
            page: "store",
            title: "the store",
            declared: ("store/src/config.rs", "Config"),
            defaults: to_table(&corten_store::Config::default())?,
            flags: flags::<corten_store::Config>(),
        },
        ConfigFile {
            page: "apiserver",
            title: "the API server",
            declared: ("apiserver/src/config.rs", "Config"),
            defaults: to_table(&corten_apiserver::Config::default())?,
            flags: flags::<corten_apiserver::Config>(),
        },
        ConfigFile {
            page: "scheduler",
            title: "the scheduler",
            declared: ("scheduler/src/config.rs", "Config"),
            defaults: to_table(&corten_scheduler::Config::default())?,
            flags: flags::<corten_scheduler::config::Flags>(),
        },
        ConfigFile {
            page: "controllers",
            title: "the controllers",
            declared: ("controllers/src/config.rs", "Config"),
            defaults: to_table(&corten_controllers::Config::default())?,
            flags: flags::<corten_controllers::Config>(),
        },
        ConfigFile {
            page: "node-agent",
            title: "the node agent",
            declared: ("node-agent/src/config.rs", "Config"),
            defaults: to_table(&corten_node_agent::Config::default())?,
            flags: flags::<corten_node_agent::agent::cli::Args>(),
        },
        ConfigFile {
            page: "proxy",
            title: "the proxy",
            declared: ("proxy/src/config.rs", "Config"),
            defaults: to_table(&corten_proxy::Config::default())?,
            flags: flags::<corten_proxy::Config>(),
        },
    ])
}

/// Returns the page of each configuration file. Fails if a setting has no doc comment.
pub(crate) fn pages(sources: &Sources) -> Result<Pages> {
    let mut pages = Pages::new();
    for file in config_files()? {
        let (path, name) = file.declared;
        let declared = find_type(sources, name, path)?.with_context(|| format!("no {name}"))?;
        let mut writer = Writer {
            sources,
            flags: &file.flags,
            page: format!("# Settings of {}\n\n", file.title),
            undocumented: Vec::new(),
        };
        let place = match file.page {
            "cluster" => "the cluster's configuration".to_owned(),
            role => format!("`[roles.{role}]` in the cluster's configuration"),
        };
        writeln!(
            writer.page,
            "These are the keys of {place}. [Settings](../settings.md) says how to change them."
        )?;
        writer.describe_table("", &declared, &file.defaults)?;
        ensure!(
            writer.undocumented.is_empty(),
            "these settings of {path} have no doc comment: {}",
            writer.undocumented.join(", ")
        );
        pages.insert(format!("settings/{}.md", file.page), writer.page);
    }
    Ok(pages)
}

/// Writes the page of one configuration file.
struct Writer<'a> {
    sources: &'a Sources,
    flags: &'a Command,
    page: String,
    /// The keys whose fields have no doc comment.
    undocumented: Vec<String>,
}

impl Writer<'_> {
    /// Appends a section for each key of a table. `prefix` is the table's name and a dot, or empty at the top.
    fn describe_table(&mut self, prefix: &str, declared: &Found, defaults: &Table) -> Result<()> {
        let Item::Struct(ItemStruct { attrs, fields, .. }) = &declared.item else {
            bail!("the table `{prefix}` is not a struct");
        };
        let rule = serde_option(attrs, "rename_all")?;
        for field in fields {
            if serde_option(&field.attrs, "skip")?.is_some() {
                continue;
            }
            let name = field.ident.as_ref().context("a named field")?.to_string();
            let renamed = serde_option(&field.attrs, "rename")?;
            let key = renamed.map_or_else(|| rename(&name, rule.as_deref()), Ok)?;
            let default = defaults.get(&key);
            match shape(self.sources, &field.ty, &declared.path)? {
                Shape::Table(inner) => {
                    let defaults = default.and_then(|value| value.as_table()).cloned();
                    let prefix = format!("{prefix}{key}.");
                    self.describe_table(&prefix, &inner, &defaults.unwrap_or_default())?;
                }
                Shape::Value(type_name) => {
                    let meaning = paragraphs(&field.attrs).join(" ");
                    if meaning.is_empty() {
                        self.undocumented.push(format!("{prefix}{key}"));
                    }
                    writeln!(self.page, "\n## `{prefix}{key}`\n\n{meaning}\n")?;
                    writeln!(self.page, "- Type: {type_name}")?;
                    self.describe_default_and_flag(&name, default)?;
                }
            }
        }
        Ok(())
    }

    fn describe_default_and_flag(
        &mut self,
        field: &str,
        default: Option<&toml::Value>,
    ) -> Result<()> {
        let default = default.map(ToString::to_string);
        if let Some(default) = default.filter(|text| !["\"\"", "[]", "{}"].contains(&&**text)) {
            writeln!(self.page, "- Default: `{default}`")?;
        }
        let mut flags = self.flags.get_arguments();
        let flag = flags.find(|flag| flag.get_id() == field);
        if let Some(long) = flag.and_then(|flag| flag.get_long()) {
            writeln!(self.page, "- Flag: `--{long}`")?;
        }
        Ok(())
    }
}

/// Determines from its Rust type whether a setting is a single value or a table in the configuration file. `path` is
/// the source file that declares the setting's field.
fn shape(sources: &Sources, field_type: &Type, path: &str) -> Result<Shape> {
    let Type::Path(type_path) = field_type else {
        bail!("a setting in {path} has a type without a name");
    };
    let last = type_path.path.segments.last().context("a type's name")?;
    let name = last.ident.to_string();
    let inner = || match &last.arguments {
        PathArguments::AngleBracketed(generics) => match generics.args.last() {
            Some(GenericArgument::Type(inner)) => shape(sources, inner, path),
            _ => bail!("{name} in {path} has no type argument"),
        },
        _ => bail!("{name} in {path} has no type argument"),
    };
    let element = || match inner()? {
        Shape::Value(element) => anyhow::Ok(element),
        Shape::Table(_) => Ok("table".to_owned()),
    };
    let type_name = match name.as_str() {
        "Option" => return inner(),
        "Vec" | "BTreeSet" => format!("array; each item: {}", element()?),
        "BTreeMap" => format!("table; each value: {}", element()?),
        "PerFamily" => format!("{}, or one of each IP family with a comma", element()?),
        "Table" => "table".to_owned(),
        "bool" => "boolean".to_owned(),
        "String" => "string".to_owned(),
        "PathBuf" => "path".to_owned(),
        "IpAddr" => "IP address".to_owned(),
        "IpNet" => "CIDR".to_owned(),
        "SocketAddr" => "IP address and port".to_owned(),
        "f64" => "number".to_owned(),
        "u8" | "u16" | "u32" | "u64" | "usize" | "i64" | "ApiLevel" => "integer".to_owned(),
        _ if name.starts_with("NonZero") => "integer above 0".to_owned(),
        _ => {
            let found = find_type(sources, &name, path)?;
            let found = found.with_context(|| format!("the type {name} in {path} is unknown"))?;
            match &found.item {
                Item::Enum(declared) => variants(declared)?,
                _ => return Ok(Shape::Table(Box::new(found))),
            }
        }
    };
    Ok(Shape::Value(type_name))
}

/// The values that a file can give for an enum, as a phrase.
fn variants(declared: &ItemEnum) -> Result<String> {
    let rule = serde_option(&declared.attrs, "rename_all")?;
    let mut names = Vec::new();
    for variant in &declared.variants {
        names.push(rename(&variant.ident.to_string(), rule.as_deref())?);
    }
    Ok(format!("one of `{}`", names.join("`, `")))
}

/// The name that serde gives to a field or a variant under a rule of `rename_all`.
fn rename(name: &str, rule: Option<&str>) -> Result<String> {
    match rule {
        None => Ok(name.to_owned()),
        Some("lowercase") => Ok(name.to_lowercase()),
        Some("kebab-case") => {
            let mut renamed = String::new();
            for character in name.replace('_', "-").chars() {
                if character.is_uppercase() && !renamed.is_empty() {
                    renamed.push('-');
                }
                renamed.push(character.to_ascii_lowercase());
            }
            Ok(renamed)
        }
        Some(other) => bail!("the reference does not know serde's rule {other}"),
    }
}

/// Finds the deserializable struct or enum with this name. Of several, it takes the one whose path begins most like
/// `near`, the path of the file that uses the type.
fn find_type(sources: &Sources, name: &str, near: &str) -> Result<Option<Found>> {
    let mut candidates = sources.items_near(&format!("struct {name} "))?;
    candidates.extend(sources.items_near(&format!("enum {name} "))?);
    candidates.retain(|found| match &found.item {
        Item::Struct(ItemStruct { ident, attrs, .. })
        | Item::Enum(ItemEnum { ident, attrs, .. }) => {
            ident == name && derives(attrs, "Deserialize")
        }
        _ => false,
    });
    let common_prefix = |found: &Found| {
        let pairs = found.path.bytes().zip(near.bytes());
        pairs.take_while(|(left, right)| left == right).count()
    };
    Ok(candidates.into_iter().max_by_key(common_prefix))
}
