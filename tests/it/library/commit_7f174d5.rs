//! Written against 7f174d5: embeds a member, and uses the client's calls on keys, streams, locks and elections.

use anyhow::{Context, Result};
use quorate::client::{Change, Check, Client, Is, Op, Options, WriteError};
use quorate::proto::etcdserverpb::RangeRequest;
use quorate::server;
use std::path::Path;
use std::time::Duration;

const TTL: Duration = Duration::from_secs(600);

pub async fn run(data_dir: &Path, endpoint: &str, peer_url: &str) -> Result<()> {
    let member = server::start_with_flags([
        format!("--data-dir={}", data_dir.display()),
        format!("--listen-client-urls=http://{endpoint}"),
        format!("--advertise-client-urls=http://{endpoint}"),
        format!("--listen-peer-urls={peer_url}"),
        format!("--initial-advertise-peer-urls={peer_url}"),
    ])?;
    member.ready().await?;
    let mut leadership = member.leadership();
    let leader = leadership.wait_for(|it| it.is_this_member).await?.leader;
    assert!(leader.is_some());

    let options = Options::new(endpoint).timeout(Duration::from_secs(60));
    let client = options.connect().await?;
    Box::pin(keys(&client)).await?;
    Box::pin(transactions(&client)).await?;
    Box::pin(streams(&client)).await?;
    Box::pin(locks(&client)).await?;

    let pair = member.client().get("result").await?.context("no result")?;
    assert_eq!(pair.value_str()?, "done");
    member.shutdown().await
}

async fn keys(client: &Client) -> Result<()> {
    let revision = client.set("greeting", "hello").await?;
    let pair = client.get("greeting").await?.context("no greeting")?;
    assert_eq!((pair.mod_revision, pair.value_str()?), (revision, "hello"));
    assert!(!client.create("greeting", "again").await?);
    assert!(client.compare_and_swap("greeting", "hello", "bye").await?);
    client
        .update("greeting", |old| {
            Some([old.map_or(&[][..], |it| &it.value), b"!"].concat())
        })
        .await?;
    let request = RangeRequest {
        key: "greeting".into(),
        ..Default::default()
    };
    assert_eq!(client.range(request).await?.kvs[0].value_str()?, "bye!");
    assert!(client.delete("greeting").await?);
    let refused = client.set("", "no key").await;
    assert!(matches!(refused, Err(WriteError::NotApplied(_))));
    Ok(())
}

async fn transactions(client: &Client) -> Result<()> {
    client.set("from", "x").await?;
    for (expected, succeeds) in [("y", false), ("x", true)] {
        let moved = client
            .transaction()
            .when(Check::value("from", Is::Equal, expected))
            .then(Op::delete("from"))
            .then(Op::put("to", "x"))
            .otherwise(Op::get("from"))
            .commit()
            .await?;
        assert_eq!(moved.succeeded, succeeds);
        assert_eq!(moved.get("from").is_none(), succeeds);
    }
    Ok(())
}

async fn streams(client: &Client) -> Result<()> {
    let mut changes = client.watch("config/color").await?;
    let first = client.set("config/color", "red").await?;
    let change = changes.next().await.context("the watch ended")??;
    assert_eq!(change.into_pair().value_str()?, "red");

    let mut config = client.mirror("config/").await?;
    assert!(config.current()?.get("config/color").is_some());
    client.set("config/size", "9").await?;
    while config.changed().await?.iter().count() < 2 {}

    let mut pairs = client.list("config/");
    let pair = pairs.next().await.context("the list is empty")??;
    assert_eq!(pair.key_str()?, "config/color");

    assert_eq!(client.delete_prefix("config/").await?, 2);
    let mut later = client.watch_prefix_after("config/", first);
    assert!(matches!(later.next().await, Some(Ok(Change::Put(_)))));
    assert!(matches!(later.next().await, Some(Ok(Change::Delete(_)))));
    Ok(())
}

async fn locks(client: &Client) -> Result<()> {
    let lock = client.lock("jobs", TTL).await?;
    let token = lock.token();
    let write = lock.transaction().then(Op::put("result", "done"));
    assert!(write.commit().await?.succeeded);
    lock.release().await?;
    let next = client.lock("jobs", TTL).await?;
    assert!(next.token() > token);
    next.release().await?;

    let leader = client.campaign("chair", "ada", TTL).await?;
    assert!(leader.proclaim("grace").await?);
    let seen = client.leader("chair").await?.context("no leader")?;
    assert_eq!(seen.value_str()?, "grace");
    leader.resign().await?;
    assert!(client.leader("chair").await?.is_none());
    Ok(())
}
