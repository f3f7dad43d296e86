//! The signal that asks a container to stop, by number and by its name in the API. Pure.

use nix::sys::signal::Signal;

use super::container::ContainerMachine;

/// The first real-time signal of glibc, which container runtimes use whatever the image's C library is.
const RTMIN: i32 = 34;
/// The last real-time signal, and the highest signal number of Linux.
const RTMAX: i32 = 64;
/// The last real-time signal that the API names by its distance from the first one.
const RTMIN_NAMED_MAX: i32 = RTMIN + 15;

/// The stop signal of a container whose spec and image name none.
pub const DEFAULT: i32 = Signal::SIGTERM as i32;

/// The number of the container's `lifecycle.stopSignal`, or else of the stop signal of its image.
pub fn number(container: &ContainerMachine) -> i32 {
    let image = container.image.as_ref();
    let of_image = image.map(|image| image.config.stop_signal.as_str());
    in_spec(container)
        .or(of_image)
        .and_then(signal_number)
        .unwrap_or(DEFAULT)
}

/// The name of the container's stop signal for its status. `None` if the API has no name for the image's signal.
pub(super) fn name(container: &ContainerMachine) -> Option<String> {
    let own = in_spec(container).map(str::to_owned);
    own.or_else(|| signal_name(number(container)))
}

fn in_spec(container: &ContainerMachine) -> Option<&str> {
    container.spec.lifecycle.as_ref()?.stop_signal.as_deref()
}

/// Parses a signal number, or a signal name in any case, with or without `SIG`. Real-time signals are supported,
/// because images with systemd have the stop signal `SIGRTMIN+3`.
fn signal_number(text: &str) -> Option<i32> {
    let name = text.to_uppercase();
    let name = name.strip_prefix("SIG").unwrap_or(&name);
    let offset = |text: &str| {
        if text.is_empty() {
            Some(0)
        } else {
            text.parse::<i8>().ok().map(i32::from)
        }
    };
    let number = match name.split_at_checked(5) {
        Some(("RTMIN", rest)) => RTMIN + offset(rest)?,
        Some(("RTMAX", rest)) => RTMAX + offset(rest)?,
        _ => match name {
            "CLD" => Signal::SIGCHLD as i32,
            "IOT" => Signal::SIGABRT as i32,
            "POLL" => Signal::SIGIO as i32,
            _ => name
                .parse()
                .ok()
                .or_else(|| Some(format!("SIG{name}").parse::<Signal>().ok()? as i32))?,
        },
    };
    (1..=RTMAX).contains(&number).then_some(number)
}

fn signal_name(number: i32) -> Option<String> {
    Some(match number {
        ..RTMIN => Signal::try_from(number).ok()?.as_str().to_owned(),
        RTMIN => "SIGRTMIN".to_owned(),
        RTMAX => "SIGRTMAX".to_owned(),
        _ if number <= RTMIN_NAMED_MAX => format!("SIGRTMIN+{}", number - RTMIN),
        _ => format!("SIGRTMAX-{}", RTMAX - number),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_spelling_of_a_signal_has_its_number_and_a_name_in_the_api() {
        for (text, number, name) in [
            ("SIGCLD", 17, "SIGCHLD"),
            ("SIGIOT", 6, "SIGABRT"),
            ("SIGPOLL", 29, "SIGIO"),
            ("SIGSTKFLT", 16, "SIGSTKFLT"),
            ("SIGPWR", 30, "SIGPWR"),
            ("quit", 3, "SIGQUIT"),
            ("2", 2, "SIGINT"),
            ("SIGRTMIN", 34, "SIGRTMIN"),
            ("SIGRTMIN+15", 49, "SIGRTMIN+15"),
            ("SIGRTMAX-14", 50, "SIGRTMAX-14"),
            ("SIGRTMAX", 64, "SIGRTMAX"),
        ] {
            assert_eq!(signal_number(text), Some(number), "{text}");
            assert_eq!(signal_name(number).as_deref(), Some(name));
        }
        assert_eq!(signal_number("SIGRTMAX+1"), None);
        assert_eq!(signal_name(32), None);
    }
}
