use super::*;
use crate::object::{Entry, LogObject};
use proptest::prelude::*;
use quorate_base::env::disk::write_file_durably;
use quorate_base::env::disk_memory::MemoryDisk;
use std::os::fd::AsRawFd;
use std::sync::LazyLock;

const FILE: &str = include_str!("../../../../tests/data/level-9/key.txt");
const OTHER_FILE: &str = include_str!("../../../../tests/data/level-9/other-key.txt");
/// The size of an encrypted chunk in the age format: 64 KiB and a tag.
const CHUNK_BYTES: usize = (64 << 10) + 16;

static KEY: LazyLock<Keys> = LazyLock::new(|| keys(FILE));
static OTHER: LazyLock<Keys> = LazyLock::new(|| keys(OTHER_FILE));
static PACKED: LazyLock<Bytes> = LazyLock::new(|| object().pack(&KEY).unwrap());

fn keys(text: &str) -> Keys {
    Keys::parse(text.as_bytes()).unwrap()
}

fn secret(file: &str) -> &str {
    file.lines().last().unwrap()
}

fn public(file: &str) -> &str {
    let mut lines = file.lines();
    let found = lines.find_map(|line| line.strip_prefix("# public key: "));
    found.unwrap()
}

fn shows_secret(text: &str) -> bool {
    text.to_uppercase().contains(&secret(FILE)[24..40])
}

fn object() -> LogObject {
    LogObject {
        line: 7,
        first: 3,
        entries: vec![Entry {
            term: 1,
            payload: "a password".into(),
        }],
        ..LogObject::default()
    }
}

/// Replaces the checksum at the end of a log object with the right one.
fn sealed(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.truncate(bytes.len() - 4);
    bytes.extend(crc_fast::crc32_iscsi(&bytes).to_le_bytes());
    bytes
}

fn encrypted(plain: &[u8]) -> Vec<u8> {
    let mut encryptor = KEY.encryptor().unwrap().unwrap();
    let mut bytes = Vec::new();
    for piece in plain.chunks(50_000) {
        bytes.extend_from_slice(&encryptor.push(piece).unwrap());
    }
    let rest = encryptor.finish().unwrap();
    assert!(rest.len() < 2 * CHUNK_BYTES, "the encryptor must stream");
    [&bytes[..], &rest[..]].concat()
}

fn disk_with(bytes: &[u8]) -> (MemoryDisk, &'static Path) {
    let (disk, path) = (MemoryDisk::default(), Path::new("/dir/file"));
    disk.create_dir_all(Path::new("/dir")).unwrap();
    write_file_durably(&disk, path, bytes).unwrap();
    (disk, path)
}

/// Decrypts a file, and checks that no other file is left, and that a failure changes nothing.
fn decrypted(keys: &Keys, bytes: &[u8]) -> Result<Vec<u8>, ObjectError> {
    let (disk, path) = disk_with(bytes);
    let outcome = keys.decrypt_file(&disk, path);
    assert_eq!(disk.list(Path::new("/dir")).unwrap(), ["file"]);
    let after = disk.bytes(path).unwrap();
    assert!(outcome.is_ok() || after == bytes);
    outcome.map(|()| after)
}

#[test]
fn key_file_is_read_however_it_was_saved() {
    let utf16 = |text: &str, unit: fn(u16) -> [u8; 2]| -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    };
    let (key, windows) = (secret(FILE), FILE.replace('\n', "\r\n"));
    let texts = [
        FILE.replace('\n', "\r"),
        FILE.to_lowercase(),
        format!("\u{feff}{key}"),
        format!("{windows}\u{1a}"),
        format!("\n\n \t{key}\u{a0} # production\n\n"),
        format!("\"{key}\"\n"),
        format!("{FILE}\u{feff}{FILE}"),
        format!("{key}{FILE}"),
        format!("{}\n{key}", public(FILE).to_uppercase()),
    ];
    let others = [
        utf16(&format!("\u{feff}{windows}"), u16::to_le_bytes),
        utf16(&format!("\u{feff}{windows}"), u16::to_be_bytes),
        [b"# caf\xe9\n".as_slice(), key.as_bytes()].concat(),
    ];
    let variants = texts.map(String::into_bytes).into_iter().chain(others);
    for (number, bytes) in variants.enumerate() {
        let found = Keys::parse(&bytes).unwrap();
        assert_eq!((&found, found.secret.len()), (&*KEY, 1), "variant {number}");
    }
}

#[test]
#[expect(
    deprecated,
    reason = "`age-keygen` still creates these keys by default"
)]
fn x25519_keys_work_alone_as_offline_keys_and_beside_post_quantum_keys() {
    use age::secrecy::ExposeSecret;
    let identity = age::x25519::Identity::generate();
    let text = identity.to_string().expose_secret().to_owned();
    let parse = |text: String| Keys::parse(text.as_bytes()).unwrap();
    let alone = parse(text.clone());
    let encrypt = |keys: &Keys| {
        let mut encryptor = keys.encryptor().unwrap().unwrap();
        let start = encryptor.push(b"value").unwrap();
        [start, encryptor.finish().unwrap()].concat()
    };
    assert_eq!(alone.decrypt(&encrypt(&alone)).unwrap(), b"value");
    assert!(matches!(
        KEY.decrypt(&encrypt(&alone)),
        Err(ObjectError::Key(_))
    ));
    for added in [text, identity.to_public().to_string()] {
        let encrypted = encrypt(&parse(format!("{FILE}\n{added}")));
        assert_eq!(alone.decrypt(&encrypted).unwrap(), b"value");
        assert_eq!(KEY.decrypt(&encrypted).unwrap(), b"value");
    }
}

#[test]
fn unusable_key_file_is_rejected_with_its_cause_and_without_its_secret() {
    let key = secret(FILE);
    let (start, end) = key.split_at(50);
    let after_key = |line: &str| format!("{key}\r\n\r\n{line}\r\n");
    for (text, cause) in [
        (String::new(), "it has no key"),
        (format!("# {key}"), "it has no key"),
        (public(FILE).to_owned(), "only public keys"),
        (format!("{start}\n{end}"), "line 1 has an invalid secret"),
        (format!("{key} {key}"), "line 1 has an invalid secret"),
        (format!("KEY={key}"), "line 1 is not an age key"),
        (
            after_key(&public(FILE)[..80]),
            "line 3 has an invalid public",
        ),
        (
            after_key("age1t7rxyev2z3rw82st"),
            "line 3 has an invalid public",
        ),
        (
            after_key("age1yubikey1qwt50d"),
            "line 3 has a key for an age plugin",
        ),
        (after_key("ssh-ed25519 AAAA"), "line 3 has an SSH"),
        ("-----BEGIN OPENSSH PRIVATE KEY-----".into(), "an SSH"),
        ("age-encryption.org/v1\n-> scrypt".into(), "passphrase"),
        ("-----BEGIN AGE ENCRYPTED FILE-----".into(), "passphrase"),
        ("#".repeat((1 << 20) + 1), "too large"),
    ] {
        let error = format!("{:#}", Keys::parse(text.as_bytes()).unwrap_err());
        assert!(error.contains(cause) && !shows_secret(&error), "{error}");
    }
}

#[test]
fn key_file_comes_from_the_disk_or_a_pipe_and_its_errors_name_the_flag() {
    let (disk, path) = disk_with(FILE.as_bytes());
    let env = Env {
        disk: Arc::new(disk),
        ..Env::real()
    };
    assert_eq!(Keys::from_file(path, &env).unwrap(), *KEY);
    for (wrong, cause) in [
        ("/dir/typo", "cannot read --archive-key-file /dir/typo: "),
        (secret(FILE), "not the key itself"),
        (FILE, "not the key itself"),
    ] {
        let error = format!("{:#}", Keys::from_file(Path::new(wrong), &env).unwrap_err());
        assert!(error.contains(cause) && !shows_secret(&error), "{error}");
    }

    let (reader, mut writer) = io::pipe().unwrap();
    writer.write_all(secret(FILE).as_bytes()).unwrap();
    drop(writer);
    let pipe = format!("/dev/fd/{}", reader.as_raw_fd());
    let found = Keys::from_file(Path::new(&pipe), &Env::real());
    assert_eq!(found.unwrap(), *KEY);
}

#[test]
fn keys_are_compared_and_shown_by_their_public_halves() {
    let both = keys(&format!("{FILE}{OTHER_FILE}"));
    assert_eq!(both, keys(&format!("{OTHER_FILE}{}", public(FILE))));
    assert_ne!(both, *KEY);
    let start = &public(FILE)[..24];
    assert_eq!(format!("{:?}", *KEY), format!("Keys({start}...)"));
}

#[test]
fn any_key_in_the_file_decrypts_including_one_that_is_kept_offline() {
    for second in [OTHER_FILE, public(OTHER_FILE)] {
        let both = keys(&format!("{FILE}{second}"));
        let packed = object().pack(&both).unwrap();
        assert_eq!(LogObject::unpack(&packed, &KEY), Ok(object()));
        assert_eq!(LogObject::unpack(&packed, &OTHER), Ok(object()));
        assert_eq!(LogObject::unpack(&PACKED, &both), Ok(object()));
    }
}

#[test]
fn missing_and_wrong_keys_get_different_errors_and_are_not_damage() {
    let base = encrypted(b"base");
    for (keys, cause) in [
        (&Keys::default(), "pass its key with --archive-key-file"),
        (&*OTHER, "no secret key in --archive-key-file decrypts"),
    ] {
        for error in [
            LogObject::unpack(&PACKED, keys).unwrap_err(),
            decrypted(keys, &base).unwrap_err(),
        ] {
            let is_right = matches!(&error, ObjectError::Key(text) if text.contains(cause));
            assert!(is_right, "{error:?}");
        }
    }
}

#[test]
fn encrypted_object_wraps_the_body_of_the_plain_one() {
    let plain = object().pack(&Keys::default()).unwrap();
    assert_eq!(&plain[..10], b"QRATEARC\x01\x00");
    assert_eq!(&PACKED[..10], b"QRATEARC\x01\x01");
    let body = |bytes: &[u8]| bytes[10..bytes.len() - 4].to_vec();
    assert_eq!(KEY.decrypt(&body(&PACKED)), Ok(body(&plain)));
    assert_eq!(LogObject::unpack(&plain, &KEY), Ok(object()));

    let mut newer = PACKED.to_vec();
    newer[9] = 2;
    let outcome = LogObject::unpack(&sealed(newer), &KEY);
    assert!(matches!(outcome, Err(ObjectError::Newer(_))), "{outcome:?}");
}

#[test]
fn encrypted_file_is_replaced_by_its_plaintext_and_a_plain_one_is_kept() {
    for len in [0, 64 << 10, PIECE_BYTES + 1] {
        let plain: Vec<u8> = (0..=250).cycle().take(len).collect();
        assert!(decrypted(&KEY, &encrypted(&plain)).unwrap() == plain);
        assert!(decrypted(&KEY, &plain).unwrap() == plain);
        assert!(decrypted(&Keys::default(), &plain).unwrap() == plain);
    }
}

#[test]
fn truncated_or_altered_file_is_damage() {
    let whole = encrypted(&vec![7; (64 << 10) + 100]);
    // The last chunk has 100 bytes and a tag.
    let last_chunk = whole.len() - 116;
    let first_chunk = last_chunk - CHUNK_BYTES;
    let cuts = [
        30,
        first_chunk - 1,
        first_chunk,
        last_chunk,
        whole.len() - 1,
    ];
    let cut = cuts.map(|len| whole[..len].to_vec());
    // The version, the header's MAC, the nonce and both chunks.
    let places = [
        20,
        first_chunk - 30,
        first_chunk - 1,
        first_chunk,
        last_chunk,
    ];
    let altered = places.map(|at| {
        let mut bytes = whole.clone();
        bytes[at] ^= 1;
        bytes
    });
    let extended = [&whole[..], &[0]].concat();
    let endless = format!("age-encryption.org/v1\n{}", "-> a\n\n".repeat(100_000));
    let others = [extended, endless.into_bytes()];
    for (number, bytes) in cut.iter().chain(&altered).chain(&others).enumerate() {
        let error = decrypted(&KEY, bytes).err();
        let is_damage = matches!(error, Some(ObjectError::Damaged(_)));
        assert!(is_damage, "case {number}: {error:?}");
    }
}

#[test]
fn full_disk_is_not_damage() {
    let (disk, path) = disk_with(&encrypted(&[7; 1000]));
    disk.set_capacity(Some(disk.used() + 10));
    let outcome = KEY.decrypt_file(&disk, path);
    assert!(matches!(outcome, Err(ObjectError::Io(_))), "{outcome:?}");
    disk.set_capacity(None);
    assert_eq!(KEY.decrypt_file(&disk, path), Ok(()));
    assert_eq!(disk.bytes(path).unwrap(), [7; 1000]);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn corrupt_key_file_gives_the_same_key_or_an_error_without_the_secret(
        place in any::<prop::sample::Index>(),
        junk in prop::collection::vec(any::<u8>(), 0..4),
        removed in 0..3_usize,
    ) {
        let file = format!("# key\n{}\n\n", secret(FILE)).into_bytes();
        let at = place.index(file.len() - removed);
        match Keys::parse(&[&file[..at], &junk[..], &file[at + removed..]].concat()) {
            Ok(found) => prop_assert_eq!(&found, &*KEY),
            Err(error) => {
                let error = format!("{error:#}");
                prop_assert!(!shows_secret(&error));
            }
        }
    }

    #[test]
    fn corrupt_encrypted_object_is_damage_whatever_the_key(place in any::<prop::sample::Index>(), flip in 1..=255_u8) {
        let mut bytes = PACKED.to_vec();
        let at = place.index(bytes.len() - 4);
        bytes[at] ^= flip;
        for keys in [&*KEY, &*OTHER, &Keys::default()] {
            prop_assert!(matches!(LogObject::unpack(&bytes, keys), Err(ObjectError::Damaged(_))));
            prop_assert!(matches!(LogObject::unpack(&PACKED[..at], keys), Err(ObjectError::Damaged(_))));
        }
        // With a matching checksum, the change reaches the decryption.
        let outcome = LogObject::unpack(&sealed(bytes), &KEY);
        prop_assert!(outcome.is_err() || outcome == Ok(object()));
    }
}
