//! TCP proxies between member processes that simulate one-way or two-way partitions: bytes are held back and
//! connections stay open. They can also add latency.
//!
//! Invariant: when the partition heals, the held bytes arrive complete and in order, as TCP would deliver them.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use corten_base::tasks::{TaskKind, spawn};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

/// Source and destination member.
type Way = (usize, usize);

/// Which directions of a member's traffic are blocked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cut {
    /// Both directions.
    Off,
    /// Inbound traffic.
    Deaf,
    /// Outbound traffic.
    Mute,
}

/// What the network does to the members' traffic.
#[derive(Default)]
struct Faults {
    blocked: BTreeSet<Way>,
    /// The latency of each direction.
    delay: Duration,
}

/// The proxies between all members of a cluster.
pub(crate) struct Wires {
    ports: Vec<u16>,
    faults: watch::Sender<Faults>,
    /// The members' PIDs.
    pids: Arc<Mutex<Vec<Option<u32>>>>,
}

impl Wires {
    /// Starts a proxy in front of each peer port.
    pub(crate) async fn start(peer_ports: &[u16]) -> Wires {
        let (faults, _) = watch::channel(Faults::default());
        let pids = Arc::new(Mutex::new(vec![None; peer_ports.len()]));
        let mut ports = Vec::new();
        for (to, target) in peer_ports.iter().enumerate() {
            let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("bound");
            ports.push(listener.local_addr().expect("an address").port());
            let (faults, pids) = (faults.subscribe(), Arc::clone(&pids));
            let accept = accept(listener, to, *target, faults, pids);
            spawn("wire", TaskKind::Background, accept);
        }
        Wires {
            ports,
            faults,
            pids,
        }
    }

    /// Where others reach a member.
    pub(crate) fn port(&self, member: usize) -> u16 {
        self.ports[member]
    }

    /// Records a member's new PID.
    pub(crate) fn born(&self, member: usize, pid: u32) {
        self.pids.lock()[member] = Some(pid);
    }

    /// Cuts a member off from all others.
    pub(crate) fn cut(&self, member: usize, how: Cut) {
        let others = (0..self.ports.len()).filter(|other| *other != member);
        self.faults.send_modify(|faults| {
            for other in others {
                if how != Cut::Mute {
                    faults.blocked.insert((other, member));
                }
                if how != Cut::Deaf {
                    faults.blocked.insert((member, other));
                }
            }
        });
    }

    /// Heals all partitions.
    pub(crate) fn heal(&self) {
        self.faults.send_modify(|faults| faults.blocked.clear());
    }

    /// Adds latency between all members.
    pub(crate) fn set_round_trip(&self, time: Duration) {
        self.faults.send_modify(|faults| faults.delay = time / 2);
    }
}

async fn accept(
    listener: TcpListener,
    to: usize,
    target: u16,
    faults: watch::Receiver<Faults>,
    pids: Arc<Mutex<Vec<Option<u32>>>>,
) {
    let own = listener.local_addr().expect("an address").port();
    loop {
        let Ok((caller, address)) = listener.accept().await else {
            return;
        };
        let all = pids.lock().clone();
        // Listing all sockets is slow, and would delay the traffic of the other connections.
        let from = tokio::task::spawn_blocking(move || owner(address.port(), own, &all));
        // The connecting process may have exited since.
        let Ok(Some(from)) = from.await else {
            continue;
        };
        let Ok(callee) = TcpStream::connect(("127.0.0.1", target)).await else {
            continue;
        };
        for stream in [&caller, &callee] {
            stream.set_nodelay(true).expect("set");
        }
        let (hears, says) = caller.into_split();
        let (heard, said) = callee.into_split();
        let there = carry(hears, said, (from, to), faults.clone());
        let back = carry(heard, says, (to, from), faults.clone());
        spawn("wire-there", TaskKind::Background, there);
        spawn("wire-back", TaskKind::Background, back);
    }
}

/// Carries bytes one way until there are no more.
async fn carry(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    way: Way,
    mut faults: watch::Receiver<Faults>,
) {
    let (sender, mut in_flight) = mpsc::channel(16);
    let current = faults.clone();
    let receive = async move {
        let mut bytes = vec![0; 64 << 10];
        loop {
            let read = from.read(&mut bytes).await.unwrap_or(0);
            let due = Instant::now() + current.borrow().delay;
            if sender.send((due, bytes[..read].to_vec())).await.is_err() || read == 0 {
                return;
            }
        }
    };
    let deliver = async move {
        while let Some((due, bytes)) = in_flight.recv().await {
            if due > Instant::now() {
                sleep_until(due).await;
            }
            // A partition holds back EOF too. If the sender of `faults` is dropped, the test is over.
            let open = faults.wait_for(|faults| !faults.blocked.contains(&way));
            if open.await.is_err() || bytes.is_empty() || to.write_all(&bytes).await.is_err() {
                break;
            }
        }
        // It may be gone already.
        let _ = to.shutdown().await;
    };
    tokio::join!(receive, deliver);
}

/// Which of these processes has the connection from one port to another.
fn owner(from: u16, to: u16, pids: &[Option<u32>]) -> Option<usize> {
    let table = std::fs::read_to_string("/proc/net/tcp").ok()?;
    let port = |field: &str| u16::from_str_radix(field.split_once(':')?.1, 16).ok();
    let inode = table.lines().skip(1).find_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        let (local, remote) = (port(fields.next()?)?, port(fields.next()?)?);
        (local == from && remote == to).then(|| fields.nth(6).map(str::to_owned))?
    })?;
    let socket = format!("socket:[{inode}]");
    let has = |pid: u32| {
        let files = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter();
        let mut files = files.flatten().flatten();
        files.any(|file| std::fs::read_link(file.path()).is_ok_and(|to| to == Path::new(&socket)))
    };
    pids.iter().position(|pid| pid.is_some_and(has))
}
