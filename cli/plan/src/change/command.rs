//! Runs a program against a copy, and decides how fast the copy's time passes meanwhile.
//!
//! While the program works, the copy's clock follows the host's. While the program waits for the cluster, as
//! `helm --wait` does, the clock jumps from one change to the next.
//!
//! Invariant: no process of the program outlives the plan.

use std::ffi::OsString;
use std::io::{IsTerminal, Read};
use std::os::unix::process::CommandExt;
use std::process::{Child, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use parking_lot::Mutex;

use super::Failure;
use crate::copy::{ClusterCopy, pass_at_host_pace};

/// The time that a waiting program gets to react to a change before the clock jumps on, on the host's clock.
const REACTION_TIME: Duration = Duration::from_millis(50);
/// How long a program may wait for a copy that has settled, on the host's clock. It is enough for two polls of kubectl.
const WAIT_TIMEOUT: Duration = Duration::from_secs(11);
/// The words with which a command would go past the copy's kubeconfig, to a real cluster. `sudo` and `doas` drop the variable.
const WORDS_OF_OTHER_SERVER: [&str; 5] = [
    "--kubeconfig",
    "--server",
    "--kube-apiserver",
    "sudo",
    "doas",
];
/// The characters that end one command of a shell script.
const COMMAND_ENDS: [char; 7] = [';', '|', '&', '\n', '(', ')', '`'];
/// The beginnings of the errors of `kubectl apply -k` that quote nothing from inside a kustomization.
const HARMLESS_ERRORS: [&str; 4] = [
    "Error from server",
    "error: must build at directory",
    "error: resource mapping not found",
    "error: unable to find one of",
];

/// A program that makes a change.
#[derive(Clone, Debug)]
pub struct Command {
    /// The program and its arguments.
    pub words: Vec<OsString>,
    /// Whether the program's output goes to this process's standard error. Otherwise only its last error is reported.
    pub shows_output: bool,
}

/// The process group of a running program. Clones share it, so that another thread can end it.
#[derive(Clone, Default)]
pub(crate) struct Children(Arc<Mutex<Option<Pid>>>);

impl Children {
    /// Kills the program and all that it has started, if it still runs.
    pub(crate) fn kill(&self) {
        if let Some(group) = self.0.lock().take() {
            // The call fails only if all processes of the group have ended.
            let _ = killpg(group, Signal::SIGKILL);
        }
    }
}

impl Command {
    /// Refuses a command that names another cluster than the one in its environment.
    ///
    /// # Errors
    /// An argument is a flag or another word that does so, or has one in a script.
    pub fn check(&self) -> Result<()> {
        let Some(word) = self.word_of_other_server() else {
            return Ok(());
        };
        bail!(
            "with {word}, the command would change a real cluster and not the copy; leave that out, \
             and choose the cluster with --kubeconfig or --context before the `--`"
        )
    }

    fn word_of_other_server(&self) -> Option<&'static str> {
        let texts = Vec::from_iter(self.words.iter().map(|word| word.to_string_lossy()));
        texts.join(" ").split(COMMAND_ENDS).find_map(|command| {
            let mut is_kubectl = false;
            command.split([' ', '\t', '"', '\'']).find_map(|word| {
                let (name, value) = word.split_once('=').unzip();
                let program = name.unwrap_or(word).rsplit('/').next().unwrap_or_default();
                // What follows kubectl's `--` is a container's command, in which `-s` names no server.
                is_kubectl = (is_kubectl && word != "--") || program == "kubectl";
                match program {
                    "KUBECONFIG" if value.is_some() => Some("KUBECONFIG="),
                    // Helm's `-s` means something else.
                    "-s" if is_kubectl => Some("-s"),
                    _ => WORDS_OF_OTHER_SERVER.into_iter().find(|it| *it == program),
                }
            })
        })
    }

    /// The program's `errors`, unless they may come from Kustomize, which quotes the values of Secrets in many forms.
    fn shown(&self, errors: String) -> String {
        let is_harmless = |line: &str| HARMLESS_ERRORS.iter().any(|it| line.starts_with(it));
        let mut lines = errors
            .lines()
            .filter(|it| !it.starts_with('#') && !it.starts_with("Warning:"));
        if !self.words.iter().any(|it| it == "--kustomize") || lines.next().is_none_or(is_harmless)
        {
            return errors;
        }
        "its error is not shown, because it may quote a Secret; `kubectl kustomize` prints it"
            .to_owned()
    }

    /// Runs the program to its end. Returns how it has failed, if it has.
    pub(super) async fn run(
        &self,
        copy: &ClusterCopy,
        children: &Children,
    ) -> Result<Option<Failure>> {
        let mut child = self.spawn(copy).await?;
        *children.0.lock() = i32::try_from(child.id()).ok().map(Pid::from_raw);
        let errors = child.stderr.take().map(|mut pipe| {
            std::thread::spawn(move || {
                let mut bytes = Vec::new();
                drop(pipe.read_to_end(&mut bytes));
                String::from_utf8_lossy(&bytes).into_owned()
            })
        });
        let status = wait(copy, &mut child).await;
        children.kill();
        child.wait()?;
        let errors = errors.and_then(|it| it.join().ok()).unwrap_or_default();
        Ok(match status? {
            None => Some(Failure::Waits),
            Some(status) if status.success() && !copy.front.was_called() => {
                bail!(
                    "the command has sent no request to the copy; it must take its cluster from $KUBECONFIG"
                )
            }
            Some(status) if status.success() => None,
            Some(status) => Some(Failure::Ended(
                format!("ends with {status}"),
                self.shown(errors),
            )),
        })
    }

    async fn spawn(&self, copy: &ClusterCopy) -> Result<Child> {
        let kubeconfig = copy.front.listen(&copy.files).await?;
        let (program, arguments) = self.words.split_first().context("no command is given")?;
        let mut command = std::process::Command::new(program);
        command.args(arguments).process_group(0);
        corten_testcluster::client::point_at(&mut command, &kubeconfig, &copy.files.client_cache());
        // A process outside the terminal's foreground group would be stopped when it reads from the terminal.
        if std::io::stdin().is_terminal() {
            command.stdin(Stdio::null());
        }
        if self.shows_output {
            command.stdout(std::io::stderr());
        } else {
            command.stdout(Stdio::null()).stderr(Stdio::piped());
        }
        command
            .spawn()
            .with_context(|| format!("cannot run {}", program.display()))
    }
}

/// Lets the copy's time pass until `child` ends. `None` if it waits for something that does not happen.
async fn wait(copy: &ClusterCopy, child: &mut Child) -> Result<Option<ExitStatus>> {
    let mut last_jump = Instant::now();
    let mut waits_in_vain = None;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        let is_awaited = copy.front.is_awaited();
        let is_at_end = copy.is_at_end();
        if !is_awaited || !is_at_end {
            waits_in_vain = None;
        } else if waits_in_vain.get_or_insert_with(Instant::now).elapsed() >= WAIT_TIMEOUT {
            return Ok(None);
        }
        if is_awaited
            && !is_at_end
            && copy.front.idle_for().min(last_jump.elapsed()) >= REACTION_TIME
        {
            // All futures are cancel-safe.
            tokio::select! {
                biased;
                () = copy.front.arrived() => {}
                () = copy.recorder.changed() => {}
                _ = copy.settle() => {}
            }
            last_jump = Instant::now();
        } else {
            pass_at_host_pace().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_that_names_another_cluster_is_refused() {
        for (script, word) in [
            ("kubectl apply -f app.yaml --server-side", None),
            ("helm template -s app.yaml chart | kubectl apply -f -", None),
            ("kubectl get pods; curl -s example.com", None),
            ("kubectl run tool --image=tool -- curl -s example.com", None),
            ("cat $KUBECONFIG", None),
            (
                "kubectl \"--kubeconfig=$FILE\" get pods",
                Some("--kubeconfig"),
            ),
            ("/usr/bin/kubectl get pods -s localhost", Some("-s")),
            ("true;sudo helm list", Some("sudo")),
            ("env KUBECONFIG=/etc/other helm list", Some("KUBECONFIG=")),
        ] {
            let command = Command {
                words: ["sh", "-c", script].map(OsString::from).into(),
                shows_output: true,
            };
            assert_eq!(command.word_of_other_server(), word, "{script}");
        }
    }
}
