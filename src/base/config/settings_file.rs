//! `--config-file`: all settings in one file, in YAML or JSON, as etcd reads it.
//!
//! A field has the same name as its flag. TLS has two sections, and sockets and discovery have one each. etcd's file is
//! stricter than its command line, but ours accepts both forms: a duration can be a number of nanoseconds or `10m`, and
//! a list can be a sequence or comma-separated text. As in etcd, unknown fields are ignored, but they are logged. A
//! setting that etcd accepts only as a flag also works as a field, so that a misplaced certificate isn't ignored.
//!
//! ```text
//! client-transport-security:
//!   cert-file: /etc/etcd/server.pem       --cert-file /etc/etcd/server.pem
//! heartbeat-interval: 100                 --heartbeat-interval 100
//! log-outputs: [stderr, /var/log/etcd]    --log-outputs stderr,/var/log/etcd
//! ```

use super::error::ConfigError;
use super::flag_table::{self, Flag, Form, SECTIONS};
use super::given::{Fallback, Given};
use super::go_number::{parse_integer, parse_yaml_integer};
use super::security::{Ignored, folded};
use crate::env::settings_file;
use encoding_rs::UTF_8;
use serde::de::{
    self, Deserialize, DeserializeSeed, Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor,
};
use serde_saphyr::{DuplicateKeyPolicy, NonFiniteFloatPolicy, UserMessageFormatter};
use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;

/// Flags that aren't read from the file, because etcd reads them elsewhere.
const NO_FIELDS: &[&str] = &["discovery-fallback", "config-file", "version"];

/// Adds the file's values for etcd's flags to `given`. Its values for Quorate's own flags are returned instead.
pub(super) fn add_to(given: &mut Given, file: &str) -> Result<Vec<Fallback>, ConfigError> {
    let Fields { fields, warnings } = read_file(file)?;
    // Reject a file without settings. A failed template or a full disk leaves such a file, and the defaults would start
    // an empty, unprotected member. /dev/null is allowed, because it is always deliberate.
    if file != "/dev/null" && !fields.iter().any(|it| matches!(it.1, Field::Known(..))) {
        return Err(ConfigError::new(format!(
            "cannot use {file} for --config-file: it has no settings. To use the defaults, leave out --config-file"
        )));
    }
    for warning in warnings {
        given.note(format!("{file}: {warning}"));
    }
    let (mut own, mut unknown) = (Vec::new(), Vec::new());
    for (path, field) in fields {
        match field {
            Field::Known(flag, value) if flag.is_own() => own.push(Fallback {
                flag,
                spelling: format!("{path} in {file}"),
                value,
            }),
            Field::Known(flag, value) => given.set(flag, &format!("{path} in {file}"), value)?,
            Field::Unknown => {
                given.ignored.extend(Ignored::field(&path, file));
                unknown.push(path);
            }
        }
    }
    if !unknown.is_empty() {
        given.note(format!("unknown fields in {file}: {}", unknown.join(", ")));
    }
    Ok(own)
}

/// The environment variables that are equivalent to the file, for callers that merge a file with variables.
pub fn variables_of_file(file: &str) -> Result<Vec<(String, String)>, ConfigError> {
    let Fields { fields, .. } = read_file(file)?;
    let fields = fields.into_iter().map(|(path, field)| match field {
        Field::Known(flag, value) => (flag.etcd_variable(), value),
        // An unknown field maps to an unknown variable, so that it is reported as unrecognized. Keep its case, or the
        // unknown field `data_dir` would become the valid `ETCD_DATA_DIR`.
        Field::Unknown => (format!("ETCD_{path}"), "set".to_owned()),
    });
    Ok(fields.collect())
}

fn read_file(file: &str) -> Result<Fields, ConfigError> {
    let wrong =
        |why: String| ConfigError::new(format!("cannot use {file} for --config-file: {why}"));
    let bytes = settings_file::read(Path::new(file)).map_err(|error| wrong(error.to_string()))?;
    read(&bytes).map_err(wrong)
}

fn read(bytes: &[u8]) -> Result<Fields, String> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    if is_malformed {
        let is_intact = |line: &&str| !line.contains(char::REPLACEMENT_CHARACTER);
        let line = 1 + text.lines().take_while(is_intact).count();
        return Err(format!("line {line} is not UTF-8: save the file as UTF-8"));
    }
    if let Some(at) = text.lines().position(has_misleading_space) {
        return Err(format!(
            "line {} has a no-break space where YAML needs an ordinary one",
            at + 1
        ));
    }
    let mut options = serde_saphyr::Options::default();
    options.duplicate_keys = DuplicateKeyPolicy::PassThrough;
    options.leading_zero_numbers_as_strings = true;
    options.non_finite_float_policy = NonFiniteFloatPolicy::AsString;
    let mut reader = text.as_bytes();
    let mut documents = serde_saphyr::read_with_options::<_, Fields>(&mut reader, options);
    let first = documents.next().transpose();
    let mut first = first.map_err(|error| explain(&error))?.unwrap_or_default();
    if documents.next().is_some() {
        let warning = "ignoring everything after the first YAML document, as etcd does";
        first.warnings.push(warning.to_owned());
    }
    Ok(first)
}

/// Text copied from a web page can have no-break spaces. YAML reads them as letters, so one that indents a field moves it
/// out of its section, and one after the colon makes the line a single word.
fn has_misleading_space(line: &str) -> bool {
    let is_odd = |it: char| it.is_whitespace() && !it.is_ascii();
    let code = line.split('#').next().unwrap_or(line).trim_ascii_start();
    let after_name = code.split_once(':').map_or("", |(_, rest)| rest);
    code.starts_with(is_odd) || after_name.starts_with(is_odd)
}

fn explain(error: &serde_saphyr::Error) -> String {
    // Omit the error's snippet, because it shows the lines around the mistake, which may contain a password.
    match error.without_snippet() {
        serde_saphyr::Error::Budget { .. } => "the YAML is too large or too complex".to_owned(),
        serde_saphyr::Error::TaggedScalarCannotDeserializeIntoString { location, .. } => {
            format!(
                "line {} has a YAML tag where text is expected",
                location.line()
            )
        }
        error => error.render_with_formatter(&UserMessageFormatter),
    }
}

#[derive(Debug, Default)]
struct Fields {
    /// The file's settings, by path, in file order.
    fields: Vec<(String, Field)>,
    warnings: Vec<String>,
}

impl Fields {
    /// As in etcd, a repeated field or section replaces the earlier one completely.
    fn forget(&mut self, path: &str) {
        let inside = format!("{path}.");
        self.fields
            .retain(|(known, _)| known != path && !known.starts_with(&inside));
        self.warnings
            .push(format!("{path} is set more than once; using the last one"));
    }
}

enum Field {
    Known(&'static Flag, String),
    Unknown,
}

impl fmt::Debug for Field {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Known(flag, value) => write!(formatter, "--{}={value}", flag.name),
            Self::Unknown => formatter.write_str("unknown"),
        }
    }
}

impl<'de> Deserialize<'de> for Fields {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut fields = Self::default();
        let top = Section {
            path: "",
            fields: &mut fields,
        };
        top.deserialize(deserializer)?;
        Ok(fields)
    }
}

/// A mapping whose fields are still to be read. A null value counts as an empty mapping.
struct Section<'f> {
    path: &'f str,
    fields: &'f mut Fields,
}

impl<'de> DeserializeSeed<'de> for Section<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Section<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.path {
            "" => formatter.write_str("settings as `name: value`"),
            path => write!(formatter, "settings as `name: value` in {path}"),
        }
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        Ok(())
    }

    /// serde's own error would repeat the text, which may be a secret.
    fn visit_str<E: de::Error>(self, _: &str) -> Result<(), E> {
        Err(E::custom(format_args!(
            "expected {}",
            &self as &dyn de::Expected
        )))
    }

    fn visit_map<M: MapAccess<'de>>(self, mut map: M) -> Result<(), M::Error> {
        let mut seen = BTreeSet::new();
        while let Some(name) = map.next_key::<String>()? {
            // Field names are case-insensitive in Go too.
            let name = name.trim().to_lowercase();
            let path = match self.path {
                "" => name,
                section => format!("{section}.{name}"),
            };
            if !seen.insert(path.clone()) {
                self.fields.forget(&path);
            }
            if is_section(&path) {
                map.next_value_seed(Section {
                    path: &path,
                    fields: self.fields,
                })?;
            } else if let Some(flag) = flag_of(&path) {
                if let Some(value) = map.next_value_seed(Value(flag))? {
                    self.fields.fields.push((path, Field::Known(flag, value)));
                }
            } else {
                map.next_value::<IgnoredAny>()?;
                self.fields.fields.push((path, Field::Unknown));
            }
        }
        Ok(())
    }
}

/// Whether `path` names a section. Mistyped section names count too, so that the security settings in them are noticed.
fn is_section(path: &str) -> bool {
    let name = folded(path);
    SECTIONS.iter().any(|(field, _)| {
        let mut ends = field.match_indices('.');
        ends.any(|(end, _)| folded(&field[..end]) == name)
    })
}

/// The variable that is equivalent to a field. `path` includes the section: `client-transport-security.cert-file`.
pub fn variable_of_field(path: &str) -> Option<String> {
    flag_of(path).map(Flag::etcd_variable)
}

fn flag_of(path: &str) -> Option<&'static Flag> {
    let in_section = SECTIONS.iter().find(|(field, _)| *field == path);
    let name = in_section.map_or(path, |(_, flag)| flag);
    let flag = flag_table::find(name).filter(|flag| flag.form != Form::Anything);
    flag.filter(|_| !NO_FIELDS.contains(&path))
}

/// Reads one value as command-line text, or as `None` if it is null.
struct Value(&'static Flag);

impl<'de> DeserializeSeed<'de> for Value {
    type Value = Option<String>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        let text = match self.0.form {
            // Keep the text as written: parsed as a number, `1.10` would become 1.1.
            Form::Text => Option::<String>::deserialize(deserializer)?,
            _ => deserializer.deserialize_any(AsText(self.0))?,
        };
        Ok(text.map(|text| match self.0.form {
            // In etcd's fields, a bare number means nanoseconds, because Go writes durations that way. Quorate's own
            // fields don't follow that rule, because `scrub-interval: 24` is never meant as 24 ns.
            Form::Duration if !self.0.is_own() => nanoseconds(text),
            Form::Switch => yaml_switch(text),
            Form::Count | Form::Integer if parse_integer(&text).is_none() => decimal(text),
            // Convert a number such as `1e+06` here too. This is the only text setting whose value is often a number.
            _ if self.0.name == "auto-compaction-retention" && text.parse::<u64>().is_err() => {
                decimal(text)
            }
            _ => text,
        }))
    }
}

/// Go stores durations in files as nanoseconds.
fn nanoseconds(text: String) -> String {
    parse_yaml_integer(&text).map_or(text, |number| format!("{number}ns"))
}

fn decimal(text: String) -> String {
    parse_yaml_integer(&text).map_or(text, |number| number.to_string())
}

/// Accepts YAML's older boolean spellings, as etcd's parser does.
fn yaml_switch(text: String) -> String {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "yes" | "y" | "on" => "true".to_owned(),
        "false" | "no" | "n" | "off" => "false".to_owned(),
        _ => text,
    }
}

/// Turns a value of any YAML type into the flag's text.
struct AsText(&'static Flag);

impl<'de> Visitor<'de> for AsText {
    type Value = Option<String>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "a value for {}", self.0.name)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Self::Value, E> {
        Ok(Some(value.to_string()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Self::Value, E> {
        Ok(Some(value.to_string()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Self::Value, E> {
        Ok(Some(value.to_string()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Self::Value, E> {
        Ok(Some(value.to_string()))
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        Ok(Some(text.to_owned()))
    }

    fn visit_seq<S: SeqAccess<'de>>(self, mut list: S) -> Result<Self::Value, S::Error> {
        if self.0.form != Form::List {
            return Err(de::Error::custom(format_args!(
                "{} cannot be a list",
                self.0.name
            )));
        }
        let mut items = Vec::new();
        while let Some(item) = list.next_element::<Option<String>>()? {
            items.extend(item);
        }
        Ok(Some(items.join(",")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// The fields as command-line flags.
    fn flags(text: impl AsRef<[u8]>) -> Vec<String> {
        let Fields { fields, .. } = read(text.as_ref()).unwrap();
        let flag = |(path, field)| match field {
            Field::Known(flag, value) => format!("--{}={value}", flag.name),
            Field::Unknown => format!("{path}?"),
        };
        fields.into_iter().map(flag).collect()
    }

    #[test]
    fn fields_map_to_flags() {
        let text = "
name: 007   # the text counts, not the number
heartbeat-interval: 100
Watch-Progress-Notify-Interval: 600000000000
corrupt-check-time: 10m
pre-vote: yes
data-dir:
wal-dir: ~
initial-cluster: 'a=http://10.0.0.1:2380,b=http://10.0.0.2:2380'
log-outputs: [stderr, /var/log/etcd.log]
cipher-suites:
  - ONE
  - TWO
client-transport-security:
  cert-file:
  key-file: ''
  client-cert-auth: off
peer-transport-security:
socket-options: {reuse-port: true}
discovery-config:
  token: t
  client:
    endpoints: [http://d:2379]
    auth: {username: u}
discovery-fallback: proxy
proxy-read-timeout: {any: [thing]}
peer-dial: x
";
        let expected = [
            "--name=007",
            "--heartbeat-interval=100",
            "--watch-progress-notify-interval=600000000000ns",
            "--corrupt-check-time=10m",
            "--pre-vote=true",
            "--initial-cluster=a=http://10.0.0.1:2380,b=http://10.0.0.2:2380",
            "--log-outputs=stderr,/var/log/etcd.log",
            "--cipher-suites=ONE,TWO",
            "--key-file=",
            "--client-cert-auth=false",
            "--socket-reuse-port=true",
            "--discovery-token=t",
            "--discovery-endpoints=http://d:2379",
            "--discovery-user=u",
            "discovery-fallback?",
            "proxy-read-timeout?",
            "--peer-dial=x",
        ];
        assert_eq!(flags(text), expected);
    }

    #[test]
    fn duplicate_keys_or_extra_yaml_documents_are_accepted_with_a_warning() {
        let section =
            "peer-transport-security: {auto-tls: true}\npeer-transport-security: {cert-file: c}";
        for (text, expected, warnings) in [
            ("name: a\nname: b", &["--name=b"][..], 1),
            ("name: a\nname:", &[], 1),
            (section, &["--peer-cert-file=c"], 1),
            ("---\nname: a\n---\n# end\n", &["--name=a"], 0),
            ("name: a\n---\nname: b", &["--name=a"], 1),
            ("name: a\n---\n[b", &["--name=a"], 1),
            ("x: &x {name: a}\n<<: *x\nname: b", &["x?", "--name=b"], 0),
        ] {
            assert_eq!(flags(text), expected, "{text}");
            assert_eq!(
                read(text.as_bytes()).unwrap().warnings.len(),
                warnings,
                "{text}"
            );
        }
    }

    #[test]
    fn values_can_be_floats_octal_or_tagged() {
        let tagged = "max-txn-ops: !!int '5'\npre-vote: !!bool 'true'\nmax-wals: 010\nx: 1e999";
        let expected = ["--max-txn-ops=5", "--pre-vote=true", "--max-wals=010", "x?"];
        assert_eq!(flags(tagged), expected);
        let text = "{quota-backend-bytes: 8.589934592e+09, grpc-keepalive-timeout: 2e10, auto-compaction-retention: 1_000}";
        let expected = [
            "--quota-backend-bytes=8589934592",
            "--grpc-keepalive-timeout=20000000000ns",
            "--auto-compaction-retention=1000",
        ];
        assert_eq!(flags(text), expected);
    }

    #[test]
    fn only_etcds_durations_default_to_nanoseconds() {
        let text = "corrupt-check-time: 24\nscrub-interval: 24";
        assert_eq!(
            flags(text),
            ["--corrupt-check-time=24ns", "--scrub-interval=24"]
        );
    }

    #[test]
    fn json_and_windows_encodings_are_accepted() {
        assert_eq!(
            flags(r#"{"name": "m1", "max-txn-ops": 7}"#),
            ["--name=m1", "--max-txn-ops=7"]
        );
        let text = "name: m1\r\nlog-level: debug\r\n";
        let expected = ["--name=m1", "--log-level=debug"];
        assert_eq!(flags(text), expected);
        assert_eq!(flags(format!("\u{feff}{text}")), expected);
        let marked = format!("\u{feff}{text}");
        let little: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        assert_eq!(
            (flags(little), flags(big)),
            (
                expected.map(str::to_owned).to_vec(),
                expected.map(str::to_owned).to_vec()
            )
        );
        assert!(flags("").is_empty());
        assert!(flags("# nothing yet\n").is_empty());
    }

    #[test]
    fn yaml_error_gives_the_location_without_revealing_secrets() {
        for text in [
            "discovery-password: s3cret\nname: !!binary /w==\n",
            "discovery-password: s3cret\n~: 1\n",
            "discovery-password: s3cret\nname: !!int 5\n",
            "max-txn-ops: [s3cret]\n",
            "discovery-password: s3cret\nname: [a, b]\n",
            "discovery-password: s3cret\nheartbeat-interval:\n\t- 1\n",
            "discovery-password: s3cret\nclient-transport-security: s3cret\n",
            "s3cret",
        ] {
            let error = read(text.as_bytes()).unwrap_err();
            assert_eq!(error.lines().count(), 1, "{error}");
            for word in ["s3cret", "Option", "deserialize"] {
                assert!(!error.contains(word), "{error}");
            }
        }
        let latin = read(b"name: m1\n# Z\xfcrich\n").unwrap_err();
        assert_eq!(latin, "line 2 is not UTF-8: save the file as UTF-8");
        assert!(read("a: b: c\n".as_bytes()).unwrap_err().contains("line 1"));
    }

    proptest! {
        #[test]
        fn arbitrary_files_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..200), text in "([a-z-]{1,9}|name|client-transport-security): ?[\\PC\n]{0,40}") {
            read(&bytes).ok();
            read(text.as_bytes()).ok();
        }
    }
}
