//! Compares this host's clock with the servers' clocks, by the `Date` header of their API servers.
//!
//! The servers' certificates are not verified, because a wrong clock is what makes that fail. Invariant: the requests
//! carry no credentials, and the result only goes into reports.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use corten_why::host::{HostProblem, ProblemKind};
use futures::future::join_all;
use jiff::{SignedDuration, Timestamp};
use tokio::time::Instant;

use crate::cluster::{https, ports, url};
use crate::host::config::Installation;

/// The seconds by which a host's clock may differ from the servers' clocks.
///
/// Beyond this limit, `corten status` reports a wrong clock.
///
/// It is well below the minute after which service account tokens are refused.
const OFFSET_MAX_SECONDS: u64 = 10;
/// How long a comparison that has found nothing wrong is reused. Each comparison costs every server a TLS handshake.
const REUSE_TIME: Duration = Duration::from_secs(300);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The most servers with which a host compares its clock.
const SERVERS_MAX: usize = 5;

/// The latest comparison of the clocks that has found nothing wrong.
#[derive(Default)]
pub(super) struct Comparison(Option<Agreement>);

struct Agreement {
    offset: i64,
    wall_time: Timestamp,
    monotonic_time: Instant,
}

impl Comparison {
    /// How many seconds this host's clock is ahead of the servers' clocks. `None` if no other server answers.
    pub(super) async fn offset(&mut self, installation: &Installation) -> Option<i64> {
        if let Some(agreement) = self.0.as_ref().filter(|agreement| agreement.still_holds()) {
            return Some(agreement.offset);
        }
        let servers = other_servers(installation).await;
        let asked = servers.iter().map(|server| offset_to(server));
        let offsets = join_all(asked).await.into_iter().flatten().collect();
        let offset = combined(offsets, installation.is_server());
        let agreed = offset.filter(|offset| problem(*offset).is_none());
        self.0 = agreed.map(|offset| Agreement {
            offset,
            wall_time: Timestamp::now(),
            monotonic_time: Instant::now(),
        });
        offset
    }
}

impl Agreement {
    /// Whether the comparison is recent, and nobody has set this host's clock since.
    fn still_holds(&self) -> bool {
        let elapsed = self.monotonic_time.elapsed();
        let by_wall_clock = Timestamp::now().duration_since(self.wall_time);
        elapsed < REUSE_TIME && (by_wall_clock.as_secs_f64() - elapsed.as_secs_f64()).abs() < 1.0
    }
}

/// The problem of a clock that is `offset` seconds ahead of the servers' clocks. `None` if the offset is harmless.
pub(super) fn problem(offset: i64) -> Option<HostProblem> {
    let direction = if offset > 0 { "ahead of" } else { "behind" };
    let amount = SignedDuration::from_secs(offset).abs();
    let message = format!("the clock is {amount:#} {direction} the servers' clocks");
    (offset.unsigned_abs() > OFFSET_MAX_SECONDS)
        .then(|| HostProblem::new(ProblemKind::ClockWrong, message))
}

/// The URLs of the API servers on other hosts, as far as this host knows them.
async fn other_servers(installation: &Installation) -> Vec<String> {
    let mut servers = BTreeSet::from_iter(installation.servers());
    if !installation.is_server() {
        // A worker's settings have only the servers of its join token, which may all have been replaced since.
        let live = tokio::fs::read_to_string(installation.layout.servers_file());
        let live = tokio::time::timeout(REQUEST_TIMEOUT, live).await;
        if let Ok(Ok(live)) = live
            && !live.is_empty()
        {
            servers = live.lines().map(str::to_owned).collect();
        }
    }
    servers.remove(&url(installation.host.ip, ports::API));
    servers.into_iter().take(SERVERS_MAX).collect()
}

async fn offset_to(server: &str) -> Option<i64> {
    let tls = corten_base::tls::unverified_client_config().ok()?;
    let request = http::Request::get(format!("{server}/livez"));
    let sending = Box::pin(https::send(request.body(Bytes::new()).ok()?, Some(tls)));
    let sent = Timestamp::now();
    let response = tokio::time::timeout(REQUEST_TIMEOUT, sending).await;
    let received = Timestamp::now();
    let response = response.ok()?.ok()?;
    let date = response.headers().get(http::header::DATE)?;
    let date = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(date.as_bytes());
    Some(least_offset([sent, received], date.ok()?))
}

/// The smallest offset in seconds that explains a server's `date`, which it read from its clock at some moment between
/// `sent` and `received` by this host's clock. A slow answer thus never looks like a wrong clock.
fn least_offset([sent, received]: [Timestamp; 2], date: Timestamp) -> i64 {
    let ahead = sent.as_second() - date.as_second();
    let behind = received.as_second() - date.as_second();
    ahead.max(0) + behind.min(0)
}

/// The median of the `offsets` to other servers. A server counts its own clock too, so that of three servers only the
/// one that differs is named. Of two middle values the larger offset is taken, because then either clock may be wrong.
fn combined(mut offsets: Vec<i64>, is_server: bool) -> Option<i64> {
    if offsets.is_empty() {
        return None;
    }
    offsets.extend(is_server.then_some(0));
    offsets.sort_unstable();
    let middle = [(offsets.len() - 1) / 2, offsets.len() / 2].map(|index| offsets[index]);
    middle.into_iter().max_by_key(|offset| offset.abs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_clock_that_differs_from_the_majority_is_wrong() {
        for (offsets, is_server, expected) in [
            (&[][..], true, None),
            (&[7200, 7200], true, Some(7200)),
            (&[0, -7200], true, Some(0)),
            (&[-7200], true, Some(-7200)),
            (&[0, 0, -7200], false, Some(0)),
            (&[60, 61, 60], false, Some(60)),
        ] {
            assert_eq!(
                combined(offsets.to_vec(), is_server),
                expected,
                "{offsets:?}"
            );
        }
    }

    #[tokio::test]
    async fn the_clock_of_a_server_is_read_although_its_certificate_cannot_be_verified() {
        use corten_base::tls::{ClientAuth, server_config};
        use tokio::io::{AsyncReadExt, AsyncWriteExt};

        let dir = tempfile::tempdir().unwrap();
        let installation = Installation::example(dir.path());
        crate::cluster::pki::Pki::ensure(&installation.layout.pki_dir()).unwrap();
        crate::host::certificates::issue(&installation).unwrap();
        let tls = server_config(&installation.pki().tls("apiserver"), ClientAuth::Optional);
        let acceptor = tokio_rustls::TlsAcceptor::from(tls.unwrap());
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let serve = async {
            let (stream, _) = listener.accept().await.unwrap();
            let mut stream = acceptor.accept(stream).await.unwrap();
            stream.read_u8().await.unwrap();
            let time = Timestamp::now() - SignedDuration::from_hours(2);
            let date = time.strftime("%a, %d %b %Y %H:%M:%S GMT");
            let response =
                format!("HTTP/1.1 401 Unauthorized\r\ndate: {date}\r\ncontent-length: 0\r\n\r\n");
            stream.write_all(response.as_bytes()).await.unwrap();
            stream.flush().await.unwrap();
            stream
        };
        let (offset, _stream) = tokio::join!(offset_to(&url), Box::pin(serve));
        // The offset is less by the time that the exchange took, which its time limit bounds.
        assert!(matches!(offset, Some(7197..=7200)), "{offset:?}");
    }

    #[test]
    fn a_slow_answer_is_not_taken_for_an_offset() {
        let time = |second| Timestamp::from_second(second).unwrap();
        let offset = |date| least_offset([time(100), time(130)], time(date));
        assert_eq!([40, 100, 115, 130, 190].map(offset), [60, 0, 0, 0, -60]);
    }

    #[test]
    fn a_wrong_clock_is_named_with_its_direction() {
        assert_eq!(problem(-10), None);
        let messages = [7200, -11].map(|offset| problem(offset).unwrap().message);
        assert_eq!(
            messages,
            [
                "the clock is 2h ahead of the servers' clocks",
                "the clock is 11s behind the servers' clocks"
            ]
        );
    }
}
