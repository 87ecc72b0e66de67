//! Encodes a long list as JSON while it is sent, so that it needs no more memory than through gRPC.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use quorate_base::memory::SMALL_BYTES;
use quorate_proto::mvccpb::KeyValue;

/// Inserts `pairs` into `json`, which is a range response with a header but without pairs. `pairs` must not be empty.
/// Returns the result's total length, and its pieces.
pub(super) fn pieces(
    mut json: Vec<u8>,
    pairs: Vec<KeyValue>,
) -> (usize, impl Iterator<Item = Bytes>) {
    // The header comes first, and has only numbers.
    let tail = json.split_off(
        json.iter()
            .position(|it| *it == b'}')
            .map_or(0, |at| at + 1),
    );
    json.extend_from_slice(br#","kvs":["#);
    let (mut length, mut scratch) = (json.len() + tail.len(), String::new());
    for pair in &pairs {
        scratch.clear();
        write_pair(pair, &mut scratch, |bytes, _| {
            length += bytes.len().div_ceil(3) * 4;
        });
        length += scratch.len() + 1;
    }
    let mut pairs = pairs.into_iter();
    let middle = std::iter::from_fn(move || {
        let mut piece = String::new();
        while piece.len() < SMALL_BYTES / 2
            && let Some(pair) = pairs.next()
        {
            write_pair(&pair, &mut piece, |bytes, out| {
                STANDARD.encode_string(bytes, out);
            });
            piece.push(if pairs.len() > 0 { ',' } else { ']' });
        }
        (!piece.is_empty()).then(|| piece.into_bytes())
    });
    (
        length,
        [json]
            .into_iter()
            .chain(middle)
            .chain([tail])
            .map(Bytes::from),
    )
}

/// Follows the rules of [`super::json`]. A key is never empty.
fn write_pair(pair: &KeyValue, out: &mut String, mut base64: impl FnMut(&[u8], &mut String)) {
    let number = |out: &mut String, name: &str, value: i64| {
        if value != 0 {
            out.extend(["\",\"", name, "\":\"", &value.to_string()]);
        }
    };
    out.push_str(r#"{"key":""#);
    base64(&pair.key, out);
    number(out, "create_revision", pair.create_revision);
    number(out, "mod_revision", pair.mod_revision);
    number(out, "version", pair.version);
    if !pair.value.is_empty() {
        out.push_str(r#"","value":""#);
        base64(&pair.value, out);
    }
    number(out, "lease", pair.lease);
    out.push_str("\"}");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::gateway::methods::Methods;
    use prost::Message;
    use quorate_proto::etcdserverpb::{RangeResponse, ResponseHeader};

    #[test]
    fn pieces_add_up_to_the_usual_json() {
        let methods = Methods::new().unwrap();
        let json = |kvs| {
            let header = Some(ResponseHeader {
                revision: 9,
                ..ResponseHeader::default()
            });
            let (range, mut out) = (
                RangeResponse {
                    header,
                    kvs,
                    more: true,
                    count: 400,
                },
                Vec::new(),
            );
            methods
                .get("/v3/kv/range")
                .unwrap()
                .answer(range.encode_to_vec().into(), &mut out)
                .unwrap();
            out
        };
        let pair = |number: u8| KeyValue {
            key: vec![number; 1 + usize::from(number)].into(),
            create_revision: 2,
            mod_revision: number.into(),
            version: 3,
            value: vec![number; usize::from(number)].into(),
            lease: -i64::from(number % 2),
        };
        for last in [0, 255] {
            let pairs = Vec::from_iter((0..=last).map(pair));
            let (whole, (length, pieces)) = (json(pairs.clone()), pieces(json(Vec::new()), pairs));
            assert!(
                Vec::from_iter(pieces).concat() == whole && length == whole.len(),
                "{last}"
            );
        }
    }
}
