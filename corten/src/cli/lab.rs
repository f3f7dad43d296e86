//! `corten lab`: a multi-host cluster on one machine, with fault injection.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::output::{self, Output};
use crate::cluster::roles::Role;
use crate::cluster::{PartFlags, Stack};
use crate::dev::lab::{HostStatus, Lab as Cluster, Shape};
use crate::host::logs;
use anyhow::{Context, Result, bail};
use clap::{Args, Subcommand};
use corten_base::telemetry::TelemetryConfig;

/// Run a cluster of several hosts on this machine.
///
/// Without a subcommand, create the lab if it does not exist, and start all stopped roles.
#[derive(Debug, Args)]
pub(crate) struct Lab {
    #[command(flatten)]
    size: Size,
    #[command(flatten)]
    parts: PartFlags,
    /// Name of the lab; several can run at once.
    #[arg(long, default_value = "lab", global = true)]
    name: String,
    /// Parent directory of all labs.
    #[arg(long, default_value = "/var/lib/corten-lab", global = true)]
    dir: PathBuf,
    #[command(subcommand)]
    subcommand: Option<Subcommands>,
}

/// The flags that set the size of a new lab. They are accepted before or after `start`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Args)]
struct Size {
    /// Store members (1, 3 or 5), each with an API server, a scheduler and controllers beside it [default: 3]
    #[arg(long)]
    members: Option<u8>,
    /// Hosts that run pods [default: 3]
    #[arg(long)]
    nodes: Option<u8>,
    /// Routed network segments (1 to 4), assigned to hosts round-robin; pod traffic between them uses VXLAN [default:
    /// 1]
    #[arg(long)]
    segments: Option<u8>,
    /// IP families of hosts, pods and Services [default: ipv4]
    #[arg(long)]
    ip_family: Option<Stack>,
}

impl Size {
    /// The lab's size from these flags, with the values of `default` for flags that were not given.
    fn or(self, default: Shape) -> Shape {
        Shape {
            members: self.members.unwrap_or(default.members),
            nodes: self.nodes.unwrap_or(default.nodes),
            segments: self.segments.unwrap_or(default.segments),
        }
    }
}

const USUAL: Shape = Shape {
    members: 3,
    nodes: 3,
    segments: 1,
};

#[derive(Debug, Args)]
struct Which {
    /// The name of a lab host, as in h1.
    host: String,
    /// The role to act on. By default, all roles of the host.
    role: Option<Role>,
}

#[derive(Debug, Subcommand)]
enum Subcommands {
    /// Start the stopped roles of one lab host, or of all hosts.
    Start {
        /// The lab host whose roles to start, as in h1. By default, all hosts.
        host: Option<String>,
        /// The role to start. By default, all roles of the host.
        role: Option<Role>,
        #[command(flatten)]
        size: Size,
        #[command(flatten)]
        parts: PartFlags,
    },
    /// Stop roles with SIGTERM.
    Stop(Which),
    /// Kill roles with SIGKILL.
    Kill(Which),
    /// Partition a host from the others.
    Cut {
        /// The lab host to partition, as in h1.
        host: String,
    },
    /// Reconnect a partitioned host.
    Heal {
        /// The lab host to reconnect, as in h1.
        host: String,
    },
    /// Put a host's network segment behind NAT, so that the other segments cannot connect to it.
    Nat {
        /// A lab host outside of the first segment, as in h2.
        host: String,
    },
    /// Show a role's log.
    Logs {
        /// The lab host on which the role runs, as in h1.
        host: String,
        /// The role whose log to show.
        #[arg(default_value = "apiserver")]
        role: Role,
        /// Keep printing new lines.
        #[arg(short, long)]
        follow: bool,
    },
    /// Show hosts and processes.
    Status(Output),
    /// Run kubectl as the administrator, inside the lab's network, and exit with its code.
    Kubectl {
        /// The arguments for kubectl.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        args: Vec<String>,
    },
    /// Run a command on a host, and exit with its code.
    Exec {
        /// The lab host on which to run the command, as in h1.
        host: String,
        /// The command to run, with its arguments.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
        command: Vec<String>,
    },
    /// Stop all processes and delete the lab.
    Delete,
}

/// How long starting a lab waits for it to become ready. This covers leader elections, node registration and images,
/// with a margin for loaded machines.
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// How many lines from the end of a log `corten lab logs` shows.
const LOG_LINES: usize = 500;

impl Lab {
    /// The `--network-plugin` and `--disable` flags, whether they were given before or after `start`. `None` if neither
    /// was given.
    fn parts(&self) -> Option<&PartFlags> {
        let behind = match &self.subcommand {
            Some(Subcommands::Start { parts, .. }) => Some(parts),
            _ => None,
        };
        behind
            .into_iter()
            .chain([&self.parts])
            .find(|it| **it != PartFlags::default())
    }

    /// The requested size when the whole lab is started; `None` for other subcommands.
    fn size(&self) -> Result<Option<Size>> {
        let before = self.size;
        let (behind, is_whole) = match &self.subcommand {
            None => (Size::default(), true),
            Some(Subcommands::Start { host, size, .. }) => (*size, host.is_none()),
            Some(_) => (Size::default(), false),
        };
        let size = Size {
            members: behind.members.or(before.members),
            nodes: behind.nodes.or(before.nodes),
            segments: behind.segments.or(before.segments),
            ip_family: behind.ip_family.or(before.ip_family),
        };
        if !is_whole && size != Size::default() {
            bail!("--members, --nodes, --segments and --ip-family are for making a lab");
        }
        Ok(is_whole.then_some(size))
    }
}

pub(crate) fn run(args: Lab, telemetry: &TelemetryConfig) -> Result<()> {
    let dir = args.dir.join(&args.name);
    let binary = super::binary()?;
    let env = super::telemetry_env(telemetry);
    let open = || Ok::<_, anyhow::Error>(Cluster::open(&dir, &binary)?.with_role_env(env.clone()));
    if let Some(size) = args.size()? {
        let lab = if dir.join("plan.json").exists() {
            let lab = open()?;
            check_size(lab.plan().shape(), size)?;
            if size
                .ip_family
                .is_some_and(|stack| stack != lab.plan().stack)
            {
                bail!(
                    "there is a lab with other IP families; delete it first, or give another --name"
                );
            }
            lab
        } else {
            Cluster::create(
                &dir,
                &args.name,
                size.or(USUAL),
                size.ip_family.unwrap_or_default(),
                &binary,
            )?
            .with_role_env(env)
        };
        if let Some(parts) = args.parts() {
            lab.set_parts(parts)?;
        }
        return start(&lab);
    }
    if args.parts().is_some() {
        bail!("--network-plugin and --disable are for starting a whole lab");
    }
    match args.subcommand {
        None | Some(Subcommands::Start { host: None, .. }) => bail!("handled before"),
        Some(Subcommands::Start {
            host: Some(host),
            role,
            ..
        }) => open()?.start_host(&host, role),
        Some(Subcommands::Stop(which)) => open()?.stop_host(&which.host, which.role),
        Some(Subcommands::Kill(which)) => open()?.kill_host(&which.host, which.role),
        Some(Subcommands::Cut { host }) => open()?.cut(&host),
        Some(Subcommands::Heal { host }) => open()?.heal(&host),
        Some(Subcommands::Nat { host }) => open()?.masquerade(&host),
        Some(Subcommands::Logs { host, role, follow }) => {
            let file = open()?.log_file(&host, role)?;
            logs::show_file(&file, LOG_LINES, follow, &output::write_bytes)
        }
        Some(Subcommands::Status(output)) => output.print(&open()?.status()[..], status_text),
        Some(Subcommands::Kubectl { args }) => pass(open()?.kubectl().args(args)),
        Some(Subcommands::Exec { host, command }) => {
            pass(open()?.on_host(&host, &command[0])?.args(&command[1..]))
        }
        Some(Subcommands::Delete) => open()?.delete(),
    }
}

/// Refuses a size that differs from the existing lab's.
fn check_size(has: Shape, size: Size) -> Result<()> {
    if size.or(has) != has {
        bail!(
            "there is a lab with {} members, {} nodes and {} segments; delete it first, or give another --name",
            has.members,
            has.nodes,
            has.segments
        );
    }
    Ok(())
}

fn start(lab: &Cluster) -> Result<()> {
    let begin = Instant::now();
    lab.start()?;
    lab.wait_ready(READY_TIMEOUT)?;
    println!(
        "{} nodes are up after {:.1} s",
        lab.plan().shape().nodes,
        begin.elapsed().as_secs_f64()
    );
    print!("{}", status_text(&lab.status()));
    println!("try: corten lab kubectl get nodes -o wide");
    Ok(())
}

/// One line for each host and for each of its roles.
fn status_text(hosts: &[HostStatus]) -> String {
    let mut text = String::new();
    for host in hosts {
        let segment = host.segment.map(|segment| format!(" on segment {segment}"));
        let segment = segment.unwrap_or_default();
        let cut = if host.is_cut { " (cut off)" } else { "" };
        text.push_str(&format!("{} {}{segment}{cut}\n", host.name, host.ip));
        for (role, pid) in &host.pids {
            let state = pid.map_or_else(|| "stopped".to_owned(), |pid| format!("pid {pid}"));
            text.push_str(&format!("  {:<12} {state}\n", role.name()));
        }
    }
    text
}

/// Replaces this process with `command`, whose exit code and signals are then those of `corten`. Returns only on
/// failure.
fn pass(command: &mut std::process::Command) -> Result<()> {
    Err(command.exec()).with_context(|| format!("cannot run {}", command.get_program().display()))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        lab: Lab,
    }

    fn size(line: &str) -> Option<Size> {
        let words = ["lab"].into_iter().chain(line.split_whitespace());
        Line::try_parse_from(words).expect(line).lab.size().ok()?
    }

    #[test]
    fn size_flags_apply_before_and_after_the_subcommand() {
        let two = Size {
            members: Some(1),
            nodes: Some(2),
            ..Size::default()
        };
        for line in [
            "--members 1 --nodes 2",
            "--members 1 --nodes 2 start",
            "start --members 1 --nodes 2",
            "--members 1 start --nodes 2",
            "--members 3 start --members 1 --nodes 2",
        ] {
            assert_eq!(size(line), Some(two), "{line}");
        }
        assert_eq!(size("start"), Some(Size::default()));
        let status = Line::try_parse_from(["lab", "status"]).expect("a subcommand");
        assert_eq!(status.lab.size().expect("no size"), None);
        // Subcommands that create no lab refuse size flags.
        for line in [
            "--nodes 1 status",
            "--nodes 1 start h1",
            "start h1 --nodes 1",
        ] {
            let words = ["lab"].into_iter().chain(line.split(' '));
            let parsed = Line::try_parse_from(words).expect(line);
            assert!(parsed.lab.size().is_err(), "{line}");
        }
    }

    #[test]
    fn a_lab_keeps_its_size() {
        let nodes = |count| Size {
            nodes: Some(count),
            ..Size::default()
        };
        assert!(check_size(USUAL, Size::default()).is_ok());
        assert!(check_size(USUAL, nodes(3)).is_ok());
        assert!(check_size(USUAL, nodes(1)).is_err());
    }
}
