//! Commands that exit on their own. `{format}` is replaced by each output format in turn.

use super::tool::{Recording, Tool};
use crate::requests::{grant, put, with};
use anyhow::{Context, Result, ensure};
use lab_runs::cluster::local::Cluster;
use quorate_proto::etcdserverpb::AlarmRequest;

const FORMATS: &[&str] = &["simple", "fields", "json", "table"];

/// Leases 101 to 104 already exist, with a TTL of 1000 s. Lease 101 has only one key, because etcd lists a lease's keys
/// in arbitrary order.
const ALONE: &str = "\
put a 1 -w {format}
put a 2 --prev-kv -w {format}
get a -w {format}
get a --prefix --keys-only
get nothing -w {format}
del a --prev-kv -w {format}
member list -w table
lease grant 100 -w {format}
lease grant
lease grant 1 2
lease grant abc
lease grant 0
lease grant -- -1
lease grant -1
lease grant 9000000001
lease grant 99999999999999999999
lease grant --nosuch 1
lease grant 10 -w yaml
lease timetolive 101 -w {format}
lease timetolive 101 --keys -w {format}
lease timetolive 1234 -w {format}
lease timetolive 1234 --keys -w {format}
lease timetolive
lease timetolive zz
lease keep-alive --once 101 -w {format}
lease keep-alive --once 1234 -w {format}
lease keep-alive 1234 -w simple
lease keep-alive 1234 -w json
lease keep-alive
lease keep-alive zz
lease keep-alive --once
lease revoke 101
lease revoke 102 -w fields
lease revoke 103 -w json
lease revoke 104 -w table
lease revoke 1234
lease revoke
lease revoke zz
lease revoke 1 2
lease revoke fffffffffffffffff
lease revoke 0x12
lease revoke -- -12
lease list extra -w table
alarm list
alarm list -w json
alarm list -w table
alarm list -w protobuf
alarm list x
alarm disarm
alarm disarm -w json
alarm disarm -w table
alarm disarm x
endpoint hashkv -w {format}
endpoint hashkv -w protobuf
endpoint hashkv --cluster
endpoint hashkv --rev 3
endpoint hashkv --rev 99999
endpoint hashkv x y
defrag -w {format}
defrag --cluster
move-leader
move-leader zz
move-leader 1 2
move-leader 1234
member add
member add a b
member add a http://x:1 b
member add a
member add x --peer-urls bad
member add x --peer-urls http://127.0.0.1
member add x --peer-urls http://127.0.0.1:1/path
member add s --learner --peer-urls http://127.0.0.9:1
member add s --learner --peer-urls http://127.0.0.9:1
member add t --learner --peer-urls http://127.0.0.9:2
member list
member list -w json
member remove
member remove zz
member remove 1234
member remove -- -1
member update
member update 12
member update zz --peer-urls=x
member update 12 --peer-urls http://127.0.0.1:1
member promote
member promote zz
member promote 12
watch
watch --rev 3
watch a b --prefix
watch a --
watch --
watch --rev=x a
watch a --nosuch
watch w --prefix --rev 2 -w simple -- false
watch w --prefix --rev 2 -w fields -- false
watch w --prefix --rev 2 -w json -- false
watch w --prefix --rev 2 -w table -- false
watch w --prefix --rev 2 --prev-kv -w simple -- false
watch w --prefix --rev 2 --prev-kv -w fields -- false
watch w --prefix --rev 2 --prev-kv -w json -- false
watch w --prefix --rev 2 --hex -- false
watch w1 w2 --rev 2 -- false
watch '' --prefix --rev 2 -- false
watch '' w2 --rev 2 -- false
watch w1 --rev 2 -- no-such-program x
watch w1 --rev 2 -- /no/such/program
watch w1 --rev 2 -- sh -c 'kill -9 $$'
watch w1 --rev 2 -- sh -c 'env | grep ETCD_WATCH | grep -v EVENT_REVISION | sort; exit 3'
watch w --prefix --rev 2 -- sh -c 'echo $ETCD_WATCH_EVENT_TYPE; test $ETCD_WATCH_EVENT_TYPE = PUT'
lock
lock jobs true
lock jobs -- sh -c 'echo it runs'
lock jobs echo it runs
lock jobs -- sh -c 'exit 7'
lock jobs -- sh -c 'kill -9 $$'
lock jobs no-such-program
lock jobs true --ttl 5
lock --ttl=0 jobs true
lock --ttl=x jobs true
lock jobs ls -l
lock jobs true -w yaml
elect
elect post
elect a b c
elect -l a b
snapshot save
snapshot save a b
snapshot save backup.db
snapshot save backup.db -w json
snapshot save /no/such/dir/backup.db
snapshot save x --endpoints=127.0.0.1:1,127.0.0.1:2
snapshot save x --endpoints=127.0.0.1:1 --command-timeout=200ms
check perf --load=zz
check perf --prefix w
compaction 5
watch w1 --rev 2
watch w1 --rev 2 -w fields
watch w1 --rev 2 -w json
watch w1 --rev 2 -- echo no";

/// Commands for a cluster of three, whose leader is `{leader}`.
const TOGETHER: &str = "\
endpoint hashkv
endpoint hashkv --cluster -w json
defrag
defrag --cluster
move-leader {leader}
move-leader {leader} --endpoints={follower}
member list
member list -w fields
member list -w table";

/// Runs the commands for a single member.
pub(super) async fn alone(tool: &Tool, all: &mut Vec<Recording>) -> Result<()> {
    let mut client = tool.client.clone();
    for id in 0x101..=0x104 {
        client.lease.lease_grant(grant(id, 1000)).await?;
    }
    // Revisions 2 to 7.
    for (key, value, lease) in [
        ("w1", "v 1\"q", 0),
        ("w1", "v2\n\u{1}", 0),
        ("w2", "\u{e9}", 0),
        ("k1", "v", 0x101),
        ("k 2", "v", 0),
    ] {
        client
            .kv
            .put(with(put(key, value), |put| put.lease = lease))
            .await?;
    }
    all.push(tool.run("del w1").await?);
    for line in ALONE.lines() {
        // Run lines without `{format}` only once.
        let formats = if line.contains("{format}") {
            FORMATS
        } else {
            &FORMATS[..1]
        };
        for format in formats {
            all.push(tool.run(&line.replace("{format}", format)).await?);
        }
    }
    let from = [
        ("ETCDCTL_WATCH_KEY", "w2"),
        ("ETCDCTL_WATCH_RANGE_END", "w3"),
    ];
    for (line, variables) in [
        ("watch w2", &from[..1]),
        ("watch foo -- echo 1", &from[..1]),
        ("watch --prefix", &from),
        ("watch a", &from[1..]),
        ("get w2", &[("ETCDCTL_WRITE_OUT", "fields")]),
    ] {
        all.push(tool.run_with(line, variables, "").await?);
    }
    let transaction = "value(\"w2\") = \"x\"\n\nput never 1\n\nget w2\nput w3 3\n\n";
    for format in ["simple", "fields", "json"] {
        all.push(
            tool.run_with(&format!("txn -w {format}"), &[], transaction)
                .await?,
        );
    }
    let backup = std::fs::metadata(tool.dir.join("backup.db")).context("the saved snapshot")?;
    ensure!(
        backup.len() % 512 == 32,
        "{} bytes are no backup of etcd's",
        backup.len()
    );
    // Raise an alarm manually.
    let member_id = client
        .status()
        .await?
        .header
        .context("no header")?
        .member_id;
    for line in ["alarm disarm", "alarm disarm -w json"] {
        let raise = AlarmRequest {
            action: 1,
            member_id,
            alarm: 1,
        };
        client.maintenance.alarm(raise).await?;
        // Skip `-w fields`, because Debian's etcdctl crashes on a response without a header.
        for line in ["alarm list", "alarm list -w json", line] {
            all.push(tool.run(line).await?);
        }
    }
    Ok(())
}

/// This must run last, because adding a voter that never starts destroys the quorum.
pub(super) async fn last(tool: &Tool, all: &mut Vec<Recording>) -> Result<()> {
    let line = "member add v --peer-urls http://127.0.0.9:3,http://127.0.0.9:4";
    all.push(tool.run(line).await?);
    Ok(())
}

/// Runs the commands for a cluster of three.
pub(super) async fn together(
    tool: &Tool,
    cluster: &Cluster,
    leader: usize,
    all: &mut Vec<Recording>,
) -> Result<()> {
    let id = format!("{:x}", cluster.observe(leader, false).await?.member_id);
    let follower = cluster.client_address(leader % 3 + 1);
    for line in TOGETHER.lines() {
        let named = line
            .replace("{leader}", &id)
            .replace("{follower}", &follower);
        // The leader differs between runs, so record the line with its placeholders.
        let mut recording = tool.run(&named).await?;
        recording.line = line.to_owned();
        if line.contains("{follower}") {
            for text in [&mut recording.stdout, &mut recording.stderr] {
                *text = text.replace(&follower, "{follower}");
            }
        }
        all.push(recording);
    }
    Ok(())
}
