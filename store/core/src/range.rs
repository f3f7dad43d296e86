//! Executes Range requests. The caller passes the current revision, so that reads and transactions share this code.
//!
//! Invariant: `count` is the number of live keys in the range, regardless of limit and filters.

use std::{cmp::Ordering, ops::ControlFlow};

use bytes::Bytes;
use corten_proto::etcd::{
    etcdserverpb::{
        RangeRequest, RangeResponse, ResponseHeader,
        range_request::{SortOrder, SortTarget},
    },
    mvccpb::KeyValue,
};

use crate::{
    backend::Read,
    codec,
    error::Error,
    ids::Revision,
    meter::Meter,
    page_counts::PageCounts,
    read::{self, Live},
    span::Span,
};

/// Executes an etcd Range request. `current` is the view's latest revision, and `compacted` its oldest readable
/// revision. With `counts`, a page of a list reuses the key count from the previous page.
///
/// If `meter` has no room for the whole result, a page of a list ends early, and any other request fails.
pub(crate) fn range(
    view: &dyn Read,
    current: Revision,
    compacted: Revision,
    request: &RangeRequest,
    counts: Option<&PageCounts>,
    meter: &Meter<'_>,
) -> Result<RangeResponse, Error> {
    let at = read_revision(request.revision, current, compacted)?;
    let mut response = match Span::new(&request.key, &request.range_end) {
        Span::Key(key) => {
            let live = read::get(view, &key, at)?;
            meter.visit(read::size(&key, live.as_ref()));
            meter.check()?;
            return of_one(current, live, request, meter);
        }
        span => many(view, &span, at, request, counts, meter)?,
    };
    response.header = Some(header(current));
    Ok(response)
}

fn header(current: Revision) -> ResponseHeader {
    ResponseHeader {
        revision: current.get(),
        ..Default::default()
    }
}

/// Builds the response for a single key from its version at the requested revision.
pub(crate) fn of_one(
    current: Revision,
    live: Option<Live>,
    request: &RangeRequest,
    meter: &Meter<'_>,
) -> Result<RangeResponse, Error> {
    let mut response = RangeResponse {
        header: Some(header(current)),
        ..Default::default()
    };
    let Some(live) = live else {
        return Ok(response);
    };
    response.count = 1;
    if !request.count_only && Filter::of(request).passes(&live) {
        let kv = key_value(request.key.clone(), live, request.keys_only);
        if !meter.may_keep(kv.key.len() + kv.value.len()) {
            return Err(Error::NoMemory);
        }
        response.kvs.push(kv);
    }
    Ok(response)
}

/// Resolves the revision to read; fails if it is compacted or in the future.
pub(crate) fn read_revision(
    asked: i64,
    current: Revision,
    compacted: Revision,
) -> Result<Revision, Error> {
    if asked <= 0 {
        return Ok(current);
    }
    let asked = Revision::new(asked);
    if asked > current {
        return Err(Error::FutureRevision);
    }
    if asked < compacted {
        Err(Error::Compacted)
    } else {
        Ok(asked)
    }
}

fn many(
    view: &dyn Read,
    span: &Span,
    at: Revision,
    request: &RangeRequest,
    counts: Option<&PageCounts>,
    meter: &Meter<'_>,
) -> Result<RangeResponse, Error> {
    let mut response = RangeResponse::default();
    let known = counts.and_then(|counts| counts.get(at, span));
    if let (Some(count), true) = (known, request.count_only) {
        response.count = count;
        return Ok(response);
    }
    // Once the response is full, the rest of the scan only counts keys, so it can stop if the count is cached.
    let on = if known.is_some() {
        ControlFlow::Break(())
    } else {
        ControlFlow::Continue(())
    };
    let filter = Filter::of(request);
    let order = Order::of(request);
    let limit = usize::try_from(request.limit)
        .ok()
        .filter(|limit| *limit > 0);
    // In key order, collecting can stop at the limit. Any other sort order needs all candidates.
    let page_limit = limit.filter(|_| order.is_natural());
    let mut collect_max = page_limit.unwrap_or(usize::MAX);
    let mut lacks_room = false;
    // Even with `keys_only`, values are kept for now if the result is sorted by value.
    let drop_value = request.keys_only && !matches!(order, Order::By(SortTarget::Value, _));
    read::walk_metered(view, span, at, meter, |cursor, modified| {
        response.count += 1;
        if request.count_only {
            return Ok(ControlFlow::Continue(()));
        }
        if response.kvs.len() >= collect_max && filter.is_open() {
            response.more = true;
            return Ok(on);
        }
        let Some(live) = read::live(cursor, modified)?.filter(|live| filter.passes(live)) else {
            return Ok(ControlFlow::Continue(()));
        };
        if response.kvs.len() < collect_max {
            let kv = key_value(codec::user_key(&cursor.key_bytes())?, live, drop_value);
            if meter.may_keep(kv.key.len() + kv.value.len()) {
                response.kvs.push(kv);
                return Ok(ControlFlow::Continue(()));
            }
            lacks_room = page_limit.is_none() || response.kvs.is_empty();
            if lacks_room {
                return Ok(ControlFlow::Break(()));
            }
            collect_max = response.kvs.len();
        }
        response.more = true;
        Ok(on)
    })?;
    if lacks_room {
        return Err(Error::NoMemory);
    }
    response.count = known.unwrap_or(response.count);
    if let (Some(counts), Some(last), true) = (counts, response.kvs.last(), response.more)
        && filter.is_open()
    {
        let given = i64::try_from(response.kvs.len()).unwrap_or(i64::MAX);
        counts.record(at, span, &last.key, response.count - given);
    }
    order.sort(&mut response.kvs);
    cut_sorted(&mut response, limit, request.keys_only && !drop_value);
    Ok(response)
}

/// Removes what a response has kept only for sorting: the keys beyond `limit`, and with `drop_values` the values.
fn cut_sorted(response: &mut RangeResponse, limit: Option<usize>, drop_values: bool) {
    if let Some(limit) = limit.filter(|limit| response.kvs.len() > *limit) {
        response.kvs.truncate(limit);
        response.more = true;
    }
    if drop_values {
        for kv in &mut response.kvs {
            kv.value = Bytes::new();
        }
    }
}

fn key_value(key: Bytes, live: Live, drop_value: bool) -> KeyValue {
    let mut kv = live.into_key_value(key);
    if drop_value {
        kv.value = Bytes::new();
    }
    kv
}

/// A Range request's minimum and maximum for the modification and creation revisions of keys. Zero means no bound.
struct Filter {
    modified: (i64, i64),
    created: (i64, i64),
}

impl Filter {
    fn of(request: &RangeRequest) -> Self {
        Self {
            modified: (request.min_mod_revision, request.max_mod_revision),
            created: (request.min_create_revision, request.max_create_revision),
        }
    }

    fn is_open(&self) -> bool {
        self.modified == (0, 0) && self.created == (0, 0)
    }

    fn passes(&self, live: &Live) -> bool {
        let within = |(min, max): (i64, i64), value: i64| {
            (min == 0 || value >= min) && (max == 0 || value <= max)
        };
        within(self.modified, live.modified.get()) && within(self.created, live.created.get())
    }
}

/// The sort order of the keys in a Range response.
enum Order {
    Natural,
    By(SortTarget, SortOrder),
}

impl Order {
    fn of(request: &RangeRequest) -> Self {
        match (request.sort_target(), request.sort_order()) {
            (SortTarget::Key, SortOrder::None | SortOrder::Ascend) => Self::Natural,
            // A request that has a sort target but no sort order is sorted in ascending order.
            (target, SortOrder::None) => Self::By(target, SortOrder::Ascend),
            (target, order) => Self::By(target, order),
        }
    }

    fn is_natural(&self) -> bool {
        matches!(self, Self::Natural)
    }

    fn sort(&self, kvs: &mut [KeyValue]) {
        let Self::By(target, order) = *self else {
            return;
        };
        let compare = |a: &KeyValue, b: &KeyValue| -> Ordering {
            match target {
                SortTarget::Key => a.key.cmp(&b.key),
                SortTarget::Version => a.version.cmp(&b.version),
                SortTarget::Create => a.create_revision.cmp(&b.create_revision),
                SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
                SortTarget::Value => a.value.cmp(&b.value),
            }
        };
        if order == SortOrder::Descend {
            kvs.sort_by(|a, b| compare(b, a));
        } else {
            kvs.sort_by(compare);
        }
    }
}
