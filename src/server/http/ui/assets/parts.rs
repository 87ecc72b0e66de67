//! The page's files, concatenated in dependency order into one stylesheet and one script. There is no build step.

pub(super) const INDEX: &str = include_str!("index.html");
pub(super) const STYLE: &str = concat!(
    include_str!("tokens.css"),
    include_str!("base.css"),
    include_str!("page.css"),
);
pub(super) const SCRIPT: &str = concat!(
    include_str!("base.js"),
    include_str!("calls.js"),
    include_str!("grants.js"),
    include_str!("feed.js"),
    include_str!("verdict.js"),
    include_str!("space.js"),
    include_str!("archive.js"),
    include_str!("logs.js"),
    include_str!("charts.js"),
    include_str!("activity.js"),
    include_str!("storm.js"),
    include_str!("overview.js"),
    include_str!("values.js"),
    include_str!("tree.js"),
    include_str!("editor.js"),
    include_str!("keys.js"),
    include_str!("past.js"),
    include_str!("timeline.js"),
    include_str!("obstacles.js"),
    include_str!("undo.js"),
    include_str!("undoing.js"),
    include_str!("history.js"),
    include_str!("watch.js"),
    include_str!("leases.js"),
    include_str!("members.js"),
    include_str!("login.js"),
    include_str!("page.js"),
);
