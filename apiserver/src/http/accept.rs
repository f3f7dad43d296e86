//! What a client says it takes, in `Accept` and `Accept-Encoding`: ranges with parameters and qualities (RFC 9110, 12.5).
//!
//! It knows no media type: callers name what they have, best first. Invariant: a quality of 0 means never, also beside a
//! wildcard that would allow it; between equal qualities the more specific range goes first, then the client's order, as upstream has it.

use std::cmp::Reverse;

use http::{HeaderMap, HeaderName};

/// Headers with more ranges than this are read this far: no client has so many, and each may be compared with all others.
const RANGES_MAX: usize = 64;

/// All ranges of a header, in order of preference.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Accept<'a> {
    ranges: Vec<Range<'a>>,
}

/// One range: a name in which `*` stands for anything, and what goes with it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Range<'a> {
    name: &'a str,
    parameters: Vec<(&'a str, &'a str)>,
    /// In thousandths.
    quality: u16,
}

impl<'a> Accept<'a> {
    /// Reads every header of this name; what is no range is passed over. `None` when nothing is said, which means that anything goes.
    pub(crate) fn read(headers: &'a HeaderMap, name: &HeaderName) -> Option<Self> {
        let values = headers.get_all(name).iter();
        let texts = values.filter_map(|value| value.to_str().ok());
        Self::parse(texts)
    }

    fn parse(texts: impl Iterator<Item = &'a str>) -> Option<Self> {
        let items = texts.flat_map(|text| text.split(',')).map(str::trim);
        let mut items = items.filter(|item| !item.is_empty()).peekable();
        items.peek()?;
        let mut ranges: Vec<Range<'a>> = items.take(RANGES_MAX).map(Range::parse).collect();
        // Stable: what is equal keeps the client's order.
        ranges.sort_by_key(|range| Reverse((range.quality, range.specificity())));
        Some(Self { ranges })
    }

    /// The first offer that is taken. `judge` looks at the parameters, and says what the two come to or that they do not go together.
    pub(crate) fn choose<O: Copy, T>(
        &self,
        offers: &[(&str, O)],
        mut select: impl FnMut(&Range<'a>, O) -> Option<T>,
    ) -> Option<T> {
        let wanted = self.ranges.iter().filter(|range| range.quality > 0);
        let mut pairs = wanted.flat_map(|range| offers.iter().map(move |offer| (range, offer)));
        pairs.find_map(|(range, (name, offer))| {
            let taken = range.covers(name) && !self.refuses(range, name);
            taken.then(|| select(range, *offer))?
        })
    }

    /// Whether this name is taken, whatever its parameters.
    pub(crate) fn takes(&self, name: &str) -> bool {
        self.choose(&[(name, ())], |_, ()| Some(())).is_some()
    }

    /// Whether a range that is at least as specific as `wanted` says never.
    fn refuses(&self, wanted: &Range<'_>, offer: &str) -> bool {
        let rank = |range: &Range<'_>| (range.specificity(), range.parameters.len());
        let never = self.ranges.iter().filter(|range| range.quality == 0);
        never
            .filter(|range| rank(range) >= rank(wanted))
            .any(|range| range.covers(offer) && range.parameters_within(wanted))
    }
}

impl<'a> Range<'a> {
    fn parse(item: &'a str) -> Self {
        let mut parts = item.split(';').map(str::trim);
        let name = parts.next().unwrap_or_default();
        let mut range = Self {
            name,
            parameters: Vec::new(),
            quality: 1000,
        };
        for (key, value) in parts.filter_map(|part| part.split_once('=')) {
            let (key, value) = (key.trim(), value.trim().trim_matches('"'));
            if key.eq_ignore_ascii_case("q") {
                range.quality = quality(value);
            } else {
                range.parameters.push((key, value));
            }
        }
        range
    }

    /// The value of a parameter, empty when it is not given.
    pub(crate) fn parameter(&self, name: &str) -> &'a str {
        let mut found = self.parameters.iter().filter(|(key, _)| *key == name);
        found.next_back().map_or("", |(_, value)| value)
    }

    /// Whether the range is meant for all of its kind: 0 is any, 2 is one.
    fn specificity(&self) -> u8 {
        match self.name {
            "*" | "*/*" => 0,
            name if name.ends_with("/*") => 1,
            _ => 2,
        }
    }

    fn covers(&self, offer: &str) -> bool {
        match self.name {
            "*" | "*/*" => true,
            name => match name.strip_suffix("/*") {
                Some(kind) => offer
                    .split_once('/')
                    .is_some_and(|(of, _)| of.eq_ignore_ascii_case(kind)),
                None => name.eq_ignore_ascii_case(offer),
            },
        }
    }

    /// A refusal with parameters is of what has them all.
    fn parameters_within(&self, wanted: &Self) -> bool {
        let mut own = self.parameters.iter();
        own.all(|parameter| wanted.parameters.contains(parameter))
    }
}

/// In thousandths, as exact as the standard allows. What is no number comes last and is not refused, as upstream has it.
fn quality(text: &str) -> u16 {
    let given = text.parse::<f32>().unwrap_or(0.001);
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "clamped to 0..=1000; no number is 0"
    )]
    let thousandths = (given.clamp(0.0, 1.0) * 1000.0).round() as u16;
    thousandths
}

#[cfg(test)]
mod tests {
    use super::*;

    const OFFERS: [(&str, &str); 3] = [
        ("application/json", "json"),
        ("application/yaml", "yaml"),
        ("text/plain", "text"),
    ];

    fn chosen(header: &str) -> Option<&'static str> {
        let accept = Accept::parse([header].into_iter()).expect("something is said");
        accept.choose(&OFFERS, |_, offer| Some(offer))
    }

    #[test]
    fn the_best_that_is_there() {
        let cases = [
            ("application/json", "json"),
            ("application/json;q=0.5, application/yaml", "yaml"),
            ("application/json;q=0.5,application/yaml;q=0.501", "yaml"),
            ("application/yaml ; q=0.9 , application/json; q=0.9", "yaml"),
            ("*/*, application/yaml", "yaml"),
            ("application/*, text/plain", "text"),
            ("*/*;q=1, application/yaml;q=0.1", "json"),
            ("text/*", "text"),
            ("*", "json"),
            ("APPLICATION/YAML", "yaml"),
            ("image/png, text/plain;q=0.001", "text"),
            ("nonsense, */*;q=0.1", "json"),
            ("application/json;q=0, */*", "yaml"),
            ("application/*;q=0, */*", "text"),
            ("application/*;q=0, application/yaml", "yaml"),
            ("application/json;q=none", "json"),
        ];
        for (header, expected) in cases {
            assert_eq!(chosen(header), Some(expected), "{header}");
        }
    }

    #[test]
    fn never_is_never() {
        for header in [
            "application/json;q=0",
            "*/*;q=0.000",
            "application/json;q=0, application/yaml;q=0.0, text/plain;Q=0",
            "*/*, */*;q=0",
            "image/*",
            "application",
            "application/",
            "/*",
        ] {
            assert_eq!(chosen(header), None, "{header}");
        }
        assert_eq!(Accept::parse([" , ", ""].into_iter()), None);
    }

    #[test]
    fn parameters_are_the_judges() {
        let header = "application/json;as=Table;v=v1, application/yaml;as=\"List\";q=0.5";
        let accept = Accept::parse([header].into_iter()).expect("something is said");
        let chosen = accept.choose(&OFFERS, |range, offer| {
            (range.parameter("as") == "List").then_some((offer, range.parameter("v")))
        });
        assert_eq!(chosen, Some(("yaml", "")));
        let both = [
            "application/json;as=Table;q=0, application/json",
            "application/json;q=0, application/json;as=Table",
        ];
        for (header, table) in both.into_iter().zip([false, true]) {
            let accept = Accept::parse([header].into_iter()).expect("something is said");
            let taken = accept.choose(&OFFERS, |range, _| Some(range.parameter("as") == "Table"));
            assert_eq!(taken, Some(table), "{header}");
        }
    }
}
