//! Ends a command quietly when it prints into a pipe that nobody reads any more, as in `corten status | head -1`.
//!
//! Invariant: SIGPIPE stays ignored. With that signal, a process would also end when the peer of one of its sockets, or
//! a child process, closes its end.

/// The exit code of a command whose reader has gone. A shell reports the same code for a program that SIGPIPE ended.
pub const CLOSED_PIPE: i32 = 141;

/// Makes `print!`, `eprint!` and their variants end the process with [`CLOSED_PIPE`] at a closed pipe. They panic
/// there, and this installs a hook that turns that one panic into an exit.
pub fn end_quietly_at_closed_pipe() {
    let report_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if panic.payload_as_str().is_some_and(is_closed_pipe) {
            std::process::exit(CLOSED_PIPE);
        }
        report_panic(panic);
    }));
}

/// Whether `message` is that of the panic of a printing macro at a closed pipe.
fn is_closed_pipe(message: &str) -> bool {
    // The codes are those of EPIPE on Linux and macOS, and of ERROR_NO_DATA on Windows.
    let code = if cfg!(windows) { 232 } else { 32 };
    message.starts_with("failed printing to std")
        && message.ends_with(&format!("(os error {code})"))
}
