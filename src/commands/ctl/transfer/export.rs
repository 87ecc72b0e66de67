//! `export`: prints the keys under a prefix, as they were at one revision.

use super::line;
use crate::archive_progress::Meter;
use crate::kv::range;
use crate::options::Export;
use crate::outcome::{Done, Failure, complain, write_out};
use crate::past::{Pages, current_revision};
use crate::print::counted;
use crate::session::Session;
use quorate_proto::quorate::DiffRequest;
use std::os::unix::ffi::OsStrExt;

const PIECE_BYTES: usize = 64 << 10;

pub(crate) async fn export(session: &Session, options: &Export) -> Result<Done, Failure> {
    let client = session.client().await?;
    let (key, range_end) = range(&options.prefix, None, true, false);
    let revision = current_revision(client, &key).await?;
    let keys = DiffRequest {
        key,
        range_end,
        ..DiffRequest::default()
    };
    let (mut pairs, meter) = (Pages::new(client, &keys, revision, true), Meter::start());
    let (mut text, mut exported, mut left_out) = (line::first(options.prefix.as_bytes()), 0, 0);
    while let Some(pair) = pairs.next().await? {
        if pair.lease != 0 && !options.leased {
            left_out += 1;
            continue;
        }
        exported += 1;
        text += &line::of_pair(&pair);
        if text.len() >= PIECE_BYTES {
            write_out(std::mem::take(&mut text).as_bytes())?;
            meter.show(format_args!("exported {exported} keys so far"));
        }
    }
    // `Done` wouldn't turn a failed write into an exit code.
    write_out((text + line::LAST).as_bytes())?;
    let exported = counted(exported, "key");
    complain(&format!("exported {exported} at revision {revision}"));
    if left_out > 0 {
        let keys = counted(left_out, "key");
        complain(&format!(
            "left out {keys} with a lease (--leased exports such keys)"
        ));
    }
    Ok(Done::default())
}
