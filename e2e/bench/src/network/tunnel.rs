//! Benchmarks the nodes' tunnels: logs and `kubectl cp` through a tunnel against a direct connection, and an API
//! server's memory for each tunnel that it holds.
//!
//! The transfers use two nodes of one lab. The router between the API server and either node is the same, but one node
//! is behind NAT.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use corten_base::pki::{Authority, CertRequest};
use corten_base::tasks::{TaskKind, spawn};
use corten_tunnel::{Address, Cut, Request, Status};
use futures::future::BoxFuture;
use tokio_util::task::AbortOnDropHandle;

use super::lab::Lab;
use super::pods;
use crate::api::client::{Call, Connection, Format};
use crate::harness::report::print_line;
use crate::harness::stats::{count, median};
use crate::nodes::{Testbed, node_name};

/// The pods that are compared, each with its node. `corten lab nat` puts h3 behind NAT.
const PODS: [(&str, &str); 2] = [("direct", "h2"), ("tunneled", "h3")];
/// The size of each pod's log in MiB. It stays below the size at which the node agent rotates a log.
const LOG_MIB: usize = 6;
/// The number of tunnels that are opened at once.
const BATCH: usize = 25;
/// The pause before the API server's memory is read, in which its allocator returns what the handshakes have used.
const SETTLE: Duration = Duration::from_secs(15);

/// Flags of the tunnel benchmark suite.
#[derive(clap::Args)]
pub struct Args {
    /// Directory with corten, corten-store and corten-apiserver.
    #[arg(long)]
    ours: PathBuf,
    /// Number of measurements of each transfer. The median is reported.
    #[arg(long, default_value_t = 5)]
    turns: usize,
    /// Size of the copied file in MiB. With 0, no transfers are measured.
    #[arg(long, default_value_t = 128)]
    file_mib: usize,
    /// Number of tunnels with which the memory is measured. With 0, it is not measured.
    #[arg(long, default_value_t = 1000)]
    nodes: usize,
}

/// Runs the benchmark and prints its tables.
pub async fn run(args: &Args) -> Result<()> {
    if args.file_mib > 0 {
        Box::pin(transfers(args)).await?;
    }
    if args.nodes > 0 {
        Box::pin(memory(args)).await?;
    }
    Ok(())
}

async fn transfers(args: &Args) -> Result<()> {
    pods::import_image(&args.ours)?;
    let lab = Lab::start_routed(&args.ours, "btunnel", 3, 3)?;
    // The router translates only new connections, so the node's processes must open theirs again.
    lab.run(&["stop", "h3"])?;
    lab.run(&["nat", "h3"])?;
    lab.run(&["start", "h3"])?;
    let api = lab.api().await?;
    let line = "0123456789".repeat(50);
    let script = format!(
        "yes {line} | head -c {}; touch /written; sleep 1d",
        LOG_MIB << 20
    );
    for (name, node) in PODS {
        let mut pod = pods::manifest(name, name, node);
        pod["spec"]["containers"][0]["command"] = serde_json::json!(["sh", "-c", script]);
        pods::create(&api, pods::PODS, &pod).await?;
    }
    for (name, _) in PODS {
        kubectl(
            &lab,
            &format!("wait --for=condition=Ready --timeout=120s pod/{name}"),
        )?;
        let wait = "until [ -e /written ]; do sleep 1; done";
        lab.run(&["kubectl", "exec", name, "--", "sh", "-c", wait])?;
    }
    let file = lab.dir().join("file");
    File::create(&file)?.set_len(u64::try_from(args.file_mib << 20)?)?;
    let file = file.display();

    print_line(
        "\n### Transfers, in MiB/s\n\n| load | direct | tunnel | ratio |\n|---|---|---|---|",
    );
    let before = tunneled_dials(&api).await?;
    let loads = [
        ("logs", "logs POD".to_owned(), LOG_MIB),
        (
            "cp to the pod",
            format!("cp {file} POD:/file"),
            args.file_mib,
        ),
        (
            "cp from the pod",
            format!("cp POD:/file {file}"),
            args.file_mib,
        ),
    ];
    let turns = args.turns.max(1);
    for (load, command, mib) in &loads {
        let mut rates = [Vec::new(), Vec::new()];
        for _ in 0..turns {
            for ((pod, _), rates) in PODS.iter().zip(&mut rates) {
                let took = kubectl(&lab, &command.replace("POD", pod))?;
                rates.push(count(*mib) / took.as_secs_f64());
            }
        }
        let [direct, tunnel] = rates.map(median);
        let ratio = tunnel / direct;
        print_line(&format!(
            "| {load} | {direct:.1} | {tunnel:.1} | {ratio:.2} |"
        ));
    }
    // A copy to a pod is two execs, because kubectl first tests whether the destination is a directory.
    let tunneled = tunneled_dials(&api).await? - before;
    let expected = count(turns * (loads.len() + 1));
    ensure!(
        tunneled == expected,
        "{tunneled} connections were tunneled, not {expected}"
    );
    Ok(())
}

/// Runs kubectl with the words of `arguments`, discards its output, and returns how long it took.
fn kubectl(lab: &Lab, arguments: &str) -> Result<Duration> {
    let _entered = lab.enter("net")?;
    let mut command = Command::new("kubectl");
    command
        .args(arguments.split(' '))
        .env("KUBECONFIG", lab.kubeconfig())
        .env("KUBECACHEDIR", lab.dir().join("kubectl"))
        .stdout(Stdio::null());
    let began = Instant::now();
    let output = command.output().context("cannot run kubectl")?;
    let errors = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "kubectl {arguments}: {errors}");
    Ok(began.elapsed())
}

async fn tunneled_dials(api: &Connection) -> Result<f64> {
    metric(
        api,
        r#"apiserver_node_dials_total{route="tunnel",result="success"}"#,
    )
    .await
}

async fn metric(api: &Connection, series: &str) -> Result<f64> {
    let page = api.call(Call::get("/metrics".to_owned(), Format::Json));
    let page = String::from_utf8(page.await?.to_vec())?;
    let mut values = page
        .lines()
        .filter_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    Ok(values
        .next()
        .with_context(|| format!("no {series}"))?
        .parse()?)
}

/// A node that only holds its tunnel.
struct IdleNode(SocketAddr);

impl corten_tunnel::Node for IdleNode {
    fn addresses(&self) -> BoxFuture<'_, Vec<Address>> {
        Box::pin(async { vec![self.0.into()] })
    }

    fn connect(self: Arc<Self>, request: Request, _: IpAddr) {
        request.refuse("this node has no pods");
    }

    fn report(&self, _: Status) {}

    fn report_cut(&self, _: Cut) {}
}

async fn memory(args: &Args) -> Result<()> {
    let bed = Testbed::start(&args.ours).await?;
    let server = SocketAddr::from((Ipv4Addr::LOCALHOST, bed.plane.admin.port));
    let mut nodes = Vec::new();
    let mut resident = Vec::new();
    // The first batch is not counted, because it also pays for the code that it is the first to run.
    for total in [BATCH, BATCH + args.nodes] {
        while nodes.len() < total {
            for number in nodes.len()..total.min(nodes.len() + BATCH) {
                nodes.push(start_node(&bed, server, node_name(number))?);
            }
            let deadline = Instant::now() + pods::TIMEOUT;
            while metric(&bed.admin, "apiserver_node_tunnels").await? < count(nodes.len()) {
                ensure!(Instant::now() < deadline, "the tunnels do not open");
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
        }
        tokio::time::sleep(SETTLE).await;
        resident.push(bed.plane.api.resident_mib()?);
    }
    let each = (resident[1] - resident[0]) * 1024.0 / count(args.nodes);
    print_line(
        "\n### The API server's resident memory\n\n| tunnels | MiB before | MiB after | KiB each |\n|---|---|---|---|",
    );
    print_line(&format!(
        "| {} | {:.1} | {:.1} | {each:.1} |",
        args.nodes, resident[0], resident[1]
    ));
    Ok(())
}

/// Starts a node `name` that holds a tunnel to `server`, with a new certificate of the testbed's CA.
fn start_node(bed: &Testbed, server: SocketAddr, name: String) -> Result<AbortOnDropHandle<()>> {
    let files = bed.pki.files(&name);
    let request = CertRequest {
        common_name: format!("system:node:{name}"),
        organizations: vec!["system:nodes".to_owned()],
        ..CertRequest::default()
    };
    Authority::load(bed.dir.path(), "ca")?.issue_to_files(&request, &files.cert, &files.key)?;
    let holding = corten_tunnel::hold(Arc::new(IdleNode(server)), name, files);
    Ok(AbortOnDropHandle::new(spawn(
        "node",
        TaskKind::Background,
        holding,
    )))
}
