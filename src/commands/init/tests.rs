use crate::actions::run_at;
use crate::member::Member;
use crate::options::Options;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use chrono::{DateTime, TimeDelta, Utc};
use clap::Parser;
use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use x509_cert::Certificate;
use x509_cert::der::{DecodePem, Encode};
use x509_cert::ext::pkix::name::GeneralName;
use x509_cert::ext::pkix::{
    AuthorityKeyIdentifier, ExtendedKeyUsage, SubjectAltName, SubjectKeyIdentifier,
};

pub(crate) const THREE: &str = "n1=10.0.0.1 n2=fd00::2 n3=DB3.example.com.,10.0.0.3";
const AWKWARD: &str = r#"it's "$(echo a)" `echo b` \ $HOME; é*"#;

pub(crate) struct Site {
    top: tempfile::TempDir,
    pub(crate) dir: PathBuf,
    pub(crate) now: DateTime<Utc>,
}

impl Site {
    pub(crate) fn empty() -> Self {
        let top = tempfile::tempdir().unwrap();
        let dir = top.path().join(AWKWARD);
        let now = "2030-01-01T12:00:00Z".parse().unwrap();
        Self { top, dir, now }
    }

    pub(crate) fn with(line: &str) -> Self {
        let site = Self::empty();
        site.init(line).unwrap();
        site
    }

    fn init_words(&self, words: &[&str]) -> Result<String, String> {
        let start = ["init", "--dir", self.dir.to_str().unwrap()];
        let options = Options::try_parse_from(start.iter().chain(words));
        let options = options.map_err(|error| error.to_string())?;
        run_at(&options, self.now).map_err(|error| format!("{error:#}"))
    }

    pub(crate) fn init(&self, line: &str) -> Result<String, String> {
        self.init_words(&Vec::from_iter(line.split(' ').filter(|it| !it.is_empty())))
    }

    /// Checks that the command fails with this message, and changes nothing.
    #[track_caller]
    pub(crate) fn rejects(&self, line: &str, message: &str) {
        let before = tree(self.top.path());
        let error = self.init(line).unwrap_err();
        assert!(error.contains(message), "{line}: {error}");
        assert_eq!(tree(self.top.path()), before, "{line}");
    }

    pub(crate) fn read(&self, path: &str) -> String {
        fs::read_to_string(self.dir.join(path)).unwrap()
    }

    pub(crate) fn certificate(&self, path: &str) -> Certificate {
        Certificate::from_pem(self.read(path)).unwrap()
    }

    fn subject(&self, path: &str) -> String {
        self.certificate(path)
            .tbs_certificate()
            .subject()
            .to_string()
    }

    pub(crate) fn is_signed_by(&self, path: &str, role: &str) -> bool {
        let (leaf, ca) = (
            self.certificate(path),
            self.certificate(&format!("ca/{role}-ca.crt")),
        );
        let (body, ca) = (leaf.tbs_certificate(), ca.tbs_certificate());
        let key = ca.subject_public_key_info().subject_public_key.raw_bytes();
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, key);
        let is_signed = key
            .verify(&body.to_der().unwrap(), leaf.signature().raw_bytes())
            .is_ok();
        let named = body
            .get_extension::<AuthorityKeyIdentifier>()
            .unwrap()
            .unwrap()
            .1;
        let own = ca
            .get_extension::<SubjectKeyIdentifier>()
            .unwrap()
            .unwrap()
            .1;
        assert_eq!(named.key_identifier == Some(own.0), is_signed, "{path}");
        assert_eq!(body.issuer() == ca.subject(), is_signed, "{path}");
        is_signed
    }

    /// A member's variable, as a shell reads it.
    pub(crate) fn setting(&self, member: &str, name: &str) -> String {
        let script = format!(". ./members/{member}/settings; printf %s \"${name}\"");
        shell("sh", &self.dir, &script).unwrap()
    }
}

/// Every file and folder below `path`, with its mode and contents.
pub(crate) fn tree(path: &Path) -> BTreeMap<PathBuf, (u32, String)> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(path).unwrap() {
        let path = entry.unwrap().path();
        let mode = path.symlink_metadata().unwrap().permissions().mode() & 0o777;
        if path.is_dir() {
            found.extend(tree(&path));
        }
        found.insert(
            path.clone(),
            (mode, fs::read_to_string(path).unwrap_or_default()),
        );
    }
    found
}

fn shell(program: &str, dir: &Path, script: &str) -> Result<String, String> {
    let mut command = Command::new(program);
    command
        .env_clear()
        .env("PATH", "/usr/bin:/bin")
        .current_dir(dir);
    let output = command.args(["-ec", script]).output().unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8(output.stdout).unwrap()),
        false => Err(String::from_utf8(output.stderr).unwrap()),
    }
}

#[test]
fn peers_and_clients_have_separate_cas() {
    let site = Site::with(THREE);
    site.init("--add-member n4=10.0.0.4").unwrap();
    site.init("--add-client app").unwrap();
    for (path, is_peer) in [
        ("members/n1/peer.crt", true),
        ("members/n4/peer.crt", true),
        ("members/n1/server.crt", false),
        ("members/n4/server.crt", false),
        ("clients/root/client.crt", false),
        ("clients/app/client.crt", false),
    ] {
        assert_eq!(site.is_signed_by(path, "peer"), is_peer, "{path}");
        assert_eq!(site.is_signed_by(path, "client"), !is_peer, "{path}");
    }
    for (name, role) in [
        ("ETCD_PEER_TRUSTED_CA_FILE", "peer"),
        ("ETCD_TRUSTED_CA_FILE", "client"),
    ] {
        let trusted = site
            .setting("n4", name)
            .replace("/etc/quorate", "members/n4");
        assert_eq!(site.read(&trusted), site.read(&format!("ca/{role}-ca.crt")));
    }
}

#[test]
fn certificates_have_the_right_names_and_usages() {
    let site = Site::with("root=DB.example.com.,10.0.0.3");
    site.init("--add-client browser --no-user").unwrap();
    let hosts_and_usages = |path: &str| {
        let certificate = site.certificate(path);
        let body = certificate.tbs_certificate();
        let names = body.get_extension::<SubjectAltName>().unwrap();
        let names = names
            .into_iter()
            .flat_map(|it| it.1.0)
            .map(|name| match name {
                GeneralName::DnsName(name) => name.to_string(),
                GeneralName::IpAddress(address) => format!("{:?}", address.as_bytes()),
                other => panic!("{other:?}"),
            });
        let usages = body
            .get_extension::<ExtendedKeyUsage>()
            .unwrap()
            .unwrap()
            .1
            .0;
        let usages = usages.iter().map(ToString::to_string);
        Vec::from_iter(names.chain(usages)).join(" ")
    };
    let (server, client) = ("1.3.6.1.5.5.7.3.1", "1.3.6.1.5.5.7.3.2");
    assert_eq!(
        hosts_and_usages("members/root/peer.crt"),
        format!("db.example.com [10, 0, 0, 3] {server} {client}")
    );
    assert!(hosts_and_usages("members/root/server.crt").ends_with(&format!("{server} {client}")));
    assert_eq!(hosts_and_usages("clients/root/client.crt"), client);
    assert_eq!(site.subject("clients/root/client.crt"), "CN=root");
    // A member named root must not get root's permissions.
    assert!(!site.subject("members/root/server.crt").contains("CN="));
    assert!(!site.subject("clients/browser/client.crt").contains("CN="));
}

#[test]
fn secrets_are_private_and_each_key_is_in_one_place() {
    let site = Site::with(THREE);
    site.init("--add-client app").unwrap();
    let mut keys = Vec::new();
    for (path, (mode, text)) in tree(site.top.path()) {
        let is_key = text.contains("PRIVATE KEY");
        if is_key || path.is_dir() || path.ends_with("password") || path.ends_with("settings") {
            assert_eq!(mode & 0o077, 0, "{path:?}");
        }
        if is_key {
            assert!(!keys.contains(&text), "{path:?}");
            keys.push(text);
        }
    }
    assert_eq!(keys.len(), 2 + 3 * 2 + 2);
}

#[test]
fn settings_describe_one_cluster_with_its_own_token() {
    let site = Site::with(THREE);
    let cluster =
        "n1=https://10.0.0.1:2380,n2=https://[fd00::2]:2380,n3=https://db3.example.com:2380";
    for (member, name, value) in [
        ("n1", "ETCD_LISTEN_PEER_URLS", "https://10.0.0.1:2380"),
        ("n2", "ETCD_LISTEN_CLIENT_URLS", "https://[fd00::2]:2379"),
        ("n3", "ETCD_LISTEN_CLIENT_URLS", "https://0.0.0.0:2379"),
        (
            "n3",
            "ETCD_ADVERTISE_CLIENT_URLS",
            "https://db3.example.com:2379",
        ),
        ("n3", "ETCD_INITIAL_CLUSTER", cluster),
        ("n1", "ETCD_LISTEN_METRICS_URLS", "http://10.0.0.1:2381"),
        ("n3", "ETCD_AUTO_COMPACTION_RETENTION", "1h"),
        ("n3", "QUORATE_ARCHIVE", ""),
    ] {
        assert_eq!(site.setting(member, name), value);
    }
    let token = |site: &Site, member| site.setting(member, "ETCD_INITIAL_CLUSTER_TOKEN");
    assert_eq!(token(&site, "n1"), token(&site, "n3"));
    assert_ne!(token(&site, "n1"), token(&Site::with(THREE), "n1"));
}

#[test]
fn addresses_are_read_back_as_they_were_saved() {
    for (text, saved) in [
        ("a=10.0.0.1", "a=10.0.0.1:2379:2380:2381"),
        ("a=h:1:2:3", "a=h:1:2:3"),
        ("a=[FD00:0::1]", "a=[fd00::1]:2379:2380:2381"),
        ("a=fd00:0:0:0:0:0:0:1", "a=[fd00::1]:2379:2380:2381"),
        ("a=::ffff:10.0.0.1", "a=10.0.0.1:2379:2380:2381"),
        ("a=[::1]:1:2,::2,B.", "a=[::1]:1:2,[::2],b"),
    ] {
        let member: Member = text.parse().unwrap();
        assert_eq!(member.to_string(), saved);
        assert_eq!(saved.parse::<Member>().unwrap(), member);
    }
}

#[test]
fn bad_input_is_explained_and_writes_nothing() {
    let site = Site::empty();
    for (line, message) in [
        ("", "name the members"),
        ("10.0.0.1", "expected NAME=ADDRESS"),
        ("a=h1 A=h2", "two members are named A"),
        ("a=h b=H.", "a and b both use h:2379"),
        ("a=fd00::1 b=[fd00:0::1]:1:2379", "both use [fd00::1]:2379"),
        ("a=localhost b=10.0.0.2", "only one has a loopback address"),
        ("a=h1,b=h2", "separate members with spaces"),
        ("a=https://h:2380", "without a scheme"),
        ("a=h:2380", "both ports or neither"),
        ("a=[::1]:2380", "both ports or neither"),
        ("a=h:0:1", "not a port"),
        ("a=h:1:65536", "not a port"),
        ("a=h:1:1", "different ports"),
        ("a=h:1:2:1", "different ports"),
        ("--new-keys", "needs --renew"),
        ("--replica", "needs --add-member"),
        ("a=", "not an IP address or a host name"),
        ("a=h,", "not an IP address or a host name"),
        ("a=10.0.0.256", "not an IP address or a host name"),
        ("a=fd00:::1", "not an IP address or a host name"),
        ("a=[10.0.0.1]", "not an IP address or a host name"),
        ("a=$(id)", "not an IP address or a host name"),
        ("a=0.0.0.0", "does not identify one machine"),
        ("a=fe80::1", "does not identify one machine"),
        ("a=fe80::1%eth0", "IPv6 zone"),
        ("=h", "not a valid name"),
        ("..=h", "not a valid name"),
        ("a/b=h", "not a valid name"),
        ("a\nb=h", "not a valid name"),
        ("é=h", "not a valid name"),
        ("a=h --archive /backups", "expected s3://"),
        ("a=h --archive file://backups", "expected s3://"),
        ("a=h --archive s3://b/x\nA=1", "control characters"),
        ("a=h --days 0", "--days"),
        ("a=h --renew", "cannot be used with"),
        ("a=h --no-user", "cannot be used with"),
        ("--renew --archive s3://b", "cannot be used with"),
        ("--renew", "use --dir"),
    ] {
        site.rejects(line, message);
    }
}

#[test]
fn nothing_is_overwritten() {
    let site = Site::with(THREE);
    site.rejects(THREE, "already exists");
    site.rejects("--add-member n1=10.0.0.9", "already exists");
    site.rejects("--add-member n4=10.0.0.1", "n1 and n4 both use");
    site.rejects("--add-client root", "already exists");
    site.rejects("--add-client ../ca", "not a valid name");
}

#[test]
fn a_failed_write_leaves_nothing_behind() {
    let top = tempfile::tempdir().unwrap();
    let folder = crate::folder::Folder::default()
        .secret("key", "1")
        .file("missing/file", "2");
    assert!(folder.create(&top.path().join("new")).is_err());
    assert_eq!(tree(top.path()), BTreeMap::new());
}

#[test]
fn awkward_text_survives_settings_variables_and_printed_commands() {
    let (site, url) = (Site::empty(), format!("file:///{AWKWARD}"));
    let printed = site.init_words(&["n1=::1", "--archive", &url]).unwrap();
    assert_eq!(site.setting("n1", "QUORATE_ARCHIVE"), url);
    let commands = printed
        .lines()
        .filter_map(|it| it.trim().strip_prefix("$ "));
    let script = format!(
        "quorate() {{ [ $1 != user ] || cat; }}\n{}\ncat \"$ETCDCTL_KEY\"; echo \"$ETCDCTL_ENDPOINTS\"",
        Vec::from_iter(commands).join("\n")
    );
    let expected = site.read("clients/root/password") + &site.read("clients/root/client.key");
    for program in ["sh", "bash"] {
        let output = shell(program, site.top.path(), &script).unwrap();
        assert_eq!(output, format!("{expected}https://[::1]:2379\n"));
    }
}

#[test]
fn a_clients_folder_can_be_moved() {
    let site = Site::with(THREE);
    let key = site.read("clients/root/client.key");
    fs::rename(site.dir.join("clients/root"), site.top.path().join("moved")).unwrap();
    let script = ". moved/env; cd /; cat \"$ETCDCTL_KEY\"";
    assert_eq!(shell("bash", site.top.path(), script).unwrap(), key);
}

#[test]
fn a_new_member_joins_and_inherits_edited_settings() {
    let site = Site::with(&format!("{THREE} --archive s3://b/p"));
    let edited = site.read("members/n1/settings") + "ETCD_FORCE_NEW_CLUSTER=true\nAWS_REGION=r";
    fs::write(site.dir.join("members/n1/settings"), edited).unwrap();
    fs::remove_dir_all(site.dir.join("members/n2")).unwrap();
    site.init("--add-member n2=10.0.0.9").unwrap();
    let token = site.setting("n1", "ETCD_INITIAL_CLUSTER_TOKEN");
    for (name, value) in [
        ("ETCD_NAME", "n2"),
        ("ETCD_LISTEN_METRICS_URLS", "http://10.0.0.9:2381"),
        ("ETCD_LISTEN_PEER_URLS", "https://10.0.0.9:2380"),
        ("ETCD_INITIAL_CLUSTER_STATE", "existing"),
        ("ETCD_INITIAL_CLUSTER_TOKEN", &token),
        ("ETCD_FORCE_NEW_CLUSTER", ""),
        ("QUORATE_ARCHIVE", "s3://b/p"),
        ("AWS_REGION", "r"),
    ] {
        assert_eq!(site.setting("n2", name), value);
    }
    assert!(!site.read("members/n2/settings").contains("fd00::2"));
}

#[test]
fn a_new_member_inherits_nothing_that_was_meant_for_another() {
    let site = Site::with(THREE);
    let own = [
        "QUORATE_LEADER_PRIORITY=1",
        "export ETCD_LEADER_PRIORITY=2",
        " QUORATE_ARCHIVE_START_EMPTY=true",
        "ETCD_ARCHIVE_START_EMPTY=true",
        "QUORATE_KEEP_OWN_DATA=1234",
        "QUORATE_TAKE_OVER_ETCD=true",
        "ETCD_DISCOVERY_SRV=example.com",
        "ETCD_LISTEN_CLIENT_HTTP_URLS=https://10.0.0.1:2382",
    ];
    let shared = "AWS_ENDPOINT=http://10.0.0.1:9000\nETCD_LISTEN_METRICS_URLS=http://0.0.0.0:9\n";
    let edited = site.read("members/n1/settings") + &own.join("\r\n") + "\n" + shared;
    fs::write(site.dir.join("members/n1/settings"), edited).unwrap();
    let printed = site.init("--add-member n4=10.0.0.4").unwrap();
    let settings = site.read("members/n4/settings");
    assert!(
        settings.ends_with(&format!("RETENTION=1h\n{shared}")),
        "{settings}"
    );
    assert!(printed.contains("QUORATE_LEADER_PRIORITY"), "{printed}");
}

#[test]
fn the_lists_of_members_follow_a_replacement() {
    let site = Site::with("a=h1 b=h2 c=h3");
    let list = |member: &str| {
        let [list, state] =
            ["", "_STATE"].map(|it| site.setting(member, &format!("ETCD_INITIAL_CLUSTER{it}")));
        list.replace("https://", "").replace(":2380", "") + " " + &state
    };
    // The first three may not have founded the cluster yet.
    site.init("--add-member d=h4").unwrap();
    assert_eq!(list("a"), "a=h1,b=h2,c=h3 new");
    let joined = site.read("members/d/settings")
        + "ETCD_INITIAL_CLUSTER=\"d=https://h4:2380,a=https://moved:2380,b=https://h2:2380,=https://h3:2380\"\n";
    fs::write(site.dir.join("members/d/settings"), joined).unwrap();
    site.init("--revoke b").unwrap();
    assert_eq!(list("a"), "a=h1,c=h3,d=h4 existing");
    // A folder that was moved to its machine is still a member's.
    fs::remove_dir_all(site.dir.join("members/c")).unwrap();
    site.init("--add-member e=h5").unwrap();
    assert_eq!(list("a"), "a=h1,c=h3,d=h4,e=h5 existing");
    assert_eq!(list("d"), "d=h4,a=moved,c=h3,e=h5 existing");
    site.init("--add-member c=h6").unwrap();
    assert_eq!(list("a"), "a=h1,d=h4,e=h5,c=h6 existing");
    assert_eq!(
        tree(&site.dir)[&site.dir.join("members/a/settings")].0,
        0o600
    );
}

#[test]
fn renewal_changes_only_dates_and_serial_numbers() {
    let mut site = Site::with(THREE);
    site.init("--add-client browser --no-user").unwrap();
    let before = tree(&site.dir);
    site.now += TimeDelta::days(1000);
    assert!(
        site.init("--renew --days 10")
            .unwrap()
            .contains("2032-10-07")
    );
    let after = tree(&site.dir);
    assert!(before.keys().eq(after.keys()));
    let changed = Vec::from_iter(
        before
            .iter()
            .filter(|(path, old)| after[*path] != **old && !path.ends_with("issued")),
    );
    assert_eq!(changed.len(), 3 * 2 + 2);
    for (path, (_, old)) in changed {
        let [old, new] = [old, &after[path].1].map(|it| Certificate::from_pem(it).unwrap());
        let (old, new) = (old.tbs_certificate(), new.tbs_certificate());
        assert_eq!((old.subject(), old.issuer()), (new.subject(), new.issuer()));
        assert_eq!(old.extensions(), new.extensions());
        assert_eq!(old.subject_public_key_info(), new.subject_public_key_info());
        assert_ne!(old.serial_number(), new.serial_number());
        assert_eq!(
            new.validity().not_before.to_string(),
            "2032-09-26T12:00:00Z"
        );
        assert_eq!(new.validity().not_after.to_string(), "2032-10-07T12:00:00Z");
    }
    assert!(site.is_signed_by("members/n2/peer.crt", "peer"));
}

#[test]
fn no_certificate_outlives_its_ca() {
    let mut site = Site::with(THREE);
    site.now += TimeDelta::days(19 * 365);
    site.init("--renew").unwrap();
    let end = |path| {
        site.certificate(path)
            .tbs_certificate()
            .validity()
            .not_after
    };
    assert_eq!(end("members/n1/peer.crt"), end("ca/peer-ca.crt"));
    site.now += TimeDelta::days(366);
    site.rejects("--renew", "peer-ca.crt expired on 2049-12-27");
}

#[test]
fn a_damaged_folder_is_reported_before_anything_is_renewed() {
    let other = Site::with(THREE);
    for (path, text, message) in [
        (
            "ca/peer-ca.key",
            other.read("ca/peer-ca.key"),
            "is not the key of",
        ),
        (
            "ca/peer-ca.crt",
            other.read("ca/client-ca.crt"),
            "is not a peer CA",
        ),
        (
            "ca/client-ca.crt",
            String::new(),
            "expected one certificate",
        ),
        ("clients/root/client.key", "x".to_owned(), "no private key"),
        (
            "members/n3/address",
            "n1=h".to_owned(),
            "belongs to the member n1",
        ),
    ] {
        let site = Site::with(THREE);
        fs::write(site.dir.join(path), text).unwrap();
        site.rejects("--renew", message);
    }
}

/// Runs a member's `install.sh` on the directory `machine`, with stand-ins for the commands that need root.
pub(crate) fn install(site: &Site, member: &str, machine: &Path) -> Result<String, String> {
    let stand_ins = r#"
        id() { echo 0; }
        systemctl() { echo "systemctl $*"; }
        install() { [ "$1" != -o ] || shift 2; command install "$@"; }
    "#;
    let mut script = site.read(&format!("members/{member}/install.sh"));
    for path in ["/etc/", "/var/"] {
        script = script.replace(path, &format!("{}{path}", machine.display()));
    }
    shell(
        "sh",
        &site.dir.join("members").join(member),
        &format!("{stand_ins}{script}"),
    )
}

#[test]
fn the_installer_starts_a_member_once_and_a_renewal_keeps_its_settings() {
    let (site, machine) = (Site::with(THREE), tempfile::tempdir().unwrap());
    let machine = machine.path();
    let settings = machine.join("etc/default/quorate");
    let data = machine.join("var/lib/quorate/default/member");
    fs::create_dir_all(machine.join("etc/default")).unwrap();
    fs::write(&settings, "# The package's comments.\n\n#ETCD_NAME=n1\n").unwrap();
    let refuses = |site: &Site, member: &str, message: &str| {
        let before = tree(machine);
        let error = install(site, member, machine).unwrap_err();
        assert!(error.contains(message), "{error}");
        assert_eq!(tree(machine), before);
    };
    fs::create_dir_all(&data).unwrap();
    refuses(&site, "n1", "already has data");
    fs::remove_dir(&data).unwrap();

    assert!(
        install(&site, "n1", machine)
            .unwrap()
            .contains("systemctl start --no-block")
    );
    assert_eq!(
        tree(machine)[&settings],
        (0o600, site.read("members/n1/settings"))
    );
    assert_eq!(
        tree(machine)[&machine.join("etc/quorate/peer.key")].0,
        0o600
    );
    refuses(&site, "n2", "another member or cluster");
    refuses(&Site::with(THREE), "n1", "another member or cluster");

    let edited = site.read("members/n1/settings") + "ETCD_NAME=\"n1\"\n";
    fs::write(&settings, &edited).unwrap();
    site.init("--renew").unwrap();
    assert!(
        !install(&site, "n1", machine)
            .unwrap()
            .contains("systemctl start --no-block")
    );
    let installed = tree(machine);
    assert_eq!(installed[&settings].1, edited);
    assert_eq!(
        installed[&machine.join("etc/quorate/peer.crt")].1,
        site.read("members/n1/peer.crt")
    );

    // A replacement must not start with the settings of the member that it replaces.
    fs::remove_dir_all(site.dir.join("members/n1")).unwrap();
    site.init("--add-member n1=10.0.0.1").unwrap();
    refuses(&site, "n1", "another member or cluster");
}

#[test]
fn the_installer_installs_the_folders_changes_and_keeps_the_machines() {
    let (site, machine) = (Site::with(THREE), tempfile::tempdir().unwrap());
    let (machine, folder) = (machine.path(), site.dir.join("members/n1/settings"));
    let settings = machine.join("etc/default/quorate");
    fs::create_dir_all(machine.join("etc/default")).unwrap();
    let edit = |path: &Path, from: &str, to: &str| {
        let text = fs::read_to_string(path).unwrap();
        assert!(text.contains(from), "{text}");
        fs::write(path, text.replace(from, to)).unwrap();
    };
    let restarts = || {
        install(&site, "n1", machine)
            .unwrap()
            .contains("try-restart")
    };
    let values = || {
        let script = r#". ./etc/default/quorate
            echo "$ETCD_AUTO_COMPACTION_RETENTION,$ETCD_AUTO_COMPACTION_MODE,$OWN,$NEW""#;
        shell("sh", machine, script).unwrap()
    };
    assert!(!restarts());
    edit(&settings, "RETENTION=1h", "RETENTION=2h\nOWN=1");
    edit(&folder, "ETCD_AUTO_COMPACTION_MODE=periodic", "NEW='a b'\r");
    assert!(restarts());
    assert_eq!(values(), "2h,,1,a b\n");
    assert_eq!(tree(machine)[&settings].0, 0o600);
    assert!(!restarts());

    site.init("--replace-member n2=10.0.0.9").unwrap();
    assert!(!restarts());
    assert!(tree(machine)[&settings].1.contains("10.0.0.9"));

    // The installer of 0.2.0 kept no copy.
    fs::remove_file(machine.join("etc/quorate/settings.installed")).unwrap();
    edit(&settings, "NEW='a b'", "");
    assert!(restarts());
    assert_eq!(values(), "2h,,1,a b\n");

    edit(&folder, "NEW='a b'", "NEW='a\nb'");
    let error = install(&site, "n1", machine).unwrap_err();
    assert!(error.contains("more than one line"), "{error}");
    assert_eq!(values(), "2h,,1,a b\n");
}

#[test]
fn replicas_and_replacements_join_by_themselves() {
    let site = Site::with("a=h1 b=h2 c=h3");
    let join = |member| {
        (site.setting(member, "QUORATE_JOIN").replace("https://", "")).replace(":2380", "")
    };
    let printed = site.init("--add-member d=h4 --replica").unwrap();
    assert!(!printed.contains("member add") && !printed.contains("a/install.sh"));
    assert_eq!([join("a"), join("d")], ["", "h1,h2,h3,h4"]);
    assert_eq!(site.setting("d", "QUORATE_ALLOW_JOIN"), "true");

    // Settings from 0.2.0 admit no newcomers.
    let closed = site
        .read("members/b/settings")
        .replace("QUORATE_ALLOW_JOIN=true\n", "");
    fs::write(site.dir.join("members/b/settings"), closed).unwrap();
    let [key, certificate] = ["key", "crt"].map(|it| site.read(&format!("members/a/peer.{it}")));
    let printed = site.init("--replace-member a=10.0.0.5").unwrap();
    assert!(printed.contains("b/install.sh"), "{printed}");
    assert_eq!(site.setting("b", "QUORATE_ALLOW_JOIN"), "true");
    assert_eq!([join("a"), join("d")], ["10.0.0.5,h2,h3,h4"; 2]);
    assert!(!site.read("members/a/settings").contains("h1"));
    let metrics = site.setting("a", "ETCD_LISTEN_METRICS_URLS");
    assert_eq!(metrics, "http://10.0.0.5:2381");
    assert_eq!(site.read("members/a/peer.key"), key);
    assert_ne!(site.read("members/a/peer.crt"), certificate);
    assert!(site.read("clients/root/env").contains("10.0.0.5:2379"));

    site.init("--add-member e=h6").unwrap();
    assert_eq!(join("e"), "");
    site.rejects("--replace-member x", "no member named");
    site.rejects("--replace-member b=h3", "both use");
    Site::with("a=h1").rejects("--replace-member a", "restore a backup");
}
