//! Parses the query strings that clients of the kubelet API send. Does no I/O.

/// An invalid query parameter in a request to the node agent. The response has status 400.
#[derive(Debug, thiserror::Error)]
pub(super) enum QueryError {
    #[error("{key} must be a number and not negative: {text:?}")]
    Number { key: &'static str, text: String },
    #[error("sinceTime is not a time: {0:?}")]
    SinceTime(String),
    #[error("stream must be All, Stdout or Stderr: {0:?}")]
    Stream(String),
    #[error("unable to parse {0:?} as a port")]
    Port(String),
    #[error("query parameter \"port\" is required")]
    NoPort,
    #[error("{count} ports; one connection has channels for {max}")]
    TooManyPorts { count: usize, max: usize },
}

/// The decoded key-value pairs of a query string, in order. A key may occur more than once.
#[derive(Debug, Default)]
pub(super) struct Query(Vec<(String, String)>);

impl Query {
    pub(super) fn parse(text: &str) -> Self {
        Self(
            form_urlencoded::parse(text.as_bytes())
                .into_owned()
                .collect(),
        )
    }

    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(k, _)| k == key)
            .map(|(_, value)| value.as_str())
    }

    pub(super) fn all(&self, key: &str) -> Vec<String> {
        self.0
            .iter()
            .filter(|(k, _)| k == key)
            .map(|(_, value)| value.clone())
            .collect()
    }

    /// Whether any of the query parameters `keys` is set to `1`, `true` or another spelling of true. An absent
    /// parameter counts as false.
    pub(super) fn flag(&self, keys: &[&str]) -> bool {
        let value = |key: &str| corten_syntax::boolean::parse(self.get(key)?);
        keys.iter().any(|key| value(key) == Some(true))
    }

    pub(super) fn number(&self, key: &'static str) -> Result<Option<u64>, QueryError> {
        match self.get(key) {
            None | Some("") => Ok(None),
            Some(text) => text.parse().map(Some).map_err(|_| QueryError::Number {
                key,
                text: text.to_owned(),
            }),
        }
    }
}

/// Percent-decodes one path segment. Invalid UTF-8 is replaced with U+FFFD.
pub(super) fn decode(segment: &str) -> String {
    percent_encoding::percent_decode_str(segment)
        .decode_utf8_lossy()
        .into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_keep_their_order_and_characters() {
        let query = Query::parse("command=sh&command=-c&command=echo%20a%26b+%C3%A9&tty=1&bad=%zz");
        assert_eq!(query.all("command"), ["sh", "-c", "echo a&b é"]);
        assert!(query.flag(&["tty"]) && !query.flag(&["input"]));
        assert_eq!(query.get("bad"), Some("%zz"));
        assert!(Query::parse("tailLines=-1").number("tailLines").is_err());
    }
}
