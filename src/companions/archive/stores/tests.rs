#![allow(clippy::disallowed_methods, reason = "AWS's files are real files")]

use super::{Variables, aws, ini, tidy};
use proptest::prelude::*;

const KEYS: &str = "[default]\naws_access_key_id = k\naws_secret_access_key = s#1\n";
const CONFIG: &str = "[default]\nregion = eu-west-1\ns3 =\n  addressing_style = virtual\nendpoint_url = https://store:9000\n";

type Pairs<'p> = &'p [(&'p str, &'p str)];

/// The variables for the bucket `b`, given these files in the home directory.
fn resolve(credentials: &[u8], config: &[u8], set: Pairs<'_>) -> Result<Variables, String> {
    let home = tempfile::tempdir().unwrap();
    std::fs::create_dir(home.path().join(".aws")).unwrap();
    std::fs::write(home.path().join(".aws/credentials"), credentials).unwrap();
    std::fs::write(home.path().join(".aws/config"), config).unwrap();
    let mut variables = tidy(set.iter().map(|it| (it.0.into(), it.1.into())));
    variables.insert("HOME".into(), home.path().display().to_string());
    aws::add_profile(&mut variables, "b", false).map_err(|error| format!("{error:#}"))?;
    if let Some(path) = aws::ca_bundle(&variables).unwrap() {
        variables.insert("AWS_CA_BUNDLE".into(), path.display().to_string());
    }
    variables.remove("HOME");
    Ok(variables)
}

#[test]
fn files_give_the_same_settings_however_they_are_saved() {
    let forms: [fn(&str) -> Vec<u8>; 11] = [
        |it| it.into(),
        |it| format!("\u{feff}{}", it.replace('\n', "\r\n")).into(),
        |it| it.replace('\n', "\r").into(),
        |it| it.trim_end().into(),
        |it| it.replace('\n', " # a = b\n").into(),
        |it| it.replace('\n', "\t; note\n\n# [other]\n").into(),
        |it| it.replace('\n', "  \n\t").into(),
        |it| it.replace(" = ", "=").replace("region", "Region").into(),
        |it| [&b"# caf\xe9\n"[..], it.as_bytes()].concat(),
        |it| {
            format!("\u{feff}{it}")
                .encode_utf16()
                .flat_map(u16::to_le_bytes)
                .collect()
        },
        |it| {
            format!("\u{feff}{it}")
                .encode_utf16()
                .flat_map(u16::to_be_bytes)
                .collect()
        },
    ];
    let expected = [
        ("AWS_ACCESS_KEY_ID", "k"),
        ("AWS_SECRET_ACCESS_KEY", "s#1"),
        ("AWS_DEFAULT_REGION", "eu-west-1"),
        ("AWS_ENDPOINT_URL_S3", "https://b.store:9000"),
        ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true"),
    ];
    let expected = tidy(expected.map(|it| (it.0.into(), it.1.into())));
    for (number, form) in forms.iter().enumerate() {
        let found = resolve(&form(KEYS), &form(CONFIG), &[]);
        assert_eq!(found, Ok(expected.clone()), "form {number}");
    }
}

#[test]
fn environment_beats_the_credentials_file_which_beats_the_config_file() {
    let credentials = format!("{KEYS}region = from-credentials\n");
    let config = "[default]\nregion = from-config\naws_access_key_id = no\nendpoint_url = https://all\n\
        [profile \"p q\"]\naws_access_key_id = pk\naws_secret_access_key = ps\nregion = from-p\nca_bundle = /ca.pem\n\
        endpoint_url = https://all\nservices = own\n\
        [services own]\nsqs =\n  endpoint_url = https://sqs\ns3 =\n  endpoint_url = https://s3\n";
    let (profile, s3) = (("AWS_PROFILE", "p q"), "AWS_ENDPOINT_URL_S3");
    let virtual_hosted = ("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true");
    let cases: [(Pairs<'_>, &str, Option<&str>); 15] = [
        (&[], "AWS_ACCESS_KEY_ID", Some("k")),
        (&[], "AWS_DEFAULT_REGION", Some("from-credentials")),
        (&[], s3, Some("https://all")),
        (
            &[("AWS_DEFAULT_REGION", "set")],
            "AWS_DEFAULT_REGION",
            Some("set"),
        ),
        (
            &[("AWS_ACCESS_KEY_ID", "set")],
            "AWS_SECRET_ACCESS_KEY",
            None,
        ),
        (&[("AWS_SESSION_TOKEN", "stale")], "AWS_SESSION_TOKEN", None),
        (&[("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "true")], s3, None),
        (&[profile], "AWS_ACCESS_KEY_ID", Some("pk")),
        (&[profile], "AWS_DEFAULT_REGION", Some("from-p")),
        (&[profile], "AWS_CA_BUNDLE", Some("/ca.pem")),
        (&[profile], s3, Some("https://s3")),
        (&[profile, ("AWS_ENDPOINT_URL", "https://set")], s3, None),
        (&[virtual_hosted], s3, Some("https://b.all")),
        (
            &[virtual_hosted, (s3, "https://b.all")],
            s3,
            Some("https://b.all"),
        ),
        (
            &[virtual_hosted, (s3, "http://192.0.2.1")],
            virtual_hosted.0,
            Some("false"),
        ),
    ];
    for (set, name, expected) in cases {
        let found = resolve(credentials.as_bytes(), config.as_bytes(), set).unwrap();
        assert_eq!(found.get(name).map(String::as_str), expected, "{set:?}");
    }
}

#[test]
fn profile_that_cannot_be_used_is_refused_by_name() {
    let profile = ("AWS_PROFILE", "p");
    for (config, why) in [
        (
            "[profile p]\nrole_arn = r\nsource_profile = default",
            "uses role_arn in ",
        ),
        (
            "[profile p]\ncredential_process = get keys",
            "uses credential_process in ",
        ),
        (
            "[profile p]\nsso_session = s\nsso_account_id = 1",
            "uses sso_session in ",
        ),
        (
            "[profile p]\naws_access_key_id = k",
            "has no aws_secret_access_key",
        ),
        ("[profile p]\nregion eu-west-1", "must be followed by ="),
        (
            "[profile p]\nendpoint_url = store:9000",
            "config must be a URL",
        ),
        (
            "[profile p]\nendpoint_url = http://store:port",
            "config must be a URL",
        ),
        (
            "[profile p]\nservices = s",
            "[services s], which is missing",
        ),
        ("[p]\nregion = r", "has no [profile p]"),
    ] {
        let error = resolve(KEYS.as_bytes(), config.as_bytes(), &[profile]).unwrap_err();
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn profile_that_cannot_be_used_is_ignored_if_there_are_other_credentials() {
    let role = b"[profile p]\nrole_arn = r\nsource_profile = default";
    for other in [
        "AWS_ACCESS_KEY_ID",
        "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    ] {
        for name in ["p", "missing"] {
            resolve(b"", role, &[("AWS_PROFILE", name), (other, "k")]).unwrap();
        }
    }
    let found = resolve(KEYS.as_bytes(), b"[default]\nrole_arn = r", &[]).unwrap();
    assert_eq!(found["AWS_ACCESS_KEY_ID"], "k");
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn junk_in_a_file_does_not_affect_a_later_section(junk in "[\\[\\]=:#;\"' \t\r\naé\u{a0}\u{feff}]{0,60}", bytes in any::<Vec<u8>>()) {
        ini::parse(&encoding_rs::UTF_8.decode(&bytes).0);
        let sections = ini::parse(&format!("{junk}\n[last]\nkey = value"));
        prop_assert_eq!(sections["last"]["key"].as_deref(), Some("value"));
    }
}
