use super::*;
use quorate_base::config::TlsSettings;

const LONG: Duration = Duration::from_secs(60);

fn url(number: u64) -> Vec<String> {
    vec![format!("http://n{number}:2380")]
}

/// Member 3 is named `n3`, and has data directory 30.
fn known(id: NodeId, is_replica: bool, silent_seconds: u64) -> Known {
    Known {
        member: Member {
            id,
            name: format!("n{id}"),
            peer_urls: url(id),
            is_replica,
            ..Member::default()
        },
        incarnation: Some(id * 10),
        silence: Duration::from_secs(silent_seconds),
    }
}

fn machine(name: &str, address: u64) -> AdmitRequest {
    AdmitRequest {
        kind: Kind::Machine.into(),
        name: name.to_owned(),
        peer_urls: url(address),
        ..AdmitRequest::default()
    }
}

fn facts(members: &[Known]) -> Facts<'_> {
    Facts {
        members,
        has_healthy_majority: true,
        patience: LONG,
        has_lapsed: None,
        removes_replicas: true,
    }
}

#[track_caller]
fn waits(request: &AdmitRequest, facts: &Facts<'_>, word: &str) {
    let decision = decide(request, facts);
    assert!(
        matches!(&decision, Decision::Wait(why) if why.contains(word)),
        "{decision:?}"
    );
}

#[test]
fn member_is_replaced_only_if_silent_and_not_needed() {
    let members = [known(1, false, 0), known(2, false, 59), known(3, false, 60)];
    let mut facts = facts(&members);
    assert_eq!(decide(&machine("n4", 4), &facts), Decision::Add);
    for request in [machine("n3", 3), machine("n3", 4), machine("n4", 3)] {
        assert_eq!(decide(&request, &facts), Decision::Replace(3));
    }
    waits(&machine("n2", 4), &facts, "silent");
    waits(&machine("n4", 1), &facts, "silent");
    waits(&machine("n3", 1), &facts, "remove one");
    facts.has_healthy_majority = false;
    waits(&machine("n3", 3), &facts, "majority");
}

#[test]
fn interrupted_start_keeps_its_id_unless_an_operator_has_removed_it() {
    let mut members = [known(1, true, 60), known(2, true, 60)];
    members[1].incarnation = None;
    let mut facts = facts(&members);
    let again = AdmitRequest {
        incarnation: 10,
        ..machine("n1", 1)
    };
    assert_eq!(decide(&again, &facts), Decision::IsMember(1));
    assert_eq!(decide(&machine("n2", 2), &facts), Decision::IsMember(2));
    facts.has_lapsed = Some(false);
    waits(&machine("n3", 3), &facts, "an operator has removed");
    facts.has_lapsed = Some(true);
    assert_eq!(decide(&machine("n3", 3), &facts), Decision::Add);
    waits(&machine("n1", 3), &facts, "taken over this name");
}

#[test]
fn silent_replicas_go_one_at_a_time_except_for_the_last() {
    let mut members = vec![known(1, false, 99), known(2, true, 60)];
    assert_eq!(silent_replica(&members, LONG), None);
    members.push(known(3, true, 61));
    assert_eq!(silent_replica(&members, LONG), Some(3));
    assert_eq!(silent_replica(&members, LONG * 2), None);
    let newcomer = machine("new", 99);
    assert_eq!(decide(&newcomer, &facts(&members)), Decision::Add);
    members.extend((4..18).map(|id| known(id, true, 0)));
    assert_eq!(decide(&newcomer, &facts(&members)), Decision::MakeRoom(3));
}

#[test]
fn admission_needs_a_verified_certificate_or_the_root_password() {
    let config = |password: Option<&str>, peer_tls, listen_peer: &str| Config {
        stateful_set: Some(StatefulSet {
            name: "e".to_owned(),
            ordinal: 0,
            api_server: String::new(),
            service_account: "/".into(),
        }),
        allow_join: AllowJoin::Proven,
        root_password: password.map(|password| Secret(password.to_owned())),
        listen_peer: vec![listen_peer.to_owned()],
        peer_tls,
        ..Config::default()
    };
    // Whether a machine and a pod are admitted, with a proof for this password and address.
    let admits = |config: &Config, password: &str, address| {
        [Kind::Machine, Kind::Pod].map(|kind| {
            let request = AdmitRequest {
                kind: kind.into(),
                proof: proof(&Secret(password.to_owned()), &url(address)).into(),
                ..machine("n1", 1)
            };
            authorize(config, &request).is_ok()
        })
    };
    let tls = |ca: Option<&str>, makes_own| TlsSettings {
        client_cert_auth: true,
        trusted_ca_file: ca.map(Into::into),
        makes_own,
        ..TlsSettings::default()
    };
    let (plain, secure) = ("0.0.0.0:2380", "tls://0.0.0.0:2380");
    // A port that also accepts plain connections cannot require certificates.
    let guarded = config(Some("s3cret"), tls(Some("ca"), false), plain);
    assert_eq!(admits(&guarded, "s3cret", 1), [true; 2]);
    assert_eq!(admits(&guarded, "guess", 1), [false; 2]);
    assert_eq!(admits(&guarded, "s3cret", 2), [false; 2]);
    for unverified in [tls(None, false), tls(Some("ca"), true)] {
        assert_eq!(
            admits(&config(None, unverified, secure), "", 1),
            [false, true]
        );
    }
    let mut certified = config(Some("s3cret"), tls(Some("ca"), false), secure);
    assert_eq!(admits(&certified, "", 1), [true; 2]);
    certified.allow_join = AllowJoin::No;
    assert_eq!(admits(&certified, "s3cret", 1), [false, true]);
    (certified.allow_join, certified.stateful_set) = (AllowJoin::Proven, None);
    assert_eq!(admits(&certified, "", 1), [true, false]);
}
