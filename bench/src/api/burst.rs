//! A storm: many full lists at once, again and again, while a controller creates objects at a steady pace, as it did in the calm
//! just before; and memory over time.
//!
//! The creates have a thread of their own, which goes before the servers, and the threads that read lists give way to these: clients are on
//! other machines, and what a write waits for here shall be the server.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use corten_base::tasks::{TaskKind, spawn};

use super::client::{Call, Client, Connection, Format, Target};
use super::objects::CREATED;
use super::requests::create_config_map;
use super::servers::ControlPlane;
use super::stalls::{self, TimedTally, Writes};
use crate::harness::report::print_line;
use crate::harness::stats::{Outcome, Tally};

/// Tasks that create, each with a pause after each: at most 160 a second together.
const WRITERS: usize = 8;
const PAUSE: Duration = Duration::from_millis(50);
const CREATED_BYTES: usize = 1024;
/// A tenth of the processor time of others when all want it.
const READER_NICE: i32 = 10;
/// Before all others.
const WRITER_NICE: i32 = -20;
/// Between two looks at memory.
const SAMPLE: Duration = Duration::from_millis(500);
/// Watched after the storm: does memory come back?
const AFTER: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub(crate) struct Burst {
    /// Each on a connection of its own.
    pub(crate) readers: usize,
    pub(crate) path: String,
    /// So long, after as long a calm.
    pub(crate) duration: Duration,
}

/// What a storm gave.
pub(crate) struct BurstOutcome {
    pub(crate) lists: Outcome,
    /// In the calm and in the storm.
    pub(crate) creates: [Writes; 2],
    /// Processor seconds of the API server and of the store; the quiet time after the storm is not in it.
    pub(crate) cpu: (f64, f64),
    /// Resident MiB of the API server, one every half second, from before the storm to after it.
    pub(crate) resident: Vec<f64>,
}

pub(crate) async fn run(plane: &ControlPlane, burst: &Burst) -> Result<BurstOutcome> {
    let used = || anyhow::Ok((plane.api.cpu_seconds()?, plane.store.cpu_seconds()?));
    let baseline = writes(plane.controller.clone(), Instant::now() + burst.duration).await?;
    let before = used()?;
    let began = Instant::now();
    let until = began + burst.duration;
    let reader_runtime = reader_runtime()?;
    let lists = reader_runtime.spawn(read_all(plane.bench.clone(), burst.clone(), until));
    let creates = writes(plane.controller.clone(), until);
    let creates = spawn("writers", TaskKind::Background, creates);
    let mut resident = Vec::new();
    let mut timer = tokio::time::interval(SAMPLE);
    while !creates.is_finished() || !lists.is_finished() {
        timer.tick().await;
        resident.push(plane.api.resident_mib()?);
    }
    let took = began.elapsed();
    let after = used()?;
    let creates = [baseline, creates.await??];
    let lists = lists.await??;
    reader_runtime.shutdown_background();
    let over = Instant::now() + AFTER;
    while Instant::now() < over {
        timer.tick().await;
        resident.push(plane.api.resident_mib()?);
    }
    Ok(BurstOutcome {
        lists: lists.done(took),
        creates,
        cpu: (after.0 - before.0, after.1 - before.1),
        resident,
    })
}

/// Threads for a crowd of clients, which give way to everybody else on the machine.
pub(crate) fn reader_runtime() -> Result<tokio::runtime::Runtime> {
    let lower_priority = || {
        if let Err(error) = rustix::process::setpriority_process(None, READER_NICE) {
            print_line(&format!("cannot lower the readers' priority: {error}"));
        }
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .on_thread_start(lower_priority)
        .build()?;
    Ok(runtime)
}

async fn read_all(target: Target, burst: Burst, until: Instant) -> Result<Tally> {
    let readers = target.client(burst.readers).await?;
    let path: Arc<str> = burst.path.into();
    let tasks: Vec<_> = (0..burst.readers)
        .map(|number| read(readers.at(number), Arc::clone(&path), until))
        .map(|work| spawn("reader", TaskKind::Background, work))
        .collect();
    let mut all = Tally::default();
    for task in tasks {
        all.add(task.await?);
    }
    Ok(all)
}

async fn writes(controller: Target, until: Instant) -> Result<Writes> {
    let stalls = stalls::Detector::begin()?;
    let writes = tokio::task::spawn_blocking(move || write_all(&controller, until));
    Ok(stalls.classify(writes.await??))
}

fn write_all(controller: &Target, until: Instant) -> Result<TimedTally> {
    on_priority_thread(controller, WRITERS, async |client| {
        let writers = (0..WRITERS).map(|number| write(client.at(number), until));
        let mut all = TimedTally::default();
        for writes in futures::future::join_all(writers).await {
            all.add(writes);
        }
        Ok(all)
    })
}

/// Does something with connections of its own on a thread of its own, which goes before all others; blocks until then.
pub(crate) fn on_priority_thread<T: Send>(
    target: &Target,
    connections: usize,
    work: impl AsyncFnOnce(Client) -> Result<T> + Send,
) -> Result<T> {
    let first = || {
        if let Err(error) = rustix::process::setpriority_process(None, WRITER_NICE) {
            print_line(&format!("cannot raise the writers' priority: {error}"));
        }
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime.block_on(async { work(target.client(connections).await?).await })
    };
    let done = std::thread::scope(|scope| scope.spawn(first).join());
    done.unwrap_or_else(|_| bail!("the thread of the writes panicked"))
}

async fn read(connection: Connection, path: Arc<str>, until: Instant) -> Tally {
    let mut tally = Tally::default();
    while Instant::now() < until {
        let began = Instant::now();
        let call = Call::get(path.to_string(), Format::Json);
        let result = connection.drain(call).await;
        tally.record(began.elapsed(), &result);
    }
    tally
}

async fn write(connection: Connection, until: Instant) -> TimedTally {
    let mut writes = TimedTally::default();
    while Instant::now() < until {
        let began = Instant::now();
        let result = create_config_map(&connection, CREATED, CREATED_BYTES).await;
        writes.record(began, began.elapsed(), &result);
        tokio::time::sleep(PAUSE).await;
    }
    writes
}
