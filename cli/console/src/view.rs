//! The web console's shared HTML: the frame of every page, links, and the parts that several pages have.

use corten_api::history::{Change, Operation};
use corten_api::json::{Get, Value};
use corten_api::quantity::Quantity;
use corten_client::rest::escape;
use corten_remote::Address;
use corten_why::{Group, ObjectRef, Report, Severity, printable};
use maud::{DOCTYPE, Markup, html};

use crate::cluster::Cluster;

/// The maximum number of findings of `corten why` that one page shows.
const FINDINGS_MAX: usize = 30;
/// The placeholder that console URLs have in place of a namespace for a cluster-scoped object.
pub(crate) const NO_NAMESPACE: &str = "_";

/// The title and HTML body of one console page, without the common frame.
pub(crate) struct Page {
    pub(crate) title: String,
    pub(crate) body: Markup,
}

/// The health of an object as the console shows it. Each state has its own colour and shape.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Health {
    Bad,
    Waiting,
    Good,
    Idle,
}

impl Health {
    pub(crate) fn class(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Waiting => "waiting",
            Self::Good => "good",
            Self::Idle => "idle",
        }
    }

    pub(crate) fn of(is_good: bool) -> Self {
        if is_good { Self::Good } else { Self::Bad }
    }

    pub(crate) fn badge(self, text: &str) -> Markup {
        html! { span class={ "badge " (self.class()) } { (text) } }
    }
}

/// Wraps `page` in a whole HTML document. `root` is the path that relative links start from. If `is_live`, the page
/// updates itself when the cluster changes.
pub(crate) fn document(root: &str, server: &str, page: &Page, is_live: bool) -> Markup {
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (printable(&page.title)) " · Corten" }
                base href=(root);
                link rel="icon" href="assets/icon.svg";
                link rel="stylesheet" href="assets/console.css";
                script src="assets/console.js" defer {}
            }
            body {
                header {
                    a.brand href="." { img src="assets/icon.svg" alt="" width="22" height="22"; "Corten" }
                    nav aria-label="Pages" { a href="." { "Overview" } a href="timeline" { "Timeline" } a href="trash" { "Trash" } }
                    form action="search" role="search" {
                        input #search type="search" name="q" placeholder="Search by name or label   /" aria-label="Search by name or label" required;
                    }
                    span #status role="status" title=(server) {}
                }
                main data-live[is_live] { (page.body) }
            }
        }
    }
}

/// The relative URL of a page about the object at `address`. `page` is the first segment, such as `object` or `undo`.
pub(crate) fn url(page: &str, address: &Address) -> String {
    let namespace = if address.namespace.is_empty() {
        NO_NAMESPACE
    } else {
        &address.namespace
    };
    format!(
        "{page}/{}/{}/{}",
        escape(&address.resource),
        escape(namespace),
        escape(&address.name)
    )
}

pub(crate) fn link(address: &Address) -> Markup {
    html! { a href=(url("object", address)) { (printable(&address.to_string())) } }
}

pub(crate) fn namespace_link(name: &str) -> Markup {
    html! { @if !name.is_empty() { a href={ "namespace/" (escape(name)) } { (name) } } }
}

pub(crate) fn card(title: &str, content: &Markup) -> Markup {
    html! { section.card { h2 { (title) } (content) } }
}

/// A table that scrolls sideways on a narrow screen.
pub(crate) fn table<'a>(headings: impl IntoIterator<Item = &'a str>, rows: &Markup) -> Markup {
    html! { .scroll tabindex="0" { table { thead { tr { @for heading in headings { th scope="col" { (heading) } } } } tbody { (rows) } } } }
}

pub(crate) fn empty(text: &str) -> Markup {
    html! { p.empty { (text) } }
}

pub(crate) fn command(line: &str) -> Markup {
    html! { .command { code { (printable(line)) } button type="button" data-copy { "Copy" } } }
}

pub(crate) fn diff(lines: &[String]) -> Markup {
    let class = |line: &str| match line.chars().next() {
        Some('+') => "added",
        Some('-') => "removed",
        _ => "same",
    };
    html! { @if !lines.is_empty() { pre.diff tabindex="0" { @for line in lines { span class=(class(line)) { (line) "\n" } } } } }
}

/// Renders the user who made a change. A system component, such as a controller, is shown by the last part of its user
/// name.
pub(crate) fn author(change: &Change) -> Markup {
    let name = if change.is_by_system() {
        change.user.rsplit(':').next().unwrap_or_default()
    } else {
        &change.user
    };
    html! { span.muted[change.is_by_system()] title=(printable(&change.manager)) { (printable(name)) } }
}

pub(crate) fn operation(change: &Change) -> Markup {
    let class = match change.operation {
        Operation::Create => "good",
        Operation::Update => "info",
        Operation::Delete => "bad",
    };
    html! { span class={ "tag " (class) } { (change.operation.as_str()) "d" } }
}

/// The CPU in millicores and the memory in bytes of a resource list, such as a node's `allocatable`.
pub(crate) fn resources(list: &Value) -> [i64; 2] {
    let [cpu, memory] =
        ["cpu", "memory"].map(|it| Quantity::from_json(list.at(it)).unwrap_or(Quantity::ZERO));
    [cpu.milli_value(), memory.value()]
}

/// Formats one of the values that [`resources`] returns for display: millicores of CPU if `index` is 0, and bytes if it
/// is 1.
pub(crate) fn amount(index: usize, value: i64) -> String {
    let number = value as f64;
    match (index, value) {
        (0, ..1000) => format!("{value}m"),
        (0, _) => format!("{}", (number / 100.0).round() / 10.0),
        (_, ..0x4000_0000) => format!("{:.0} MiB", number / f64::from(1 << 20)),
        _ => format!("{:.1} GiB", number / f64::from(1 << 30)),
    }
}

/// Renders the notes about what could not be read from the cluster for this page. Empty if all reads succeeded.
pub(crate) fn unchecked(cluster: &Cluster<'_>) -> Markup {
    let notes = cluster.unchecked.borrow();
    html! { @if !notes.is_empty() {
        details.unchecked { summary { "Could not check: " (notes.len()) } ul { @for note in notes.iter() { li { (printable(note)) } } } }
    } }
}

/// The findings of `corten why`; nothing if there are none.
pub(crate) fn findings(cluster: &Cluster<'_>, report: Option<&Report>) -> Markup {
    let all = report.map_or(&[][..], |it| &it.findings);
    html! { .findings {
        @for group in all.iter().take(FINDINGS_MAX) { (finding(cluster, group)) }
        @if all.len() > FINDINGS_MAX { p.muted { "and " (all.len() - FINDINGS_MAX) " more, which `" (corten_why::program()) " why` lists" } }
    } }
}

fn finding(cluster: &Cluster<'_>, group: &Group) -> Markup {
    let cause = &group.cause;
    let health = match cause.severity {
        Severity::Problem => Health::Bad,
        Severity::Expected => Health::Waiting,
        Severity::Past | Severity::Silenced => Health::Idle,
    };
    let name = |object: &ObjectRef| {
        cluster.address_of(object).map_or_else(
            || html! { (printable(&object.to_string())) },
            |it| link(&it),
        )
    };
    let namespace = group
        .chain
        .first()
        .and_then(|it| it.objects.first())
        .unwrap_or(&cause.object);
    html! { article class={ "card finding " (health.class()) } {
        .row { h3 { @if cause.severity == Severity::Past { "Earlier: " } @if cause.severity == Severity::Silenced { "Silenced: " } (printable(&cause.summary)) } (namespace_link(&namespace.namespace)) }
        ol.chain { @for step in &group.chain { li {
            @if let Some(first) = step.objects.first() { (name(first)) }
            @if step.objects.len() > 1 { " and " (step.objects.len() - 1) " more" }
            span.muted { ": " (printable(&step.symptom)) }
        } } }
        @if !cause.evidence.is_empty() { pre.evidence { @for line in &cause.evidence { (printable(line)) "\n" } } }
        @if !group.affects.is_empty() { p.muted { "It also affects " (name(&group.affects[0])) @if group.affects.len() > 1 { " and " (group.affects.len() - 1) " more" } "." } }
        @if let Some(change) = &group.change { .row.change {
            span { (printable(&change.summary)) }
            @if let Some(line) = change.command.as_ref().filter(|_| change.is_by_manager) { (command(line)) }
            @else if let Some(address) = cluster.address_of(&change.object).filter(|_| change.command.is_some()) {
                a.button href={ (url("undo", &address)) @if let Some(revision) = change.revision { "?change=" (revision) } } { "Undo…" }
            }
        } }
        @if let Some(next) = &cause.next {
            p { (printable(&next.advice)) } (command(&next.command))
            @if let Some(direct) = &next.direct { p.muted { (direct.warning) } (command(&direct.command)) }
        }
    } }
}
