//! The CAs in the folder `ca`. Each step of their replacement takes effect with one rename, so it can be interrupted.
//!
//! | in `ca` | trusted | issues certificates |
//! |---|---|---|
//! | no folder | the CAs in `ca` | the same |
//! | `trusted/` | both pairs | the old pair |
//! | `issuing/` | both pairs | the new pair |
//! | `final/` | the new pair, which is being copied over the old one | the same |

use crate::authority::{Authority, Issued};
use crate::folder::{self, Folder, exists};
use crate::options::Step;
use anyhow::{Result, bail};
use chrono::{DateTime, Utc};
use quorate_base::env::private::Handover;
use std::path::{Path, PathBuf};

const TRUSTED: &str = "trusted";
const ISSUING: &str = "issuing";
const FINAL: &str = "final";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    Peer,
    Client,
}

impl Role {
    pub(crate) const BOTH: [Self; 2] = [Self::Peer, Self::Client];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Peer => "peer",
            Self::Client => "client",
        }
    }

    /// How the names of this role's CAs begin.
    pub(crate) fn ca_prefix(self) -> String {
        format!("Quorate {} CA ", self.name())
    }

    /// The role of the CA with this name.
    pub(crate) fn of(issuer: &str) -> Option<Self> {
        let mut roles = Self::BOTH.into_iter();
        roles.find(|it| issuer.starts_with(&it.ca_prefix()))
    }
}

struct Pair([Authority; 2]);

impl Pair {
    fn of(make: impl Fn(&str) -> Result<Authority>) -> Result<Self> {
        Ok(Self([make(Role::Peer.name())?, make(Role::Client.name())?]))
    }

    fn files(&self) -> impl Iterator<Item = (String, String)> {
        Role::BOTH.into_iter().zip(&self.0).flat_map(|(role, it)| {
            let file = |kind| format!("{}-ca.{kind}", role.name());
            [
                (file("crt"), it.certificate.clone()),
                (file("key"), it.key()),
            ]
        })
    }

    fn folder(&self) -> Folder {
        self.files()
            .fold(Folder::default(), |folder, (name, text)| {
                match name.ends_with("key") {
                    true => folder.secret(&name, text),
                    false => folder.file(&name, text),
                }
            })
    }
}

pub(crate) struct Authorities {
    path: PathBuf,
    now: DateTime<Utc>,
    old: Pair,
    /// During a replacement, the new CAs and the last step that was taken.
    new: Option<(Pair, Step)>,
}

impl Authorities {
    pub(crate) fn new(path: PathBuf, now: DateTime<Utc>) -> Result<Self> {
        let old = Pair::of(|role| Authority::new(role, now))?;
        Ok(Self {
            path,
            now,
            old,
            new: None,
        })
    }

    pub(crate) fn read(path: PathBuf, now: DateTime<Utc>) -> Result<Self> {
        let pair = |path: &Path| Pair::of(|role| Authority::read(path, role, now));
        let last = path.join(FINAL);
        if exists(&last) {
            let new = pair(&last)?;
            folder::replace(&Vec::from_iter(
                new.files().map(|(name, text)| (path.join(name), text)),
            ))?;
            folder::remove(&last)?;
        }
        let mut new = None;
        for (name, step) in [(TRUSTED, Step::Trust), (ISSUING, Step::Switch)] {
            if exists(&path.join(name)) {
                new = Some((pair(&path.join(name))?, step));
            }
        }
        Ok(Self {
            old: pair(&path)?,
            path,
            now,
            new,
        })
    }

    /// The contents of the folder `ca` for a new cluster.
    pub(crate) fn folder(&self) -> Folder {
        self.old.folder()
    }

    /// The last step of the replacement that is under way.
    pub(crate) fn step(&self) -> Option<Step> {
        self.new.as_ref().map(|it| it.1)
    }

    /// Repeating a step changes nothing.
    pub(crate) fn take_step(&mut self, step: Step) -> Result<()> {
        let at = |name| self.path.join(name);
        match (self.step(), step) {
            (None, Step::Trust) => {
                let _handover = Handover::of(&at(TRUSTED));
                let new = Pair::of(|role| Authority::new(role, self.now))?;
                new.folder().create(&at(TRUSTED))?;
            }
            (Some(Step::Trust), Step::Switch) => folder::rename(&at(TRUSTED), &at(ISSUING))?,
            (Some(Step::Switch), Step::Finish) => folder::rename(&at(ISSUING), &at(FINAL))?,
            (None, Step::Finish) => {}
            (Some(last), _) if last == step => {}
            (None, _) => bail!("no replacement is under way: begin with --replace-ca"),
            (Some(_), _) => {
                bail!("that is not the next step: --replace-ca without a step shows what to do")
            }
        }
        *self = Self::read(self.path.clone(), self.now)?;
        Ok(())
    }

    pub(crate) fn issuer(&self, role: Role) -> &Authority {
        let new = self.new.as_ref().filter(|it| it.1 == Step::Switch);
        &new.map_or(&self.old, |it| &it.0).0[role as usize]
    }

    pub(crate) fn trusted(&self, role: Role) -> impl Iterator<Item = &Authority> {
        let pairs = [&self.old]
            .into_iter()
            .chain(self.new.as_ref().map(|it| &it.0));
        pairs.map(move |it| &it.0[role as usize])
    }

    pub(crate) fn all(&self) -> impl Iterator<Item = &Authority> {
        Role::BOTH.into_iter().flat_map(|it| self.trusted(it))
    }

    pub(crate) fn have_issued(&self, issued: &Issued) -> bool {
        self.all().any(|it| it.name == issued.issuer)
    }

    /// The contents of a CA file.
    pub(crate) fn certificates(&self, role: Role) -> String {
        self.trusted(role)
            .map(|it| it.certificate.as_str())
            .collect()
    }
}
