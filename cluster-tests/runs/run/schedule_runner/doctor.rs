//! Tests `doctor`'s verdict. If it says that a member can be lost, a member is killed, and the rest of the healthy
//! majority must pass a roll call.

use super::ScheduleRunner;
use crate::caller::Caller;
use crate::dial;
use anyhow::{Context as _, Result};
use lab_judges::schedule::Step;
use lab_judges::schedule::fault::{Fault, Who};
use lab_judges::schedule::nemesis::TRUST_DOCTOR;
use lab_judges::schedule::roles::Roles;
use quorate_proto::quorate::DiagnoseRequest;
use quorate_proto::quorate::insight_client::InsightClient;
use rand::seq::SliceRandom as _;
use std::time::Duration;
use tonic::transport::Endpoint;

/// How `doctor` says that the cluster has a member to spare.
const SPARE: &str = "You can lose";
/// The default of `--command-timeout`.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(5);

impl ScheduleRunner {
    /// Kills a member of `core` if `doctor` says that one can be lost.
    ///
    /// `core` is the majority that was healed for the schedule's last act. After the kill, a quorum needs a member
    /// outside `core`, where faults can still be active.
    pub(super) async fn trust_doctor(&mut self, mut core: Vec<usize>, number: usize) -> Result<()> {
        core.shuffle(&mut self.random);
        // Skip the test if any member was damaged, because `doctor` can't know of damage that hasn't been read yet.
        let Some(victim) = core.pop().filter(|_| self.damaged.is_empty()) else {
            return Ok(());
        };
        let asked = *core.first().context("the majority has one member")?;
        let url = self.context.members.url(asked).context("it has left")?;
        let verdict = verdict(url).await;
        let verdict = verdict.with_context(|| format!("doctor got no answer from n{asked}"))?;
        if !verdict.contains(SPARE) {
            return Ok(());
        }
        let who = Who::Node(victim);
        let step = Step {
            at_ms: 0,
            for_ms: 0,
            nemesis: TRUST_DOCTOR.to_owned(),
            fault: Fault::Kill { who },
            awaits_recovery: false,
        };
        let mut window = self.window(number, &step, self.leader.borrow().leader);
        window.text = format!("n{victim} is killed, because n{asked} says: {verdict}");
        window.struck = vec![victim];
        self.strike(number, &step, Roles::in_order(vec![victim]), window);
        self.apply_faults().await?;
        self.call_roll(&core);
        Ok(())
    }
}

/// The first lines that `doctor` prints.
async fn verdict(url: String) -> Result<String> {
    let endpoint = Endpoint::from_shared(url)?.timeout(COMMAND_TIMEOUT);
    let mut client = InsightClient::with_interceptor(dial::lazily(&endpoint), Caller::default());
    let json = client.diagnose(DiagnoseRequest {}).await?.into_inner().json;
    let report: serde_json::Value = serde_json::from_str(&json)?;
    let line = |name: &str| report[name].as_str().with_context(|| format!("no {name}"));
    Ok(format!("{} {}", line("headline")?, line("detail")?))
}
