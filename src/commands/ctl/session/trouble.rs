//! Hints for errors that mean that something is wrong with the cluster.

use super::dial_log::MAYBE_NO_QUORUM;

const ADMIN_SOCKET: &str = "on a member's machine, its admin socket needs no quorum or login for status, backups and \
                            reads with --consistency s. Use --endpoints unix://DATA_DIR/member/admin.sock.";

/// `said` is everything that the failed command reports. `doctor` is the command line that diagnoses this cluster.
pub(super) fn hints(said: &str, doctor: &str, is_on_admin_socket: bool) -> Vec<String> {
    let is = |text: &str| said.contains(text);
    let lacks_quorum = is("waiting for a quorum") || is("etcdserver: no leader");
    let may_lack_quorum = is(MAYBE_NO_QUORUM) || is("etcdserver: request timed out");
    let first = if lacks_quorum {
        format!(
            "the member has no quorum: it cannot reach a majority of the cluster. Run `{doctor}` to see why."
        )
    } else if is("database space exceeded") {
        format!(
            "the cluster has reached its quota, or its disks are full. `{doctor}` shows which, and prints the commands. \
             At the quota, make room as it says, and then disarm the alarm."
        )
    } else if is("etcdserver: unhealthy cluster") || is("not enough started members") {
        format!(
            "a member is down, is still catching up, or connected less than five seconds ago, so this change could cost the quorum. Try again in \
             a few seconds. `{doctor}` shows which members are down. If a dead member blocks `member add`, remove it before \
             you add the new one."
        )
    } else if is("unknown service quorate.v1.Members") {
        "replicas need Quorate 0.3.0 or later on all members, and then `quorate upgrade finish`. etcd has no replicas."
            .to_owned()
    } else if may_lack_quorum
        || is(" is unhealthy: ")
        || is("corrupt cluster")
        || is("no space left on the disk")
    {
        format!("run `{doctor}` to find the cause.")
    } else {
        return Vec::new();
    };
    let offers_socket = (lacks_quorum || may_lack_quorum) && !is_on_admin_socket;
    let socket = offers_socket.then(|| ADMIN_SOCKET.to_owned());
    [first].into_iter().chain(socket).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_trouble_gets_its_next_step() {
        for (said, expected) in [
            ("it is waiting for a quorum", "has no quorum"),
            ("etcdserver: no leader", "admin.sock"),
            (MAYBE_NO_QUORUM, "admin.sock"),
            (
                "etcdserver: mvcc: database space exceeded",
                "disarm the alarm",
            ),
            ("etcdserver: unhealthy cluster", "remove it before"),
            ("etcdserver: unhealthy cluster", "Try again"),
        ] {
            let text = hints(said, "quorate doctor", false).concat();
            assert!(
                text.contains(expected) && text.contains("`quorate doctor`"),
                "{text}"
            );
            assert!(!hints(said, "", true).concat().contains("admin.sock"));
        }
        let too_old = hints("unknown service quorate.v1.Members", "", false).concat();
        assert!(too_old.contains("`quorate upgrade finish`"), "{too_old}");
        assert!(hints("etcdserver: key not found", "", false).is_empty());
    }
}
