//! Runs an API request step by step, and charges its CPU time to its tenant. A step is one poll of the request's future.
//!
//! A request starts in the task that calls [`run`], because most requests are cheap. Decoding, patching and validation
//! cannot be interrupted, so a request that turns out to be CPU-heavy moves to a task of its own, whose steps run on a
//! limited number of separate threads. It would otherwise stall Tokio's workers and the task of its connection.
//!
//! Invariant: a step that meets a large object calls one of the `isolate` functions before it works on the object.
//! The `isolate` functions do nothing outside a request, or in a request that already has its own task.

mod response;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use corten_base::tasks::{TaskKind, isolated, spawn};
use corten_base::tenants::{Account, Running, Spent, Tenant, cpu_time_of};
use corten_json::Value;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::task::JoinError;
use tokio_util::task::AbortOnDropHandle;

use super::turns::{Place, Turns};
pub(crate) use response::{admit_stream, charge_response, payer};

/// The size in bytes of JSON up to which a request is processed in its connection's task. Even work that is quadratic
/// in an input of this size takes less than a second.
pub(crate) const SMALL_BYTES: usize = 32 << 10;

tokio::task_local! {
    /// The request whose step is running.
    static CURRENT: Arc<Meter>;
}

/// What is known about a running request. Its cost is charged when it is dropped.
struct Meter {
    turns: Arc<Turns>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The tenant's account, once the request has been authenticated.
    running: Option<Running>,
    cpu: Duration,
    /// Whether the request has asked for a task of its own, and whether it has got it.
    is_costly: bool,
    is_moved: bool,
    /// Whether the request has asked to end its current step, so that the next one waits for its turn.
    is_yielding: bool,
}

/// Runs an API request, at first in the calling task. Once the request turns out to be CPU-heavy, it moves to a task of
/// its own. During each poll of that task, the Tokio worker hands its other tasks to another thread, except in a
/// simulation, which has no other thread.
pub(crate) async fn run<T: Send + 'static>(
    turns: Arc<Turns>,
    mut request: BoxFuture<'static, T>,
) -> Result<T, JoinError> {
    let meter = Arc::new(Meter {
        turns,
        state: Mutex::default(),
    });
    let mut place = Place::default();
    let while_cheap = poll_fn(|context| {
        let has_waited = match meter.account() {
            Some(account) => ready!(meter.turns.poll_turn(&account, &mut place, context)),
            None => false,
        };
        match meter.step(&mut request, context, has_waited) {
            Poll::Pending if meter.state.lock().is_costly => Poll::Ready(None),
            polled => polled.map(Some),
        }
    });
    if let Some(output) = while_cheap.await {
        return Ok(output);
    }
    let rest = run_isolated(meter, request);
    AbortOnDropHandle::new(spawn("costly request", TaskKind::Connection, rest)).await
}

/// Runs the rest of a request, each step on one of its tenant's threads.
async fn run_isolated<T>(meter: Arc<Meter>, mut request: BoxFuture<'static, T>) -> T {
    meter.state.lock().is_moved = true;
    loop {
        let tenant = meter.account().map(|account| account.tenant().clone());
        let tenant = tenant.unwrap_or_default();
        let thread = meter.turns.threads.acquire(&tenant, 1).await;
        let step = |context: &mut Context<'_>| {
            Poll::Ready(isolated(true, || meter.step(&mut request, context, false)))
        };
        if let Poll::Ready(output) = poll_fn(step).await {
            return output;
        }
        drop(thread);
        // The step has left this task's waker with whatever the request waits for.
        futures::pending!();
    }
}

impl Meter {
    fn account(&self) -> Option<Arc<Account>> {
        let state = self.state.lock();
        state.running.as_ref().map(|it| Arc::clone(it.account()))
    }

    fn step<T>(
        self: &Arc<Self>,
        request: &mut BoxFuture<'static, T>,
        context: &mut Context<'_>,
        has_waited: bool,
    ) -> Poll<T> {
        let poll = || cpu_time_of(|| request.as_mut().poll(context));
        let (polled, cpu) = CURRENT.sync_scope(Arc::clone(self), poll);
        let mut state = self.state.lock();
        state.cpu += cpu;
        state.is_yielding = false;
        if let Some(running) = &state.running {
            self.turns
                .record(running.account().tenant(), cpu, has_waited);
        }
        polled
    }

    fn charge_to(&self, tenant: &Tenant) {
        let running = &mut self.state.lock().running;
        if running
            .as_ref()
            .is_none_or(|it| it.account().tenant() != tenant)
        {
            *running = Some(self.turns.budget.ledger().account(tenant).start());
        }
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        let state = self.state.get_mut();
        if let Some(running) = &state.running {
            running.account().spend(Spent::operation(state.cpu));
        }
    }
}

/// Charges the current request to `tenant`, with all CPU time that it has taken so far.
pub(crate) fn charge_to(tenant: &Tenant) {
    // A call from the server's own tasks belongs to no request, and is not charged.
    let _ = CURRENT.try_with(|meter| meter.charge_to(tenant));
}

/// The account that the current request is charged to. `None` outside a request.
pub(crate) fn account() -> Option<Arc<Account>> {
    CURRENT.try_with(|meter| meter.account()).ok().flatten()
}

/// Waits until it is the turn of the current request's tenant. A request calls this before its real work, which would
/// otherwise run in the step that has only just found out whose request it is.
pub(crate) async fn wait_for_turn() {
    let Ok(meter) = CURRENT.try_with(Arc::clone) else {
        return;
    };
    let Some(account) = meter.account() else {
        return;
    };
    if meter.turns.is_isolated(account.tenant()) {
        return isolate_if(true).await;
    }
    if meter.turns.is_busy(&account) {
        meter.state.lock().is_yielding = true;
        pause_while(|state| state.is_yielding).await;
    }
}

/// If `is_costly` is true, waits until [`run`] has moved the current request to a task of its own, where CPU-heavy work
/// blocks no other request.
pub(crate) async fn isolate_if(is_costly: bool) {
    let ask = |meter: &Arc<Meter>| meter.state.lock().is_costly = true;
    if is_costly && CURRENT.try_with(ask).is_ok() {
        pause_while(|state| !state.is_moved).await;
    }
}

/// Ends the current step, and each further one, for as long as `holds` is true of the request.
fn pause_while(holds: fn(&State) -> bool) -> impl Future<Output = ()> {
    poll_fn(move |context| {
        let is_paused = CURRENT.try_with(|meter| holds(&meter.state.lock()));
        if !is_paused.unwrap_or(false) {
            return Poll::Ready(());
        }
        // The wake-up is also needed inside a set of futures such as `FuturesUnordered`, which polls only those that
        // were woken.
        context.waker().wake_by_ref();
        Poll::Pending
    })
}

/// Moves the current request to a task of its own if it is about to process more than `SMALL_BYTES` of JSON. `bytes` is
/// the size of that JSON.
pub(crate) async fn isolate_for_bytes(bytes: usize) {
    isolate_if(bytes > SMALL_BYTES).await;
}

/// Moves the current request to a task of its own if the JSON of `object` would be larger than about `SMALL_BYTES`. The
/// size is estimated without serializing the object.
pub(crate) async fn isolate_for_object(object: &Value) {
    isolate_if(bytes_left(SMALL_BYTES, object).is_none()).await;
}

/// Subtracts the approximate length of the JSON of `value` from `budget`. Returns `None`, without visiting the rest of
/// the value, as soon as the budget is used up.
fn bytes_left(budget: usize, value: &Value) -> Option<usize> {
    const PUNCTUATION_BYTES: usize = 3;
    let budget = budget.checked_sub(PUNCTUATION_BYTES)?;
    match value {
        Value::String(text) => budget.checked_sub(text.len()),
        Value::Array(items) => items.iter().try_fold(budget, bytes_left),
        Value::Object(fields) => fields.iter().try_fold(budget, |budget, (key, field)| {
            bytes_left(budget.checked_sub(key.len())?, field)
        }),
        _ => Some(budget),
    }
}
