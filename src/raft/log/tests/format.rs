//! Checks the encoding of every record against `docs/storage-format.md`. Changing it requires a new
//! format version.

use super::at;
use crate::log::Vote;
use crate::log::record::{Link, Record, SegmentStart, close_group, encode};
use crate::log::segment::SegmentHeader;

const HEADER: SegmentHeader = SegmentHeader {
    sequence: 3,
    incarnation: 0xa2,
    bytes: 1 << 20,
};

fn hex(bytes: &[u8]) -> String {
    let words = bytes
        .chunks(4)
        .map(|word| word.iter().map(|byte| format!("{byte:02x}")).collect());
    words.collect::<Vec<String>>().join(" ")
}

fn example(record: &Record, payload: &[u8], is_last: bool) -> String {
    let mut bytes = Vec::new();
    let link = Link {
        seed: HEADER.seed(),
        previous: 0x1122_3344,
        group: 5,
    };
    encode(&mut bytes, link, record, payload);
    if is_last {
        close_group(&mut bytes, HEADER.seed());
    }
    hex(&bytes)
}

#[test]
fn encoding_matches_the_documented_examples() {
    let vote = Vote {
        term: 7,
        node: 2,
        committed: true,
    };
    let start = SegmentStart {
        vote: Some(vote),
        purged: Some(at(6, 100)),
        last: Some(at(7, 250)),
        previous_end: 0x00ff_e0e8,
        previous_link: 0x5566_7788,
    };
    let found = [
        hex(&HEADER.encode()),
        example(&Record::State(start), b"", false),
        example(&Record::Entry(at(7, 251)), b"hello", true),
        example(&Record::Vote(vote), b"", false),
        example(&Record::Truncate(Some(at(6, 249))), b"", false),
        example(&Record::Truncate(None), b"", false),
        example(&Record::Purge(at(6, 100)), b"", false),
    ];
    let document = include_str!("../../../../docs/storage-format.md").replace("\n    ", " ");
    for bytes in found {
        assert!(
            document.contains(&bytes),
            "docs/storage-format.md does not show\n{bytes}"
        );
    }
}
