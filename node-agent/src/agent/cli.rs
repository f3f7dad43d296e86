//! The agent's command line: flags over file over defaults, then build and run.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use corten_base::config::{load, to_table, with_flags};
use corten_base::shutdown::Shutdown;
use corten_base::telemetry::TelemetryConfig;
use corten_client::{Client, ClientConfig};

use crate::agent::Agent;
use crate::config::Config;

/// Runs the pods bound to this node on an OCI runtime (crun, runc) and reports their status. Stopping or killing it
/// leaves the containers running; the next start adopts them.
#[derive(Parser, Debug, serde::Serialize)]
#[command(name = "corten-node-agent", version = corten_base::version::long())]
pub struct Args {
    /// Configuration file (TOML); flags win over it.
    #[arg(long, env = "CORTEN_NODE_CONFIG")]
    #[serde(skip)]
    config: Option<PathBuf>,
    /// Print the resulting configuration and exit.
    #[arg(long)]
    #[serde(skip)]
    dump_config: bool,
    /// Name of this node; the host's name by default.
    #[arg(long)]
    node_name: Option<String>,
    /// IP addresses of the node; detected by default.
    #[arg(long, value_delimiter = ',')]
    #[serde(rename = "node_ips")]
    node_ip: Vec<IpAddr>,
    /// Labels for the node, as key=value.
    #[arg(long, value_delimiter = ',')]
    #[serde(skip)]
    node_labels: Vec<String>,
    /// Taints for a new node, as key=value:Effect.
    #[arg(long, value_delimiter = ',')]
    #[serde(rename = "register_taints")]
    register_with_taints: Vec<String>,
    /// Pods, containers, images: survives a reboot [default: /var/lib/corten/node]
    #[arg(long)]
    data_dir: Option<PathBuf>,
    /// Namespaces and runtime state [default: /run/corten/node]
    #[arg(long)]
    run_dir: Option<PathBuf>,
    /// Container logs [default: /var/log/pods]
    #[arg(long)]
    pod_log_dir: Option<PathBuf>,
    /// Plugin sockets and CSI mounts [default: /var/lib/kubelet, or kubelet in another --data-dir]
    #[arg(long)]
    kubelet_dir: Option<PathBuf>,
    /// The files of local volumes [default: /var/lib/corten/volumes]
    #[arg(long)]
    volume_dir: Option<PathBuf>,
    /// OCI runtime executable; the release's runc by default.
    #[arg(long)]
    runtime: Option<PathBuf>,
    /// Parent of all pod cgroups [default: /corten]
    #[arg(long)]
    cgroup_prefix: Option<String>,
    /// Address of the HTTPS server for logs, exec and port-forward [default: 0.0.0.0:10250]
    #[arg(long)]
    listen: Option<SocketAddr>,
    /// Address of /livez, /readyz and /metrics; port 0 turns it off [default: 127.0.0.1:10248]
    #[arg(long)]
    admin_listen: Option<SocketAddr>,
    /// CA that verifies clients of the HTTPS server.
    #[arg(long)]
    tls_ca: Option<PathBuf>,
    /// Certificate of the HTTPS server; one is made when absent.
    #[arg(long)]
    tls_cert: Option<PathBuf>,
    /// Key of the HTTPS server.
    #[arg(long)]
    tls_key: Option<PathBuf>,
    /// DNS servers for pods [default: 10.96.0.10]
    #[arg(long, value_delimiter = ',')]
    cluster_dns: Vec<IpAddr>,
    /// DNS domain of the cluster [default: cluster.local]
    #[arg(long)]
    cluster_domain: Option<String>,
    /// Addresses of all pods; for dual stack two CIDRs with a comma. Pod CIDRs outside of them get no route.
    #[arg(long)]
    cluster_cidr: Option<corten_api::rules::ip::PerFamily<ipnet::IpNet>>,
    /// Maximum number of pods [default: 110]
    #[arg(long)]
    max_pods: Option<u32>,
    /// Use the RuntimeDefault seccomp profile for pods that name none.
    #[arg(long)]
    #[serde(skip)]
    seccomp_default: bool,
    /// Unsafe sysctls that pods may set, such as net.core.* or kernel.msgmax.
    #[arg(long, value_delimiter = ',')]
    allowed_unsafe_sysctls: Vec<String>,
    /// Another image store on this machine, from which images are imported on demand.
    #[arg(long)]
    additional_image_store: Option<PathBuf>,
    /// Directory with `<registry>/hosts.toml` (mirrors, CAs), like containerd's config_path.
    #[arg(long)]
    registries: Option<PathBuf>,
    /// Percent of the disk in use at which unused images are removed; 100 turns it off [default: 85]
    #[arg(long)]
    image_gc_high_threshold: Option<u8>,
    /// Disk usage in percent at which image removal stops [default: 80]
    #[arg(long)]
    image_gc_low_threshold: Option<u8>,
    /// Images used within this many seconds are not removed [default: 120]
    #[arg(long)]
    image_age_min_seconds: Option<u64>,
    /// Milli-CPU that pods leave to the host.
    #[arg(long)]
    reserved_cpu_milli: Option<u32>,
    /// Bytes of memory that pods leave to the host.
    #[arg(long)]
    reserved_memory_bytes: Option<u64>,
    #[command(flatten)]
    client: ClientConfig,
    #[command(flatten)]
    telemetry: TelemetryConfig,
}

impl Args {
    /// The configuration that these flags and the named file make.
    pub fn resolve(self) -> Result<Config, corten_base::config::ConfigError> {
        let mut config: Config = with_flags(&load(self.config.as_deref())?, &self)?;
        config.seccomp_default |= self.seccomp_default;
        for label in self.node_labels {
            let (key, value) = label.split_once('=').unwrap_or((&label, ""));
            config.node_labels.insert(key.to_owned(), value.to_owned());
        }
        Ok(config)
    }
}

/// Entry point of the binary.
pub fn agent_main() -> ExitCode {
    let args = Args::parse();
    let dump = args.dump_config;
    let config = match args.resolve() {
        Ok(config) => config,
        Err(error) => return fail(&error),
    };
    if dump {
        return match to_table(&config) {
            Ok(table) => {
                use std::io::Write;
                let _ = std::io::stdout().write_all(table.to_string().as_bytes());
                ExitCode::SUCCESS
            }
            Err(error) => fail(&error),
        };
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .on_thread_stop(release_memory)
        .build()
    {
        Ok(runtime) => runtime,
        Err(error) => return fail(&error),
    };
    let code = runtime.block_on(run(config));
    // Do not wait: streams and container waits never finish on their own.
    runtime.shutdown_background();
    code
}

/// Threads for blocking work end some seconds after a burst of pulls or starts. glibc would keep the memory of its peak.
#[expect(unsafe_code, reason = "only the C library has this call")]
fn release_memory() {
    // SAFETY: it takes the allocator's locks, and touches only free memory.
    unsafe { nix::libc::malloc_trim(0) };
}

async fn run(config: Config) -> ExitCode {
    let _telemetry = match corten_base::process::init(&config.telemetry, "corten-node-agent") {
        Ok(guard) => guard,
        Err(error) => return fail(&error),
    };
    let shutdown = Shutdown::new();
    if let Err(error) = shutdown.on_signals() {
        return fail(&error);
    }
    let client = match Client::connect(&config.client) {
        Ok(client) => client,
        Err(error) => return fail(&error),
    };
    match Agent::build(config, client).await {
        Ok(agent) => {
            agent.run(shutdown).await;
            ExitCode::SUCCESS
        }
        Err(error) => fail(&error),
    }
}

fn fail(error: &dyn std::error::Error) -> ExitCode {
    eprintln!("corten-node-agent: {error}");
    let mut cause = error.source();
    while let Some(next) = cause {
        eprintln!("  because: {next}");
        cause = next.source();
    }
    ExitCode::FAILURE
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flag_is_a_key_of_the_configuration() {
        use clap::CommandFactory;
        for flag in Args::command()
            .get_arguments()
            .filter(|it| it.get_id() != "config")
        {
            let name = format!("--{}", flag.get_long().expect("a long flag"));
            let values = ["1", "192.0.2.1", "192.0.2.1:1", "192.0.2.0/24", "json"]
                .map(|it| format!("{name}={it}"));
            let mut parsed = values
                .iter()
                .chain([&name])
                .filter_map(|word| Args::try_parse_from(["agent", word]).ok());
            parsed.next().expect(&name).resolve().expect(&name);
        }
    }

    #[test]
    fn flags_win_over_defaults() {
        let args = Args::parse_from([
            "agent",
            "--node-name",
            "n1",
            "--node-labels",
            "a=b,c=",
            "--cluster-dns",
            "192.0.2.53",
            "--max-pods",
            "7",
        ]);
        let config = args.resolve().expect("a configuration");
        assert_eq!(config.resolved_node_name(), "n1");
        assert_eq!(config.node_labels.get("a").map(String::as_str), Some("b"));
        assert_eq!((config.max_pods, config.cluster_dns.len()), (7, 1));
        let text = to_table(&config).expect("dumps").to_string();
        let back: Config = toml::from_str(&text).expect("reads its own dump");
        assert_eq!(back.max_pods, 7);
    }
}
