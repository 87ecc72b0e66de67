//! Parses a query string like Go's `url.ParseQuery`.

use percent_encoding::percent_decode_str;

/// The parameters, in order. A name can occur several times.
pub(super) struct Query(Vec<(String, String)>);

impl Query {
    pub(super) fn of(text: Option<&str>) -> Self {
        let pairs = text.unwrap_or("").split('&');
        Self(
            pairs
                // Go drops pairs that contain a semicolon or are badly encoded.
                .filter(|pair| !pair.is_empty() && !pair.contains(';'))
                .filter_map(|pair| {
                    let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
                    Some((decoded(name)?, decoded(value)?))
                })
                .collect(),
        )
    }

    pub(super) fn has(&self, name: &str) -> bool {
        self.0.iter().any(|(known, _)| known == name)
    }

    /// The first value under this name.
    pub(super) fn first(&self, name: &str) -> Option<&str> {
        let first = self.0.iter().find(|(known, _)| known == name);
        first.map(|(_, value)| value.as_str())
    }

    /// All values under this name, in the order given.
    pub(super) fn all<'q>(&'q self, name: &'q str) -> impl Iterator<Item = &'q str> {
        let named = self.0.iter().filter(move |(known, _)| known == name);
        named.map(|(_, value)| value.as_str())
    }

    /// Whether the parameter's first value is exactly `true`.
    pub(super) fn is_true(&self, name: &str) -> bool {
        self.first(name) == Some("true")
    }

    /// Whether any of the parameter's values equals `value`.
    pub(super) fn holds(&self, name: &str, value: &str) -> bool {
        self.0
            .iter()
            .any(|(known, given)| known == name && given == value)
    }
}

fn decoded(text: &str) -> Option<String> {
    let text = text.replace('+', " ");
    let decoded = percent_decode_str(&text).decode_utf8().ok()?;
    Some(decoded.into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_can_repeat_and_be_percent_encoded() {
        let query = Query::of(Some(
            "exclude=NOSPACE&exclude=%43ORRUPT&serializable=true&verbose",
        ));
        assert!(query.holds("exclude", "NOSPACE"));
        assert!(query.holds("exclude", "CORRUPT"));
        assert!(!query.holds("exclude", "verbose"));
        assert_eq!(query.all("exclude").count(), 2);
        assert!(query.is_true("serializable"));
        assert!(query.has("verbose"));
        assert!(!query.is_true("verbose"));
        assert!(!Query::of(Some("serializable=false&serializable=true")).is_true("serializable"));
        assert!(!Query::of(Some("serializable=True")).is_true("serializable"));
        assert!(!Query::of(None).has(""));
    }
}
