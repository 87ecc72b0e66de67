//! Keeps a restored CronJob from starting a job at once.
//!
//! Its controller counts missed runs from the last run, using the restored schedule. So a daily job that has already
//! run at its new hour would run again for the old one, and the concurrency policy `Replace` would stop a running job.

use super::options::Include;
use super::plan::{Plan, Stage};
use super::text::arguments;
use crate::kubernetes::hazards;

/// The shell fills in the time, because another run can become due between the report and the commands.
const COUNT_FROM_NOW: &str = r#"'{"status":{"lastScheduleTime":"'"$(date -u +%FT%TZ)"'"}}'"#;

pub(super) fn skip_missed_runs(plan: &mut Plan, is_live: bool) {
    let late = plan.objects.iter().filter(|(_, found)| {
        let now = found.now.as_ref();
        found.exists && now.is_some_and(|now| hazards::may_catch_up(&found.object, now))
    });
    for location in late.map(|it| it.0.clone()).collect::<Vec<_>>() {
        if plan.includes(Include::Jobs) {
            let text = "starts a job at once if its restored schedule was due after its last run.";
            plan.warn(&location, text);
            continue;
        }
        let flag = Include::Jobs.flag();
        let text = format!(
            "waits for its next scheduled time, because catching up could repeat or replace a job. To start a missed run, add {flag}."
        );
        plan.warn(&location, &text);
        let object = arguments(&location);
        let condition = if is_live { "" } else { "    # if it exists" };
        let patch = format!(
            "kubectl patch {object} --subresource=status --type=merge -p {COUNT_FROM_NOW}{condition}"
        );
        plan.run(Stage::Prepare, patch);
    }
}
