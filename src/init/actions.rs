//! Creates a cluster's folder, adds members and clients to it, and renews its certificates.
//!
//! There is no separate list of members or clients. Each folder describes itself, so adding one takes a single rename,
//! and deleting a folder removes it.

use crate::authority::{self, Authority, new_key, random_text, read_key};
use crate::folder::{self, Folder, exists, read};
use crate::member::{Member, check_name};
use crate::options::Options;
use crate::settings::{self, Archive};
use crate::steps;
use anyhow::{Context, Result, bail, ensure};
use chrono::{DateTime, NaiveDate, Utc};
use quorate_base::env::private::Handover;
use std::path::{Path, PathBuf};

const ARCHIVE_KEY: &str = "archive.key";

/// Does what `options` ask for, and returns the remaining steps to print.
pub fn run(options: &Options) -> Result<String> {
    run_at(options, Utc::now())
}

pub(crate) fn run_at(options: &Options, now: DateTime<Utc>) -> Result<String> {
    let dir = printable(&options.dir)?;
    let open = || Cluster::open(&dir, now, options.days);
    if let Some(member) = &options.add_member {
        open()?.add_member(&member.parse()?)
    } else if let Some(name) = &options.add_client {
        open()?.add_client(name, !options.no_user)
    } else if options.renew {
        open()?.renew()
    } else {
        create(dir, options, now)
    }
}

/// The folder's path in a form that can be printed, and that no command takes for a flag.
fn printable(dir: &str) -> Result<String> {
    ensure!(
        !dir.is_empty() && !dir.contains(char::is_control),
        "invalid --dir {dir:?}: it cannot be empty or contain control characters"
    );
    let prefix = if dir.starts_with('-') { "./" } else { "" };
    let path = PathBuf::from_iter(Path::new(dir).components());
    Ok(format!("{prefix}{}", path.display()))
}

fn create(dir: String, options: &Options, now: DateTime<Utc>) -> Result<String> {
    ensure!(
        !options.members.is_empty(),
        "name the members, as in: quorate init n1=10.0.0.1 n2=10.0.0.2 n3=10.0.0.3"
    );
    let mut members = Vec::new();
    for text in &options.members {
        let member: Member = text.parse()?;
        members.iter().try_for_each(|it| member.check_against(it))?;
        members.push(member);
    }
    let archive = options.archive.as_deref().map(Archive::parse).transpose()?;
    ensure!(
        !exists(Path::new(&dir)),
        "{dir} already exists. For a new cluster, choose another folder with --dir. \
         For an existing one, use --add-member, --add-client or --renew"
    );
    let cluster = Cluster {
        dir,
        peer_ca: Authority::new("peer", now, options.days)?,
        client_ca: Authority::new("client", now, options.days)?,
        members,
    };
    let Cluster { dir, members, .. } = &cluster;
    let shared = settings::shared(&random_text::<16>()?, archive.as_ref());
    let key = archive.is_some().then(settings::archive_key);
    let mut machines = Folder::default();
    for member in members {
        let settings = settings::for_member(member, members, "new", &shared);
        let folder = cluster.member_folder(member, settings, key.as_deref())?;
        machines = machines.folder(&member.name, folder);
    }
    let authorities = Folder::default()
        .file("peer-ca.crt", &cluster.peer_ca.certificate)
        .secret("peer-ca.key", cluster.peer_ca.key())
        .file("client-ca.crt", &cluster.client_ca.certificate)
        .secret("client-ca.key", cluster.client_ca.key());
    let root = cluster.client_folder("root", true)?;
    let root = root.secret("password", random_text::<16>()? + "\n");
    Folder::default()
        .file(".gitignore", "*\n")
        .folder("ca", authorities)
        .folder("members", machines)
        .folder("clients", Folder::default().folder("root", root))
        .create(Path::new(dir))?;
    Ok(steps::created(
        dir,
        members,
        archive.as_ref(),
        cluster.expiry(),
    ))
}

struct Cluster {
    dir: String,
    peer_ca: Authority,
    client_ca: Authority,
    members: Vec<Member>,
}

impl Cluster {
    fn open(dir: &str, now: DateTime<Utc>, days: u16) -> Result<Self> {
        let authorities = Path::new(dir).join("ca");
        ensure!(
            !matches!(authorities.try_exists(), Ok(false)),
            "{} does not exist: use --dir to name the folder that `quorate init` wrote",
            authorities.display()
        );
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
        Ok(Self {
            dir: dir.to_owned(),
            peer_ca: Authority::read(&authorities, "peer", now, days)?,
            client_ca: Authority::read(&authorities, "client", now, days)?,
            members,
        })
    }

    fn path(&self, group: &str, name: &str) -> PathBuf {
        Path::new(&self.dir).join(group).join(name)
    }

    fn expiry(&self) -> NaiveDate {
        let end = self.peer_ca.issues_until.min(self.client_ca.issues_until);
        end.date_naive()
    }

    fn member_folder(
        &self,
        member: &Member,
        settings: String,
        archive_key: Option<&str>,
    ) -> Result<Folder> {
        let (server_key, peer_key) = (new_key()?, new_key()?);
        let server = self
            .client_ca
            .issue(authority::for_server(member)?, &server_key)?;
        let peer = self
            .peer_ca
            .issue(authority::for_peer(member)?, &peer_key)?;
        let folder = archive_key.map(|key| Folder::default().secret(ARCHIVE_KEY, key));
        Ok(folder
            .unwrap_or_default()
            .file("address", format!("{member}\n"))
            .secret("settings", settings)
            .file("install.sh", settings::INSTALL_SCRIPT)
            .file("serve.sh", settings::SERVE_SCRIPT)
            .file("client-ca.crt", &self.client_ca.certificate)
            .file("server.crt", server)
            .secret("server.key", server_key.serialize_pem())
            .file("peer-ca.crt", &self.peer_ca.certificate)
            .file("peer.crt", peer)
            .secret("peer.key", peer_key.serialize_pem()))
    }

    fn client_folder(&self, name: &str, is_user: bool) -> Result<Folder> {
        let path = std::path::absolute(self.path("clients", name))
            .context("cannot find the current directory")?;
        let Some(path) = path.to_str() else {
            bail!("the path {path:?} is not valid UTF-8: choose another folder with --dir");
        };
        let (key, user) = (new_key()?, is_user.then_some(name));
        let certificate = self.client_ca.issue(authority::for_client(user), &key)?;
        Ok(Folder::default()
            .file("user", format!("{}\n", user.unwrap_or_default()))
            .file("env", settings::for_client(path, &self.members))
            .file("client-ca.crt", &self.client_ca.certificate)
            .file("client.crt", certificate)
            .secret("client.key", key.serialize_pem()))
    }

    /// The path for a new member's or client's folder.
    fn unused_path(&self, group: &str, name: &str) -> Result<PathBuf> {
        let path = self.path(group, name);
        ensure!(
            !exists(&path),
            "{} already exists. To renew its certificates, use --renew. To replace it, move it out of {} first",
            path.display(),
            self.dir
        );
        Ok(path)
    }

    fn add_member(&self, member: &Member) -> Result<String> {
        let path = self.unused_path("members", &member.name)?;
        self.members
            .iter()
            .try_for_each(|it| member.check_against(it))?;
        let source = &self.members.first().context("no members")?.name;
        let shared = settings::inherited(&read(&self.path("members", source).join("settings"))?);
        let all = [&self.members[..], std::slice::from_ref(member)].concat();
        let settings = settings::for_member(member, &all, "existing", &shared);
        let key = self.path("members", source).join(ARCHIVE_KEY);
        let key = exists(&key).then(|| read(&key)).transpose()?;
        let _handover = Handover::of(&path);
        (self.member_folder(member, settings, key.as_deref())?).create(&path)?;
        Ok(steps::added_member(
            &self.dir,
            member,
            &self.members,
            source,
            self.expiry(),
        ))
    }

    fn add_client(&self, name: &str, is_user: bool) -> Result<String> {
        check_name(name)?;
        let path = self.unused_path("clients", name)?;
        let _handover = Handover::of(&path);
        self.client_folder(name, is_user)?.create(&path)?;
        Ok(steps::added_client(
            &self.dir,
            name,
            &self.members,
            is_user,
            self.expiry(),
        ))
    }

    /// Keeps the keys, so that each certificate matches its key at every moment, even if this is interrupted.
    fn renew(&self) -> Result<String> {
        let mut renewed = Vec::new();
        let mut issue = |authority: &Authority, wanted, path: PathBuf| {
            let key = read_key(&path.with_extension("key"))?;
            renewed.push((path, authority.issue(wanted, &key)?));
            anyhow::Ok(())
        };
        for member in &self.members {
            let folder = self.path("members", &member.name);
            let (server, peer) = (authority::for_server(member)?, authority::for_peer(member)?);
            issue(&self.client_ca, server, folder.join("server.crt"))?;
            issue(&self.peer_ca, peer, folder.join("peer.crt"))?;
        }
        for folder in folder::list(&Path::new(&self.dir).join("clients"))? {
            let path = folder.join("user");
            let user = read(&path)?;
            let user = Some(user.trim()).filter(|it| !it.is_empty());
            let checked = user.map(check_name).transpose();
            checked.with_context(|| format!("cannot read {}", path.display()))?;
            issue(
                &self.client_ca,
                authority::for_client(user),
                folder.join("client.crt"),
            )?;
        }
        let _handovers = Vec::from_iter(renewed.iter().map(|it| Handover::of(&it.0)));
        folder::replace(&renewed)?;
        Ok(steps::renewed(&self.dir, &self.members, self.expiry()))
    }
}
