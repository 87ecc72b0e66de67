use super::contents::{self, Contents};
use super::line;
use crate::spool::Spool;
use proptest::prelude::*;
use quorate_base::env::Env;
use quorate_proto::mvccpb::KeyValue;

const EXPORT: &str = include_str!("../../../../tests/data/export-1.jsonl");

fn read(file: impl AsRef<[u8]>) -> Result<Contents, String> {
    let dir = tempfile::tempdir().unwrap();
    let spool = Spool::new(Env::real().disk.create(&dir.path().join("f")).unwrap());
    contents::read(file.as_ref(), None, spool)
}

fn exported_again(file: impl AsRef<[u8]>) -> String {
    let contents = read(file).unwrap();
    let lines = contents.pairs.iter().map(|it| line::of_pair(&it.unwrap()));
    line::first(&contents.prefix.clone().unwrap_or_default())
        + &String::from_iter(lines)
        + line::LAST
}

#[test]
fn export_is_read_however_it_was_saved() {
    let utf16 = format!("\u{feff}{EXPORT}");
    let mut shuffled = Vec::from_iter(EXPORT.lines());
    shuffled[1..].reverse();
    for file in [
        EXPORT.into(),
        EXPORT.trim_end().into(),
        EXPORT.replace('\n', "\r\n \r\n").into(),
        EXPORT.replace("\",\"", "\",\n  \"").into(),
        shuffled.join("\n").into(),
        Vec::from_iter(utf16.encode_utf16().flat_map(u16::to_le_bytes)),
        utf16.into_bytes(),
    ] {
        assert_eq!(exported_again(file), EXPORT);
    }
}

#[test]
fn output_of_get_is_read_and_known_to_be_partial() {
    let file = r#"{"header":{"revision":3},"kvs":[{"key":"Yg==","version":1,"value":"/w==","lease":31},{"key":"YQ=="}],"count":2}"#;
    let expected = r#"{"prefix":""}
{"key":"a","value":""}
{"key":"b","value_base64":"/w==","lease":"000000000000001f"}
{"end":true}
"#;
    assert_eq!(exported_again(file), expected);
    assert!(!read(file).unwrap().is_partial && !read(r#"{"header":{}}"#).unwrap().is_partial);
    assert!(read(file.replace(":2}", ":3}")).unwrap().is_partial);
    assert!(read(r#"{"header":{},"count":2}"#).unwrap().is_partial);
}

#[test]
fn error_names_the_line_and_the_cause() {
    for (bad, cause) in [
        (&br#"{"key":"a/2","value":"v""#[..], "valid JSON"),
        (br#"{"key":"a/2","value":"v}"#, "valid JSON"),
        (b"{\"key\":\"a/2\",\"value\":\"\xe9\"}", "UTF-8"),
        (b"a/2=v", "valid JSON"),
        (br#"{"key":"a/2","value":5}"#, "must be a string"),
        (br#"{"key":"a/2","vaule":"v"}"#, "no \"value\""),
        (br#"{"key":"a/2","value":"v","value":"w"}"#, "twice"),
        (
            br#"{"key":"a/2","value":"v","value_base64":""}"#,
            "doesn't belong",
        ),
        (br#"{"key":"a/2","value_base64":"?"}"#, "base64"),
        (br#"{"key":"a/1","value":"v"}"#, "also in line 2"),
        (br#"{"key":"b/1","value":"v"}"#, "doesn't begin with"),
        (br#"{"key":"","value":"v"}"#, "empty"),
        (br#"{"prefix":"b/"}"#, "only the first line"),
        (br#"{"kvs":[{"key":"YS8y"}]}"#, "--keys-only"),
        (br#"{"header":{},"members":[]}"#, "no field \"members\""),
        (b"[]", "isn't a JSON object"),
    ] {
        let start = b"{\"prefix\":\"a/\"}\n{\"key\":\"a/1\",\"value\":\"v\"}\n";
        let error = read([start, bad, b"\n", line::LAST.as_bytes()].concat())
            .err()
            .unwrap();
        assert!(
            error.starts_with("line 3: ") && error.contains(cause),
            "{error}"
        );
    }
}

#[test]
fn export_that_is_cut_anywhere_is_rejected() {
    for length in 0..EXPORT.trim_end().len() {
        assert!(read(&EXPORT.as_bytes()[..length]).is_err(), "{length}");
    }
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        prop::collection::vec(any::<u8>(), 1..9),
        "(?s).{1,9}".prop_map(String::into_bytes)
    ]
}

proptest! {
    #[test]
    fn any_bytes_survive(key in bytes(), value in bytes(), lease: i64) {
        let pair = KeyValue { key: key.into(), value: value.into(), lease, version: 2, ..KeyValue::default() };
        let contents = read(line::first(&pair.key) + &line::of_pair(&pair) + line::LAST).unwrap();
        prop_assert_eq!(contents.prefix.as_ref(), Some(&pair.key));
        prop_assert_eq!(Vec::from_iter(contents.pairs.iter().map(Result::unwrap)), [pair]);
    }

    #[test]
    fn damaged_file_is_read_or_names_a_line(at in 0..EXPORT.len(), byte: u8) {
        let mut file = EXPORT.as_bytes().to_vec();
        file[at] = byte;
        prop_assert!(read(file).err().is_none_or(|it| it.starts_with("line ")));
    }
}
