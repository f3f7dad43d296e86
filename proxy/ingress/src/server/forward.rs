//! The steps of one request through the ingress: validation, routing, rate limits, access control, filters, and then
//! the exchange with a backend.

use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use corten_api::observation::RouteFault;
use corten_ingress_config::model::{Action, Filters, Forward, Route, Target};
use corten_ingress_config::path;
use corten_ingress_config::template::Template;
use http::header::{
    ACCESS_CONTROL_ALLOW_CREDENTIALS, ACCESS_CONTROL_ALLOW_ORIGIN, CONNECTION, CONTENT_TYPE, HOST,
    LOCATION, SET_COOKIE,
};
use http::request::Parts;
use http::{
    HeaderMap, HeaderName, HeaderValue, Method, Request, Response, StatusCode, Uri, Version,
};
use http_body::Body;
use jiff::fmt::rfc2822::DateTimePrinter;

use super::access_log::Entry;
use super::backend::Backend;
use super::body::{Content, RequestBody, ResponseBody};
use super::connection::InFlight;
use super::exchange::Exchange;
use super::failures::{Outcome, is_failure_of_pod};
use super::meter::MeteredBody;
use super::origin::Origin;
use super::{access, filters, headers, loops};

const MALFORMED: StatusCode = StatusCode::BAD_REQUEST;
pub(super) const MISCONFIGURED: StatusCode = StatusCode::INTERNAL_SERVER_ERROR;

/// The status and headers of a response that the ingress generates itself, without a backend.
pub(super) struct Reply(
    pub(super) StatusCode,
    pub(super) Vec<(HeaderName, HeaderValue)>,
);

/// A request together with its route, whose action is to forward the request, and the backend that was drawn for it.
struct Routed<'a> {
    origin: &'a Origin<'a>,
    route: &'a Route,
    forward: &'a Forward,
    target: Option<&'a Target>,
}

pub(super) async fn respond(
    mut in_flight: InFlight,
    request: Request<MeteredBody>,
) -> Result<Response<ResponseBody>, Infallible> {
    let (head, body) = request.into_parts();
    let is_http1 = head.version != Version::HTTP_2;
    let is_head = head.method == Method::HEAD;
    let uri = head.uri.clone();
    in_flight.entry = Entry::begin(&in_flight.client, Some(&head));
    // The future is boxed so that its memory is freed when the request ends. Otherwise an idle HTTP/1.1 connection
    // would keep that memory allocated.
    let result = Box::pin(serve(&mut in_flight, head, body, &uri)).await;
    let mut response = result.unwrap_or_else(Reply::into_response);
    let port = &in_flight.client.port;
    let status = response.status();
    let is_own = matches!(response.body(), Content::Text(_));
    if is_own && is_head {
        *response.body_mut() = Content::default();
    }
    let closes = (is_own && status == MALFORMED) || port.is_draining.load(Relaxed);
    if closes && is_http1 && status != StatusCode::SWITCHING_PROTOCOLS {
        response
            .headers_mut()
            .insert(CONNECTION, HeaderValue::from_static("close"));
    }
    add_date(&mut response);
    port.state.responses[usize::from(status.as_u16() / 100).min(5) - 1].fetch_add(1, Relaxed);
    if let Some(entry) = &mut in_flight.entry {
        entry.status = Some(status.as_u16());
        entry.endpoint = in_flight.endpoint;
    }
    record_outcome(&mut in_flight, status, uri.path());
    in_flight.set_blocked(true);
    Ok(response.map(|content| ResponseBody {
        content,
        in_flight,
        small: Default::default(),
    }))
}

/// Notes for `corten why` how the request has ended, if it had a route.
fn record_outcome(in_flight: &mut InFlight, status: StatusCode, path: &str) {
    // The route is released here, because a response may be streamed for hours after its route has been replaced.
    let Some(route) = in_flight.route.take() else {
        return;
    };
    let fault = match (in_flight.fault, in_flight.endpoint) {
        (Some(fault), _) => Some(fault),
        (None, Some(_)) => is_failure_of_pod(status).then_some(RouteFault::PodStatus),
        // A demand for credentials is how each login begins.
        (None, None) if status.as_u16() >= 400 && status != StatusCode::UNAUTHORIZED => {
            Some(RouteFault::Rejected)
        }
        // The ingress's own redirects say nothing about the backend.
        (None, None) => return,
    };
    let outcome = Outcome {
        status,
        fault,
        path,
        endpoint: in_flight.endpoint,
    };
    in_flight
        .client
        .port
        .state
        .failures
        .record(&route, &outcome);
}

/// Whether `response` redirects the client to the URL that it has asked for. A redirect that sets a cookie does not
/// count, because the repeated request differs by that cookie.
fn redirects_to_itself(response: &Response<Content>, origin: &Origin<'_>, uri: &Uri) -> bool {
    let headers = response.headers();
    if !response.status().is_redirection() || headers.contains_key(SET_COOKIE) {
        return false;
    }
    let scheme = if origin.has_tls { "https" } else { "http" };
    let target = uri.path_and_query().map_or("/", |it| it.as_str());
    let url = format!("{scheme}://{}{target}", origin.host);
    headers.get(LOCATION).is_some_and(|it| it == url.as_str())
}

/// Adds the header `Date` to a response that lacks it. It is not left to hyper, whose cached date stands still after
/// the clock is set back, until the clock has caught up.
fn add_date(response: &mut Response<Content>) {
    if let http::header::Entry::Vacant(header) = response.headers_mut().entry(http::header::DATE)
        && let Ok(text) =
            DateTimePrinter::new().timestamp_to_rfc9110_string(&jiff::Timestamp::now())
        && let Ok(date) = HeaderValue::try_from(text)
    {
        header.insert(date);
    }
}

/// Serves one request. `uri` is its target as the client has sent it, whereas that of `head` may be rewritten.
async fn serve(
    in_flight: &mut InFlight,
    mut head: Parts,
    body: MeteredBody,
    uri: &Uri,
) -> Result<Response<Content>, Reply> {
    if head.method == Method::CONNECT {
        return Err(StatusCode::METHOD_NOT_ALLOWED.into());
    }
    if matches!(in_flight.permit, Some(Err(_))) {
        return Err(StatusCode::SERVICE_UNAVAILABLE.into());
    }
    let authority = headers::authority(&head).ok_or(MALFORMED)?;
    let client = Arc::clone(&in_flight.client);
    let host = headers::host(&authority).ok_or(MALFORMED)?;
    let mut origin = Origin::new(&client, &authority, &host);
    let route = route(in_flight, &mut origin, &head)?;
    let forward = match &route.action {
        Action::Forward(forward) => forward,
        Action::Location(status, url) => {
            return Err(Reply::redirect(
                *status,
                expand(url, &route, &origin, &head)?,
            ));
        }
        Action::Refuse(status) => return Err(status_code(*status).into()),
        Action::Tunnel { .. } => return Err(StatusCode::MISDIRECTED_REQUEST.into()),
    };
    let routed = Routed {
        origin: &origin,
        route: &route,
        forward,
        target: pick(&forward.targets),
    };
    let is_get = head.method == Method::GET;
    let mut added = HeaderMap::new();
    let result = match routed.prepare(&mut head, body, &mut added).await {
        Ok((exchange, body)) => exchange
            .run(head, body, in_flight)
            .await
            .map_err(Reply::from),
        Err(reply) => Err(reply),
    };
    let mut response = result.unwrap_or_else(Reply::into_response);
    routed.finish(response.headers_mut(), &added);
    if is_get && redirects_to_itself(&response, &origin, uri) {
        in_flight.fault = Some(RouteFault::RedirectLoop);
    }
    Ok(response)
}

/// Finds a request's route, and makes the checks that apply whatever the route's action is: a valid path, the client's
/// address, required TLS and rate limits.
fn route(
    in_flight: &mut InFlight,
    origin: &mut Origin<'_>,
    head: &Parts,
) -> Result<Arc<Route>, Reply> {
    let client = origin.client;
    let path = path::decode(head.uri.path());
    let table = client.port.state.table.load();
    origin.follow_proxies(&head.headers, &table.settings.trusted_proxies);
    let route = table.route(client.frontend, origin.host, &path, head);
    if let Some(entry) = &mut in_flight.entry {
        (entry.client, entry.host) = (origin.address, Some(origin.host.to_owned()));
        entry.route = route.ok().flatten().and_then(|it| it.source.clone());
    }
    if !path.starts_with(b"/")
        || path::has_dot_segment(&path)
        || path.contains(&0)
        || !headers::has_plain_framing(&head.headers)
    {
        return Err(MALFORMED.into());
    }
    if client
        .server_name
        .as_ref()
        .is_some_and(|it| table.is_misdirected(client.frontend, it, origin.host))
    {
        return Err(StatusCode::MISDIRECTED_REQUEST.into());
    }
    let route = route?.ok_or_else(|| without_route(origin.host, &path))?;
    in_flight.route = Some(Arc::clone(route));
    if let Some(access) = &route.access {
        access::by_address(access, origin)?;
    }
    if route.requires_tls && !origin.has_tls {
        return Err(Reply::redirect(
            308,
            format!("https://{}{}", origin.host, origin.values(head).target),
        ));
    }
    if let Some((access, source)) = route.access.as_ref().zip(route.source.as_ref()) {
        let slot =
            client
                .port
                .state
                .clients
                .admit(source, origin.address, &access.rate, Instant::now());
        in_flight.slot =
            slot.map_err(|_| status_code(table.settings.rate_limit_status.unwrap_or(503)))?;
    }
    Ok(Arc::clone(route))
}

/// The status for a request that matches no route: 404, except for `/healthz` on a bare IP address. Load balancers that
/// were set up for ingress-nginx use that path as their health check.
fn without_route(host: &str, path: &[u8]) -> StatusCode {
    let is_address = host.is_empty()
        || host
            .trim_matches(['[', ']'])
            .parse::<std::net::IpAddr>()
            .is_ok();
    if is_address && path == b"/healthz" {
        StatusCode::OK
    } else {
        StatusCode::NOT_FOUND
    }
}

impl Routed<'_> {
    fn filters(&self) -> impl Iterator<Item = &Filters> {
        [
            self.forward.filters.as_deref(),
            self.target.and_then(|it| it.filters.as_deref()),
        ]
        .into_iter()
        .flatten()
    }

    /// Applies the route's access checks and filters, chooses the backend, and turns `head` into the request head for
    /// that backend. `added` collects the headers to add to whichever response the client gets.
    async fn prepare(
        &self,
        head: &mut Parts,
        body: MeteredBody,
        added: &mut HeaderMap,
    ) -> Result<(Exchange, RequestBody), Reply> {
        let origin = self.origin;
        let matches = &self.route.matches;
        let limits = self.forward.limits;
        // CORS is handled before authentication, because a preflight request has no credentials.
        if let Some(cors) = self.filters().filter_map(|it| it.cors.as_ref()).last() {
            filters::cors(cors, head, added);
            if filters::is_preflight(head) {
                return Err(StatusCode::NO_CONTENT.into());
            }
        }
        if let Some(filter) = self.filters().find_map(|it| it.redirect.as_ref()) {
            return Err(Reply::redirect(
                filter.status_code.unwrap_or(302),
                filters::location(filter, matches, origin, head),
            ));
        }
        if body.size_hint().lower() > limits.body_bytes {
            return Err(StatusCode::PAYLOAD_TOO_LARGE.into());
        }
        let upgrade = headers::upgrade(head);
        let hops = loops::next_hop(&head.headers)?;
        headers::forward_request(head, origin);
        head.headers.insert(loops::HOPS, hops.clone());
        if let Some(access) = &self.route.access {
            Box::pin(access::check(access, origin, head, added)).await?;
        }
        let backend = self.backend(&head.headers)?;
        rewrite(self.route, self.forward, origin, head)?;
        if let Some(target) = self
            .filters()
            .filter_map(|it| filters::rewritten(&it.rewrite, matches, &head.uri))
            .last()
        {
            head.uri = target.try_into().map_err(|_| MISCONFIGURED)?;
        }
        for filters in self.filters() {
            if let Some(host) = &filters.rewrite.hostname {
                head.headers
                    .insert(HOST, host.try_into().map_err(|_| MISCONFIGURED)?);
            }
            headers::modify(&mut head.headers, &filters.request_headers);
        }
        // The hop count header is set again, because a filter or an authentication service may have changed it.
        head.headers.insert(loops::HOPS, hops);
        let state = &origin.client.port.state;
        let mirrors = self
            .filters()
            .flat_map(|it| &it.mirrors)
            .filter(|it| filters::draw(it.share));
        let feeds = Vec::from_iter(mirrors.filter_map(|mirror| {
            let backend = Arc::clone(state.table.load().backends.get(&mirror.backend)?);
            state.mirrors.start(backend, head, body.size_hint().exact())
        }));
        Ok((
            Exchange {
                backend,
                limits,
                upgrade,
            },
            RequestBody::new(body, limits, feeds),
        ))
    }

    fn backend(&self, headers: &HeaderMap) -> Result<Arc<Backend>, StatusCode> {
        let table = self.origin.client.port.state.table.load();
        let canary = self
            .forward
            .canary
            .as_ref()
            .filter(|it| filters::is_for_canary(it, headers));
        let canary = canary
            .and_then(|it| table.backends.get(&it.backend))
            .filter(|it| it.has_endpoints());
        let backend = canary.or_else(|| table.backends.get(&self.target?.backend));
        backend.cloned().ok_or(if self.forward.is_grpc {
            StatusCode::SERVICE_UNAVAILABLE
        } else {
            MISCONFIGURED
        })
    }

    fn finish(&self, response: &mut HeaderMap, added: &HeaderMap) {
        if self.filters().any(|it| it.cors.is_some()) {
            response.remove(ACCESS_CONTROL_ALLOW_ORIGIN);
            response.remove(ACCESS_CONTROL_ALLOW_CREDENTIALS);
        }
        for (name, value) in added {
            response.append(name, value.clone());
        }
        for filters in self.filters() {
            headers::modify(response, &filters.response_headers);
        }
    }
}

/// Applies an Ingress's `x-forwarded-prefix` and `rewrite-target`. As in nginx, the query is kept unless the target ends with `?`.
pub(super) fn rewrite(
    route: &Route,
    forward: &Forward,
    origin: &Origin<'_>,
    head: &mut Parts,
) -> Result<(), StatusCode> {
    if let Some(template) = &forward.forwarded_prefix {
        let prefix = expand(template, route, origin, head)?.try_into();
        head.headers
            .insert("x-forwarded-prefix", prefix.map_err(|_| MALFORMED)?);
    }
    let Some(template) = &forward.rewrite else {
        return Ok(());
    };
    let mut target = expand(template, route, origin, head)?;
    if template.as_str().ends_with('?') {
        target.pop();
    } else if let Some(query) = head.uri.query() {
        target.push(if target.contains('?') { '&' } else { '?' });
        target += query;
    }
    if !target.starts_with('/') {
        target.insert(0, '/');
    }
    // The rewritten path is checked for dot segments again, because a capture group may begin or end within a segment
    // and so create one.
    let is_plain = |it: &Uri| !path::has_dot_segment(&path::decode(it.path()));
    head.uri = target.parse().ok().filter(is_plain).ok_or(MALFORMED)?;
    Ok(())
}

fn expand(
    template: &Template,
    route: &Route,
    origin: &Origin<'_>,
    head: &Parts,
) -> Result<String, StatusCode> {
    let mut values = origin.values(head);
    if let Some(regex) = &route.matches.regex
        && let Some(captures) = regex.captures(&path::decode(head.uri.path()))
    {
        values.groups = path::groups(head.uri.path(), &captures);
    }
    template.expand(&values)
}

/// Draws a target by weight. `None` if all weights are zero.
pub(super) fn pick(targets: &[Target]) -> Option<&Target> {
    let total: u64 = targets.iter().map(|it| u64::from(it.weight)).sum();
    let drawn = if total > 1 {
        rand::random_range(0..total)
    } else {
        0
    };
    let mut sum = 0;
    targets.iter().find(|target| {
        sum += u64::from(target.weight);
        drawn < sum
    })
}

fn status_code(number: u16) -> StatusCode {
    StatusCode::from_u16(number).unwrap_or(MISCONFIGURED)
}

impl Reply {
    pub(super) fn redirect(status: u16, url: String) -> Self {
        url.try_into().map_or(MISCONFIGURED.into(), |url| {
            Self(status_code(status), vec![(LOCATION, url)])
        })
    }

    fn into_response(self) -> Response<Content> {
        let Self(status, headers) = self;
        let mut response = Response::<Content>::default();
        *response.status_mut() = status;
        response.headers_mut().extend(headers);
        if status.as_u16() >= 400 {
            *response.body_mut() = Content::Text(format!("{status}\n").into());
            response
                .headers_mut()
                .insert(CONTENT_TYPE, HeaderValue::from_static("text/plain"));
        }
        response
    }
}

impl From<StatusCode> for Reply {
    fn from(status: StatusCode) -> Self {
        Self(status, Vec::new())
    }
}
