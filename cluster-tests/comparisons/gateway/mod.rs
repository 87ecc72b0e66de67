//! Compares the JSON gateway with a real etcd's, by sending the HTTP requests in `requests.txt` to both in lockstep.
//! For errors, only the status, code and text are compared.

pub mod request;

use super::call::Call;
use super::lockstep::{Lockstep, Outcome};
use super::members::SLOW_TIMERS;
use super::step::Step;
use anyhow::Result;
use lab_runs::cluster::program::Program;
use request::HttpRequest;
use std::path::Path;

const REQUESTS: &str = include_str!("requests.txt");

/// Sends every request to both Quorate and etcd, and compares the responses.
pub async fn run(dir: &Path) -> Result<()> {
    // Use one member, because some responses list all members.
    let mut lockstep =
        Lockstep::start(Program::Quorate, 1, &dir.join("gateway"), SLOW_TIMERS).await?;
    let (mut same, mut excused) = (0, 0);
    for line in REQUESTS
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        let request = Step::Call(Call::Http(HttpRequest::parse(line)));
        match lockstep.execute(&request, 1).await? {
            Outcome::Answered(_, Some(why)) => {
                println!("  {line}: {why}");
                excused += 1;
            }
            _ => same += 1,
        }
    }
    println!("gateway: {same} equal answers, {excused} known exceptions");
    lockstep.close()
}
