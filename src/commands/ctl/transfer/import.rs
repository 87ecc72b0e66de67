//! `import`: makes the keys of a file the target of an undo's plan.

use super::contents::{self, Contents};
use crate::kv::range;
use crate::options::{Import, PastRange};
use crate::outcome::{Done, Failure};
use crate::past::{
    Compared, Remote, current_header, current_revision, preview_and_write, warn_unless_text,
};
use crate::session::Session;
use crate::session::retry::retry;
use crate::spool::Spool;
use crate::terminal::word;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, TryStreamExt};
use quorate_base::env::{Env, disk, settings_file};
use quorate_client::{Client, ClientError, Reason};
use quorate_proto::etcdserverpb::{TxnRequest, TxnResponse};
use quorate_proto::mvccpb::KeyValue;
use quorate_proto::quorate::{
    ChangesRequest, ChangesResponse, DeletionsRequest, DeletionsResponse, DiffRequest, Difference,
    LimitsResponse,
};
use quorate_undo::{Cluster, Job, Plan};
use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;

pub(crate) async fn import(session: &Session, options: &Import) -> Result<Done, Failure> {
    warn_unless_text(session, "import");
    let name = match options.is_from_stdin() {
        true if !options.guards.yes && !options.guards.dry_run => {
            return Err(Failure::bad_arguments(
                "the keys and your answer can't both come from standard input: add --dry-run or --yes",
            ));
        }
        true => "standard input".to_owned(),
        false => options.file.display().to_string(),
    };
    let contents = read(&session.env, options).and_then(|it| check(&it, options).map(|()| it));
    let contents =
        contents.map_err(|why| Failure::error(format!("cannot import {name}: {why}")))?;
    let (client, user) = (session.client().await?, session.user_name()?);
    let old_prefix = contents.prefix.clone().unwrap_or_default();
    let cluster = WithFile {
        client,
        remote: Remote::as_user(client, &user),
        contents: &contents,
        prefix: (options.dest_prefix.as_deref()).map_or(&old_prefix[..], OsStr::as_bytes),
        prunes: options.prune,
    };
    if (contents.bounds.as_ref()).is_some_and(|it| cluster.moved(&it.0).is_empty()) {
        return Err(Failure::error(
            "without its prefix, the first key would be empty",
        ));
    }
    let mut folder = cluster.prefix.to_vec();
    // The user needs no permission beyond the keys that can change.
    let (key, range_end) = match &contents.bounds {
        _ if options.prune => range(OsStr::from_bytes(&folder), None, true, false),
        None => {
            return Ok(Done::text(format!(
                "nothing to import: {name} has no keys\n"
            )));
        }
        Some((first, last)) => {
            let (first, last) = (cluster.moved(first), cluster.moved(last));
            let shared = first.iter().zip(&last).take_while(|(a, b)| a == b);
            folder = shared.map(|it| *it.0).collect();
            (first, [&last[..], b"\0"].concat().into())
        }
    };
    let header = current_header(client, &key).await?;
    // With the target 0, every key that has a lease in the cluster counts as a possible lock.
    let plan = Plan {
        job: Job::Import,
        seen: header.revision,
        key,
        range_end,
        ..Plan::default()
    };
    let keys = PastRange {
        arguments: vec![OsStr::from_bytes(&folder).to_owned()],
        prefix: true,
    };
    let (first, last) = (
        word(&plan.key),
        word(
            plan.range_end
                .strip_suffix(b"\0")
                .unwrap_or(&plan.range_end[..]),
        ),
    );
    let done = preview_and_write(
        session,
        (&options.guards, &keys),
        plan,
        &cluster,
        (&name, &header),
    )
    .await;
    done.map_err(|failure| match Reason::parse(&failure.text) {
        Reason::PermissionDenied if !options.prune => Failure::error(format!(
            "{}: an import reads all keys from {first} to {last}. If you can read only parts of that range, give each its own file",
            failure.text
        )),
        _ => failure,
    })
}

/// Rejects what would delete keys by mistake, for example because a shell variable was empty.
fn check(contents: &Contents, options: &Import) -> Result<(), String> {
    let (old, new) = (contents.prefix.as_deref(), options.dest_prefix.as_deref());
    let is_everything = new
        .map(OsStr::as_bytes)
        .or(old)
        .is_some_and(<[u8]>::is_empty);
    let why = if old.is_none() && (options.prune || new.is_some()) {
        "it doesn't name its prefix, so --prune and --dest-prefix need --prefix"
    } else if !options.prune {
        return Ok(());
    } else if contents.is_partial {
        "it has only some of the keys that `get` found, so --prune would delete the others"
    } else if contents.bounds.is_none() && (!contents.names_prefix || new.is_some()) {
        "it has no keys, so --prune would delete the whole prefix. If you mean that, use `del --prefix`"
    } else if is_everything && !(contents.names_prefix && old.is_some_and(<[u8]>::is_empty)) {
        "with an empty prefix, --prune would delete every other key in the cluster. That needs an export of all keys"
    } else {
        return Ok(());
    };
    Err(why.to_owned())
}

fn read(env: &Env, options: &Import) -> Result<Contents, String> {
    let input: Box<dyn Read> = match options.is_from_stdin() {
        true => Box::new(io::stdin()),
        false => Box::new(settings_file::open(&options.file).map_err(|it| it.to_string())?),
    };
    // The directory is removed at once, so even a killed command leaves nothing behind.
    let file =
        disk::private_temporary_dir().and_then(|it| env.disk.create(&it.path().join("keys")));
    let file = file.map_err(|error| format!("cannot create a file in TMPDIR: {error}"))?;
    let prefix = options
        .prefix
        .as_ref()
        .map(|it| it.as_bytes().to_vec().into());
    contents::read(input, prefix, Spool::new(file))
}

/// The cluster, with the file in place of an earlier revision.
struct WithFile<'c> {
    client: &'c Client,
    remote: Remote<'c>,
    contents: &'c Contents,
    /// Replaces the file's prefix.
    prefix: &'c [u8],
    prunes: bool,
}

impl WithFile<'_> {
    fn moved(&self, key: &[u8]) -> Bytes {
        let old = self.contents.prefix.as_ref().map_or(0, Bytes::len);
        [self.prefix, &key[old..]].concat().into()
    }

    async fn compared(&self, mut request: DiffRequest) -> Result<Compared<'_>, ClientError> {
        if request.to == 0 {
            request.to = retry(|| current_revision(self.client, &request.key)).await?;
        }
        let moved = |pair: KeyValue| KeyValue {
            key: self.moved(&pair.key),
            ..pair
        };
        let pairs = self.contents.pairs.iter().map(move |it| it.map(moved));
        Ok(Compared::with_pairs(
            self.client,
            pairs,
            &request,
            !self.prunes,
        ))
    }
}

async fn next(mut rest: Compared<'_>) -> Result<Option<(Difference, Compared<'_>)>, ClientError> {
    let Some(mut difference) = rest.next().await? else {
        return Ok(None);
    };
    // A lease with the same ID can be another one in this cluster.
    difference.lease_ended = difference.then.as_ref().is_some_and(|it| it.lease != 0);
    Ok(Some((difference, rest)))
}

impl Cluster for WithFile<'_> {
    fn differences(&self, request: DiffRequest) -> BoxStream<'_, Result<Difference, ClientError>> {
        let compared = stream::once(self.compared(request));
        Box::pin(
            compared
                .map_ok(|it| stream::try_unfold(it, next))
                .try_flatten(),
        )
    }

    fn txn(&self, request: TxnRequest) -> BoxFuture<'_, Result<TxnResponse, ClientError>> {
        self.remote.txn(request)
    }

    fn deletions(
        &self,
        request: DeletionsRequest,
    ) -> BoxFuture<'_, Result<DeletionsResponse, ClientError>> {
        self.remote.deletions(request)
    }

    fn limits(&self) -> BoxFuture<'_, Result<Option<LimitsResponse>, ClientError>> {
        self.remote.limits()
    }

    fn changes(
        &self,
        request: ChangesRequest,
    ) -> BoxFuture<'_, Result<ChangesResponse, ClientError>> {
        self.remote.changes(request)
    }
}
