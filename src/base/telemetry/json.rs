//! Formats each event as one log line.

use super::repetition::{Repetition, UNLIMITED};
use super::writer::Queue;
use crate::config::LogFormat;
use crate::env::Clock;
use crate::escape;
use chrono::{DateTime, SecondsFormat, Utc};
use std::fmt::{self, Write};
use std::sync::Arc;
use tracing::field::{Field, Visit};
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, Layer};
use tracing_subscriber::registry::LookupSpan;

/// Turns events into lines.
pub(super) struct JsonLines {
    format: LogFormat,
    clock: Arc<dyn Clock>,
    queue: Queue,
    /// `None` if rate limiting is off.
    repetition: Option<Repetition>,
}

impl JsonLines {
    pub(super) fn new(
        format: LogFormat,
        clock: Arc<dyn Clock>,
        queue: Queue,
        is_unlimited: bool,
    ) -> Self {
        Self {
            format,
            clock,
            queue,
            repetition: (!is_unlimited).then(Repetition::default),
        }
    }
}

/// A span's fields, formatted once: `,"node":"1"`.
struct SpanFields(String);

impl<S> Layer<S> for JsonLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        let mut fields = Fields::default();
        attributes.record(&mut fields);
        span.extensions_mut().insert(SpanFields(fields.rest));
    }

    fn on_record(&self, id: &Id, record: &Record<'_>, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        if let Some(known) = span.extensions_mut().get_mut::<SpanFields>() {
            let mut fields = Fields::default();
            record.record(&mut fields);
            known.0.push_str(&fields.rest);
        }
    }

    fn on_event(&self, event: &Event<'_>, context: Context<'_, S>) {
        let (metadata, now_ms) = (event.metadata(), self.clock.unix_ms());
        let admitted = match &self.repetition {
            Some(repetition) if metadata.target() != UNLIMITED => {
                let place = (metadata.file().unwrap_or(""), metadata.line().unwrap_or(0));
                repetition.admits(place, now_ms)
            }
            _ => Some(0),
        };
        let Some(left_out) = admitted else { return };
        let mut fields = Fields::default();
        event.record(&mut fields);
        let mut rest = String::new();
        for span in context.event_scope(event).into_iter().flatten() {
            if let Some(known) = span.extensions().get::<SpanFields>() {
                rest.push_str(&known.0);
            }
        }
        rest.push_str(&fields.rest);
        if left_out > 0 {
            append(&mut rest, format_args!(",\"left-out-before\":{left_out}"));
        }
        let file = metadata.file().unwrap_or("");
        let file = file.strip_prefix("src/").unwrap_or(file);
        let caller = format!("{file}:{}", metadata.line().unwrap_or(0));
        let mut line = String::with_capacity(128 + fields.message.len() + rest.len());
        match self.format {
            LogFormat::Json => {
                line.push_str("{\"level\":\"");
                line.push_str(level(*metadata.level()));
                line.push_str("\",\"ts\":\"");
                push_time(&mut line, now_ms);
                line.push_str("\",\"caller\":");
                push_string(&mut line, &caller);
                line.push_str(",\"msg\":");
                push_string(&mut line, &fields.message);
                line.push_str(&rest);
                line.push_str("}\n");
            }
            LogFormat::Console => {
                push_time(&mut line, now_ms);
                let level = level(*metadata.level());
                append(&mut line, format_args!("\t{level}\t{caller}\t"));
                line.push_str(&escape::one_line(fields.message.as_bytes()));
                if let Some(rest) = rest.strip_prefix(',') {
                    append(&mut line, format_args!("\t{{{rest}}}"));
                }
                line.push('\n');
            }
        }
        self.queue.push(line);
    }
}

fn level(level: Level) -> &'static str {
    match level {
        Level::ERROR => "error",
        Level::WARN => "warn",
        Level::INFO => "info",
        Level::DEBUG | Level::TRACE => "debug",
    }
}

/// The fields that every line has. An event's field with one of these names is renamed, because parsers would confuse
/// the two.
const OWN_NAMES: [&str; 4] = ["level", "ts", "caller", "msg"];

/// The message, and all other fields formatted as `,"name":value`.
#[derive(Default)]
struct Fields {
    message: String,
    rest: String,
}

impl Fields {
    fn name(&mut self, field: &Field) {
        self.rest.push(',');
        match field.name() {
            own if OWN_NAMES.contains(&own) => push_string(&mut self.rest, &format!("{own}_")),
            name => push_string(&mut self.rest, name),
        }
        self.rest.push(':');
    }

    fn plain(&mut self, field: &Field, value: impl fmt::Display) {
        self.name(field);
        append(&mut self.rest, format_args!("{value}"));
    }
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        if field.name() == "message" {
            value.clone_into(&mut self.message);
            return;
        }
        self.name(field);
        push_string(&mut self.rest, value);
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.plain(field, value);
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.plain(field, value);
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.plain(field, value);
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        if value.is_finite() {
            self.plain(field, value);
        } else {
            self.record_str(field, &value.to_string());
        }
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

fn append(text: &mut String, arguments: fmt::Arguments<'_>) {
    // Writing to a `String` cannot fail. A failing `Display` leaves its partial output.
    text.write_fmt(arguments).unwrap_or_default();
}

fn push_string(text: &mut String, value: &str) {
    text.push('"');
    for character in value.chars() {
        match character {
            '"' => text.push_str("\\\""),
            '\\' => text.push_str("\\\\"),
            '\n' => text.push_str("\\n"),
            '\r' => text.push_str("\\r"),
            '\t' => text.push_str("\\t"),
            other if escape::is_unprintable(other) => {
                append(text, format_args!("\\u{:04x}", u32::from(other)));
            }
            other => text.push(other),
        }
    }
    text.push('"');
}

/// Formats a timestamp as in the log lines.
pub fn time_text(unix_ms: u64) -> String {
    let mut text = String::new();
    push_time(&mut text, unix_ms);
    text
}

/// `2006-01-02T15:04:05.999Z`, always UTC.
fn push_time(text: &mut String, unix_ms: u64) {
    let time = DateTime::from_timestamp_millis(i64::try_from(unix_ms).unwrap_or(i64::MAX));
    let time = time.unwrap_or(DateTime::<Utc>::MAX_UTC);
    text.push_str(&time.to_rfc3339_opts(SecondsFormat::Millis, true));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::threads::RealThreads;
    use crate::telemetry::writer;
    use std::io;
    use std::sync::Mutex;
    use tracing_subscriber::layer::SubscriberExt;

    #[test]
    fn timestamps_follow_the_gregorian_calendar() {
        let time = |unix_ms| {
            let mut text = String::new();
            push_time(&mut text, unix_ms);
            text
        };
        assert_eq!(time(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(time(951_782_399_999), "2000-02-28T23:59:59.999Z");
        assert_eq!(time(951_782_400_000), "2000-02-29T00:00:00.000Z");
        assert_eq!(time(1_709_251_200_000), "2024-03-01T00:00:00.000Z");
        assert_eq!(time(1_795_469_425_270), "2026-11-23T21:30:25.270Z");
        assert_eq!(time(4_107_542_400_000), "2100-03-01T00:00:00.000Z");
    }

    struct Fixed;

    impl Clock for Fixed {
        fn unix_ms(&self) -> u64 {
            1
        }
    }

    #[derive(Clone, Default)]
    struct Shared(Arc<Mutex<Vec<u8>>>);

    impl io::Write for Shared {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    /// The log output of the closure.
    fn written(format: LogFormat, emit: impl FnOnce()) -> String {
        let output = Shared::default();
        let (queue, guard) = writer::start(output.clone(), &RealThreads).unwrap();
        let lines = JsonLines::new(format, Arc::new(Fixed), queue, false);
        tracing::subscriber::with_default(tracing_subscriber::registry().with(lines), emit);
        drop(guard);
        String::from_utf8(output.0.lock().unwrap().clone()).unwrap()
    }

    #[test]
    fn console_format_has_tab_separated_columns() {
        let text = written(LogFormat::Console, || {
            tracing::info!("plain");
            tracing::warn!(count = 3_u64, who = "n1", "with more");
        });
        let lines: Vec<Vec<_>> = text
            .lines()
            .map(|line| line.split('\t').collect())
            .collect();
        assert_eq!(lines[0].len(), 4);
        assert_eq!((lines[0][1], lines[0][3]), ("info", "plain"));
        assert!(lines[0][2].starts_with("base/telemetry/json.rs:"));
        assert_eq!(lines[1][3..], ["with more", r#"{"count":3,"who":"n1"}"#]);
    }

    #[test]
    fn unprintable_characters_are_escaped_in_both_formats() {
        let name = "é\u{1b}\u{9b}\u{202e}";
        for format in [LogFormat::Json, LogFormat::Console] {
            let text = written(format, || tracing::info!(user = name, "met {name}"));
            assert_eq!(text.matches("\\u009b\\u202e").count(), 2, "{text}");
            assert!(text.contains('é') && !text.contains('\u{1b}'), "{text}");
        }
    }

    #[test]
    fn log_line_is_one_json_object_in_etcd_format() {
        let text = written(LogFormat::Json, || {
            let span = tracing::info_span!("member", node = "8e9e05c52164694d");
            let _entered = span.enter();
            tracing::warn!(
                count = 3_u64,
                ratio = 0.5,
                on = true,
                level = 5,
                "said \"so\"\n\u{1}"
            );
        });
        let line: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert!(
            text.starts_with("{\"level\":\"warn\",\"ts\":\"1970-01-01T00:00:00.001Z\",\"caller\":")
        );
        assert_eq!(line["msg"], "said \"so\"\n\u{1}");
        assert_eq!(line["node"], "8e9e05c52164694d");
        assert_eq!(line["count"], 3);
        assert_eq!(line["ratio"], 0.5);
        assert_eq!(line["on"], true);
        assert_eq!(
            (&line["level"], &line["level_"]),
            (&"warn".into(), &5.into())
        );
        assert!(
            line["caller"]
                .as_str()
                .unwrap()
                .starts_with("base/telemetry/json.rs:")
        );
    }
}
