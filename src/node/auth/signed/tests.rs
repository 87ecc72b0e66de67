#![allow(clippy::disallowed_methods, reason = "a test may write a file")]
//! Tests every signing method, and invalid tokens. `openssl` generates the keys.

use super::*;
use std::path::Path;
use std::process::Command;

const NOW: u64 = 1_790_000_000_000;

/// Generates keys the way an operator would.
fn openssl(dir: &Path, script: &str) {
    let mut shell = Command::new("sh");
    let made = shell
        .arg("-ec")
        .arg(script)
        .current_dir(dir)
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&made.stderr);
    assert!(made.status.success(), "{script}: {said}");
}

fn settings(method: &str, private: Option<PathBuf>, public: Option<PathBuf>) -> SignedTokens {
    SignedTokens {
        method: method.to_owned(),
        private_key: private,
        public_key: public,
        ttl: Duration::from_secs(300),
    }
}

fn signer(settings: &SignedTokens) -> anyhow::Result<Signer> {
    Signer::new(settings, &Env::real())
}

fn error(settings: &SignedTokens) -> String {
    signer(settings).err().unwrap().to_string()
}

#[test]
fn signed_token_verifies_with_its_public_key_for_every_method() {
    let dir = tempfile::tempdir().unwrap();
    openssl(
        dir.path(),
        "openssl genpkey -quiet -algorithm rsa -pkeyopt rsa_keygen_bits:2048 -out rsa.pem
         openssl rsa -in rsa.pem -traditional -out rsa1.pem
         openssl req -x509 -new -key rsa.pem -subj /CN=x -out rsa.crt
         openssl ecparam -name prime256v1 -genkey -out p256.pem
         openssl ecparam -name secp384r1 -genkey -out p384.pem
         openssl ecparam -name secp521r1 -genkey | openssl pkcs8 -topk8 -nocrypt -out p521.pem
         openssl genpkey -quiet -algorithm ed25519 -out ed.pem
         for key in rsa p256 p384 p521 ed; do openssl pkey -in $key.pem -pubout -out $key.pub; done",
    );
    let file = |name: &str| Some(dir.path().join(name));
    for (method, private, public) in [
        ("RS256", "rsa.pem", "rsa.pub"),
        ("RS384", "rsa1.pem", "rsa.crt"),
        ("RS512", "rsa.pem", "rsa.pub"),
        ("PS256", "rsa1.pem", "rsa.pub"),
        ("PS384", "rsa.pem", "rsa.pub"),
        ("PS512", "rsa.pem", "rsa.crt"),
        ("ES256", "p256.pem", "p256.pub"),
        ("ES384", "p384.pem", "p384.pub"),
        ("ES512", "p521.pem", "p521.pub"),
        ("EdDSA", "ed.pem", "ed.pub"),
    ] {
        let both = signer(&settings(method, file(private), file(public))).unwrap();
        let token = both.sign("root", 9, NOW).unwrap();
        let checks = signer(&settings(method, None, file(public))).unwrap();
        let caller = Some(Caller::named("root", Some(9)));
        for signer in [&both, &checks] {
            assert_eq!(signer.caller(&token, NOW), caller, "{method}");
            assert_eq!(signer.caller(&token, NOW + 300_000), None, "{method}");
        }
        assert_eq!(checks.sign("root", 9, NOW), Err(NodeError::VerifyOnly));
        let other = if private == "ed.pem" {
            "p256.pub"
        } else {
            "ed.pub"
        };
        let mismatch = error(&settings(method, file(private), file(other)));
        assert!(mismatch.ends_with(MISMATCH), "{method}: {mismatch}");
        // Forge a token by using the public key as an HMAC secret.
        let forger = signer(&settings("HS256", file(public), None)).unwrap();
        let forged = forger.sign("root", 9, NOW).unwrap();
        assert_eq!(checks.caller(&forged, NOW), None, "{method}");
    }
    assert_eq!(error(&settings("RS256", None, None)), MISSING);
    assert_eq!(error(&settings("none", file("rsa.pem"), None)), INVALID);
    assert_eq!(error(&settings("RS256", file("gone.pem"), None)), INVALID);
    assert_eq!(error(&settings("RS256", file("ed.pem"), None)), INVALID);
}

#[test]
fn claims_are_validated_as_in_etcd() {
    let dir = tempfile::tempdir().unwrap();
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "s3cret\n").unwrap();
    let signer = signer(&settings("HS256", Some(secret), None)).unwrap();
    let key = hmac::Key::new(hmac::HMAC_SHA256, b"s3cret\n");
    let caller = |head: &str, claims: &str| {
        let message = format!("{}.{}", BASE64.encode(head), BASE64.encode(claims));
        let signed = BASE64.encode(hmac::sign(&key, message.as_bytes()));
        signer.caller(&format!("{message}.{signed}"), NOW)
    };
    let good = r#"{"typ":"JWT","alg":"HS256"}"#;
    let whom = r#""username":"u","revision":4"#;
    let named = Some(Caller::named("u", Some(4)));
    assert_eq!(
        caller(good, &format!("{{{whom}}}")),
        named,
        "a token without `exp` never expires"
    );
    assert_eq!(
        caller(good, &format!(r#"{{{whom},"nbf":1790000000,"aud":1}}"#)),
        named
    );
    for wrong in [
        format!(r#"{{{whom},"nbf":1790000001}}"#),
        format!(r#"{{{whom},"exp":1790000000}}"#),
        format!(r#"{{{whom},"exp":"later"}}"#),
        r#"{"username":"u"}"#.to_owned(),
        r#"{"revision":4}"#.to_owned(),
        "junk".to_owned(),
    ] {
        assert_eq!(caller(good, &wrong), None, "{wrong}");
    }
    for head in [r#"{"alg":"none"}"#, r#"{"alg":"HS512"}"#, "{}"] {
        assert_eq!(caller(head, &format!("{{{whom}}}")), None, "{head}");
    }
    for junk in ["", ".", "..", "a.b.c", "a.b"] {
        assert_eq!(signer.caller(junk, NOW), None, "{junk:?}");
    }
}
