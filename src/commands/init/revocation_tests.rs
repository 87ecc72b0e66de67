//! A revocation covers the key, and never goes back.

use crate::key_tests::{APP, admits, as_in_first_release, key_entry, with_app};
use crate::lists::parse;
use crate::tests::{Site, install, tree};
use chrono::TimeDelta;
use std::fs;
use std::path::Path;
use std::process::Command;
use x509_cert::der::{Decode, Encode};
use x509_cert::ext::pkix::CrlNumber;

const LEDGER: &str = "ca/issued";
const LIST: &str = "members/n1/client.crl";

fn copy(from: &Path, to: &Path) {
    let status = Command::new("cp").arg("-a").args([from, to]).status();
    assert!(status.unwrap().success());
}

fn backup(site: &Site) -> Site {
    let saved = Site::empty();
    copy(&site.dir, &saved.dir);
    saved
}

fn delete_lists(site: &Site, below: &str) {
    for path in tree(&site.dir.join(below)).keys() {
        if path.extension() == Some("crl".as_ref()) {
            fs::remove_file(path).unwrap();
        }
    }
}

fn machine_with(site: &Site) -> tempfile::TempDir {
    let machine = tempfile::tempdir().unwrap();
    fs::create_dir_all(machine.path().join("etc/default")).unwrap();
    install(site, "n1", machine.path()).unwrap();
    // The settings must name the lists where the test's installer puts them.
    let etc = format!("{}/etc/", machine.path().display());
    let settings = site.read("members/n1/settings").replace("/etc/", &etc);
    fs::write(etc + "default/quorate", settings).unwrap();
    machine
}

#[test]
fn a_ledger_that_has_lost_lines_stops_every_command_until_it_is_repaired() {
    let damages: [fn(&str, &str) -> String; 5] = [
        |_, _| String::new(),
        |older, _| older.to_owned(),
        |_, text| text[..text.len() - 40].to_owned(),
        |_, text| text.split_inclusive('\n').take(4).collect(),
        |_, text| text.replace("client CA", "client ca"),
    ];
    for damage in damages {
        let site = with_app();
        let (app, older) = (site.certificate(APP), site.read(LEDGER));
        site.init("--revoke app").unwrap();
        let (list, damaged) = (site.read(LIST), damage(&older, &site.read(LEDGER)));
        fs::write(site.dir.join(LEDGER), &damaged).unwrap();
        for line in ["--renew", "--add-client web", "--revoke n2", "--replace-ca"] {
            site.rejects(line, "--repair");
        }
        site.init("--repair").unwrap();
        assert_eq!(site.read("ca/issued.old"), damaged);
        site.init("--renew").unwrap();
        assert_eq!(parse(site.read(LIST).as_bytes()), parse(list.as_bytes()));
        assert!(!admits(&site, "client", &app));
    }
}

#[test]
fn a_list_counts_wherever_it_is_in_the_folder_unless_another_ca_signed_it() {
    let (site, other) = (with_app(), with_app());
    let (saved, app) = (backup(&site), site.certificate(APP));
    for it in [&site, &other] {
        it.init("--revoke app").unwrap();
    }
    let list = site.read(LIST);
    let der = parse(list.as_bytes())[0].to_der().unwrap();
    fs::write(saved.dir.join("other.crl"), other.read(LIST)).unwrap();
    saved.init("--renew").unwrap();
    let renewed = saved.certificate(APP);
    for (path, bytes) in [
        ("members/n3/client.crl", list.clone().into_bytes()),
        ("from-n1.txt", list.replace('\n', "\r\n").into_bytes()),
        ("clients/root/list.der", der),
    ] {
        let saved = backup(&saved);
        fs::write(saved.dir.join(path), bytes).unwrap();
        saved.rejects("--renew", path);
        assert!(
            saved
                .init("--repair")
                .unwrap()
                .contains("revoked keys: clients/app.")
        );
        assert_eq!(
            [&app, &renewed].map(|it| admits(&saved, "client", it)),
            [false; 2]
        );
        saved.rejects("--renew", "is revoked");
        saved.init("--revoke app").unwrap();
        saved.init("--renew").unwrap();
    }
}

#[test]
fn a_folder_that_was_moved_aside_counts_without_any_list() {
    let site = with_app();
    let (app, older) = (site.certificate(APP), site.read(LEDGER));
    site.init("--revoke app").unwrap();
    fs::write(site.dir.join(LEDGER), older).unwrap();
    delete_lists(&site, "members");
    site.rejects("--renew", "revoked/clients-app");
    site.init("--repair").unwrap();
    assert!(!admits(&site, "client", &app));
}

#[test]
fn a_revoked_key_is_locked_out_with_certificates_that_were_never_recorded() {
    let site = with_app();
    let earlier = site.certificate(APP);
    site.init("--renew").unwrap();
    as_in_first_release(&site.dir);
    let (saved, root) = (backup(&site), site.certificate("clients/root/client.crt"));
    site.init("--revoke app").unwrap();
    assert_eq!(
        [&earlier, &root].map(|it| admits(&site, "client", it)),
        [false, true]
    );
    site.init("--add-client app").unwrap();
    assert!(admits(&site, "client", &site.certificate(APP)));

    saved.init("--renew app --new-keys").unwrap();
    assert!(admits(&saved, "client", &earlier));
    saved.init("--revoke-replaced").unwrap();
    assert!(!admits(&saved, "client", &earlier));

    for step in ["trust", "switch", "finish"] {
        site.init(&format!("--replace-ca {step}")).unwrap();
    }
    let [list] = &parse(site.read(LIST).as_bytes())[..] else {
        panic!("the old CA's list is still there");
    };
    let entries = list.tbs_cert_list.revoked_certificates.iter().flatten();
    let serials = Vec::from_iter(entries.map(|it| it.serial_number.as_bytes()));
    assert_eq!(serials, [key_entry(&earlier)]);
}

#[test]
fn the_next_command_revokes_the_keys_of_certificates_that_the_last_release_revoked() {
    let site = with_app();
    let earlier = site.certificate(APP);
    site.init("--renew").unwrap();
    as_in_first_release(&site.dir);
    site.init("--revoke app").unwrap();
    // Without its last line, which is for the key, the ledger is as 0.2.0 wrote it.
    let text = site.read(LEDGER);
    fs::write(
        site.dir.join(LEDGER),
        text.trim_end().rsplit_once('\n').unwrap().0,
    )
    .unwrap();
    delete_lists(&site, "members");
    assert!(site.init("--renew root").unwrap().contains("n3/install.sh"));
    assert!(!admits(&site, "client", &earlier));
    assert!(!site.init("--renew root").unwrap().contains("install.sh"));
}

#[test]
fn a_key_that_another_client_uses_is_not_revoked_by_accident() {
    let site = with_app();
    copy(&site.dir.join("clients/app"), &site.dir.join("clients/web"));
    site.init("--renew web").unwrap();
    let (app, web) = (
        site.certificate(APP),
        site.certificate("clients/web/client.crt"),
    );
    site.rejects("--revoke app", "clients/web still uses");
    site.init("--renew app --new-keys").unwrap();
    site.rejects("--revoke-replaced", "clients/web still uses");
    fs::remove_dir_all(site.dir.join("clients/app")).unwrap();
    site.rejects("--add-client app", "clients/web still uses");
    site.init("--renew web --new-keys").unwrap();
    assert!(admits(&site, "client", &web));
    assert!(site.init("--revoke app").unwrap().contains("clients/web"));
    let new = site.certificate("clients/web/client.crt");
    assert_eq!(
        [&app, &web, &new].map(|it| admits(&site, "client", it)),
        [false, false, true]
    );
}

#[test]
fn only_keys_before_the_current_one_count_as_replaced() {
    let site = with_app();
    let (saved, old) = (backup(&site), site.certificate(APP));
    site.init("--renew app --new-keys").unwrap();
    let new = site.certificate(APP);
    // An outdated folder gets the newest ledger.
    fs::write(saved.dir.join(LEDGER), site.read(LEDGER)).unwrap();
    saved.init("--revoke-replaced").unwrap();
    assert!(admits(&saved, "client", &new));
    // The client's folder was moved to its machine.
    fs::remove_dir_all(site.dir.join("clients/app")).unwrap();
    site.init("--revoke-replaced").unwrap();
    assert_eq!(
        [&old, &new].map(|it| admits(&site, "client", it)),
        [false, true]
    );
}

#[test]
fn a_list_is_signed_again_only_with_a_higher_number() {
    let mut site = with_app();
    let number = |text: &str| {
        let extensions = parse(text.as_bytes())
            .remove(0)
            .tbs_cert_list
            .crl_extensions;
        let extension = extensions.unwrap().pop().unwrap();
        let number = CrlNumber::from_der(extension.extn_value.as_bytes()).unwrap();
        number.0.as_bytes().to_vec()
    };
    for (line, is_changed) in [
        ("--renew", false),
        ("--revoke app", true),
        ("--revoke app", false),
        ("--add-member n4=10.0.0.4", false),
        ("--renew --new-keys", false),
        ("--revoke-replaced", true),
    ] {
        let before = site.read(LIST);
        site.now += TimeDelta::days(1);
        site.init(line).unwrap();
        let after = site.read(LIST);
        assert_eq!(after != before, is_changed, "{line}");
        assert_eq!(number(&after) > number(&before), is_changed, "{line}");
        assert_eq!(site.read("members/n3/client.crl"), after);
    }
}

#[test]
fn the_installer_never_goes_back_to_an_older_or_diverged_list() {
    let site = with_app();
    site.init("--add-client web").unwrap();
    let (saved, machine) = (backup(&site), machine_with(&site));
    let machine = machine.path();
    let refuses = |site: &Site, message: &str| {
        let before = tree(machine);
        let error = install(site, "n1", machine).unwrap_err();
        assert!(error.contains(message), "{error}");
        assert_eq!(tree(machine), before);
    };
    site.init("--revoke app").unwrap();
    install(&site, "n1", machine).unwrap();
    for line in ["--renew", "--revoke web"] {
        saved.init(line).unwrap();
        refuses(&saved, "lacks revocations");
    }
    fs::write(site.dir.join(LIST), "# revoked").unwrap();
    refuses(&site, "is damaged");

    copy(&machine.join("etc/quorate/client.crl"), &saved.dir);
    for line in ["--repair", "--revoke app"] {
        saved.init(line).unwrap();
    }
    install(&saved, "n1", machine).unwrap();
    // The second step changes the member's key, by which an older folder is rejected anyway.
    for (step, message) in [
        ("trust", "--replace-ca"),
        ("switch", "another member"),
        ("finish", "--replace-ca"),
    ] {
        let older = backup(&saved);
        saved.init(&format!("--replace-ca {step}")).unwrap();
        install(&saved, "n1", machine).unwrap();
        refuses(&older, message);
    }
}

#[test]
fn notes_are_printed_only_when_they_apply() {
    let site = with_app();
    let has_note = |line: &str| {
        let printed = site.init(line).unwrap();
        ["serve.sh", "restart", "of your own"]
            .iter()
            .any(|it| printed.contains(it))
    };
    as_in_first_release(&site.dir);
    let lines = [
        "--renew",
        "--revoke app",
        "--renew --new-keys",
        "--revoke-replaced",
    ];
    assert_eq!(lines.map(has_note), [false, true, false, false]);
    let own = site.read("members/n2/settings") + "ETCD_CLIENT_CRL_FILE=/etc/pki/all.crl\n";
    fs::write(site.dir.join("members/n2/settings"), own).unwrap();
    assert_eq!(["--renew", "--revoke n3"].map(has_note), [false, true]);
}

#[test]
fn repeating_an_interrupted_addition_shows_its_steps() {
    let site = with_app();
    fs::remove_dir_all(site.dir.join("clients/app")).unwrap();
    for (line, step) in [
        ("--add-client app", "n1/install.sh"),
        ("--add-member n4=10.0.0.4", "member add n4"),
    ] {
        assert!(site.init(line).unwrap().contains(step));
        site.rejects(line, step);
    }
}
