//! Upstream's packages and this one, asked the same: random changes of a valid pod, and random writes to one object.
//!
//! `e2e/tools/oracle` answers for upstream. Everything follows from the seed, so a difference can be asked again alone. Invariant: a
//! difference that no file of known ones explains makes the run fail.
//!
//! ```sh
//! make e2e-upstream SEED=2 COUNT=100000
//! oracle PROGRAM [--seed N] [--count N] [--words]
//! ```

mod changes;
mod known;
mod pods;
mod upstream;
mod writes;

use std::process::ExitCode;

use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::upstream::Upstream;

/// What the arguments say.
struct Arguments {
    oracle: String,
    seed: u64,
    count: u64,
    /// Whether to show refusals of both in other words, too.
    words: bool,
}

impl Arguments {
    fn read() -> Option<Self> {
        let mut given = std::env::args().skip(1);
        let mut read = Self {
            oracle: given.next()?,
            seed: 1,
            count: 5000,
            words: false,
        };
        while let Some(flag) = given.next() {
            match flag.as_str() {
                "--seed" => read.seed = given.next()?.parse().ok()?,
                "--count" => read.count = given.next()?.parse().ok()?,
                "--words" => read.words = true,
                _ => return None,
            }
        }
        Some(read)
    }
}

#[expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "it reports to whoever runs it"
)]
fn main() -> ExitCode {
    let Some(arguments) = Arguments::read() else {
        eprintln!("usage: oracle PROGRAM [--seed N] [--count N] [--words]");
        return ExitCode::from(2);
    };
    let mut upstream = Upstream::start(&arguments.oracle);
    let mut good = true;
    for (what, compare, known) in [
        (
            "pods",
            pods::compare as fn(&mut StdRng, &mut Upstream) -> known::Compared,
            include_str!("pods-known.tsv"),
        ),
        ("writes", writes::compare, include_str!("writes-known.tsv")),
    ] {
        let mut report = known::Report::new(known);
        for case in 0..arguments.count {
            // Each case has a seed of its own: what one draws does not shift the next.
            let seed = arguments.seed.wrapping_mul(1_000_003).wrapping_add(case);
            let mut random = StdRng::seed_from_u64(seed);
            report.note(compare(&mut random, &mut upstream));
        }
        print!("{}", report.text(what, arguments.words));
        good &= report.is_good();
    }
    if good {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}
