//! Tests of `corten test run`: what its command gets, and what is left after each way in which a run can end.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process, kill_process_group};

use super::{assert_nothing_is_left, assert_refused, files, listed, processes, signal_cluster};
use crate::harness::{Api, Outcome, PROGRAM, Sandbox, until};

/// A `cortenctl test run` of a shell script, in a process group of its own.
struct Script {
    run: Child,
    output: BufReader<ChildStdout>,
}

impl Script {
    /// Starts `script`, in which `$0` is the program `cortenctl`.
    fn start(sandbox: &Sandbox, script: &str) -> Self {
        let mut command = sandbox.command(&["test", "run", "--", "sh", "-c", script, PROGRAM]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut run = command.process_group(0).spawn().unwrap();
        let output = BufReader::new(run.stdout.take().unwrap());
        Self { run, output }
    }

    /// Starts the command `words` in the foreground of a new terminal. Returns that terminal's keyboard too.
    #[cfg(target_os = "linux")]
    fn on_terminal(sandbox: &Sandbox, words: &[&str]) -> (Self, std::fs::File) {
        let pty = nix::pty::openpty(None, None).unwrap();
        let mut command = Command::new("setsid");
        command.args(["--ctty", PROGRAM, "test", "run", "--"]);
        command.args(words);
        command.env("TMPDIR", sandbox.path()).stdin(pty.slave);
        let mut run = command.stdout(Stdio::piped()).spawn().unwrap();
        let output = BufReader::new(run.stdout.take().unwrap());
        (Self { run, output }, pty.master.into())
    }

    fn line(&mut self) -> String {
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        line.trim_end().to_owned()
    }

    fn pid(&self) -> Pid {
        Pid::from_child(&self.run)
    }

    /// Sends the script one line, and returns the exit code of `run`.
    fn finish(mut self, line: &str) -> Option<i32> {
        writeln!(self.run.stdin.as_ref().unwrap(), "{line}").unwrap();
        self.run.wait().unwrap().code()
    }
}

#[test]
fn the_command_gets_a_ready_cluster_and_the_standard_streams() {
    let sandbox = Sandbox::new();
    let mut script = Script::start(&sandbox, r#"echo "$KUBECONFIG"; read code; exit "$code""#);
    assert_eq!(Api::new(Path::new(&script.line())).get("/readyz"), "ok");
    assert_eq!(script.finish("7"), Some(7));
    assert_nothing_is_left(&sandbox);
}

#[test]
fn run_exits_as_a_shell_would_report_its_command() {
    let sandbox = Sandbox::new();
    for (command, code) in [
        (&["true"][..], 0),
        (&["sh", "-c", "kill -KILL $$"], 137),
        (&["/dev/null"], 126),
        (&["no-such-program"], 127),
    ] {
        let outcome = sandbox.run(&[&["test", "run", "--"], command].concat());
        assert_eq!(outcome.code, Some(code), "{outcome:?}");
        assert_eq!(outcome.stdout, "");
        assert_nothing_is_left(&sandbox);
    }
}

#[test]
fn signals_reach_the_command_and_its_cluster_outlives_them() {
    let sandbox = Sandbox::new();
    let text = r#"for name in HUP INT TERM; do trap "echo $name" $name; done
        trap 'exit 3' USR1
        echo "$KUBECONFIG"
        while :; do sleep 0.05; done"#;
    let mut script = Script::start(&sandbox, text);
    let api = Api::new(Path::new(&script.line()));
    for (signal, name) in [(Signal::HUP, "HUP"), (Signal::INT, "INT")] {
        kill_process(script.pid(), signal).unwrap();
        assert_eq!(script.line(), name);
    }
    kill_process_group(script.pid(), Signal::TERM).unwrap();
    assert_eq!(script.line(), "TERM");
    assert_eq!(api.get("/readyz"), "ok");
    kill_process(script.pid(), Signal::USR1).unwrap();
    assert_eq!(script.run.wait().unwrap().code(), Some(3));
    assert_nothing_is_left(&sandbox);
}

#[test]
fn a_signal_that_the_caller_ignores_is_ignored_by_the_command_too() {
    let sandbox = Sandbox::new();
    let script = r#"trap '' HUP; exec "$0" test run -- sh -c 'kill -HUP $$; echo alive'"#;
    let mut shell = Command::new("sh");
    shell
        .args(["-c", script, PROGRAM])
        .env("TMPDIR", sandbox.path());
    assert_eq!(Outcome::of(&mut shell).success(), "alive\n");
}

#[test]
fn the_forks_of_a_run_end_with_it_and_other_clusters_do_not() {
    let sandbox = Sandbox::new();
    let other = sandbox.start(&[]);
    let script = r#""$0" test fork --kubeconfig "$("$0" test fork)" && "$0" test stop"#;
    let outcome = sandbox.run(&["test", "run", "--", "sh", "-c", script, PROGRAM]);
    outcome.success();
    assert_eq!(files(sandbox.path()).len(), 1);
    assert_eq!(processes(&sandbox).len(), 1);
    assert_eq!(other.get("/readyz"), "ok");
}

#[test]
fn a_killed_run_leaves_no_command_cluster_fork_or_file() {
    for kill in [kill_process, kill_process_group] {
        let sandbox = Sandbox::new();
        let mut script = Script::start(&sandbox, r#""$0" test fork; sleep 1000 & wait"#);
        assert!(script.line().ends_with("/kubeconfig"));
        assert_eq!(listed(&sandbox).len(), 2);
        kill(script.pid(), Signal::KILL).unwrap();
        script.run.wait().unwrap();
        // The output ends only when the shell and its child have ended, because both hold the pipe.
        let reader = std::thread::spawn(move || script.output.read_to_end(&mut Vec::new()));
        until("the command has ended", || {
            reader.is_finished().then_some(())
        });
        until("all has ended", || {
            processes(&sandbox).is_empty().then_some(())
        });
        assert_nothing_is_left(&sandbox);
    }
}

#[test]
fn without_a_terminal_the_commands_background_processes_end_with_it() {
    let sandbox = Sandbox::new();
    let mut script = Script::start(&sandbox, "sleep 1000 &");
    assert!(script.run.wait().unwrap().success());
    let reader = std::thread::spawn(move || script.output.read_to_end(&mut Vec::new()));
    until("nothing holds the output", || {
        reader.is_finished().then_some(())
    });
}

#[test]
fn a_run_or_a_start_that_is_killed_before_its_cluster_is_ready_leaves_nothing() {
    let saved = Sandbox::new();
    saved
        .run(&["test", "run", "--save=state", "true"])
        .success();
    let state = std::fs::read(saved.path().join("state")).unwrap();
    for words in [
        &["run", "--from=/dev/stdin", "true"][..],
        &["start", "--from=/dev/stdin"],
    ] {
        let sandbox = Sandbox::new();
        let mut command = sandbox.command(&[&["test"], words].concat());
        let mut caller = command.stdin(Stdio::piped()).spawn().unwrap();
        let mut input = caller.stdin.take().unwrap();
        until("the cluster waits for its state", || {
            listed(&sandbox)
                .pop()
                .filter(|row| row["state"] == "starting")
        });
        caller.kill().unwrap();
        caller.wait().unwrap();
        // The write fails if the watcher has stopped the cluster already.
        drop(input.write_all(&state));
        drop(input);
        until("all has ended", || {
            processes(&sandbox).is_empty().then_some(())
        });
        assert_nothing_is_left(&sandbox);
    }
}

#[test]
fn a_run_fails_if_its_cluster_dies_even_though_the_command_succeeds() {
    let sandbox = Sandbox::new();
    let mut script = Script::start(&sandbox, "echo started; read line");
    script.line();
    signal_cluster(&sandbox, Signal::KILL);
    until("the cluster is dead", || {
        (listed(&sandbox)[0]["state"] == "dead").then_some(())
    });
    assert_eq!(script.finish(""), Some(2));
    assert_nothing_is_left(&sandbox);
}

#[test]
fn run_saves_only_after_success_and_checks_the_path_before_the_command() {
    let sandbox = Sandbox::new();
    let file = sandbox.path().join("base");
    std::fs::write(&file, "old").unwrap();
    let failed = sandbox.run(&["test", "run", "--save=base", "false"]);
    assert_eq!(failed.code, Some(1));
    assert_eq!(std::fs::read(&file).unwrap(), b"old");

    sandbox
        .run(&["test", "run", "--save=base", "true"])
        .success();
    assert_eq!(super::mode(&file), 0o600);
    sandbox
        .run(&["test", "run", "--from=base", "--save=base", "true"])
        .success();
    std::os::unix::fs::symlink("base", sandbox.path().join("link")).unwrap();
    // Not even root can create a file in /proc.
    for flag in [
        "--save=absent/base",
        "--save=.",
        "--save=link",
        "--save=/proc/base",
    ] {
        assert_refused(&sandbox.run(&["test", "run", flag, "echo"]), "cannot save");
    }
    assert_eq!(files(sandbox.path()), ["base", "link"]);
}

#[test]
fn without_a_terminal_a_signal_reaches_all_processes_of_the_command_and_only_through_run() {
    let sandbox = Sandbox::new();
    let text = r#"trap : TERM
        sh -c 'trap "echo child; exit" TERM; echo $PPID; while :; do sleep 0.05; done'"#;
    let mut script = Script::start(&sandbox, &format!("{text}; exit 3"));
    let shell = Pid::from_raw(script.line().parse().unwrap()).unwrap();
    // In the group of `run`, the command would get a signal to that group twice.
    assert_eq!(rustix::process::getpgid(Some(shell)).unwrap(), shell);
    kill_process(script.pid(), Signal::TERM).unwrap();
    assert_eq!(script.line(), "child");
    assert_eq!(script.run.wait().unwrap().code(), Some(3));
}

#[test]
fn run_ends_by_sigint_after_its_clean_up_if_its_command_has() {
    let sandbox = Sandbox::new();
    let mut script = Script::start(&sandbox, "echo started; exec sleep 1000");
    script.line();
    kill_process(script.pid(), Signal::INT).unwrap();
    assert_eq!(
        script.run.wait().unwrap().signal(),
        Some(Signal::INT.as_raw())
    );
    assert_nothing_is_left(&sandbox);
}

#[cfg(target_os = "linux")]
#[test]
fn on_a_terminal_the_command_can_read_and_gets_each_sigint_once() {
    let sandbox = Sandbox::new();
    let text = r#"trap 'echo INT' INT; trap 'echo USR1' USR1; trap 'exit 3' TERM
        read line; echo "$line"; while :; do sleep 0.05; done"#;
    let (mut script, mut keyboard) = Script::on_terminal(&sandbox, &["sh", "-c", text]);
    keyboard.write_all(b"typed\n").unwrap();
    assert_eq!(script.line(), "typed");

    // `run` is stopped while the command handles Ctrl-C, so that a second SIGINT could not merge with the first.
    kill_process(script.pid(), Signal::STOP).unwrap();
    keyboard.write_all(b"\x03").unwrap();
    assert_eq!(script.line(), "INT");
    kill_process(script.pid(), Signal::CONT).unwrap();
    kill_process(script.pid(), Signal::USR1).unwrap();
    assert_eq!(script.line(), "USR1");

    kill_process(script.pid(), Signal::INT).unwrap();
    kill_process(script.pid(), Signal::USR1).unwrap();
    let mut lines = [script.line(), script.line()];
    lines.sort();
    assert_eq!(lines, ["INT", "USR1"]);
    kill_process(script.pid(), Signal::TERM).unwrap();
    assert_eq!(script.run.wait().unwrap().code(), Some(3));
}

// `timeout` moves into a process group of its own, which the terminal's signal does not reach.
#[cfg(target_os = "linux")]
#[test]
fn ctrl_c_ends_a_command_that_has_left_the_foreground_and_leaves_no_process() {
    let sandbox = Sandbox::new();
    let command = ["timeout", "60", "sh", "-c", "echo $PPID $$; exec sleep 60"];
    let (mut script, mut keyboard) = Script::on_terminal(&sandbox, &command);
    let line = script.line();
    let (timeout, sleep) = line.split_once(' ').unwrap();
    let status_of = |pid: &str| std::fs::read_to_string(format!("/proc/{pid}/status")).ok();
    // Until `timeout` has returned from its fork, it would not pass a signal on to its child.
    until("timeout waits for its child", || {
        status_of(timeout).filter(|status| status.contains("S (sleeping)"))
    });
    // The shell has a handler for SIGINT, and may execute `sleep` without acting on a signal that it has caught.
    until("the shell has executed sleep", || {
        status_of(sleep).filter(|status| status.starts_with("Name:\tsleep"))
    });

    keyboard.write_all(b"\x03").unwrap();
    let status = script.run.wait().unwrap();
    assert_eq!(status.signal(), Some(Signal::INT.as_raw()), "{status}");
    assert_eq!([timeout, sleep].map(status_of), [None, None]);
    assert_nothing_is_left(&sandbox);
}

#[test]
fn the_command_gets_nothing_of_the_cluster_in_whose_pod_it_runs_and_a_cache_that_goes_away() {
    let sandbox = Sandbox::new();
    let script = r#"mkdir -p "$KUBECACHEDIR/discovery" &&
        test -z "$KUBERNETES_SERVICE_HOST$KUBERNETES_SERVICE_PORT$HELM_KUBEAPISERVER$K8S_AUTH_HOST" &&
        test "$KUBE_CONFIG_PATH" = "$KUBECONFIG" && cat "$KUBECONFIG""#;
    let mut run = sandbox.command(&["test", "run", "--", "sh", "-c", script]);
    run.envs([
        ("KUBERNETES_SERVICE_HOST", "192.0.2.1"),
        ("KUBERNETES_SERVICE_PORT", "443"),
        ("HELM_KUBEAPISERVER", "https://192.0.2.1"),
        ("K8S_AUTH_HOST", "https://192.0.2.1"),
    ]);
    let kubeconfig: serde_json::Value = Outcome::of(&mut run).success().parse().unwrap();
    assert_eq!(kubeconfig["contexts"][0]["context"]["namespace"], "default");
    assert_nothing_is_left(&sandbox);
}

#[test]
fn a_link_in_the_place_of_a_stopped_cluster_is_not_followed() {
    let sandbox = Sandbox::new();
    let notes = sandbox.path().join("notes");
    std::fs::create_dir(&notes).unwrap();
    std::fs::write(notes.join("today"), "keep").unwrap();
    let script = r#""$0" test stop && ln -s notes "$(dirname "$KUBECONFIG")""#;
    let outcome = sandbox.run(&["test", "run", "--", "sh", "-c", script, PROGRAM]);
    assert_eq!(files(&notes), ["today"]);
    outcome.success();
}
