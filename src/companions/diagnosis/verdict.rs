//! The result of a diagnosis. Scripts read these types as JSON, so their fields and names are stable.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The word in [`Verdict::unhealthy`] for a member that the network keeps from the leader or a majority.
pub(super) const CUT_OFF: &str = "cut off";

macro_rules! kinds {
    ($($kind:ident $name:literal,)*) => {
        /// Causes come before their symptoms, because findings of equal severity are listed in this order.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Kind { $($kind),* }

        /// The name of each [`Kind`]. `docs/troubleshooting.md` has an entry for each.
        pub const KINDS: &[&str] = &[$($name),*];
    };
}

kinds! {
    CertificateExpired "certificate-expired",
    HistoriesDiffer "histories-differ",
    Repairing "repairing",
    NoQuorum "no-quorum",
    Corrupt "corrupt",
    Unfilled "unfilled",
    QuotaExceeded "quota-exceeded",
    DiskFull "disk-full",
    StaleAlarm "stale-alarm",
    DiskHung "disk-hung",
    MemberDown "member-down",
    MemberStopped "member-stopped",
    StateDamaged "state-damaged",
    CertificateUnusable "certificate-unusable",
    CertificateRejected "certificate-rejected",
    ConnectionLimit "connection-limit",
    MemberRestarting "member-restarting",
    LargePacketsLost "large-packets-lost",
    NoEntries "no-entries",
    BrokenLink "broken-link",
    MemberPaused "member-paused",
    SlowDisk "slow-disk",
    SlowLink "slow-link",
    NoLeader "no-leader",
    MemberStalled "member-stalled",
    MemberBehind "member-behind",
    NoSpare "no-spare",
    NameServerSilent "name-server-silent",
    ClocksDiffer "clocks-differ",
    CertificateExpiring "certificate-expiring",
    QuotaHistory "quota-history",
    QuotaLow "quota-low",
    PrefixQuotaLow "prefix-quota-low",
    DiskLow "disk-low",
    Repaired "repaired",
    AuditLinesLost "audit-lines-lost",
    UndoShortened "undo-shortened",
    ArchiveBehind "archive-behind",
    ArchiveUnreachable "archive-unreachable",
    ArchiveDamaged "archive-damaged",
    ArchiveUnverified "archive-unverified",
    RevocationListUnknown "revocation-list-unknown",
    RevocationsDiffer "revocations-differ",
    RevocationsKept "revocations-kept",
    RevocationsUnsaved "revocations-unsaved",
    SettingsDiffer "settings-differ",
    Unconfirmed "unconfirmed",
}

impl Kind {
    pub fn name(self) -> &'static str {
        KINDS[self as usize]
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Severity {
    /// Needs attention, but costs no redundancy yet.
    #[default]
    Warning,
    /// The cluster serves, with less redundancy than it should have.
    Degraded,
    /// Writes are blocked or rejected, or a revocation list is of unknown origin.
    Critical,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Health {
    /// There are no findings.
    Healthy,
    AtRisk,
    #[default]
    Down,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Finding {
    /// One of [`KINDS`]. It is text, so that a client can show the findings of a newer member.
    pub kind: String,
    pub severity: Severity,
    /// The names of the members at fault.
    pub members: Vec<String>,
    /// What is wrong.
    pub headline: String,
    pub evidence: String,
    /// The evidence that names clients. Only the log and the root role get it.
    #[serde(skip)]
    pub private_evidence: String,
    /// The one thing to do first.
    pub next: String,
    /// What to do if that isn't enough.
    pub steps: Vec<String>,
    /// The commands for all of these, without the program and its connection flags. They contain no text from users.
    pub commands: Vec<String>,
}

impl Finding {
    /// A critical finding that names no member, for when none has answered.
    pub fn critical(kind: &str, headline: &str, mut evidence: String, next: &str) -> Self {
        evidence.truncate(evidence.trim_end().len());
        Self {
            kind: kind.to_owned(),
            severity: Severity::Critical,
            headline: headline.to_owned(),
            evidence,
            next: next.to_owned(),
            ..Self::default()
        }
    }

    pub(super) fn full_evidence(&self) -> String {
        match self.private_evidence.as_str() {
            "" => self.evidence.clone(),
            private => format!("{} {private}", self.evidence),
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Verdict {
    pub health: Health,
    /// A few words, such as "At risk".
    pub status: String,
    pub headline: String,
    pub detail: String,
    /// The worst first, and causes before their symptoms.
    pub findings: Vec<Finding>,
    /// A word or two for each member that isn't known to be healthy, by its ID in 16 hex digits.
    pub unhealthy: BTreeMap<String, String>,
}
