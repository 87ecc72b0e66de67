//! Compares two versions of an object field by field. List items are matched by their merge key, not by position.

use super::object::Object;
use super::schema::{self, Field, Message, Shape};
use super::yaml;
use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The merge keys to try for lists that have none in the schema table, such as the lists in custom resources.
const USUAL_KEYS: [&str; 2] = ["name", "type"];

#[derive(Clone, Debug, PartialEq)]
pub enum Step {
    Field(String),
    /// The list item that has these values.
    Item(Vec<(&'static str, Value)>),
    Index(usize),
}

/// Displays a field path in readable form, such as `containers[web].image`.
pub struct Path<'s>(pub &'s [Step]);

#[derive(Clone, Debug, PartialEq)]
pub struct Difference {
    pub path: Vec<Step>,
    /// `Null` if the field is absent.
    pub old: Value,
    pub new: Value,
}

impl fmt::Display for Path<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_word = |it: char| it.is_alphanumeric() || matches!(it, '-' | '_');
        for (number, step) in self.0.iter().enumerate() {
            match step {
                Step::Field(name) if !name.is_empty() && name.chars().all(is_word) => {
                    write!(out, "{}{name}", if number == 0 { "" } else { "." })?;
                }
                Step::Field(name) => write!(out, "[{}]", yaml::quoted(name))?,
                Step::Item(keys) => write!(out, "[{}]", label(keys.iter().map(|key| &key.1)))?,
                Step::Index(index) => write!(out, "[{index}]")?,
            }
        }
        Ok(())
    }
}

impl Difference {
    /// The name of the field at a level of the path, or an empty string.
    pub fn name(&self, level: usize) -> &str {
        match self.path.get(level) {
            Some(Step::Field(name)) => name,
            _ => "",
        }
    }
}

pub fn between(old: &Object, new: &Object) -> Vec<Difference> {
    let mut walk = Walk::default();
    let message = schema::message(new.text("/apiVersion"), new.text("/kind"));
    walk.values(&old.0, &new.0, Known::Message(message));
    walk.found
}

/// What the schema table says about the value that is being compared.
#[derive(Clone, Copy)]
enum Known<'s> {
    Message(Option<&'s Message>),
    Collection(&'s Field),
}

impl<'s> Known<'s> {
    fn below(self, name: &str) -> Self {
        match self {
            Self::Collection(field) => Self::Message(field.message()),
            Self::Message(message) => match message.and_then(|it| it.field(name)) {
                Some(field) if field.shape != Shape::One => Self::Collection(field),
                field => Self::Message(field.and_then(Field::message)),
            },
        }
    }

    /// The candidate sets of fields for identifying a list's items, in the order in which to try them.
    ///
    /// Two ports can have the same merge key, so each set has one more of the schema's keys: first `containerPort`,
    /// then that and `protocol`. `USUAL_KEYS` are tried last.
    fn key_sets(self) -> impl Iterator<Item = &'s [&'static str]> {
        let keys: &[_] = match self {
            Self::Collection(field) => &field.keys,
            Self::Message(_) => &[],
        };
        let growing = (1..=keys.len()).map(|length| &keys[..length]);
        growing.chain(USUAL_KEYS.chunks(1))
    }
}

#[derive(Default)]
struct Walk {
    path: Vec<Step>,
    found: Vec<Difference>,
}

impl Walk {
    fn values(&mut self, old: &Value, new: &Value, known: Known<'_>) {
        if old == new {
            return;
        }
        let is_item = matches!(self.path.last(), Some(Step::Item(_) | Step::Index(_)));
        let (no_fields, before) = (Map::new(), self.found.len());
        match (old, new) {
            (Value::Object(old), Value::Object(new)) => return self.fields(old, new, known),
            (Value::Array(old), Value::Array(new)) => self.items(old, new, known),
            _ if is_item => {}
            (Value::Object(old), Value::Null) => self.fields(old, &no_fields, known),
            (Value::Null, Value::Object(new)) => self.fields(&no_fields, new, known),
            (Value::Array(old), Value::Null) => self.items(old, &[], known),
            (Value::Null, Value::Array(new)) => self.items(&[], new, known),
            _ => {}
        }
        if self.found.len() == before {
            self.record(old.clone(), new.clone());
        }
    }

    fn record(&mut self, old: Value, new: Value) {
        let path = self.path.clone();
        self.found.push(Difference { path, old, new });
    }

    fn step(&mut self, step: Step, old: Option<&Value>, new: Option<&Value>, known: Known<'_>) {
        self.path.push(step);
        self.values(old.unwrap_or_default(), new.unwrap_or_default(), known);
        self.path.pop();
    }

    fn fields(&mut self, old: &Map<String, Value>, new: &Map<String, Value>, known: Known<'_>) {
        for name in old.keys().chain(new.keys()).collect::<BTreeSet<_>>() {
            let step = Step::Field(name.clone());
            self.step(step, old.get(name), new.get(name), known.below(name));
        }
    }

    /// Compares two lists item by item. Reports no item differences for a list of scalars, which is easier to read when
    /// shown as a whole.
    fn items(&mut self, old: &[Value], new: &[Value], known: Known<'_>) {
        let keyed = |keys| Some((keys, by_key(old, keys)?, by_key(new, keys)?));
        let Some((keys, olds, news)) = known.key_sets().find_map(keyed) else {
            if old.len() == new.len() && new.iter().all(Value::is_object) {
                for (index, (old, new)) in old.iter().zip(new).enumerate() {
                    self.step(Step::Index(index), Some(old), Some(new), known.below(""));
                }
            }
            return;
        };
        let label_of = |item: &Value| label(keys.iter().map(|key| &item[*key]));
        let removed = old.iter().filter(|it| !news.contains_key(&label_of(it)));
        for item in new.iter().chain(removed) {
            let values = keys.iter().map(|key| (*key, item[*key].clone()));
            let find = |items: &BTreeMap<_, _>| items.get(&label_of(item)).copied();
            let step = Step::Item(values.collect());
            self.step(step, find(&olds), find(&news), known.below(""));
        }
        // Also detect reordering, because order matters for init containers and environment variables.
        let shared = |label: &String| olds.contains_key(label) && news.contains_key(label);
        let order = |items: &[Value]| items.iter().map(label_of).filter(shared).collect::<Value>();
        if order(old) != order(new) {
            self.record(order(old), order(new));
        }
    }
}

/// Indexes the items by the values of `keys`. Returns `None` unless those values identify every item uniquely.
fn by_key<'v>(items: &'v [Value], keys: &[&str]) -> Option<BTreeMap<String, &'v Value>> {
    let mut found = BTreeMap::new();
    for item in items {
        item.get(keys.first()?)?;
        let values = keys.iter().map(|key| &item[*key]);
        if found.insert(label(values), item).is_some() {
            return None;
        }
    }
    Some(found)
}

fn label<'v>(values: impl Iterator<Item = &'v Value>) -> String {
    let word = |value: &Value| {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        match text.chars().all(yaml::is_printable) {
            true => text,
            false => yaml::quoted(&text),
        }
    };
    values.map(word).collect::<Vec<_>>().join("/")
}
