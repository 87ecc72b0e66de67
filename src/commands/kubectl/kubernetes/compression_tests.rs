use super::compression::{BadFrame, COMPRESSED, decompress};
use super::encryption::Keys;
use super::stored::{Unreadable, decode};
use base64::prelude::{BASE64_STANDARD, Engine};
use flate2::Compression;
use flate2::write::DeflateEncoder;
use proptest::prelude::*;
use prost::encoding::encode_varint;
use serde_json::{Value, json};
use std::io::Write;

/// Values that the API server's own code wrote. `cluster-tests/kubernetes/compressed/main.go` describes them.
const SAMPLES: &str = include_str!("../../../../tests/data/kubernetes/compressed.txt");
const SECRET: &[u8] = br#"{"kind":"Secret"}"#;

/// The name of each sample's object, its encryption provider, and the stored value.
fn samples() -> Vec<(&'static str, &'static str, Vec<u8>)> {
    let mut samples = Vec::new();
    for line in SAMPLES.lines() {
        let words: Vec<&'static str> = line.split(' ').collect();
        let value = BASE64_STANDARD.decode(words[2]).unwrap();
        samples.push((words[0], words[1], value));
    }
    samples
}

fn unencrypted(name: &str) -> Vec<u8> {
    let mut all = samples().into_iter();
    all.find(|it| it.0 == name && it.1 == "identity").unwrap().2
}

fn read(value: &[u8]) -> Result<Value, Unreadable> {
    let secret = BASE64_STANDARD.encode([0_u8; 32]);
    let keys = json!({"keys": [{"name": "a", "secret": secret}]});
    let providers = json!([{"aescbc": keys}, {"aesgcm": keys}, {"secretbox": keys}]);
    let file = json!({"resources": [{"providers": providers}]});
    let keys = Keys::read(file.to_string().as_bytes()).unwrap();
    decode(b"/registry/configmaps/shop/a", value, &keys).map(|it| it.0)
}

/// A frame with a correct checksum.
fn frame(algorithm: u8, body: &[u8]) -> Vec<u8> {
    let mut frame = COMPRESSED.to_vec();
    frame.push(algorithm);
    let sum = crc_fast::crc32_iscsi(&[frame.as_slice(), body].concat());
    frame.extend(sum.to_le_bytes());
    frame.extend_from_slice(body);
    frame
}

/// The body of a DEFLATE frame.
fn deflated(declared: u64, object: &[u8]) -> Vec<u8> {
    let mut body: Vec<u8> = Vec::new();
    encode_varint(declared, &mut body);
    let mut encoder = DeflateEncoder::new(body, Compression::fast());
    encoder.write_all(object).unwrap();
    encoder.finish().unwrap()
}

#[test]
fn values_that_kubernetes_compressed_are_read_with_every_provider() {
    let text = "abc".repeat(500);
    let config_map = json!({"apiVersion": "v1", "kind": "ConfigMap", "data": {"text": text}});
    assert_eq!(samples().len(), 17);
    for (name, provider, value) in samples() {
        let expected = match name {
            "protobuf" | "json" => Ok(config_map.clone()),
            "cbor" => Err(Unreadable::Format("as CBOR")),
            _ => Ok(json!({"kind": "Secret"})),
        };
        assert_eq!(read(&value), expected, "{name} with {provider}");
    }
    assert!(unencrypted("short").starts_with(b"\0k8s\0"));
    assert!(unencrypted("protobuf").starts_with(b"\0k8s\x01"));
}

#[test]
fn every_flipped_bit_and_every_truncation_is_noticed() {
    for value in [unencrypted("short"), unencrypted("protobuf")] {
        for at in 0..value.len() {
            assert!(decompress(&value[..at]).is_err(), "cut at {at}");
            for bit in 0..8 {
                let mut changed = value.clone();
                changed[at] ^= 1_u8 << bit;
                assert_eq!(decompress(&changed), Err(BadFrame::Checksum));
            }
        }
    }
}

#[test]
fn damage_inside_encryption_is_not_blamed_on_the_key() {
    let mut all = samples().into_iter();
    let mut value = all.find(|it| it.1 == "aescbc").unwrap().2;
    // With AES-CBC, a bit of the IV flips the same bit of the plaintext. This one is in the checksum.
    value["k8s:enc:aescbc:v1:a:".len() + 5] ^= 1;
    assert_eq!(read(&value), Err(BadFrame::Checksum.into()));
}

#[test]
fn intact_frame_is_rejected_unless_its_stream_has_the_declared_length() {
    let length = SECRET.len() as u64;
    let good = deflated(length, SECRET);
    assert_eq!(decompress(&frame(1, &good)), Ok(SECRET.to_vec()));
    let mut extended = good.clone();
    extended.push(0);
    for body in [
        deflated(length - 1, SECRET),
        deflated(length + 1, SECRET),
        good[..good.len() - 1].to_vec(),
        extended,
        Vec::new(),
        vec![0xff; 11],
    ] {
        let found = decompress(&frame(1, &body));
        assert_eq!(found, Err(BadFrame::Malformed), "{body:?}");
    }
    assert_eq!(decompress(&frame(2, &good)), Err(BadFrame::Algorithm(2)));
}

#[test]
fn decompression_bombs_are_rejected() {
    let large = vec![b' '; 1472 * 1024 + 1];
    for declared in [large.len() as u64, u64::MAX] {
        let found = decompress(&frame(1, &deflated(declared, &large)));
        assert_eq!(found.err(), Some(BadFrame::TooLarge(declared)));
    }
    let found = decompress(&frame(1, &deflated(100, &large)));
    assert_eq!(found.err(), Some(BadFrame::Malformed));
    // Like the API server, the plugin opens only one frame.
    let nested = frame(0, &frame(0, SECRET));
    assert_eq!(read(&nested), Err(Unreadable::Damaged));
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn frames_round_trip(object in prop::collection::vec(0_u8..4, 1..2000)) {
        let body = deflated(object.len() as u64, &object);
        prop_assert_eq!(decompress(&frame(1, &body)), Ok(object.clone()));
        prop_assert_eq!(decompress(&frame(0, &object)), Ok(object.clone()));
    }

    #[test]
    fn damaged_streams_with_a_correct_checksum_never_panic(
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut body = unencrypted("protobuf")[9..].to_vec();
        for (place, byte) in damage {
            *place.get_mut(&mut body) = byte;
        }
        let value = frame(1, &body);
        let length = decompress(&value).map_or(0, |object| object.len());
        prop_assert!(length <= 1472 * 1024);
        prop_assert_ne!(read(&value), Err(Unreadable::Compression(BadFrame::Checksum)));
    }
}
