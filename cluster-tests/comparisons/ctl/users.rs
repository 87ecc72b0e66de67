//! Commands for users, roles and authenticated requests. Each line runs to completion.
//!
//! Text after `<<` goes to stdin, with `;` for a newline. etcdctl runs `stty` to hide passwords as they are typed.
//! `stty` complains that there is no terminal, and `mask` removes that complaint.

use super::tool::{Recording, Tool};
use anyhow::Result;

/// Commands to run before auth is enabled.
const OPEN: &str = r#"
auth status
auth status -w json
auth status -w fields
auth status -w table
auth status -w protobuf
auth status x
auth enable
auth enable x
auth disable
auth disable x
role list
role list -w json
role list -w fields
user list
user list -w json
user add
user add a b
user add u1
user add u1 << pw;pw
user add u1 << one;other
user add u1 << one
user add u1 << ;
user add u1 --interactive << pw;pw
user add u1 --interactive=false << pw
user add u2 --interactive=false
user add spaced --interactive=false <<  a b
user add u3:pw3
user add u3:pw3
user add u4:
user add :pw
user add u5 --new-user-password=abc
user add u6:xx --new-user-password=abc
user add u7 --no-password
user add u8:pw --no-password
user add u9 --no-password --new-user-password=abc
user add n2 --new-user-password=''
user add '' --no-password
user add 'a b' --no-password
user add --nosuch x
user add x --interactive=maybe
user add u11:pw -w json
user add u12:pw -w fields
user add u13:pw -w protobuf
user list
user list -w json
user list -w fields
user list -w table
user list x
user get
user get nobody
user get ''
user get u1
user get u1 -w json
user get u1 -w fields
user get u1 -w table
user get u1 u2
user get u1 --detail
user delete
user delete nobody
user delete a b
user delete u11 -w json
user delete u12 -w fields
user delete u13
user passwd
user passwd a b
user passwd nobody --interactive=false << x
user passwd u1:new --interactive=false << x
user passwd u1 --interactive=false << new
user passwd u1 << a;b
user passwd u1 << a;a
user passwd u1 -w json << a;a
user passwd u1 --interactive=false -w fields << x
user passwd u7 --interactive=false << x
role add
role add r1
role add r1
role add r1 r2
role add ''
role add r2 -w json
role add r3 -w fields
role list
role list -w json
role list -w fields
role list -w table
role list x
role get
role get nobody
role get r1
role get r1 r2
role get r1 -w json
role get r1 -w fields
user grant-role
user grant-role u1
user grant-role u1 nobody
user grant-role nobody r1
user grant-role u1 r1 r2
user grant-role u1 r1
user grant-role u1 r1
user grant-role u1 r2 -w json
user grant-role u1 r3 -w fields
user get u1
user get u1 -w json
role grant-permission
role grant-permission r1
role grant-permission r1 read
role grant-permission r1 read a
role grant-permission r1 write b c
role grant-permission r1 readwrite p --prefix
role grant-permission r1 READWRITE f --from-key
role grant-permission r1 Read x y z
role grant-permission r1 rw x
role grant-permission r1 '' x
role grant-permission r1 bad a b --prefix
role grant-permission r1 read '' --prefix
role grant-permission r2 read ''
role grant-permission r2 read '' z
role grant-permission r2 write '' '' --from-key
role grant-permission r2 read a b --prefix
role grant-permission r2 read a b --from-key
role grant-permission r2 read a b --prefix --from-key
role grant-permission r2 read a --prefix --from-key
role grant-permission r2 read b a
role grant-permission r2 read b b
role grant-permission nobody read b
role grant-permission r3 read 'k"x' -w json
role grant-permission r3 write k3 -w fields
role grant-permission r3 read "$(printf 'a\377')" --prefix
role grant-permission r3 read "$(printf '\377')" --prefix
role get r1
role get r1 -w json
role get r1 -w fields
role get r1 -w table
role get r2
role get r2 -w fields
role get r3
role get r3 -w json
role get r3 -w fields
user get u1 --detail
user get u1 --detail -w json
user get u1 --detail -w fields
user get u1 --detail -w protobuf
role revoke-permission
role revoke-permission r1
role revoke-permission r1 a
role revoke-permission r1 a
role revoke-permission r1 b c
role revoke-permission r1 p --prefix
role revoke-permission r1 f --from-key
role revoke-permission r1 '' --prefix
role revoke-permission r2 ''
role revoke-permission r2 a b --prefix
role revoke-permission r2 a b --from-key
role revoke-permission r2 a --prefix --from-key
role revoke-permission r2 a b c
role revoke-permission nobody k
role revoke-permission r3 'k"x' -w json
role revoke-permission r3 k3 -w fields
role revoke-permission r3 "$(printf '\377')" --prefix
user revoke-role
user revoke-role u1
user revoke-role u1 r1
user revoke-role u1 r1
user revoke-role nobody r1
user revoke-role u1 nobody
user revoke-role u1 r2 -w json
user revoke-role u1 r3 -w fields
role delete
role delete r1
role delete r1
role delete r2 -w json
role delete r3 -w fields
role delete r5 r6
get a --user u3:pw3
get a --user u3:wrong
get a --user nobody:x
get a --auth-jwt-token x
put a 1 --user u3 << pw3
role add mine
role grant-permission mine readwrite m --prefix
role grant-permission mine read seen
user grant-role u3 mine
user add root:rpw
auth status
auth enable
auth status
auth status -w json"#;

/// Commands to run while auth is enabled.
const CLOSED: &str = "
get m
get m --user root:rpw
get m --user root:bad
get m --user nobody:bad
get m --user root
get m --user root << rpw
get m --user root << bad
get m --user root --password rpw
get m --user root:x --password rpw
get m --user :rpw
get m --user root:
get m --password rpw
get m --user ''
get m --auth-jwt-token abc
get m --auth-jwt-token abc --user root:rpw
get m --auth-jwt-token ''
get --user root:bad
put m 1 --user u3:pw3
put seen 1 --user u3:pw3
put x 1 --user u3:pw3
get m n --user u3:pw3
get m --prefix --user u3:pw3
get m --from-key --user u3:pw3
get seen --user u3:pw3
get x --user u3:pw3
del m --user u3:pw3
del m --prefix --prev-kv --user u3:pw3
del seen --user u3:pw3
auth enable
auth enable --user root:rpw
auth enable --user u3:pw3
auth disable
auth disable --user u3:pw3
user get u3 --user u3:pw3
user get u1 --user u3:pw3
user get u3 --detail --user u3:pw3
role get mine --user u3:pw3
role get root --user u3:pw3
role get root --user root:rpw
role get root --user root:rpw -w json
role get root --user root:rpw -w fields
user list
user list --user u3:pw3
user list --user root:rpw
role list --user u3:pw3
user passwd u3 --interactive=false --user u3:pw3 << new
user delete root --user root:rpw
user revoke-role root root --user root:rpw
role delete root --user root:rpw
role grant-permission root read a --user root:rpw
endpoint status --user root:bad
endpoint hashkv --user u3:pw3
member list
member list --user root:bad
member remove 1234 --user u3:pw3
lease grant 10
lease revoke 1234
lease timetolive 1234
lease list
lease list --user u3:pw3
lock m/lock true
lock m/lock true --user u3:pw3
lock x true --user u3:pw3
elect x y --user u3:pw3
alarm list
alarm list --user u3:pw3
alarm disarm --user u3:pw3
compaction 1 --user u3:pw3
move-leader 1234
check perf --user u3:pw3
user passwd u3 --interactive=false --user root:rpw << new
get m --user u3:pw3
get m --user u3:new
user delete u3 --user root:rpw
get m --user u3:new
auth disable --user root:rpw
auth disable
auth status
user delete root
get m --user root:rpw";

pub(super) async fn run(tool: &Tool, all: &mut Vec<Recording>) -> Result<()> {
    let lines = [OPEN, CLOSED].into_iter().flat_map(str::lines);
    for line in lines.filter(|line| !line.is_empty()) {
        let (command, typed) = match line.split_once(" <<") {
            Some((command, typed)) => {
                let typed = typed.strip_prefix(' ').unwrap_or(typed);
                (command, format!("{}\n", typed.replace(';', "\n")))
            }
            None => (line, String::new()),
        };
        let mut recording = tool.run_with(command, &[], &typed).await?;
        line.clone_into(&mut recording.line);
        all.push(recording);
    }
    for variables in [
        &[("ETCDCTL_USER", "u1"), ("ETCDCTL_PASSWORD", "x")][..],
        &[("ETCDCTL_USER", "u1:x")],
        &[("ETCDCTL_AUTH_JWT_TOKEN", "x")],
    ] {
        all.push(tool.run_with("get m", variables, "").await?);
    }
    Ok(())
}
