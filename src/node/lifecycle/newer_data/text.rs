//! What a waiting member says, and the codes for `--keep-own-data`.

use crate::Deployment;
use crate::lifecycle::progress::Successor;
use quorate_archive::succession::{Heir, Shortfall};
use quorate_base::config::Config;
use quorate_base::types::Position;
use quorate_directory::keep_own_setting;

pub(super) fn shortfall_code(shortfall: Shortfall) -> String {
    format!(
        "archive-{:x}-{}",
        shortfall.line.random, shortfall.archived.revision
    )
}

/// Forcing extends the log, so the code doesn't apply to a later accident.
pub(super) fn unread_code(last: Position) -> String {
    format!("archive-unread-{}-{}", last.term, last.index)
}

pub(super) fn unread(config: &Config, code: String) -> String {
    format!(
        "--force-new-cluster could lose writes: this member cannot read the archive, which may have newer ones. Make the \
         archive readable, and restart this member. To continue with only this member's data, add {}",
        keep_own_setting(config, code)
    )
}

pub(super) fn superseded(config: &Config, successor: &Successor) -> String {
    let rejoin = Deployment::of(config).advice(
        "move this data directory aside, and put that cluster's directory back or replace this member",
        "delete this pod and its volume",
    );
    let how = match successor.heir {
        Heir::Restored(restoration) => restoration.to_string(),
        Heir::Kept(line) => format!("chosen with --keep-own-data (timeline {line})"),
    };
    format!(
        "this member's data was superseded: {} shows that its cluster's peer URLs were taken over by a cluster that was \
         {how}. To keep that cluster, {rejoin}. Going back to this data loses that cluster's writes, and revisions can \
         fall, so clients must be restarted. To go back, stop that cluster and restart the old members with {}",
        successor.peer.as_deref().unwrap_or("the archive"),
        keep_own_setting(config, successor.heir.code())
    )
}

pub(super) fn behind(config: &Config, shortfall: Shortfall) -> String {
    let Shortfall {
        line,
        archived,
        own,
    } = shortfall;
    format!(
        "--force-new-cluster would lose writes: this member is at about revision {own}, but the archive reaches \
         {archived}. To keep them, move this data directory aside, remove the flag, and restore the archive, either \
         automatically or with `quorate snapshot restore URL --line {line}`. To lose them, add {}",
        keep_own_setting(config, shortfall_code(shortfall))
    )
}
