//! The node's task that keeps a tunnel open to each API server. It carries out the decisions of `plan`.
//!
//! Invariant: a tunnel is given up only after another to the same server is open, and its streams then run to their end.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use corten_base::shutdown::Shutdown;
use corten_base::tasks::{TaskKind, blocking, spawn};
use corten_base::tls::TlsFiles;
use futures::future::BoxFuture;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep_until;

use crate::acceptor::{self, Message, Request};
use crate::plan::{Plan, Status};
use crate::protocol::{Address, Server};
use crate::upgrade::{self, Failure, Upgraded};

/// How often the node's certificate and its configured addresses are read again.
const REFRESH: Duration = Duration::from_secs(10);
/// The capacity of the queue of events. Each sender waits while it is full.
const EVENTS_MAX: usize = 16;

/// The node on whose behalf tunnels are held.
pub trait Node: Send + Sync + 'static {
    /// The addresses at which the node knows API servers or their load balancers.
    fn addresses(&self) -> BoxFuture<'_, Vec<Address>>;
    /// Answers a request of the API server that was dialed at `peer`. Must not block.
    fn connect(self: Arc<Self>, request: Request, peer: IpAddr);
    /// Reports how complete the tunnels are. It is called at least every few seconds, also without a change.
    fn report(&self, status: Status);
    /// Reports a tunnel that has ended while streams to the node agent were open.
    fn report_cut(&self, cut: Cut);
}

/// A tunnel that has ended while streams to the node agent, such as logs and execs, were open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cut {
    /// The address at which the API server was dialed.
    pub address: Address,
    /// The number of those streams.
    pub sessions: usize,
    /// Why the tunnel has ended.
    pub cause: String,
}

enum Event {
    Dialed(Address, Result<Upgraded, Failure>),
    /// The tunnel with this number has brought a list of the live API servers.
    Listed(u64, Vec<Server>),
    Closed(u64),
}

struct Holder {
    node: Arc<dyn Node>,
    name: String,
    files: TlsFiles,
    plan: Plan,
    /// The signal that retires each open tunnel, by the tunnel's number.
    open: BTreeMap<u64, Shutdown>,
    next_number: u64,
    events: mpsc::Sender<Event>,
}

/// Keeps a tunnel open from the node `name` to each API server, with the node's credentials in `files`. Never returns.
/// Dropping the future closes the tunnels.
pub async fn hold(node: Arc<dyn Node>, name: String, files: TlsFiles) {
    let (events, mut inbox) = mpsc::channel(EVENTS_MAX);
    let mut holder = Holder {
        node,
        name,
        files,
        plan: Plan::default(),
        open: BTreeMap::new(),
        next_number: 0,
        events,
    };
    holder.refresh().await;
    loop {
        let now = tokio::time::Instant::now();
        let jitter = || rand::random_range(0.5..=1.0);
        for address in holder.plan.start_due(now, jitter) {
            holder.dial(address);
        }
        holder.node.report(holder.plan.status());
        let due = holder.plan.next_due();
        // All arms are cancel-safe: a receive and two timers.
        tokio::select! {
            biased;
            Some(event) = inbox.recv() => holder.apply(event),
            () = corten_base::ticks::next(REFRESH) => holder.refresh().await,
            () = sleep_until(due.unwrap_or(now)), if due.is_some() => {}
        }
    }
}

impl Holder {
    async fn refresh(&mut self) {
        self.plan.set_configured(self.node.addresses().await);
        let path = self.files.cert.clone();
        if let Ok(Ok(certificate)) = blocking(move || std::fs::read(path)).await {
            self.plan.set_certificate(&certificate);
        }
    }

    fn dial(&self, address: Address) {
        let name = self.name.clone();
        let files = self.files.clone();
        let held = self.plan.current();
        let events = self.events.clone();
        spawn("tunnel-dial", TaskKind::Connection, async move {
            let outcome = upgrade::request(&address, &name, files, &held).await;
            // Sending fails only if the tunnels are no longer wanted.
            let _ = events.send(Event::Dialed(address, outcome)).await;
        });
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Dialed(address, Ok(upgraded)) => self.serve(address, upgraded),
            Event::Dialed(address, Err(failure)) => {
                tracing::debug!(%address, %failure, "no tunnel was opened");
                self.plan.failed(&address, failure);
            }
            Event::Listed(number, servers) => self.plan.listed(number, servers),
            Event::Closed(number) => {
                self.open.remove(&number);
                self.plan.closed(number);
            }
        }
    }

    /// Starts to serve a new tunnel, and retires the earlier tunnel to the same API server.
    fn serve(&mut self, address: Address, upgraded: Upgraded) {
        let Upgraded {
            connection,
            server,
            peer,
            certificate,
        } = upgraded;
        tracing::info!(server, %address, "opened a tunnel to an API server");
        let number = self.next_number;
        self.next_number += 1;
        let replaced = self
            .plan
            .opened(&address, server.clone(), number, certificate);
        if let Some(retire) = replaced.and_then(|replaced| self.open.get(&replaced)) {
            retire.trigger();
        }
        let retire = Shutdown::new();
        self.open.insert(number, retire.clone());
        let node = Arc::clone(&self.node);
        let events = self.events.clone();
        spawn("tunnel", TaskKind::Connection, async move {
            let (lists, newest_list) = watch::channel(Vec::new());
            let serving = acceptor::serve(connection, retire, |message| match message {
                Message::Connect(request) => Arc::clone(&node).connect(request, peer),
                Message::Servers(servers) => drop(lists.send_replace(servers)),
            });
            let ended = tokio::select! {
                biased;
                () = events.closed() => return,
                ended = serving => ended,
                () = forward_lists(number, newest_list, &events) => return,
            };
            tracing::info!(server, cause = ended.cause, "a tunnel has ended");
            if ended.sessions > 0 {
                node.report_cut(Cut {
                    address,
                    sessions: ended.sessions,
                    cause: ended.cause,
                });
            }
            // Sending fails only if the tunnels are no longer wanted.
            let _ = events.send(Event::Closed(number)).await;
        });
    }
}

/// Turns each list of API servers that arrives on the tunnel `number` into an event, until nobody takes the events.
async fn forward_lists(
    number: u64,
    mut lists: watch::Receiver<Vec<Server>>,
    events: &mpsc::Sender<Event>,
) {
    while lists.changed().await.is_ok() {
        let servers = lists.borrow_and_update().clone();
        if events.send(Event::Listed(number, servers)).await.is_err() {
            return;
        }
    }
}
