//! Templates in the syntax of `kubectl --output jsonpath`.

use serde_json::Value;
use std::cmp::Ordering::{self, Equal, Greater, Less};
use std::str::FromStr;

/// How deeply `range` can be nested. Each level takes stack space.
const DEPTH_MAX: usize = 16;

/// Each comparison, with the outcomes for which it holds. Longer operators come before their prefixes.
const OPERATORS: [(&str, &[Ordering]); 6] = [
    ("==", &[Equal]),
    ("!=", &[Less, Greater]),
    ("<=", &[Less, Equal]),
    (">=", &[Greater, Equal]),
    ("<", &[Less]),
    (">", &[Greater]),
];

#[derive(Clone, Debug)]
pub struct Template(Vec<Piece>);

#[derive(Clone, Debug)]
enum Piece {
    Print(Path),
    Range(Path, Template),
}

type Path = Vec<Step>;

#[derive(Clone, Debug)]
enum Step {
    Literal(Value),
    Field(String),
    /// `.*`
    Children,
    /// `..`
    Descendants,
    Index(isize),
    /// `[START:END:STRIDE]`
    Slice(Option<isize>, Option<isize>, usize),
    /// `[A,B]`
    Union(Vec<Path>),
    /// `[?(PATH)]` or `[?(PATH OPERATOR PATH)]`
    Filter(Path, Option<(&'static [Ordering], Path)>),
}

impl FromStr for Template {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        Parser(text).template(0)
    }
}

/// Holds the text that is not yet parsed.
struct Parser<'t>(&'t str);

impl<'t> Parser<'t> {
    /// Skips spaces, and then `word` if that comes next.
    fn skip(&mut self, word: &str) -> bool {
        self.0 = self.0.trim_start_matches(' ');
        let rest = self.0.strip_prefix(word);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    fn require(&mut self, word: &str) -> Result<(), String> {
        match (self.skip(word), self.0) {
            (true, _) => Ok(()),
            (false, "") => Err(format!("the template lacks a closing {word}")),
            (false, rest) => Err(format!("the template is invalid at {rest:?}")),
        }
    }

    fn take_until(&mut self, is_end: impl FnMut(char) -> bool) -> &'t str {
        let text = self.0;
        let (taken, rest) = text.split_at(text.find(is_end).unwrap_or(text.len()));
        self.0 = rest;
        taken
    }

    /// Takes the text before the first of `ends` that doesn't follow a backslash.
    fn take_escaped(&mut self, ends: &str) -> &'t str {
        let mut is_escaped = false;
        self.take_until(|character| {
            let is_end = !is_escaped && ends.contains(character);
            is_escaped = !is_escaped && character == '\\';
            is_end
        })
    }

    /// Parses up to the `{end}` of the enclosing range. As in kubectl, the last `{end}` is optional.
    fn template(&mut self, depth: usize) -> Result<Template, String> {
        if depth > DEPTH_MAX {
            return Err("the template has too many nested ranges".to_owned());
        }
        let mut pieces = Vec::new();
        loop {
            let text = self.take_until(|it| it == '{');
            pieces.push(Piece::Print(vec![Step::Literal(text.into())]));
            if !self.skip("{") {
                return Ok(Template(pieces));
            }
            if depth > 0 && self.skip("end") {
                return self.require("}").map(|()| Template(pieces));
            }
            let is_range = self.skip("range");
            let path = self.path(false)?;
            self.require("}")?;
            pieces.push(match is_range {
                true => Piece::Range(path, self.template(depth + 1)?),
                false => Piece::Print(path),
            });
        }
    }

    fn path(&mut self, is_in_filter: bool) -> Result<Path, String> {
        let mut path = Vec::new();
        loop {
            if self.skip("..") {
                path.push(Step::Descendants);
                if self
                    .0
                    .starts_with(|it: char| it.is_alphanumeric() || it == '_')
                {
                    path.push(self.field(is_in_filter));
                }
            } else if self.skip(".") {
                path.push(self.field(is_in_filter));
            } else if !is_in_filter && self.skip("[?(") {
                path.push(self.filter()?);
            } else if self.skip("[") {
                let members = self.take_until(|it| it == ']').split(',');
                let members = members.map(|it| subscript(it.trim()));
                path.push(Step::Union(members.collect::<Result<_, _>>()?));
                self.require("]")?;
            } else if let Some(value) = self.literal()? {
                path.push(Step::Literal(value));
            } else if !self.skip("@") && !self.skip("$") {
                return Ok(path);
            }
        }
    }

    fn field(&mut self, is_in_filter: bool) -> Step {
        let ends = match is_in_filter {
            true => " \t\r\n.,[]$@{})=!<>",
            false => " \t\r\n.,[]$@{}",
        };
        match self.take_escaped(ends) {
            "*" => Step::Children,
            name => Step::Field(name.replace('\\', "")),
        }
    }

    fn filter(&mut self) -> Result<Step, String> {
        let left = self.path(true)?;
        let comparison = match OPERATORS.into_iter().find(|it| self.skip(it.0)) {
            Some((_, outcomes)) => Some((outcomes, self.path(true)?)),
            None => None,
        };
        self.require(")]")?;
        Ok(Step::Filter(left, comparison))
    }

    fn literal(&mut self) -> Result<Option<Value>, String> {
        let json = if let Some(quote) = ["\"", "'"].into_iter().find(|it| self.skip(it)) {
            let text = self.take_escaped(quote);
            self.require(quote)?;
            match quote {
                "'" => format!("\"{}\"", text.replace("\\'", "'").replace('"', "\\\"")),
                _ => format!("\"{text}\""),
            }
        } else if let Some(word) = ["true", "false"].into_iter().find(|it| self.skip(it)) {
            word.to_owned()
        } else {
            let is_end = |it: char| !it.is_ascii_digit() && it != '-' && it != '.';
            self.take_until(is_end).to_owned()
        };
        if json.is_empty() {
            return Ok(None);
        }
        let value = serde_json::from_str::<Value>(&json.replace('\t', "\\t"));
        value
            .map(Some)
            .map_err(|_| format!("{json} is not a valid string or number"))
    }
}

/// Parses one of the comma-separated members between brackets.
fn subscript(text: &str) -> Result<Path, String> {
    let wrong = || format!("[{text}] is not an index, a slice or a name in single quotes");
    if let Some(names) = text.strip_prefix('\'').and_then(|it| it.strip_suffix('\'')) {
        // kubectl reads `['a.b']` as `.a.b`.
        let (mut parser, mut path) = (Parser(names), Vec::new());
        while path.is_empty() || parser.skip(".") {
            path.push(parser.field(false));
        }
        return parser.0.is_empty().then_some(path).ok_or_else(wrong);
    }
    let number = |part: &str| match part {
        "" => Ok(None),
        _ => part.parse::<isize>().map(Some).map_err(|_| wrong()),
    };
    let parts = if text == "*" { ":" } else { text };
    let numbers: Vec<_> = parts.split(':').map(number).collect::<Result<_, _>>()?;
    Ok(vec![match numbers[..] {
        [Some(index)] => Step::Index(index),
        [start, end] | [start, end, None] => Step::Slice(start, end, 1),
        [start, end, Some(stride @ 1..)] => Step::Slice(start, end, stride.unsigned_abs()),
        _ => return Err(wrong()),
    }])
}

impl Template {
    /// A missing field prints nothing. Errors never quote `value`.
    pub fn render(&self, value: &Value) -> Result<String, String> {
        let mut out = String::new();
        for piece in &self.0 {
            match piece {
                Piece::Print(path) => {
                    let texts: Vec<_> = follow(path, vec![value])?.into_iter().map(text).collect();
                    out += &texts.join(" ");
                }
                Piece::Range(path, body) => {
                    for item in follow(path, vec![value])? {
                        out += &body.render(item)?;
                    }
                }
            }
        }
        Ok(out)
    }
}

fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        // Go's JSON escapes these characters.
        other => {
            let json = other.to_string().replace('&', "\\u0026");
            json.replace('<', "\\u003c").replace('>', "\\u003e")
        }
    }
}

fn follow<'v>(path: &'v [Step], mut values: Vec<&'v Value>) -> Result<Vec<&'v Value>, String> {
    for step in path {
        let mut found = Vec::new();
        if let Step::Union(paths) = step {
            for path in paths {
                found.extend(follow(path, values.clone())?);
            }
        } else {
            for value in values {
                found.extend(step.apply(value)?);
            }
        }
        values = found;
    }
    Ok(values)
}

impl Step {
    fn apply<'v>(&'v self, value: &'v Value) -> Result<Vec<&'v Value>, String> {
        let outside =
            |length: usize| format!("an index is out of bounds: the list's length is {length}");
        let position = |index: isize, length: usize| match index {
            0.. => Some(index.unsigned_abs()),
            _ => length.checked_add_signed(index),
        };
        Ok(match (self, value) {
            (Self::Literal(literal), _) => vec![literal],
            (Self::Field(name), _) => Vec::from_iter(value.get(name)),
            (Self::Children, _) => children(value),
            (Self::Descendants, _) => containers(value),
            (_, Value::Null) => Vec::new(),
            (Self::Index(index), Value::Array(items)) => {
                let item = position(*index, items.len()).and_then(|it| items.get(it));
                vec![item.ok_or_else(|| outside(items.len()))?]
            }
            (Self::Slice(start, end, stride), Value::Array(items)) => {
                let start = position(start.unwrap_or(0), items.len());
                let end = end.map_or(Some(items.len()), |it| position(it, items.len()));
                let slice = start
                    .zip(end)
                    .and_then(|(start, end)| items.get(start..end));
                let slice = slice.ok_or_else(|| outside(items.len()))?;
                slice.iter().step_by(*stride).collect()
            }
            (Self::Filter(left, comparison), Value::Array(items)) => {
                let mut kept = Vec::new();
                for item in items {
                    let left = follow(left, vec![item])?;
                    let passes = match comparison {
                        Some((outcomes, right)) => compare(&left, &follow(right, vec![item])?)?
                            .is_some_and(|outcome| outcomes.contains(&outcome)),
                        None => !left.is_empty(),
                    };
                    kept.extend(passes.then_some(item));
                }
                kept
            }
            _ => return Err("only a list can be indexed or filtered".to_owned()),
        })
    }
}

fn children(value: &Value) -> Vec<&Value> {
    match value {
        Value::Object(fields) => fields.values().collect(),
        Value::Array(items) => items.iter().collect(),
        _ => Vec::new(),
    }
}

/// Every map and list in `value` that isn't empty, outermost first.
fn containers(value: &Value) -> Vec<&Value> {
    let below = children(value);
    let own = (!below.is_empty()).then_some(value);
    let below = below.into_iter().flat_map(containers);
    own.into_iter().chain(below).collect()
}

/// Returns `None` if a side is missing.
fn compare(left: &[&Value], right: &[&Value]) -> Result<Option<Ordering>, String> {
    Ok(match (left, right) {
        ([], _) | (_, []) => None,
        ([Value::String(left)], [Value::String(right)]) => Some(left.cmp(right)),
        ([Value::Bool(left)], [Value::Bool(right)]) => Some(left.cmp(right)),
        ([Value::Number(left)], [Value::Number(right)]) => match (left.as_i64(), right.as_i64()) {
            (Some(left), Some(right)) => Some(left.cmp(&right)),
            _ => left.as_f64().partial_cmp(&right.as_f64()),
        },
        _ => {
            return Err(
                "a filter can only compare two strings, two numbers or two booleans".to_owned(),
            );
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use serde_json::json;

    fn render(template: &str) -> Result<String, String> {
        let items = json!([
            {"name": "a", "port": 80, "on": true, "tags": {"x.io/y": "<z>"}},
            {"name": "b)]}", "port": 443, "list": [1, 2]},
            {"name": "c", "port": 8080, "on": false, "list": [3]},
        ]);
        let value = json!({"kind": "List", "items": items});
        template.parse::<Template>()?.render(&value)
    }

    #[test]
    fn templates_print_what_kubectl_prints() {
        for (template, expected) in [
            (
                "kind: { .kind }{$.kind}{.missing[0].field}",
                "kind: ListList",
            ),
            (r#"{'a"'}{"\t}\n"}"#, "a\"\t}\n"),
            ("{.items[*].port}", "80 443 8080"),
            ("{.items[0].name}{.items[-1].name}", "ac"),
            ("{.items[1:].port};{.items[:-2].port}", "443 8080;80"),
            ("{.items[::2].port};{.items[2,0].port}", "80 8080;8080 80"),
            ("{.items[0,2]['name', 'port']}", "a c 80 8080"),
            (r"{..tags.x\.io/y}{.items[0]['tags.x\.io/y']}", "<z><z>"),
            ("{.items[0].tags.*} {..list}", "<z> [1,2] [3]"),
            ("{.items[0].tags}", r#"{"x.io/y":"\u003cz\u003e"}"#),
            (r#"{.items[?(@.name=="b)]}")].port}"#, "443"),
            ("{.items[?(@.name != 'a')].port}", "443 8080"),
            ("{.items[?(@.port>443)].name}", "c"),
            ("{.items[?(@.port<=443)].port}", "80 443"),
            (
                "{.items[?(@.on)].name};{.items[?(@.on==true)].name}",
                "a c;a",
            ),
            (
                "{range .items[*]}{.port}:{range .list[*]}{@},{end};{end}!",
                "80:;443:1,2,;8080:3,;!",
            ),
        ] {
            assert_eq!(render(template).as_deref(), Ok(expected), "{template}");
        }
    }

    #[test]
    fn mistakes_in_a_template_are_errors() {
        let nested = "{range @}".repeat(10_000);
        let wrong = r#"{.kind {kind} {end} {"a} {"\q"} {.items[} {.items[a]} {.items[::0]} {.items[3]}
            {.items[-4]} {.items[2:1]} {.items[:9]} {.kind[0]} {.items[?(@.port=80)]}
            {.items[?(@.port=="80")]} {.items[?(@.list[*]==1)]} {.items[?(@.list[?(@)])]}"#;
        for template in wrong.split_whitespace().chain([nested.as_str()]) {
            assert!(render(template).is_err(), "{template}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn no_template_causes_a_panic(
            text in r#"\{(range )?\.items(\[[-0-9:,*']{0,4}\]|\[\?\(@|\)\]|\.port|==|[-.{}@1é'"\\]){0,6}\}(\{end\})?"#,
        ) {
            render(&text).unwrap_or_default();
        }
    }
}
