//! Encodes a huge watch response as one line of JSON, without ever holding all of it.
//!
//! A response's events come last, so it can be cut between any two. Each part is a valid message.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::encoding::{DecodeContext, decode_key, skip_field};
use quorate_base::memory::SMALL_BYTES;

/// Precedes every part but the last. No message begins with it.
const HAS_MORE: u8 = 0;
/// The start of the JSON of every part but the first. Those parts have no response header, only events.
const ONLY_EVENTS: &[u8] = br#"{"events":["#;

/// Cuts the long messages of a gRPC stream into parts.
pub(super) struct Splitter {
    /// Shorter messages stay whole, because some clients expect each HTTP chunk to be a complete message.
    whole_bytes_max: usize,
    held: BytesMut,
    /// How much of the current message hasn't been passed on.
    left: usize,
    is_long: bool,
}

impl Splitter {
    pub(super) fn new(whole_bytes_max: usize) -> Self {
        Self {
            whole_bytes_max,
            held: BytesMut::new(),
            left: 0,
            is_long: false,
        }
    }

    pub(super) fn feed(&mut self, data: &[u8]) -> Bytes {
        self.held.extend_from_slice(data);
        let mut out = BytesMut::new();
        loop {
            if self.left == 0 {
                let Some(&prefix @ [_, length @ ..]) = self.held.first_chunk::<5>() else {
                    break;
                };
                self.held.advance(prefix.len());
                self.left = u32::from_be_bytes(length) as usize;
                self.is_long = self.left > self.whole_bytes_max;
                if !self.is_long {
                    out.put_slice(&prefix);
                }
            }
            let mut bytes = self.left.min(self.held.len());
            if self.is_long {
                let has_more = bytes < self.left;
                if has_more {
                    bytes = whole_fields(&self.held);
                    // Wait for more data if the part would be small. `SMALL_BYTES` exceeds the size of the response
                    // header, so even the first part has an event.
                    if bytes < SMALL_BYTES {
                        break;
                    }
                }
                out.put_uint(bytes as u64 + u64::from(has_more), 5);
                out.extend(has_more.then_some(HAS_MORE));
            }
            out.put(self.held.split_to(bytes));
            self.left -= bytes;
            if self.left > 0 {
                break;
            }
        }
        out.freeze()
    }
}

/// The length of the complete fields at the start of `message`.
fn whole_fields(message: &[u8]) -> usize {
    let (mut rest, mut whole) = (message, 0);
    while let Ok((tag, kind)) = decode_key(&mut rest)
        && skip_field(kind, tag, &mut rest, DecodeContext::default()).is_ok()
    {
        whole = message.len() - rest.len();
    }
    whole
}

/// Returns a message's `{"result":{...}}` line. If `message` is one part of a split message, returns only that piece of
/// the line. `write` appends a message's JSON.
pub(super) fn line<E>(
    mut message: Bytes,
    write: impl FnOnce(Bytes, &mut Vec<u8>) -> Result<(), E>,
) -> Result<Vec<u8>, E> {
    let has_more = message.first() == Some(&HAS_MORE);
    message.advance(has_more.into());
    let mut line = br#"{"result":"#.to_vec();
    let start = line.len();
    write(message, &mut line)?;
    if line[start..].starts_with(ONLY_EVENTS) {
        line.splice(..start + ONLY_EVENTS.len(), *b",");
    }
    match has_more {
        true => line.truncate(line.len() - "]}".len()),
        false => line.extend_from_slice(b"}\n"),
    }
    Ok(line)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::framed;
    use crate::http::gateway::methods::Methods;
    use quorate_proto::etcdserverpb::{ResponseHeader, WatchResponse};
    use quorate_proto::mvccpb::{Event, KeyValue};

    #[test]
    fn parts_add_up_to_the_usual_lines() {
        let methods = Methods::new().unwrap();
        let method = methods.get("/v3/watch").unwrap();
        let lines = |mut stream: Bytes| {
            let mut lines = Vec::new();
            while stream.has_remaining() {
                let length = usize::try_from(stream.get_uint(5)).unwrap();
                lines
                    .push(line(stream.split_to(length), |it, out| method.answer(it, out)).unwrap());
            }
            lines
        };
        let response = |(events, bytes)| {
            let kv = Some(KeyValue {
                value: vec![0; bytes].into(),
                ..KeyValue::default()
            });
            let events = vec![
                Event {
                    kv,
                    ..Event::default()
                };
                events
            ];
            framed(&WatchResponse {
                header: Some(ResponseHeader::default()),
                watch_id: 3,
                events,
                ..WatchResponse::default()
            })
            .unwrap()
        };
        let stream = [(0, 0), (150, 1000), (3, 70_000), (60, 1000), (1, 1)]
            .map(response)
            .concat();
        let whole = lines(stream.clone().into());
        for size in [3, 1000, 50_000] {
            let mut splitter = Splitter::new(100_000);
            let parts = lines(
                stream
                    .chunks(size)
                    .flat_map(|it| splitter.feed(it))
                    .collect(),
            );
            assert!(
                parts.len() > 8 && parts.concat() == whole.concat(),
                "{size}"
            );
            assert!(parts.ends_with(&whole[3..]));
        }
    }
}
