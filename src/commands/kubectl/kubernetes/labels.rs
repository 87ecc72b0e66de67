//! Label selectors, in the syntax of `kubectl --selector`.

use super::object::Object;
use std::str::FromStr;

const NAME_BYTES_MAX: usize = 63;
const PREFIX_BYTES_MAX: usize = 253;

/// Label keys, each with the test that its value must pass. An empty selector matches everything.
#[derive(Clone, Debug, Default)]
pub struct Selector {
    text: String,
    requirements: Vec<(String, Test)>,
}

#[derive(Clone, Debug)]
enum Test {
    Present,
    Absent,
    In(Vec<String>),
    NotIn(Vec<String>),
    Above(i64),
    Below(i64),
}

impl Selector {
    pub fn is_empty(&self) -> bool {
        self.requirements.is_empty()
    }

    /// The selector as the user typed it.
    pub fn text(&self) -> &str {
        &self.text
    }

    pub fn matches(&self, object: &Object) -> bool {
        self.requirements.iter().all(|(key, test)| {
            let value = object.0["metadata"]["labels"][key].as_str();
            let is_among = |values: &[String]| values.iter().any(|it| Some(it.as_str()) == value);
            let number = value.and_then(|it| it.parse::<i64>().ok());
            match test {
                Test::Present => value.is_some(),
                Test::Absent => value.is_none(),
                Test::In(values) => is_among(values),
                Test::NotIn(values) => !is_among(values),
                Test::Above(limit) => number.is_some_and(|it| it > *limit),
                Test::Below(limit) => number.is_some_and(|it| it < *limit),
            }
        })
    }
}

impl FromStr for Selector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.is_empty() {
            return Ok(Self::default());
        }
        let mut is_in_list = false;
        let terms = text.split(move |character: char| {
            is_in_list = character == '(' || is_in_list && character != ')';
            character == ',' && !is_in_list
        });
        let requirements = terms.map(|term| requirement(term.trim()));
        Ok(Self {
            text: text.to_owned(),
            requirements: requirements.collect::<Result<_, _>>()?,
        })
    }
}

fn requirement(term: &str) -> Result<(String, Test), String> {
    if let Some(absent) = term.strip_prefix('!') {
        return Ok((key(absent.trim())?, Test::Absent));
    }
    let end = term.find(|it: char| it.is_whitespace() || "=!<>(".contains(it));
    let (name, rest) = term.split_at(end.unwrap_or(term.len()));
    let after = |operator: &str| rest.trim_start().strip_prefix(operator).map(str::trim);
    let list = |operator: &str| after(operator)?.strip_prefix('(')?.strip_suffix(')');
    let values = |list: &str| list.split(',').map(value).collect::<Result<Vec<_>, _>>();
    let number = |text: &str| {
        let number = value(text)?.parse::<i64>();
        number.map_err(|_| format!("{text:?} is not a whole number"))
    };
    let test = match rest {
        "" => Test::Present,
        _ if let Some(text) = after("==").or(after("=")) => Test::In(vec![value(text)?]),
        _ if let Some(text) = after("!=") => Test::NotIn(vec![value(text)?]),
        _ if let Some(text) = after(">") => Test::Above(number(text)?),
        _ if let Some(text) = after("<") => Test::Below(number(text)?),
        _ if let Some(text) = list("in") => Test::In(values(text)?),
        _ if let Some(text) = list("notin") => Test::NotIn(values(text)?),
        _ => {
            return Err(format!(
                "expected KEY, !KEY, KEY=VALUE, KEY!=VALUE, KEY in (A,B) or KEY notin (A,B), but found {term:?}"
            ));
        }
    };
    Ok((key(name)?, test))
}

/// Whether `text` consists of letters and digits, with `punctuation` allowed between them.
fn is_word(text: &str, punctuation: &str) -> bool {
    let is_plain = |it: char| it.is_ascii_alphanumeric();
    text.starts_with(is_plain)
        && text.ends_with(is_plain)
        && text
            .chars()
            .all(|it| is_plain(it) || punctuation.contains(it))
}

fn is_name(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX && is_word(text, "-_.")
}

/// Rejects invalid label keys. Otherwise a typo after `!` would select everything.
fn key(text: &str) -> Result<String, String> {
    let is_domain = |prefix: &str| {
        prefix.len() <= PREFIX_BYTES_MAX
            && prefix == prefix.to_lowercase()
            && prefix.split('.').all(|part| is_word(part, "-"))
    };
    let is_valid = match text.split_once('/') {
        Some((prefix, name)) => is_domain(prefix) && is_name(name),
        None => is_name(text),
    };
    match is_valid {
        true => Ok(text.to_owned()),
        false => Err(format!("{text:?} is not a valid label key")),
    }
}

fn value(text: &str) -> Result<String, String> {
    let text = text.trim();
    match text.is_empty() || is_name(text) {
        true => Ok(text.to_owned()),
        false => Err(format!("{text:?} is not a valid label value")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use serde_json::json;

    fn labeled() -> Object {
        let labels = json!({"app": "web", "example.com/size": "5", "in": ""});
        Object(json!({"metadata": {"labels": labels}}))
    }

    #[test]
    fn every_operator_selects_as_in_kubernetes() {
        let matches = |text: &str| text.parse::<Selector>().unwrap().matches(&labeled());
        let matching = "; app; !tier; app=web; app == web ; app!=db; tier!=db; in=; in in (); \
                        app in (db, web); app notin(db); tier notin (db); tier!=; \
                        example.com/size>4; example.com/size < 6; app in (a,web),!tier, in";
        for text in matching.split(';') {
            assert!(matches(text), "{text}");
        }
        let others = "tier; !app; !in; app=db; app=; tier=; app!=web; app in (db); tier in (); \
                      app notin (db,web); example.com/size>5; example.com/size<5; app>1; app=web,tier";
        for text in others.split(';') {
            assert!(!matches(text), "{text}");
        }
    }

    #[test]
    fn malformed_selectors_are_rejected() {
        let wrong = ",; a,; a,,b; =b; !; !a=b; a b; a=b c; a=b=c; a in b; a in (b; a in (b))); \
                     a in (b c); a within (b); a>b; a>; a>=1; a=*; a!=b/c; -a; A.com/a; a/b/c; a:b; é";
        for text in wrong.split(';') {
            assert!(text.parse::<Selector>().is_err(), "{text}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn no_selector_causes_a_panic(text in "(app|web| in | notin |[-=!<>(),/ .9é\u{a0}]){0,8}") {
            if let Ok(selector) = text.parse::<Selector>() {
                selector.matches(&labeled());
            }
        }
    }
}
