//! `make-mirror`: copies keys and values to another cluster. Unlike `adopt`, it keeps no revisions or leases.

use super::kv::{bytes_of, range};
use super::options::{Global, MakeMirror};
use super::outcome::{Done, Failure, write_out};
use super::session::dial_log::DialLog;
use super::session::{Session, password};
use bytes::Bytes;
use quorate_base::types::Revision;
use quorate_client::{Client, Watch};
use quorate_proto::etcdserverpb::request_op::Request;
use quorate_proto::etcdserverpb::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest,
};
use quorate_proto::mvccpb::event::EventType;
use quorate_proto::mvccpb::{Event, KeyValue};
use std::cell::Cell;
use std::time::Duration;

const PAGE_KEYS: i64 = 1000;
const REPORT_EVERY: Duration = Duration::from_secs(30);
/// The default timeout is long, so that a mirror outlasts an outage of either cluster.
const TIMEOUT: Duration = Duration::from_secs(24 * 60 * 60);

struct Mirror {
    source: Client,
    destination: Client,
    key: Bytes,
    range_end: Bytes,
    prefix: Bytes,
    new_prefix: Bytes,
    written: Cell<usize>,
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
    let (key, range_end) = range(prefix, None, true, false);
    let mirror = Mirror {
        source: connect(session).await?,
        destination: connect(&destination).await?,
        key,
        range_end,
        prefix: bytes_of(prefix),
        new_prefix,
        written: Cell::new(0),
    };
    let mirroring = Box::pin(async {
        let start = if options.rev > 1 {
            options.rev
        } else {
            mirror.copy().await? + 1
        };
        mirror.follow(start, options.max_txn_ops).await
    });
    tokio::select! {
        outcome = mirroring => outcome,
        outcome = mirror.report() => outcome,
    }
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
    session.client_with_timeout(&session.global.endpoints, timeout)
}

impl Mirror {
    /// Copies the keys as of one revision, and returns that revision.
    async fn copy(&self) -> Result<Revision, Failure> {
        let mut request = RangeRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            limit: PAGE_KEYS,
            ..RangeRequest::default()
        };
        loop {
            let page = self.source.range(request.clone()).await?;
            if request.revision == 0 {
                request.revision = page.header.map_or(0, |header| header.revision);
            }
            for kv in &page.kvs {
                self.destination.put(self.put_request(kv)).await?;
                self.written.set(self.written.get() + 1);
            }
            let Some(last) = page.kvs.last().filter(|_| page.more) else {
                return Ok(request.revision);
            };
            request.key = [&last.key[..], b"\0"].concat().into();
        }
    }

    /// Writes each revision as one transaction, unless it has more than `max_ops` changes. 0 means no limit.
    async fn follow(&self, start_revision: Revision, max_ops: usize) -> Result<Done, Failure> {
        let max_ops = if max_ops == 0 { usize::MAX } else { max_ops };
        let request = WatchCreateRequest {
            key: self.key.clone(),
            range_end: self.range_end.clone(),
            start_revision,
            fragment: true,
            ..WatchCreateRequest::default()
        };
        let revision = |event: &Event| event.kv.as_ref().map(|kv| kv.mod_revision);
        let mut watch = Watch::new(&self.source, request);
        while let Some(response) = watch.next().await {
            let events = response?.events;
            let revisions = events.chunk_by(|a, b| revision(a) == revision(b));
            for batch in revisions.flat_map(|it| it.chunks(max_ops)) {
                let request = TxnRequest {
                    success: batch.iter().map(|it| self.operation(it)).collect(),
                    ..TxnRequest::default()
                };
                self.destination.txn(request).await?;
                self.written.set(self.written.get() + batch.len());
            }
        }
        // Only a compaction ends a watch without an error.
        Err(Failure::error(
            "etcdserver: mvcc: required revision has been compacted",
        ))
    }

    async fn report(&self) -> Result<Done, Failure> {
        loop {
            tokio::time::sleep(REPORT_EVERY).await;
            write_out(format!("{}\n", self.written.get()).as_bytes())?;
        }
    }

    fn put_request(&self, kv: &KeyValue) -> PutRequest {
        let rest = kv.key.get(self.prefix.len()..).unwrap_or_default();
        PutRequest {
            key: [&self.new_prefix[..], rest].concat().into(),
            value: kv.value.clone(),
            ..PutRequest::default()
        }
    }

    fn operation(&self, event: &Event) -> RequestOp {
        let put = self.put_request(&event.kv.clone().unwrap_or_default());
        let request = match event.r#type() {
            EventType::Put => Request::RequestPut(put),
            EventType::Delete => Request::RequestDeleteRange(DeleteRangeRequest {
                key: put.key,
                ..DeleteRangeRequest::default()
            }),
        };
        RequestOp {
            request: Some(request),
        }
    }
}
