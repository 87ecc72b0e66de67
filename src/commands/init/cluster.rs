//! The folders of a cluster's members and clients.
//!
//! There is no separate list of them. Each folder describes itself, so adding or removing one takes a single rename.
//! Every command regenerates the files that all folders share, and so also finishes the work of an interrupted command.

use crate::authorities::{Authorities, Role};
use crate::authority::{self, Issued, fingerprint, new_key, read_key};
use crate::folder::{self, Folder, exists, read};
use crate::ledger::{Keys, Ledger};
use crate::lists::Lists;
use crate::member::{Member, check_name};
use crate::settings;
use anyhow::{Context, Result, bail, ensure};
use chrono::{DateTime, NaiveDate, Utc};
use quorate_base::shell::{Target, command};
use rcgen::{CertificateParams, KeyPair};
use std::collections::BTreeSet;
use std::fs::File;
use std::path::{Path, PathBuf};

pub(crate) const ARCHIVE_KEY: &str = "archive.key";
pub(crate) const LEDGER: &str = "issued";
/// Where the folders of revoked members and clients go.
pub(crate) const REVOKED: &str = "revoked";
/// The file with the fingerprints of a member's replaced peer keys. `install.sh` needs them, because it recognizes its
/// member by the peer key on the machine.
const EARLIER_KEYS: &str = "earlier-keys";
const DEFAULT_DAYS: u16 = 730;

/// The place of a certificate and its key.
pub(crate) struct Slot {
    /// Its folder, such as `clients/app`.
    pub(crate) owner: String,
    /// The files' name, without the extension.
    name: &'static str,
    role: Role,
    wanted: CertificateParams,
}

impl Slot {
    fn of_member(member: &Member) -> Result<[Self; 2]> {
        let slot = |name, role, wanted| Self {
            owner: format!("members/{}", member.name),
            name,
            role,
            wanted,
        };
        Ok([
            slot("server", Role::Client, authority::for_server(member)?),
            slot("peer", Role::Peer, authority::for_peer(member)?),
        ])
    }

    fn of_client(name: &str, user: Option<&str>) -> Self {
        Self {
            owner: format!("clients/{name}"),
            name: "client",
            role: Role::Client,
            wanted: authority::for_client(user),
        }
    }
}

pub(crate) struct Cluster {
    pub(crate) dir: String,
    pub(crate) now: DateTime<Utc>,
    pub(crate) authorities: Authorities,
    pub(crate) members: Vec<Member>,
    pub(crate) ledger: Ledger,
    lists: Lists,
    /// Whether the user is waiting for a revocation to take effect, even if an earlier command has written its lists.
    pub(crate) is_revoking: bool,
    /// From `--days`.
    days: Option<u16>,
    /// The earliest expiry among the certificates that this command has issued.
    expires_at: Option<i64>,
    /// Excludes other commands, because two at once could lose a revocation.
    _lock: Option<File>,
}

impl Cluster {
    pub(crate) fn new(
        dir: String,
        members: Vec<Member>,
        now: DateTime<Utc>,
        days: Option<u16>,
    ) -> Result<Self> {
        Ok(Self {
            authorities: Authorities::new(Path::new(&dir).join("ca"), now)?,
            ledger: Ledger::default(),
            lists: Lists::default(),
            is_revoking: false,
            dir,
            now,
            members,
            days,
            expires_at: None,
            _lock: None,
        })
    }

    /// Fails unless the ledger is intact, and has everything that the folder's certificates and lists show.
    pub(crate) fn open(dir: &str, now: DateTime<Utc>, days: Option<u16>) -> Result<Self> {
        let (cluster, defect) = Self::open_damaged(dir, now, days)?;
        let Some(defect) = defect else {
            return Ok(cluster);
        };
        bail!(
            "{dir}/ca/{LEDGER} {defect}. That file says what is revoked, so restore it from your newest copy of the \
             folder. If you have no better copy, run: {}",
            command(&Target::NONE, ["init", "--repair", "--dir", dir])
        )
    }

    /// Also returns what is wrong with the ledger's file. The ledger in memory is then as complete as it can be made.
    pub(crate) fn open_damaged(
        dir: &str,
        now: DateTime<Utc>,
        days: Option<u16>,
    ) -> Result<(Self, Option<String>)> {
        let path = Path::new(dir).join("ca");
        ensure!(
            !matches!(path.try_exists(), Ok(false)),
            "{} does not exist: use --dir to name the folder that `quorate init` wrote",
            path.display()
        );
        let lock = File::open(&path).and_then(|it| it.lock().map(|()| it));
        let lock = lock.with_context(|| format!("cannot lock {}", path.display()))?;
        let members = read_members(dir)?;
        for group in ["ca", "members", "clients"] {
            folder::sweep(&Path::new(dir).join(group), 1)?;
        }
        let authorities = Authorities::read(path, now)?;
        let mut cluster = Self {
            dir: dir.to_owned(),
            now,
            lists: Lists::find(Path::new(dir), &authorities)?,
            is_revoking: false,
            authorities,
            members,
            ledger: Ledger::default(),
            days,
            expires_at: None,
            _lock: Some(lock),
        };
        let defect = cluster.read_ledger()?;
        Ok((cluster, defect))
    }

    fn read_ledger(&mut self) -> Result<Option<String>> {
        let (path, dir) = (self.path("ca").join(LEDGER), Path::new(&self.dir));
        let (has_file, mut defect) = (exists(&path), None);
        if has_file {
            let bytes = std::fs::read(&path);
            let bytes = bytes.with_context(|| format!("cannot read {}", path.display()))?;
            let text = String::from_utf8_lossy(&bytes);
            self.ledger = Ledger::parse(&text, dir).unwrap_or_else(|error| {
                defect = Some(format!("is damaged: {error}"));
                Ledger::salvage(&text, dir)
            });
        }
        for (file, line) in self.evidence()? {
            let what = line
                .revoked_at
                .map_or("the certificate", |_| "a revocation");
            if self.ledger.add(line) {
                defect.get_or_insert_with(|| format!("lacks {what} in {}", file.display()));
            }
        }
        if has_file {
            return Ok(defect);
        }
        // Release 0.1.0 wrote neither a ledger nor lists.
        let has_list = |it: &Member| exists(&self.path("members").join(&it.name).join("peer.crl"));
        let had_file = !self.lists.is_empty() || self.members.iter().any(has_list);
        Ok(had_file.then(|| "is missing".to_owned()))
    }

    /// The lines that the ledger must have, and the file that shows each one.
    fn evidence(&self) -> Result<Vec<(PathBuf, Issued)>> {
        let mut found = Vec::new();
        for slot in self.slots()? {
            found.extend(self.held(&slot).map(|it| (self.file(&slot, "crt"), it)));
        }
        let aside = self.path(REVOKED);
        let aside = aside.is_dir().then(|| folder::list(&aside)).transpose()?;
        let revoked_at = Some(self.seconds()?);
        for folder in aside.unwrap_or_default() {
            // `--revoke` moves clients/app to revoked/clients-app-RANDOM.
            let name = folder.file_name().unwrap_or_default().to_string_lossy();
            let owner = name.rsplit_once('-').and_then(|it| it.0.split_once('-'));
            let Some((group @ ("members" | "clients"), name)) = owner else {
                continue;
            };
            for file in ["server.crt", "peer.crt", "client.crt"].map(|it| folder.join(it)) {
                let held =
                    read(&file).and_then(|it| Issued::parse(&format!("{group}/{name}"), &it));
                found.extend(held.map(|it| (file, Issued { revoked_at, ..it })));
            }
        }
        found.retain(|it| self.authorities.have_issued(&it.1));
        found.extend(self.lists.evidence());
        Ok(found)
    }

    fn seconds(&self) -> Result<u32> {
        let seconds = self.now.timestamp().try_into();
        seconds.context("the system clock is not set")
    }

    pub(crate) fn path(&self, below: &str) -> PathBuf {
        Path::new(&self.dir).join(below)
    }

    fn file(&self, slot: &Slot, extension: &str) -> PathBuf {
        self.path(&format!("{}/{}.{extension}", slot.owner, slot.name))
    }

    /// The certificate that is there now, unless it is unreadable.
    fn held(&self, slot: &Slot) -> Option<Issued> {
        Issued::parse(&slot.owner, &read(&self.file(slot, "crt")).ok()?).ok()
    }

    pub(crate) fn slots(&self) -> Result<Vec<Slot>> {
        let mut slots = Vec::new();
        for member in &self.members {
            slots.extend(Slot::of_member(member)?);
        }
        for folder in folder::list(&self.path("clients"))? {
            let path = folder.join("user");
            let user = read(&path)?;
            let user = Some(user.trim()).filter(|it| !it.is_empty());
            let checked = user.map(check_name).transpose();
            checked.with_context(|| format!("cannot read {}", path.display()))?;
            let name = folder.file_name().unwrap_or_default().to_string_lossy();
            slots.push(Slot::of_client(&name, user));
        }
        Ok(slots)
    }

    /// Whether the slot's certificate is from the CA that currently issues certificates.
    pub(crate) fn is_current(&self, slot: &Slot) -> bool {
        self.held(slot)
            .is_some_and(|it| it.issuer == self.authorities.issuer(slot.role).name)
    }

    /// The certificates in the folders.
    pub(crate) fn all_held(&self) -> Result<Vec<Issued>> {
        Ok(self
            .slots()?
            .iter()
            .filter_map(|it| self.held(it))
            .collect())
    }

    /// Revokes these keys, and returns whose certificates that ends. Fails if one of the certificates that must keep
    /// working has such a key, as after a client's folder was copied.
    pub(crate) fn revoke(&mut self, keys: &Keys, keep: &[Issued]) -> Result<BTreeSet<String>> {
        if let Some(Issued { owner, .. }) = keep.iter().find(|it| keys.contains(&it.key)) {
            bail!(
                "nothing was revoked, because {owner} still uses one of the same keys: first give it its own with \
                 `--renew {owner} --new-keys`, or use `--revoke {owner}` if its folder is gone"
            );
        }
        let now = self.seconds()?;
        Ok(self.ledger.revoke(keys, now))
    }

    /// Whether the steps must bring the lists to all members.
    pub(crate) fn must_install_lists(&self) -> bool {
        self.is_revoking || self.lists.have_new_entries()
    }

    pub(crate) fn expiry(&self) -> NaiveDate {
        let end = self
            .expires_at
            .and_then(|it| DateTime::from_timestamp(it, 0));
        end.unwrap_or(self.now).date_naive()
    }

    /// Without `--days`, a certificate lasts as long as the one before it, or else as long as a member's.
    fn issue(&mut self, slot: &Slot, key: &KeyPair) -> Result<String> {
        let of_member = (self.ledger.certificates()).rfind(|it| it.owner.starts_with("members/"));
        let usual = self.held(slot).as_ref().or(of_member).map(|it| it.days);
        let days = self.days.or(usual).unwrap_or(DEFAULT_DAYS);
        let certificate =
            self.authorities
                .issuer(slot.role)
                .issue(slot.wanted.clone(), key, days)?;
        let issued = Issued::parse(&slot.owner, &certificate)?;
        ensure!(
            !self.ledger.has_revoked_key_of(&issued),
            "the key in {}/{} is revoked: move that folder away, or add --new-keys",
            self.dir,
            slot.owner
        );
        self.expires_at = Some(issued.expires_at.min(self.expires_at.unwrap_or(i64::MAX)));
        self.ledger.add(issued);
        Ok(certificate)
    }

    fn with_pair(&mut self, folder: Folder, slot: &Slot) -> Result<Folder> {
        let key = new_key()?;
        let folder = folder.file(&format!("{}.crt", slot.name), self.issue(slot, &key)?);
        Ok(folder.secret(&format!("{}.key", slot.name), key.serialize_pem()))
    }

    /// The files that are the same in every member's folder.
    fn common_files(&mut self) -> Result<Vec<(String, String)>> {
        let now = self.seconds()?;
        let issuers = Vec::from_iter(self.authorities.all().map(|it| it.name.as_str()));
        self.ledger.revoke_unused_keys(&issuers, now);
        let mut files = vec![
            ("install.sh".to_owned(), settings::INSTALL_SCRIPT.to_owned()),
            ("serve.sh".to_owned(), settings::SERVE_SCRIPT.to_owned()),
        ];
        for role in Role::BOTH {
            let lists = self.authorities.trusted(role);
            let lists = lists.map(|it| self.lists.text(it, &self.ledger));
            let lists = lists.collect::<Result<String>>()?;
            // The revocation lists are written first, because the new `serve.sh` needs them.
            files.insert(0, (format!("{}.crl", role.name()), lists));
            files.push((
                format!("{}-ca.crt", role.name()),
                self.authorities.certificates(role),
            ));
        }
        Ok(files)
    }

    pub(crate) fn member_folder(
        &mut self,
        member: &Member,
        settings: String,
        archive_key: Option<&str>,
    ) -> Result<Folder> {
        let folder = archive_key.map(|key| Folder::default().secret(ARCHIVE_KEY, key));
        let mut folder = (folder.unwrap_or_default())
            .file("address", format!("{member}\n"))
            .secret("settings", settings);
        for (name, text) in self.common_files()? {
            folder = folder.file(&name, text);
        }
        Slot::of_member(member)?
            .iter()
            .try_fold(folder, |folder, slot| self.with_pair(folder, slot))
    }

    pub(crate) fn client_folder(&mut self, name: &str, is_user: bool) -> Result<Folder> {
        let user = is_user.then_some(name);
        let slot = Slot::of_client(name, user);
        let path = std::path::absolute(self.path(&slot.owner))
            .context("cannot find the current directory")?;
        let Some(path) = path.to_str() else {
            bail!("the path {path:?} is not valid UTF-8: choose another folder with --dir");
        };
        let folder = Folder::default()
            .file("user", format!("{}\n", user.unwrap_or_default()))
            .file("env", settings::for_client(path, &self.members))
            .file("client-ca.crt", self.authorities.certificates(Role::Client));
        self.with_pair(folder, &slot)
    }

    /// Issues new certificates for `slots`. An interruption can leave a new key with the old certificate, but repeating
    /// the command makes them match again.
    pub(crate) fn renew(&mut self, slots: &[Slot], has_new_keys: bool) -> Result<()> {
        let mut files = Vec::new();
        for slot in slots {
            let path = self.file(slot, "key");
            let key = if has_new_keys {
                new_key()?
            } else {
                read_key(&path)?
            };
            if has_new_keys
                && slot.role == Role::Peer
                && let Ok(old) = read(&path)
            {
                let list = path.with_file_name(EARLIER_KEYS);
                let earlier = read(&list).unwrap_or_default();
                files.push((list, format!("{earlier}{}\n", fingerprint(old.as_bytes()))));
            }
            files.extend(has_new_keys.then(|| (path, key.serialize_pem())));
            files.push((self.file(slot, "crt"), self.issue(slot, &key)?));
        }
        self.publish()?;
        folder::replace(&files)
    }

    /// Saves the ledger, and brings every folder's CAs, revocation lists and scripts up to date. Call this before
    /// writing a certificate, because one that is missing from the ledger could never be revoked.
    pub(crate) fn publish(&mut self) -> Result<()> {
        let common = self.common_files()?;
        self.ledger.0.retain(|it| self.authorities.have_issued(it));
        let mut files = vec![(self.path("ca").join(LEDGER), self.ledger.text()?)];
        for folder in folder::list(&self.path("members"))? {
            files.extend(
                common
                    .iter()
                    .map(|(name, text)| (folder.join(name), text.clone())),
            );
        }
        for folder in folder::list(&self.path("clients"))? {
            files.push((
                folder.join("client-ca.crt"),
                self.authorities.certificates(Role::Client),
            ));
        }
        folder::replace(&files)
    }

    /// Brings the members' settings and the clients' endpoints up to date, after the member `name` has come or gone.
    pub(crate) fn update_members(&self, name: &str) -> Result<()> {
        self.edit_settings(|it| settings::with_members(it, &self.members, name))?;
        self.edit_settings(|it| settings::with_contacts(it, &self.members))?;
        let mut files = Vec::new();
        for path in folder::list(&self.path("clients"))?
            .iter()
            .map(|it| it.join("env"))
        {
            if exists(&path) {
                let variables = settings::with_endpoints(&read(&path)?, &self.members);
                files.push((path, variables));
            }
        }
        folder::replace(&files)
    }

    pub(crate) fn edit_settings(&self, edit: impl Fn(&str) -> String) -> Result<()> {
        let mut files = Vec::new();
        for path in self.members.iter().map(|it| self.settings_file(it)) {
            if exists(&path) {
                let edited = edit(&read(&path)?);
                files.push((path, edited));
            }
        }
        folder::replace(&files)
    }

    fn settings_file(&self, member: &Member) -> PathBuf {
        self.path("members").join(&member.name).join("settings")
    }

    pub(crate) fn settings_of(&self, member: &Member) -> Result<String> {
        read(&self.settings_file(member))
    }
}

fn read_members(dir: &str) -> Result<Vec<Member>> {
    let mut members = Vec::new();
    for folder in folder::list(&Path::new(dir).join("members"))? {
        let path = folder.join("address");
        let member = read(&path)?.trim().parse::<Member>();
        let member = member.with_context(|| format!("cannot read {}", path.display()))?;
        ensure!(
            folder.ends_with(&member.name),
            "{} belongs to the member {}: rename it, or move it out of {dir}/members",
            folder.display(),
            member.name
        );
        members.push(member);
    }
    ensure!(
        !members.is_empty(),
        "{dir}/members is empty: copy the members' folders back into it"
    );
    Ok(members)
}
