//! Tests of the two ends of a tunnel against each other, over a connection in memory.

use std::sync::Arc;
use std::time::Duration;

use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, spawn};
use corten_base::tenants::{Budget, Ledger, Tenant};
use futures::FutureExt;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};

use crate::acceptor::{self, Ended, Message};
use crate::protocol::STREAM_WINDOW;
use crate::{OpenError, Opener, Payer, Purpose, Request, Stream, Target};

/// Both ends of a tunnel, with a network between them.
struct Tunnel {
    opener: Opener,
    requests: mpsc::Receiver<Request>,
    /// Makes the network drop all data without closing the connection, as NAT does when it has forgotten it.
    black_hole: Shutdown,
    network: JoinHandle<()>,
    retire: Shutdown,
    server_end: JoinHandle<String>,
    node_end: JoinHandle<Ended>,
}

async fn carry(mut near: DuplexStream, mut far: DuplexStream, black_hole: Shutdown) {
    tokio::select! {
        biased;
        () = black_hole.wait() => std::future::pending().await,
        _ = tokio::io::copy_bidirectional(&mut near, &mut far) => {}
    }
}

impl Tunnel {
    async fn start() -> Self {
        let (server, near) = tokio::io::duplex(64 << 10);
        let (node, far) = tokio::io::duplex(64 << 10);
        let black_hole = Shutdown::new();
        let retire = Shutdown::new();
        let (sender, requests) = mpsc::channel(4096);
        let serving = acceptor::serve(Box::new(node), retire.clone(), move |message| {
            if let Message::Connect(request) = message {
                assert!(sender.try_send(request).is_ok());
            }
        });
        let (opener, running) = Opener::start(Box::new(server)).await.unwrap();
        let kind = TaskKind::Connection;
        Self {
            opener,
            requests,
            network: spawn("network", kind, carry(near, far, black_hole.clone())),
            black_hole,
            retire,
            server_end: spawn("server", kind, running),
            node_end: spawn("node", kind, serving),
        }
    }

    /// Opens a stream, and returns the API server's end and the node's end of it.
    async fn pair(&mut self, purpose: Purpose) -> (Stream, Stream) {
        let accepting = async { self.requests.recv().await.unwrap().accept().unwrap() };
        let (near, far) = tokio::join!(self.opener.open(&Target::Agent, purpose, None), accepting);
        (near.unwrap(), far)
    }

    /// Opens streams for `proxy` requests of `namespace` until one is refused. Returns them, and the refusal.
    async fn take_all(
        &mut self,
        namespace: &str,
        budget: &Arc<Budget>,
    ) -> (Vec<(Stream, Stream)>, OpenError) {
        let payer = Payer {
            tenant: Tenant::of(namespace),
            budget: Arc::clone(budget),
        };
        let mut open = Vec::new();
        loop {
            let accepting = async { self.requests.recv().await.unwrap().accept().unwrap() };
            let opening = self
                .opener
                .open(&Target::Agent, Purpose::Proxy, Some(&payer));
            match tokio::try_join!(opening, accepting.map(Ok)) {
                Ok(pair) => open.push(pair),
                Err(refusal) => return (open, refusal),
            }
        }
    }
}

/// Sends `bytes` of data each way, one way after the other, and closes each direction after its data.
async fn exchange((mut near, mut far): (Stream, Stream), bytes: usize) {
    let sent: Vec<u8> = (0..=250).cycle().take(bytes).collect();
    let ask = async {
        near.write_all(&sent).await.unwrap();
        near.shutdown().await.unwrap();
        let mut answer = Vec::new();
        near.read_to_end(&mut answer).await.unwrap();
        answer
    };
    let echo = async move {
        let mut question = Vec::new();
        far.read_to_end(&mut question).await.unwrap();
        far.write_all(&question).await.unwrap();
    };
    let (answer, ()) = tokio::join!(ask, echo);
    assert!(answer == sent, "{} of {bytes} bytes", answer.len());
}

/// Writes chunks of `chunk_bytes` until the stream takes no more, and returns how many bytes it took.
async fn fill(stream: &mut Stream, chunk_bytes: usize) -> usize {
    let chunk = vec![7; chunk_bytes];
    let mut total = 0;
    while let Ok(written) = timeout(Duration::from_secs(1), stream.write(&chunk)).await {
        total += written.unwrap();
    }
    total
}

#[tokio::test(start_paused = true)]
async fn streams_that_nobody_reads_stall_only_themselves() {
    let mut tunnel = Tunnel::start().await;
    let mut stalled = Vec::new();
    // The last stream fills its window with tiny frames, as a log of short lines does.
    for chunk_bytes in [50_000; 20].into_iter().chain([6]) {
        let (near, mut far) = tunnel.pair(Purpose::Agent).await;
        assert_eq!(fill(&mut far, chunk_bytes).await, STREAM_WINDOW as usize);
        stalled.push((near, far));
    }
    exchange(tunnel.pair(Purpose::Agent).await, 3_000_000).await;
    for (mut near, far) in stalled {
        drop(far);
        let received = near.read_to_end(&mut Vec::new()).await.unwrap();
        assert_eq!(received, STREAM_WINDOW as usize);
    }
}

#[tokio::test(start_paused = true)]
async fn a_purpose_at_its_limit_leaves_the_others_alone_and_streams_do_not_leak() {
    let mut tunnel = Tunnel::start().await;
    let mut open = Vec::new();
    for _ in 0..256 {
        open.push(tunnel.pair(Purpose::Proxy).await);
    }
    let refused = tunnel
        .opener
        .open(&Target::Agent, Purpose::Proxy, None)
        .await;
    assert_eq!(refused.err(), Some(OpenError::Full));
    exchange(tunnel.pair(Purpose::Webhook).await, 10).await;
    drop(open);
    for _ in 0..1500 {
        // One stream is abandoned before the node answers, and one while the node sends.
        let abandoned = tunnel.opener.open(&Target::Agent, Purpose::Agent, None);
        assert!(abandoned.now_or_never().is_none());
        sleep(Duration::from_millis(1)).await;
        drop(tunnel.requests.try_recv());
        let (near, mut far) = tunnel.pair(Purpose::Agent).await;
        drop(near);
        while far.write_all(b"more").await.is_ok() {
            tokio::task::yield_now().await;
        }
    }
    sleep(Duration::from_secs(1)).await;
    assert_eq!(tunnel.opener.streams(), 0);
    exchange(tunnel.pair(Purpose::Proxy).await, 10).await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_tunnel_stays_and_a_silent_one_fails_its_streams() {
    let mut tunnel = Tunnel::start().await;
    let (mut near, mut far) = tunnel.pair(Purpose::Agent).await;
    sleep(Duration::from_secs(3600)).await;
    far.write_u8(1).await.unwrap();
    assert_eq!(near.read_u8().await.unwrap(), 1);
    tunnel.black_hole.trigger();
    let silence = "nothing has arrived for 20 s";
    for stream in [&mut near, &mut far] {
        let error = stream.read(&mut [0]).await.unwrap_err().to_string();
        assert_eq!(error, format!("the node's tunnel was cut: {silence}"));
    }
    assert_eq!(tunnel.server_end.await.unwrap(), silence);
    assert_eq!(tunnel.node_end.await.unwrap().sessions, 1);
}

#[tokio::test(start_paused = true)]
async fn a_closed_tunnel_is_no_end_of_data() {
    let mut tunnel = Tunnel::start().await;
    let (mut near, _far) = tunnel.pair(Purpose::Agent).await;
    tunnel.network.abort();
    assert_eq!(
        near.read(&mut [0]).await.unwrap_err().to_string(),
        "the node's tunnel was cut: its connection was closed"
    );
    assert!(near.write(b"lost").await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_relay_to_a_silent_socket_ends_when_the_api_server_has_gone() {
    let mut tunnel = Tunnel::start().await;
    for is_cut in [false, true] {
        let (mut near, far) = tunnel.pair(Purpose::Proxy).await;
        let (socket, _silent_pod) = tokio::io::duplex(100);
        let relaying = spawn("relay", TaskKind::Connection, far.relay(socket));
        near.shutdown().await.unwrap();
        sleep(Duration::from_secs(600)).await;
        assert!(!relaying.is_finished(), "a half-closed connection stays");
        if is_cut {
            tunnel.network.abort();
        } else {
            drop(near);
        }
        let ended = timeout(Duration::from_secs(60), relaying).await;
        assert!(ended.expect("the relay ends").unwrap().is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn a_relay_delivers_the_answer_of_a_socket_that_fails_and_then_its_error() {
    let mut tunnel = Tunnel::start().await;
    let (mut near, far) = tunnel.pair(Purpose::Proxy).await;
    let answer = vec![7; 2 * STREAM_WINDOW as usize];
    let reads = [
        Ok(bytes::Bytes::from(answer.clone())),
        Err(std::io::Error::other("reset by the pod")),
    ];
    let reader = tokio_util::io::StreamReader::new(futures::stream::iter(reads));
    // The other end of this pipe is dropped at once, so each write fails.
    let (writer, _) = tokio::io::duplex(1);
    near.write_all(b"a request that is not read").await.unwrap();
    let relaying = far.relay(tokio::io::join(reader, writer));
    spawn("relay", TaskKind::Connection, relaying);
    let mut received = Vec::new();
    let error = near.read_to_end(&mut received).await.unwrap_err();
    assert_eq!(error.to_string(), "reset by the pod");
    assert!(received == answer, "{} bytes", received.len());
}

#[tokio::test(start_paused = true)]
async fn a_retired_tunnel_finishes_its_streams_and_takes_no_new_ones() {
    let mut tunnel = Tunnel::start().await;
    let pair = tunnel.pair(Purpose::Webhook).await;
    tunnel.retire.trigger();
    sleep(Duration::from_secs(600)).await;
    let late = tunnel
        .opener
        .open(&Target::Agent, Purpose::Agent, None)
        .await;
    assert!(matches!(late, Err(OpenError::Closed(_))));
    exchange(pair, 1_000_000).await;
    tunnel.node_end.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_node_gets_the_target_and_its_refusal_is_made_printable() {
    let mut tunnel = Tunnel::start().await;
    let target = Target::Pod {
        namespace: "a".to_owned(),
        name: "b&target=agent".to_owned(),
        address: "[fd00::1]:443".parse().unwrap(),
    };
    let refusing = async {
        let request = tunnel.requests.recv().await.unwrap();
        assert_eq!(request.target, target);
        request.refuse("100% n\u{f6}\u{1b}[2J");
    };
    let (opened, ()) = tokio::join!(tunnel.opener.open(&target, Purpose::Proxy, None), refusing);
    let expected = OpenError::Refused("100% n\u{f6}[2J".to_owned());
    assert_eq!(opened.err(), Some(expected));
}

#[tokio::test(start_paused = true)]
async fn a_tenant_cannot_use_up_the_streams_and_pays_for_their_windows() {
    let mut tunnel = Tunnel::start().await;
    let budget = Arc::new(Budget::new(Ledger::default(), Some(u64::MAX)));
    let (careless, refusal) = tunnel.take_all("careless", &budget).await;
    assert_eq!(refusal, OpenError::OverShare(Tenant::of("careless")));
    let account = budget.ledger().account(&Tenant::of("careless"));
    assert_eq!(account.held_bytes(), 204 * u64::from(STREAM_WINDOW));
    let (mut quiet, _) = tunnel.take_all("quiet", &budget).await;
    exchange(quiet.pop().unwrap(), 10).await;
    drop(careless);
    sleep(Duration::from_secs(1)).await;
    assert_eq!(account.held_bytes(), 0);
}

#[tokio::test(start_paused = true)]
async fn while_memory_is_short_only_a_tenant_below_its_share_gets_streams() {
    let mut tunnel = Tunnel::start().await;
    let budget = Arc::new(Budget::new(Ledger::default(), Some(1 << 30)));
    let account = budget.ledger().account(&Tenant::of("careless"));
    account.hold(900 << 20);
    let (open, refusal) = tunnel.take_all("careless", &budget).await;
    assert_eq!(refusal, OpenError::ShortOfMemory(Tenant::of("careless")));
    assert!(open.is_empty());
    assert!(!tunnel.take_all("quiet", &budget).await.0.is_empty());
}
