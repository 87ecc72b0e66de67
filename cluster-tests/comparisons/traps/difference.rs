//! Says how a response differs from etcd's. Both are lines of a [transcript](super::transcript).

/// Fields that etcd 3.4 doesn't send. Each entry has the response's prefix, the text at the start and at the end of the
/// field, and the field's name for reports.
const NEWER_FIELDS: [(&str, &str, &str, &str); 2] = [
    ("HashKv(", " hash_revision: ", ",", "HashKV's hash_revision"),
    ("Alarm(", " { revision: ", "},", "Alarm's header"),
];

/// The name of a newer field, if its absence is the only difference.
pub(super) fn missing_newer_field(expected: &str, received: &str) -> Option<&'static str> {
    let (_, first, last, name) = NEWER_FIELDS.iter().find(|it| expected.starts_with(it.0))?;
    let (before, rest) = expected.split_once(first)?;
    let (_, after) = rest.split_once(last)?;
    (received == format!("{before}{after}")).then_some(*name)
}

/// Describes how two responses differ. Both are split after each comma, and their first `same` parts are equal.
pub(super) fn difference(expected: &[&str], received: &[&str], same: usize) -> String {
    let is_error = |parts: &[&str]| parts.first().is_some_and(|it| it.starts_with("Error("));
    let field = |parts: &[&str]| parts.get(same).and_then(|part| name(part));
    let has = |parts: &[&str], field: &str| {
        let mut names = parts.iter().skip(same).filter_map(|part| name(part));
        names.any(|it| it == field)
    };
    match (
        is_error(expected),
        is_error(received),
        field(expected),
        field(received),
    ) {
        (true, true, ..) => "the request failed with a different error than on etcd".to_owned(),
        (true, false, ..) => "the request succeeded, but etcd rejects it".to_owned(),
        (false, true, ..) => "the request failed, but succeeds on etcd".to_owned(),
        (.., Some(theirs), Some(ours)) if theirs == ours => {
            format!("the response's field `{theirs}` has a different value")
        }
        (.., Some(theirs), _) if !has(received, &theirs) => {
            format!("the response's field `{theirs}` is missing or empty")
        }
        (.., Some(ours)) if !has(expected, &ours) => {
            format!("the response's field `{ours}` is set, but etcd leaves it empty")
        }
        _ => "the response differs from etcd's".to_owned(),
    }
}

/// The name of the innermost field in a piece of a response, such as `key` in ` kvs: [ KeyValue { key: b"a",`.
fn name(part: &str) -> Option<String> {
    let (before, _) = part.rsplit_once(": ")?;
    let name = before.rsplit(' ').next()?;
    Some(match before.ends_with("{ { revision") {
        true => "header.revision".to_owned(),
        false => name.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const HASH: &str = "HashKv(HashKvResponse { { revision: 1, }, hash: 7, hash_revision: 1, })";

    #[test]
    fn missing_newer_field_is_reported_only_if_nothing_else_differs() {
        let old = HASH.replace(" hash_revision: 1,", "");
        assert!(missing_newer_field(HASH, &old).is_some());
        for other in [
            HASH,
            &old.replace('7', "8"),
            &HASH.replace("1, })", "2, })"),
        ] {
            assert_eq!(missing_newer_field(HASH, other), None, "{other}");
        }
        let alarm = "Alarm(AlarmResponse { { revision: 3, }, alarms: [ AlarmMember { alarm: Nospace, }, ], })";
        let old = "Alarm(AlarmResponse { alarms: [ AlarmMember { alarm: Nospace, }, ], })";
        assert_eq!(missing_newer_field(alarm, old), Some("Alarm's header"));
    }

    #[test]
    fn differing_field_is_reported_by_name() {
        for (from, to, words) in [
            ("hash: 7", "hash: 8", "`hash` has a different value"),
            (" hash: 7,", "", "`hash` is missing"),
            (" { revision: 1, },", "", "`header.revision` is missing"),
            (" hash: 7,", " more: true, hash: 7,", "`more` is set"),
            (HASH, "Error(Unknown, \"no\")", "the request failed"),
        ] {
            let received = HASH.replace(from, to);
            let [expected, received] =
                [HASH, &received].map(|it| Vec::from_iter(it.split_inclusive(',')));
            let same = expected.iter().zip(&received).take_while(|(a, b)| a == b);
            let text = difference(&expected, &received, same.count());
            assert!(text.contains(words), "{text}");
        }
    }
}
