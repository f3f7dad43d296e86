//! `corten debug bundle`: one archive with what is needed to diagnose a host.
//!
//! Invariant: only allow-listed sources, object fields and settings are collected. A source that fails is
//! noted in the index and does not fail the bundle, which is taken when things are broken.

mod fields;
mod logs;

use std::fmt::Write as _;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result};
use futures::future::join_all;
use jiff::Timestamp;

use crate::cluster::roles::Role;
use crate::host::config::Installation;
use crate::host::release::installed;
use crate::host::units::Unit;
use crate::host::{certificates, health, probe};

/// Time between the two samples of the metrics, which together give rates.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
/// Time limit of each request to a unit, the store or the API.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The commands whose output goes into a debug bundle, each as file name, program and arguments. Process lists are left
/// out, because command lines may hold passwords.
const COMMANDS: [(&str, &str, &[&str]); 6] = [
    ("kernel", "uname", &["-a"]),
    ("disks", "df", &["--local", "--human-readable", "--output"]),
    ("addresses", "ip", &["address"]),
    ("routes", "ip", &["route", "show", "table", "all"]),
    ("nftables", "nft", &["list", "ruleset"]),
    ("conntrack", "conntrack", &["--stats"]),
];
/// The files below `/proc` that are copied into a debug bundle.
const PROC_FILES: [&str; 6] = [
    "loadavg",
    "meminfo",
    "diskstats",
    "pressure/cpu",
    "pressure/memory",
    "pressure/io",
];

/// Writes this host's debug bundle to `output` as a `.tar.zst` with mode 0600, with the logs of the last `since`.
/// Returns the bundle's index. Fails only if `output` exists or cannot be written.
pub async fn create(installation: &Installation, since: Duration, output: &Path) -> Result<String> {
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(output);
    let file = file.with_context(|| format!("cannot create {}", output.display()))?;
    let since = Timestamp::now()
        .checked_sub(since)
        .unwrap_or(Timestamp::UNIX_EPOCH);
    let written = Box::pin(collect(installation, since, file)).await;
    if written.is_err() {
        // Remove a partial archive, because it only takes space, probably on a disk that is already full.
        let _ = std::fs::remove_file(output);
    }
    written.with_context(|| format!("cannot write {}", output.display()))
}

async fn collect(installation: &Installation, since: Timestamp, file: File) -> Result<String> {
    let mut archive = Archive {
        installation,
        tar: tar::Builder::new(zstd::Encoder::new(file, 0)?),
        index: String::new(),
    };
    let second_sample = tokio::time::Instant::now() + SAMPLE_INTERVAL;
    archive.add_pages("/metrics", "metrics-1.txt").await?;
    tokio::time::sleep_until(second_sample).await;
    archive.add_pages("/metrics", "metrics-2.txt").await?;
    archive.add_pages("/version", "version.json").await?;
    archive.add_pages("/readyz?verbose", "readyz.txt").await?;
    for unit in installation.all_units() {
        let name = unit.name();
        archive.add(
            &format!("{name}/log.txt"),
            logs::of_unit(installation, unit, since).await,
        )?;
        if matches!(unit, Unit::Role(Role::Scheduler | Role::Controllers)) {
            archive.add(
                &format!("{name}/loops.txt"),
                probe::get(installation, unit, "/debug/loops").await,
            )?;
        }
    }
    archive.add("summary.txt", summary(installation).await)?;
    archive.add("problems.txt", Ok(Box::pin(problems(installation)).await))?;
    // The settings are loaded again, because `installation` has the defaults in their place if they cannot be read.
    let settings = Installation::load(&installation.layout);
    archive.add(
        "settings.json",
        settings.and_then(|own| fields::settings(&own)),
    )?;
    archive.add_system().await?;
    // Collect the store's members and the API objects only on a server. A worker's credentials may read neither the
    // store nor other nodes' objects.
    if installation.is_server() {
        archive.add("store/members.txt", Box::pin(members(installation)).await)?;
        let lists = fields::RESOURCES
            .iter()
            .map(|resource| resource.list(installation));
        for (resource, list) in fields::RESOURCES.iter().zip(join_all(lists).await) {
            archive.add(&format!("objects/{}.jsonl", resource.name), list)?;
        }
    }
    let index = archive.index.clone();
    archive.add("index.txt", Ok(index.clone()))?;
    archive.tar.into_inner()?.finish()?.sync_all()?;
    Ok(index)
}

struct Archive<'a> {
    installation: &'a Installation,
    tar: tar::Builder<zstd::Encoder<'static, File>>,
    /// The text of the bundle's index, with one line for each source: its size in bytes, or why it is missing.
    index: String,
}

impl Archive<'_> {
    fn add(&mut self, name: &str, content: Result<String>) -> Result<()> {
        match content {
            Err(error) => writeln!(self.index, "   failed  {name}: {error:#}")?,
            Ok(content) => {
                let mut header = tar::Header::new_gnu();
                header.set_size(content.len() as u64);
                header.set_mode(0o600);
                header.set_uid(0);
                header.set_gid(0);
                header.set_mtime(Timestamp::now().as_second().unsigned_abs());
                let path = Path::new(&self.installation.host.name).join(name);
                self.tar
                    .append_data(&mut header, path, content.as_bytes())?;
                writeln!(self.index, "{:>9}  {name}", content.len())?;
            }
        }
        Ok(())
    }

    /// Requests `path` from the admin port of each unit, and adds each response to the bundle as `<unit>/<file>`. The
    /// requests are concurrent, so all hung units together cost one timeout.
    async fn add_pages(&mut self, path: &str, file: &str) -> Result<()> {
        let installation = self.installation;
        let units = installation.all_units();
        let pages = units
            .iter()
            .map(|unit| probe::get_within(installation, *unit, path, TIMEOUT));
        for (unit, page) in units.iter().zip(join_all(pages).await) {
            self.add(&format!("{}/{file}", unit.name()), page)?;
        }
        Ok(())
    }

    async fn add_system(&mut self) -> Result<()> {
        for (name, program, args) in COMMANDS {
            let output = corten_base::command::run(program, args, "").await;
            self.add(&format!("system/{name}.txt"), output.map_err(Into::into))?;
        }
        for name in PROC_FILES {
            let content = std::fs::read_to_string(format!("/proc/{name}"));
            self.add(&format!("system/{name}.txt"), content.map_err(Into::into))?;
        }
        self.add("system/oom.txt", logs::oom_kills().await)
    }
}

async fn summary(installation: &Installation) -> Result<String> {
    let mut text = format!("taken at {}\n\n", Timestamp::now());
    for unit in installation.all_units() {
        let release = installed::active(&installation.layout, unit)
            .unwrap_or_else(|error| format!("{error:#}"));
        let state = match installation.units().pid(unit).await {
            Ok(Some(pid)) => format!("pid {pid}"),
            Ok(None) => "not running".to_owned(),
            Err(error) => format!("{error:#}"),
        };
        writeln!(text, "{}: {state}, release {release}", unit.name())?;
    }
    text.push('\n');
    for (name, expires) in certificates::expiries(installation) {
        writeln!(text, "certificate {name} expires at {expires}")?;
    }
    Ok(text)
}

async fn problems(installation: &Installation) -> String {
    let problems = health::survey(installation).await.problems;
    let lines = problems.iter().map(|problem| format!("{problem}\n"));
    lines.collect()
}

async fn members(installation: &Installation) -> Result<String> {
    let store = installation.store();
    let mut text = String::new();
    // List the store's members with a serializable read, so that the debug bundle gets them even if the store has no
    // quorum.
    let members = tokio::time::timeout(TIMEOUT, Box::pin(store.members_serializable())).await??;
    for member in members {
        let status = Box::pin(store.status_of(&member))
            .await
            .map_err(|error| format!("{error:#}"));
        writeln!(text, "{member:#?}\n{status:#?}")?;
    }
    Ok(text)
}
