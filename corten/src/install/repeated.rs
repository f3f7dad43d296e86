//! Compares the flags of a repeated `init`, `join` or `restore` with what the first run has saved in `host.toml`.
//!
//! Invariant: a flag that cannot take effect any more is refused or reported, together with a way that keeps the data.

use anyhow::{Result, bail};

use super::HostOptions;
use crate::host::config::{HostConfig, Manager, Stage};
use crate::host::steps::Progress;

impl HostOptions {
    /// Fails if these flags give `host` another name or address. Reports each other flag that has no effect on it.
    pub(super) fn check_unchanged(&self, host: &HostConfig, progress: Progress<'_>) -> Result<()> {
        let HostConfig { name, ip, .. } = host;
        if self.name.as_ref().is_some_and(|given| given != name) {
            bail!(
                "this host was set up as {name}, and a host cannot be renamed; leave out --name. \
                 Another name needs `corten reset` first, which deletes this host's data"
            );
        }
        if let Some(given) = self
            .node_ip
            .filter(|given| !given.contains(ip) && !crate::host::is_detected(Some(*given)))
        {
            let given = Vec::from_iter(given.iter().map(ToString::to_string)).join(",");
            let remedy = match host.stage {
                Stage::Installed => format!(
                    "to move it and keep its data, run `corten host take-over --node-ip {given}` \
                     once it no longer has {ip}"
                ),
                _ => "finish the installation at that address, or undo it with `corten reset`"
                    .to_owned(),
            };
            bail!("this host was set up with the address {ip}; {remedy}");
        }
        for (flag, remedy) in self.without_effect(host) {
            let message =
                format!("{flag} has no effect, because {name} is set up already; {remedy}");
            progress("ignored", &message);
        }
        Ok(())
    }

    /// What `--node-ip` asks for beyond the address that `host` has, each with the way to get that.
    fn addresses_without_effect(&self, host: &HostConfig) -> Vec<(&'static str, String)> {
        let mut found = Vec::new();
        if self.node_ip.is_some() && crate::host::is_detected(self.node_ip) && !host.is_ip_detected
        {
            let remedy = "to let a cloud choose the Node's addresses, set are_node_ips_detected = true in \
                          /etc/corten/roles/node-agent.toml";
            found.push(("--node-ip", remedy.to_owned()));
        }
        let given = self.node_ip.iter().flat_map(|given| given.iter());
        for ip in given
            .filter(|ip| !ip.is_unspecified() && **ip != host.ip && Some(**ip) != host.secondary_ip)
        {
            let remedy = format!(
                "set secondary_ip = \"{ip}\" in /etc/corten/host.toml (see docs/guides/dual-stack.md)"
            );
            found.push(("the second address of --node-ip", remedy));
        }
        found
    }

    /// The flags that ask for something else than `host` has, each with the way to get that.
    fn without_effect(&self, host: &HostConfig) -> Vec<(&'static str, String)> {
        let name = &host.name;
        let mut found = Vec::new();
        for (key, value) in &self.labels {
            if host.labels.get(key) != Some(value) {
                let remedy = format!("run `kubectl label --overwrite node {name} {key}={value}`");
                found.push(("--node-label", remedy));
            }
        }
        for taint in &self.taints {
            if !host.taints.contains(taint) {
                let remedy = format!("run `kubectl taint --overwrite node {name} {taint}`");
                found.push(("--node-taint", remedy));
            }
        }
        if self.no_taint && host.tainted {
            let remedy =
                format!("run `kubectl taint node {name} node-role.kubernetes.io/control-plane-`");
            found.push(("--no-taint", remedy));
        }
        let in_role_file = |key: &str, value: &dyn std::fmt::Display| {
            format!(
                "set {key} = {value} in /etc/corten/roles/node-agent.toml, and run `corten host restart node-agent`"
            )
        };
        if let Some(cpu) = self.reserved_cpu
            && host.reserved_cpu_milli != Some(cpu)
        {
            found.push(("--reserved-cpu", in_role_file("reserved_cpu_milli", &cpu)));
        }
        if let Some(bytes) = self.reserved_memory
            && host.reserved_memory_bytes != Some(bytes)
        {
            let remedy = in_role_file("reserved_memory_bytes", &bytes);
            found.push(("--reserved-memory", remedy));
        }
        if let Some(id) = &self.provider_id
            && host.provider_id.as_ref() != Some(id)
        {
            found.push((
                "--provider-id",
                in_role_file("provider_id", &format!("{id:?}")),
            ));
        }
        if let Some(ips) = self.node_external_ip
            && host.external_ips != ips.to_vec()
        {
            let list = format!("{:?}", Vec::from_iter(ips.iter().map(ToString::to_string)));
            found.push((
                "--node-external-ip",
                in_role_file("node_external_ips", &list),
            ));
        }
        found.extend(self.addresses_without_effect(host));
        if self.run_roles && host.manager == Manager::Systemd {
            found.push((
                "--run-roles",
                "systemd goes on running its roles".to_owned(),
            ));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    const HOST: &str = r#"
        name = "h1"
        ip = "10.0.0.1"
        kind = "server"
        manager = "systemd"
        stage = "installed"
        tainted = true
        labels = { disk = "ssd" }
        servers = []
    "#;

    fn options(flags: &str) -> HostOptions {
        let command = HostOptions::augment_args(Command::new("init").no_binary_name(true));
        HostOptions::from_arg_matches(&command.get_matches_from(flags.split(' '))).unwrap()
    }

    #[test]
    fn each_flag_that_differs_from_the_first_run_is_reported() {
        let host = toml::from_str(HOST).unwrap();
        let same = options("--node-label=disk=ssd --node-ip=10.0.0.1");
        assert_eq!(same.without_effect(&host), []);
        for flag in [
            "--node-label=disk=hdd",
            "--node-taint=a=b:NoSchedule",
            "--no-taint",
            "--reserved-cpu=1",
            "--reserved-memory=1Mi",
            "--node-ip=10.0.0.1,fd00::1",
            "--run-roles",
            "--provider-id=hcloud://1",
            "--node-external-ip=203.0.113.7",
        ] {
            assert_eq!(options(flag).without_effect(&host).len(), 1, "{flag}");
        }
    }

    #[test]
    fn another_address_is_refused_with_the_command_that_keeps_the_data() {
        let host = toml::from_str(HOST).unwrap();
        let refused = options("--node-ip=10.0.0.2").check_unchanged(&host, &|_, _| {});
        let error = refused.unwrap_err().to_string();
        assert!(error.contains("take-over --node-ip 10.0.0.2"), "{error}");
        assert!(!error.contains("reset"), "{error}");
    }
}
