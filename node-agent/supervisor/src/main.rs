//! The small binary that the node agent embeds, with the `supervise` and `pause` commands. Their processes outlive the
//! agent.

use std::process::ExitCode;

fn main() -> ExitCode {
    let mut args = std::env::args_os().skip(1);
    match args.next().as_ref().and_then(|word| word.to_str()) {
        Some("supervise") => corten_supervisor::supervise_main(args),
        Some("pause") => corten_supervisor::pause_main(args),
        _ => {
            eprintln!(
                "usage: corten-supervisor supervise --bundle DIR | pause RUN | pause --namespaces"
            );
            ExitCode::from(64)
        }
    }
}
