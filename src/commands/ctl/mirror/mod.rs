//! `make-mirror`: makes a prefix of another cluster equal to one of this cluster, and keeps it so. Unlike `adopt`, it keeps
//! no revisions or lease IDs.
//!
//! * [`extra`]: the keys that only the destination has.
//! * [`leases`]: the leases of the copied keys.
//! * [`pages`]: reads a range. [`sides`]: the two clusters and their prefixes.

mod extra;
mod leases;
mod pages;
mod sides;

use super::kv::bytes_of;
use super::options::{Global, MakeMirror};
use super::outcome::{Done, Failure, complain, write_out};
use super::print::counted;
use super::session::dial_log::DialLog;
use super::session::{Session, password};
use super::terminal::{own_name, word};
use bytes::Bytes;
use leases::Leases;
use pages::Pages;
use quorate_base::types::{LeaseId, Revision};
use quorate_client::{Client, ClientError, Reason, Watch};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest,
    WatchCreateRequest,
};
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};
use sides::{Sides, under};
use std::cell::Cell;
use std::time::Duration;

const REPORT_EVERY: Duration = Duration::from_secs(30);
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The default timeout is long, so that a mirror outlasts an outage of either cluster.
const TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

struct Mirror {
    sides: Sides,
    leases: Leases,
    keeps_leases: bool,
    has_met_lease: Cell<bool>,
    written: Cell<usize>,
    /// The header of the destination's last answer to a write.
    last_write: Cell<ResponseHeader>,
}

pub(super) async fn run(session: &Session, options: &MakeMirror) -> Result<Done, Failure> {
    if !matches!(options.arguments.as_slice(), [only] if !only.trim().is_empty()) {
        return Err(Failure::bad_arguments(
            "make-mirror takes one destination argument",
        ));
    }
    let prefix = options.prefix.as_deref().unwrap_or_default();
    let new_prefix = match options.dest_prefix.as_deref().filter(|it| !it.is_empty()) {
        Some(_) if options.no_dest_prefix => {
            return Err(Failure::bad_arguments(
                "`--dest-prefix` and `--no-dest-prefix` cannot be set at the same time, choose one",
            ));
        }
        None if options.no_dest_prefix => Bytes::new(),
        given => bytes_of(given.unwrap_or(prefix)),
    };
    let flags = destination_flags(&session.global, options)?;
    let destination = Session::open(&session.env, flags, DialLog::default(), false).await?;
    let (source, destination) = (connect(session).await?, connect(&destination).await?);
    // Scripts that call etcdctl get its behavior, with warnings.
    let is_etcdctl = own_name() == "etcdctl";
    let mirror = Mirror {
        leases: Leases::new(source.clone(), destination.clone()),
        sides: Sides {
            source,
            destination,
            prefix: bytes_of(prefix),
            new_prefix,
        },
        keeps_leases: !options.without_lease && !is_etcdctl,
        has_met_lease: Cell::new(false),
        written: Cell::new(0),
        last_write: Cell::default(),
    };
    let mirroring = Box::pin(async {
        let sides = &mirror.sides;
        sides.check_apart(options.prune, &session.env).await?;
        let revision = mirror.source_revision().await?;
        let start = if options.rev > 1 {
            check_start(options.rev, revision, is_etcdctl)?;
            if mirror.keeps_leases {
                // The leases of an earlier run are no longer renewed.
                mirror.copy(0, |lease| lease != 0).await?;
            }
            options.rev
        } else {
            mirror
                .settle_extra_keys(revision, options, is_etcdctl)
                .await?;
            mirror.copy(revision, |_| true).await?;
            revision + 1
        };
        mirror.follow(start, options.max_txn_ops).await
    });
    tokio::select! {
        outcome = mirroring => outcome,
        outcome = mirror.report() => outcome,
        failure = mirror.leases.keep_alive() => Err(failure),
    }
}

/// Fails if the mirror would skip the changes between the source's `revision` and `start`.
fn check_start(start: Revision, revision: Revision, is_etcdctl: bool) -> Result<(), Failure> {
    if start - 1 <= revision {
        return Ok(());
    }
    let problem = format!(
        "--rev {start} is in the future, because the source is only at revision {revision}, so changes before it would be \
         skipped. If the source was restored or replaced, leave out --rev to copy everything"
    );
    if !is_etcdctl {
        return Err(Failure::error(problem));
    }
    complain(&format!("Warning: {problem}"));
    Ok(())
}

/// The destination gets none of the source's credentials or TLS settings.
fn destination_flags(source: &Global, options: &MakeMirror) -> Result<Global, Failure> {
    let given = |flag: &Option<String>| flag.clone().filter(|it| !it.is_empty());
    let user = options.dest_user.clone().unwrap_or_default();
    let password = match given(&options.dest_password) {
        None if !user.is_empty() && !user.contains(':') => password::ask("Destination Password: ")?,
        other => other.unwrap_or_default(),
    };
    Ok(Global {
        endpoints: options.arguments.clone(),
        user,
        password,
        cacert: given(&options.dest_cacert),
        cert: given(&options.dest_cert),
        key: given(&options.dest_key),
        insecure_transport: options.dest_insecure_transport,
        insecure_skip_tls_verify: false,
        auth_jwt_token: String::new(),
        discovery_srv: String::new(),
        ..source.clone()
    })
}

async fn connect(session: &Session) -> Result<Client, Failure> {
    session.client().await?;
    let timeout = session.global.command_timeout.unwrap_or(TIMEOUT);
    session.lasting_client(timeout)
}

/// Fails if the destination has lost what it had at the time of `before`. A proxy can leave out the cluster's ID.
fn check_same_history(before: &ResponseHeader, now: &ResponseHeader) -> Result<(), Failure> {
    let is_other =
        before.cluster_id != now.cluster_id && before.cluster_id != 0 && now.cluster_id != 0;
    match is_other || now.revision < before.revision {
        true => Err(Failure::error(
            "the destination was replaced or restored, so it may lack keys. Run make-mirror again, without --rev, to copy them",
        )),
        false => Ok(()),
    }
}

impl Mirror {
    async fn source_revision(&self) -> Result<Revision, Failure> {
        let request = RangeRequest {
            count_only: true,
            ..under(&self.sides.prefix, 0)
        };
        let header = self.sides.source.range(request).await?.header;
        Ok(header.map_or(0, |header| header.revision))
    }

    /// Deletes or keeps the keys that only the destination has, as the user has chosen. Fails if there is no choice.
    async fn settle_extra_keys(
        &self,
        revision: Revision,
        options: &MakeMirror,
        is_etcdctl: bool,
    ) -> Result<(), Failure> {
        if options.keep_extra {
            return Ok(());
        }
        if options.prune {
            let count = extra::prune(&self.sides, revision).await?;
            if count > 0 {
                complain(&format!(
                    "deleted {} that the source doesn't have",
                    counted(count, "key")
                ));
            }
            return Ok(());
        }
        let problem = match extra::describe(&self.sides, revision).await {
            Ok(None) => return Ok(()),
            Ok(Some(extra)) => {
                format!("{extra}. Add --prune to delete them, or --keep-extra to keep them")
            }
            Err(error) if error.reason() == Reason::PermissionDenied => format!(
                "cannot look for keys that only the destination has: {error}. Let --dest-user read them, or add --keep-extra"
            ),
            Err(error) => return Err(error.into()),
        };
        if !is_etcdctl {
            return Err(Failure::error(problem));
        }
        complain(&format!("Warning: {problem}"));
        Ok(())
    }

    /// Copies the keys as of `revision`, if their lease `is_wanted`.
    async fn copy(
        &self,
        revision: Revision,
        is_wanted: impl Fn(LeaseId) -> bool,
    ) -> Result<(), Failure> {
        let mut pairs = Pages::new(&self.sides.source, under(&self.sides.prefix, revision));
        while let Some(pair) = pairs.next().await? {
            if is_wanted(pair.lease) {
                let put = Event {
                    kv: Some(pair),
                    ..Event::default()
                };
                self.write(&[put]).await?;
            }
        }
        Ok(())
    }

    /// Writes each revision as one transaction, unless it has more than `max_ops` changes. 0 means no limit.
    async fn follow(&self, start_revision: Revision, max_ops: usize) -> Result<Done, Failure> {
        let max_ops = if max_ops == 0 { usize::MAX } else { max_ops };
        let RangeRequest { key, range_end, .. } = under(&self.sides.prefix, 0);
        let request = WatchCreateRequest {
            key,
            range_end,
            start_revision,
            fragment: true,
            ..WatchCreateRequest::default()
        };
        let revision = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
        let mut watch = Watch::new(&self.sides.source, request).waiting_for_leader();
        loop {
            let response = tokio::select! {
                response = watch.next() => response,
                lost = self.leases.take_lost() => {
                    // These versions can be ahead of the watch, which then repeats the changes that led to them.
                    self.copy(0, |lease| lost.contains(&lease)).await?;
                    continue;
                }
            };
            let response = response.ok_or_else(|| Failure::error("the watch has ended"))??;
            if response.canceled {
                return Err(ClientError::of_canceled_watch(&response).into());
            }
            let events = response.events;
            let revisions = events.chunk_by(|a, b| revision(a) == revision(b));
            for batch in revisions.flat_map(|it| it.chunks(max_ops)) {
                self.write(batch).await?;
            }
        }
    }

    /// Applies the changes to the destination in one transaction.
    async fn write(&self, events: &[Event]) -> Result<(), Failure> {
        loop {
            let mut request = TxnRequest::default();
            for event in events {
                request.success.push(self.operation(event).await?);
            }
            match self.sides.destination.txn(request).await {
                Ok(response) => {
                    let header = response.header.unwrap_or_default();
                    check_same_history(&self.last_write.replace(header), &header)?;
                    break;
                }
                Err(error) if error.reason() == Reason::LeaseNotFound => {
                    let leases = events.iter().filter_map(|it| Some(it.kv.as_ref()?.lease));
                    leases
                        .filter(|id| *id != 0)
                        .for_each(|id| self.leases.lose(id));
                }
                Err(error) => return Err(error.into()),
            }
        }
        self.written.set(self.written.get() + events.len());
        Ok(())
    }

    async fn report(&self) -> Result<Done, Failure> {
        loop {
            tokio::time::sleep(REPORT_EVERY).await;
            write_out(format!("{}\n", self.written.get()).as_bytes())?;
            // A quiet source causes no write. Errors are left to the writes, because the user may not be allowed to read.
            let before = self.last_write.get();
            let probe = self.sides.destination.range(RangeRequest {
                key: under(&self.sides.new_prefix, 0).key,
                count_only: true,
                ..RangeRequest::default()
            });
            if let Ok(Ok(response)) = tokio::time::timeout(PROBE_TIMEOUT, probe).await {
                check_same_history(&before, &response.header.unwrap_or_default())?;
            }
        }
    }

    async fn operation(&self, event: &Event) -> Result<RequestOp, Failure> {
        let pair = event.kv.clone().unwrap_or_default();
        let key = self.sides.renamed(&pair.key);
        let request = match event.r#type() {
            EventType::Put => Request::RequestPut(PutRequest {
                key,
                lease: self.lease_for(&pair).await?,
                value: pair.value,
                ..PutRequest::default()
            }),
            EventType::Delete => Request::RequestDeleteRange(DeleteRangeRequest {
                key,
                ..DeleteRangeRequest::default()
            }),
        };
        Ok(RequestOp {
            request: Some(request),
        })
    }

    /// The lease for the copy of `pair`, or 0. The first leased key makes this say what happens to such keys.
    async fn lease_for(&self, pair: &KeyValue) -> Result<LeaseId, Failure> {
        if pair.lease == 0 {
            return Ok(0);
        }
        if !self.has_met_lease.replace(true) {
            let fate = match self.keeps_leases {
                true => "expire if this mirror stops (--without-lease makes them permanent)",
                false => "have no lease, so they never expire if this mirror stops",
            };
            complain(&format!(
                "the copies of leased keys, such as {}, {fate}",
                word(&pair.key)
            ));
        }
        match self.keeps_leases {
            true => Ok(self.leases.twin(pair.lease).await?),
            false => Ok(0),
        }
    }
}
