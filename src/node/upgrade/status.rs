//! The state of an upgrade, as `upgrade status`, `doctor`, the metrics and the page show it.

use super::plan::{Outlook, View};
use quorate_base::telemetry::time_text;
use quorate_store::mvcc::{FeatureLevel, feature_level};
use serde::{Deserialize, Serialize};

/// Scripts read this as JSON, so the fields are stable.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpgradeStatus {
    pub level: FeatureLevel,
    /// The highest level of the member that was asked.
    pub supported_level: FeatureLevel,
    pub is_held: bool,
    /// When the week's wait ends and the level rises, in milliseconds since 1970. `None` unless that wait is the only
    /// obstacle.
    pub rises_at_ms: Option<u64>,
    /// All of the above, for people.
    pub summary: String,
}

/// The result of the `upgrade` commands.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UpgradeOverview {
    #[serde(flatten)]
    pub status: UpgradeStatus,
    /// Sorted by name.
    pub members: Vec<MemberBuild>,
}

/// The optional fields are `None` for a member that doesn't respond. So is the commit if the member doesn't know it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemberBuild {
    pub name: String,
    pub id: String,
    pub version: Option<String>,
    pub commit: Option<String>,
    pub supported_level: Option<FeatureLevel>,
}

impl UpgradeStatus {
    pub(super) fn of(view: &View<'_>) -> Self {
        let (level, top, outlook) = (view.level, view.top, view.outlook());
        let way_back = "Until then, members can return to the previous release.";
        let next = match &outlook {
            Outlook::Complete => "This is the highest level of this release.".to_owned(),
            Outlook::New | Outlook::Due => format!("It is about to rise to {top}."),
            // Below its own level, the previous release stores the hold too.
            Outlook::Held if level >= feature_level::PREVIOUS && !view.older().is_empty() => {
                format!(
                    "It is held until `quorate upgrade finish`. Members of the previous release ({}) don't store the hold, \
                     so repeat it if you replace all the others.",
                    view.older().join(", ")
                )
            }
            Outlook::Held => format!("It is held until `quorate upgrade finish`. {way_back}"),
            Outlook::Older(names) => format!(
                "It rises to {top} seven days after the last member is upgraded. Still to upgrade: {}.",
                names.join(", ")
            ),
            Outlook::Until(end_ms) => format!(
                "It rises to {top} at {}, or with `quorate upgrade finish`. {way_back}",
                time_text(*end_ms)
            ),
            Outlook::Silent(names) => format!(
                "It can't rise to {top} until every member responds. Not responding: {}.",
                names.join(", ")
            ),
        };
        Self {
            level,
            supported_level: top,
            is_held: outlook == Outlook::Held,
            rises_at_ms: match outlook {
                Outlook::Until(end_ms) => Some(end_ms),
                _ => None,
            },
            summary: format!("The cluster is at feature level {level}. {next}"),
        }
    }
}
