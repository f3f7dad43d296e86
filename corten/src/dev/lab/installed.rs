//! The hosts of a lab that `corten init` and `corten join` set up, each below its own root directory.

use std::io::Write;
use std::process::{Command, Stdio};

use anyhow::{Result, ensure};
use corten_base::pki::write_public;
use nix::sys::signal::Signal;

use super::{Host, Lab, STOP_TIMEOUT};
use crate::cluster::roles::Role;
use crate::cluster::{DISK_LEFT_PERCENT, DISK_USED_PERCENT, PartFlags, Stack};
use crate::host::config::{ClusterConfig, HostConfig, Stage};
use crate::host::detach;
use crate::host::layout::Layout;
use crate::host::units::{Children, Unit};

impl Lab {
    /// The directories of a host.
    pub fn layout(&self, host: &str) -> Result<Layout> {
        Ok(self.plan.layout(self.host(host)?))
    }

    /// The process ID of a host's daemon while it runs.
    pub fn daemon_pid(&self, host: &str) -> Result<Option<i32>> {
        Ok(Children::new(&self.layout(host)?).running(Unit::Host))
    }

    /// Prepares a command that runs `corten` with `args` on the lab host `host`.
    pub fn corten_command(&self, host: &str, args: &[&str]) -> Result<Command> {
        let mut command = self.on_host(host, &self.binary.to_string_lossy())?;
        command.args(args).envs(self.role_env.clone());
        Ok(command)
    }

    /// Runs `corten` on a host and returns its standard output; on failure the error has all that it printed.
    pub fn corten(&self, host: &str, args: &[&str], input: &str) -> Result<String> {
        let mut command = self.corten_command(host, args)?;
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        if let Some(mut stdin) = child.stdin.take() {
            // Ignore write errors, because `corten` may exit without reading its standard input.
            let _ = stdin.write_all(input.as_bytes());
        }
        let output = child.wait_with_output()?;
        let [stdout, stderr] =
            [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        ensure!(
            output.status.success(),
            "corten {} on {host}: {stdout}{stderr}",
            args.join(" ")
        );
        Ok(stdout.into_owned())
    }

    /// Adds lines of TOML to a role's settings on a host. They apply from the role's next start.
    pub fn override_setting(&self, host: &str, role: Role, settings: &str) -> Result<()> {
        let path = self.layout(host)?.role_overrides(role);
        let mut table: toml::Table = std::fs::read_to_string(&path).unwrap_or_default().parse()?;
        table.extend(settings.parse::<toml::Table>()?);
        Ok(write_public(&path, &toml::to_string(&table)?)?)
    }

    /// Applies `flags` to the `[networks]` table in the settings of the lab's first host and of every installed
    /// host. Each role uses the new settings from its next start.
    pub fn set_parts(&self, flags: &PartFlags) -> Result<()> {
        for host in &self.plan.hosts {
            let layout = self.plan.layout(host);
            let saved = ClusterConfig::load_if_any(&layout)?;
            if let Some(mut cluster) =
                saved.or_else(|| (host.index == 1).then(ClusterConfig::default))
            {
                flags.apply(&mut cluster.networks);
                cluster.save(&layout)?;
            }
        }
        Ok(())
    }

    /// Writes the node agent's overrides for each lab host, because all hosts share this machine's disk and images.
    pub(super) fn write_overrides(&self) -> Result<()> {
        for host in &self.plan.hosts {
            let text = format!(
                "image_gc_high_threshold = {DISK_USED_PERCENT}\nimage_gc_low_threshold = {}\n\
                 pressure_disk_percent = {DISK_LEFT_PERCENT}\nadditional_image_store = {:?}\nregistries = {:?}\n",
                DISK_USED_PERCENT - 2,
                crate::host::usual_image_store(),
                self.plan.host_dir(host).join("registries"),
            );
            write_public(
                &self.plan.layout(host).role_overrides(Role::NodeAgent),
                &text,
            )?;
        }
        Ok(())
    }

    /// Starts the lab's hosts that are already installed, then installs the remaining hosts with `corten init` or
    /// `corten join`.
    pub fn start(&self) -> Result<()> {
        let mut missing = Vec::new();
        for host in &self.plan.hosts {
            match HostConfig::load(&self.plan.layout(host))? {
                Some(config) if config.stage == Stage::Installed => {
                    self.start_host(&host.name, None)?
                }
                _ => missing.push(host),
            }
        }
        // Pass `--ip-family` only if it is not the default, because the flag would replace the networks of a
        // `cluster.toml` that was written beforehand.
        let init = match self.plan.stack {
            Stack::Ipv4 => vec!["init"],
            stack => vec!["init", "--ip-family", stack.name()],
        };
        for host in missing {
            let taint = host
                .roles
                .contains(&Role::NodeAgent)
                .then_some("--no-taint");
            let kind = if host.roles.contains(&Role::Store) {
                "server"
            } else {
                "node"
            };
            let mut servers = self
                .plan
                .hosts
                .iter()
                .filter(|other| other.name != host.name);
            let (verb, token) = match servers.find(|other| self.pid(other, Role::Store).is_some()) {
                None => (&init[..], String::new()),
                Some(server) => (
                    &["join", "--token-file", "-"][..],
                    self.corten(&server.name, &["token", "create", kind], "")?,
                ),
            };
            self.corten(&host.name, &[verb, taint.as_slice()].concat(), &token)?;
        }
        Ok(())
    }

    /// Sends `signal` to one role of `host`, or to its daemon and all roles if `role` is `None`, and waits for them to
    /// exit. The processes stay stopped until `start_host` is called.
    pub(super) fn signal_units(
        &self,
        host: &Host,
        role: Option<Role>,
        signal: Signal,
    ) -> Result<()> {
        let children = Children::new(&self.plan.layout(host));
        let all = std::iter::once(Unit::Host).chain(Role::ALL.into_iter().rev().map(Unit::Role));
        let mut pids = Vec::new();
        for unit in all.filter(|unit| role.is_none_or(|role| *unit == role.into())) {
            children.mark_stopped(unit)?;
            if let Some(pid) = children.running(unit) {
                detach::signal(pid, signal)?;
                pids.push(pid);
            }
        }
        pids.into_iter()
            .try_for_each(|pid| detach::wait_gone(pid, STOP_TIMEOUT))
    }
}
