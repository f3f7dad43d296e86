//! `corten why`: flags, printing and the exit code. The rules are the crate `corten-why`.

use std::io::Write;
use std::process::ExitCode;

use anyhow::{Result, bail};
use corten::remote::{Flags, Remote};
use corten_why::{Question, Report, printable};

/// The exit code of an error, which is also clap's. Findings have 1.
const ERROR: u8 = 2;

#[derive(Debug, clap::Args)]
#[command(after_help = "Exit code: 0 if nothing is wrong, 1 with findings, 2 after an error.")]
pub(super) struct Why {
    /// KIND/NAME or KIND NAME, as kubectl takes them. Without it: all that is wrong, grouped by cause.
    #[arg(value_name = "OBJECT", num_args = 0..=2)]
    object: Vec<String>,
    /// Namespace; by default that of the kubeconfig's context.
    #[arg(short, long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    namespace: Option<String>,
    /// Look at all namespaces and the nodes.
    #[arg(short = 'A', long, conflicts_with_all = ["namespace", "object"])]
    all_namespaces: bool,
    /// The pod that cannot reach a Service, as POD or NAMESPACE/POD.
    #[arg(long, value_name = "POD", requires = "object")]
    from: Option<String>,
    /// Format of the answer.
    #[arg(short, long, value_enum, default_value_t = Output::Text)]
    output: Output,
    #[command(flatten)]
    flags: Flags,
    #[command(flatten, next_help_heading = "Where the administrator's kubeconfig is")]
    place: super::Place,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Output {
    Text,
    Json,
}

impl Why {
    pub(super) fn run(self) -> ExitCode {
        let answer = || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build()?;
            let report = runtime.block_on(self.ask())?;
            let text = match self.output {
                Output::Text => report.to_string(),
                Output::Json => serde_json::to_string_pretty(&report)?
                    .lines()
                    .map(|line| printable(line) + "\n")
                    .collect(),
            };
            match std::io::stdout().write_all(text.as_bytes()) {
                Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(error.into()),
                _ => anyhow::Ok(report.is_healthy()),
            }
        };
        match answer() {
            Ok(is_healthy) => ExitCode::from(u8::from(!is_healthy)),
            Err(error) => {
                eprintln!("corten: {}", printable(&format!("{error:#}")));
                ExitCode::from(ERROR)
            }
        }
    }

    async fn ask(&self) -> Result<Report> {
        let words = self.object.join("/");
        let object = match words.split('/').collect::<Vec<_>>()[..] {
            [""] if self.object.is_empty() => None,
            [kind, name] if !kind.is_empty() && !name.is_empty() => {
                Some((kind.to_owned(), name.to_owned()))
            }
            _ => bail!(
                "{words:?} names no object: write KIND/NAME, as in pod/web or deployment/shop"
            ),
        };
        let remote = Box::pin(Remote::new(&self.flags, &self.place.paths().kubeconfig())).await?;
        let namespace = match self.all_namespaces {
            true => "",
            false => self.namespace.as_deref().unwrap_or(remote.namespace()),
        };
        let from = self.from.as_deref().map(|pod| {
            let (namespace, name) = pod
                .strip_prefix("pod/")
                .unwrap_or(pod)
                .split_once('/')
                .unwrap_or((namespace, pod.trim_start_matches("pod/")));
            (namespace.to_owned(), name.to_owned())
        });
        Box::pin(remote.why(Question {
            object,
            namespace: namespace.to_owned(),
            from,
            kubectl_flags: Vec::new(),
        }))
        .await
    }
}
