//! Whether a client is still there: one that says nothing is asked, and one that does not answer is given up, so that its watches
//! end.
//!
//! Invariant: a client that speaks is never asked.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use super::machine::Machine;

/// Without a word for so long, a client is asked.
const PING_INTERVAL: Duration = Duration::from_secs(30);
/// The time that it has to answer.
const PING_TIMEOUT: Duration = Duration::from_secs(20);

pub(super) struct KeepAlive {
    timer: Pin<Box<Sleep>>,
    received: bool,
    asked: bool,
}

impl KeepAlive {
    pub(super) fn new() -> Self {
        Self {
            timer: Box::pin(sleep(PING_INTERVAL)),
            received: false,
            asked: false,
        }
    }

    /// The client has said something.
    #[inline]
    pub(super) fn received(&mut self) {
        self.received = true;
    }

    /// Asks when it is time to. An error: the client is gone.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        machine: &mut Machine,
    ) -> io::Result<()> {
        while let Poll::Ready(()) = self.timer.as_mut().poll(context) {
            let spoke = std::mem::take(&mut self.received);
            machine.relax();
            if !spoke && self.asked {
                let why = "the client does not answer";
                return Err(io::Error::new(io::ErrorKind::TimedOut, why));
            }
            self.asked = !spoke;
            if self.asked {
                machine.ping();
            }
            let wait = if self.asked {
                PING_TIMEOUT
            } else {
                PING_INTERVAL
            };
            self.timer.as_mut().reset(Instant::now() + wait);
        }
        Ok(())
    }
}
