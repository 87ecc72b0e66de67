//! Reads and checks a whole file for `import`, before the cluster is touched.
//!
//! Both formats are a sequence of JSON objects. That of `get -w json` is a single one with a list of any length, so the
//! list is read one pair at a time.

use super::line::{self, Line};
use crate::archive_progress::Meter;
use crate::spool::Spool;
use crate::terminal::word;
use bytes::Bytes;
use encoding_rs_io::DecodeReaderBytesBuilder;
use quorate_base::json_error::describe;
use quorate_base::types::LeaseId;
use quorate_proto::mvccpb::KeyValue;
use serde::Deserialize;
use serde::de::{self, DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};
use serde_json::error::Category;
use serde_json::{Map, Value};
use std::cell::Cell;
use std::fmt;
use std::io::{self, BufReader, Read};

/// How much is sorted in memory.
const BATCH_BYTES: usize = 16 << 20;
const TO_MOVE: &str = "To move keys to another prefix, use --dest-prefix";
const EXPECTED: &str = "Use the output of `export` or of `get -w json`";
/// Other commands' JSON has a header too, and must not pass for a `get` that found nothing.
const FIELDS_OF_GET: [&str; 3] = ["header", "count", "more"];

pub(super) struct Contents {
    /// Each pair has its line number as its `version`.
    pub(super) pairs: Spool,
    /// The smallest key and the largest.
    pub(super) bounds: Option<(Bytes, Bytes)>,
    /// What all keys begin with, if the user or the file says so.
    pub(super) prefix: Option<Bytes>,
    /// Whether the file is an export, and so says itself which keys it covers.
    pub(super) names_prefix: bool,
    /// Whether the `get` that made the file has left out keys.
    pub(super) is_partial: bool,
}

/// An error is a sentence that begins with a line number, if it has one.
pub(super) fn read(
    input: impl Read,
    prefix: Option<Bytes>,
    pairs: Spool,
) -> Result<Contents, String> {
    let mut decoder = DecodeReaderBytesBuilder::new();
    let input = decoder.utf8_passthru(true).strip_bom(true).build(input);
    let line = Cell::new(1);
    let mut json = serde_json::Deserializer::from_reader(Counted(BufReader::new(input), &line));
    let mut reading = Reading {
        contents: Contents {
            pairs,
            bounds: None,
            prefix,
            names_prefix: false,
            is_partial: false,
        },
        line: &line,
        began: None,
        batch: Vec::new(),
        batch_bytes: 0,
        objects: 0,
        keys: 0,
        lacks_last_line: false,
        meter: Meter::start(),
    };
    while json.end().is_err() {
        json.deserialize_any(&mut reading).map_err(|error| {
            let line = reading.began.unwrap_or(line.get());
            format!("line {line}: {}", cause(&error))
        })?;
    }
    reading.finish()
}

fn cause(error: &serde_json::Error) -> String {
    let text = describe(error);
    let text = text.rsplit_once(" at line ").map_or(&*text, |it| it.0);
    match error.classify() {
        Category::Syntax => format!("it isn't valid JSON in UTF-8: {text}. {EXPECTED}"),
        Category::Eof => "the file ends in the middle of an object".to_owned(),
        Category::Data | Category::Io => text.to_owned(),
    }
}

/// Counts lines. The parser takes one byte at a time, so the count is the line that it is in.
struct Counted<'l, R>(R, &'l Cell<i64>);

impl<R: Read> Read for Counted<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.0.read(buffer)?;
        for _ in buffer[..bytes].iter().filter(|it| **it == b'\n') {
            self.1.update(|it| it + 1);
        }
        Ok(bytes)
    }
}

struct Reading<'l> {
    contents: Contents,
    line: &'l Cell<i64>,
    /// Where the current object began. A missing quote or brace is noticed only in the next line.
    began: Option<i64>,
    batch: Vec<KeyValue>,
    batch_bytes: usize,
    objects: u64,
    keys: u64,
    lacks_last_line: bool,
    meter: Meter,
}

impl Reading<'_> {
    fn add_line(&mut self, line: Line) -> Result<(), String> {
        match line {
            Line::Pair(pair) => return self.add_pair(pair),
            Line::First { .. } if self.objects > 0 => {
                return Err("only the first line can name a prefix".to_owned());
            }
            Line::First { prefix } => {
                if *self.contents.prefix.get_or_insert(prefix.clone()) != prefix {
                    return Err(format!(
                        "the file's prefix is {}, not that of --prefix. {TO_MOVE}",
                        word(&prefix)
                    ));
                }
                (self.contents.names_prefix, self.lacks_last_line) = (true, true);
            }
            Line::Last => self.lacks_last_line = false,
        }
        Ok(())
    }

    fn add_pair(&mut self, mut pair: KeyValue) -> Result<(), String> {
        let prefix = self.contents.prefix.as_deref().unwrap_or_default();
        if pair.key.is_empty() {
            return Err("the key is empty".to_owned());
        }
        if !pair.key.starts_with(prefix) {
            let (key, prefix) = (word(&pair.key), word(prefix));
            return Err(format!(
                "the key {key} doesn't begin with the prefix {prefix}. {TO_MOVE}"
            ));
        }
        pair.version = self.began.unwrap_or(self.line.get());
        self.keys += 1;
        self.batch_bytes += size_of::<KeyValue>() + pair.key.len() + pair.value.len();
        self.batch.push(pair);
        match self.batch_bytes < BATCH_BYTES {
            true => Ok(()),
            false => self.flush(),
        }
    }

    fn flush(&mut self) -> Result<(), String> {
        self.meter
            .show(format_args!("read {} keys so far", self.keys));
        self.batch_bytes = 0;
        let added = self.contents.pairs.add(std::mem::take(&mut self.batch));
        added.map_err(|error| format!("cannot write a temporary file in TMPDIR: {error}"))
    }

    fn finish(mut self) -> Result<Contents, String> {
        if self.objects == 0 {
            return Err("the file is empty".to_owned());
        }
        if self.lacks_last_line {
            let (line, last) = (self.line.get(), line::LAST.trim_end());
            return Err(format!(
                "line {line}: the file is cut short, because an export ends with {last}"
            ));
        }
        self.flush()?;
        let (mut first, mut last) = (None, None::<KeyValue>);
        for pair in self.contents.pairs.iter() {
            let pair = pair.map_err(|error| format!("cannot read a temporary file: {error}"))?;
            if let Some(twin) = last.filter(|it| it.key == pair.key) {
                let (line, key, earlier) = (pair.version, word(&pair.key), twin.version);
                return Err(format!(
                    "line {line}: the key {key} is also in line {earlier}"
                ));
            }
            first.get_or_insert_with(|| pair.key.clone());
            last = Some(pair);
        }
        self.contents.bounds = first.zip(last.map(|it| it.key));
        Ok(self.contents)
    }
}

impl<'de> Visitor<'de> for &mut Reading<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, _: A) -> Result<(), A::Error> {
        Err(de::Error::custom(format!(
            "it isn't a JSON object, but a list. {EXPECTED}"
        )))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<(), A::Error> {
        self.began = Some(self.line.get());
        let (mut fields, mut listed) = (Map::new(), None);
        while let Some(name) = object.next_key::<String>()? {
            if name == "kvs" {
                self.began = None;
                listed = Some(object.next_value_seed(Listed(self))?);
            } else if fields.insert(name.clone(), object.next_value()?).is_some() {
                return Err(de::Error::custom(format!("it has {name:?} twice")));
            }
        }
        if listed.is_some() || fields.contains_key("header") {
            if let Some(name) = fields
                .keys()
                .find(|it| !FIELDS_OF_GET.contains(&it.as_str()))
            {
                return Err(de::Error::custom(format!(
                    "`get` has no field {name:?}. {EXPECTED}"
                )));
            }
            let count = fields.get("count").and_then(Value::as_u64);
            self.contents.is_partial |= count.unwrap_or(0) > listed.unwrap_or(0);
        } else {
            let added = line::parse(fields).and_then(|it| self.add_line(it));
            added.map_err(de::Error::custom)?;
        }
        (self.objects, self.began) = (self.objects + 1, None);
        Ok(())
    }
}

/// Reads the pairs of `get -w json`, and returns their number.
struct Listed<'r, 'l>(&'r mut Reading<'l>);

#[derive(Deserialize)]
struct ListedPair {
    key: String,
    /// An empty value is left out.
    #[serde(default)]
    value: String,
    #[serde(default)]
    lease: LeaseId,
}

impl ListedPair {
    fn decoded(&self) -> Result<KeyValue, String> {
        Ok(KeyValue {
            key: line::decoded("key", &self.key)?,
            value: line::decoded("value", &self.value)?,
            lease: self.lease,
            ..KeyValue::default()
        })
    }
}

impl<'de> DeserializeSeed<'de> for Listed<'_, '_> {
    type Value = u64;

    fn deserialize<D: Deserializer<'de>>(self, json: D) -> Result<u64, D::Error> {
        json.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for Listed<'_, '_> {
    type Value = u64;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<u64, A::Error> {
        let (mut pairs, mut has_values) = (0, false);
        while let Some(pair) = list.next_element::<ListedPair>()? {
            (pairs, has_values) = (pairs + 1, has_values || !pair.value.is_empty());
            let added = pair.decoded().and_then(|it| self.0.add_pair(it));
            added.map_err(de::Error::custom)?;
        }
        if pairs > 0 && !has_values {
            return Err(de::Error::custom(
                "no key has a value, as with --keys-only. If the values really are empty, use `quorate export`",
            ));
        }
        Ok(pairs)
    }
}
