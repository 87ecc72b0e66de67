//! Addresses as installers and people write them.

use crate::harness::process::{Place, Server, free_port, serve};

#[test]
fn overlapping_listen_urls_are_named_instead_of_another_program() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
    let mut member = serve();
    member.arg("--data-dir").arg(dir.path().join("data"));
    member.arg(format!("--listen-client-urls=http://127.0.0.1:{port}"));
    member.arg(format!("--advertise-client-urls=http://127.0.0.1:{port}"));
    member.arg(format!("--listen-metrics-urls=http://127.0.0.1:{port}"));
    let said = String::from_utf8(member.output().unwrap().stderr).unwrap();
    assert!(
        said.contains("overlaps with") && !said.contains("stop the program"),
        "{said}"
    );
}

#[test]
fn a_member_joins_with_the_list_from_member_add_while_others_have_not_started() {
    let first = Server::started(&["--max-learners=3"]);
    let places = [(); 3].map(|()| Place::new());
    let printed = places.iter().enumerate().map(|(at, place)| {
        first.text(&[
            "member",
            "add",
            &format!("new{at}"),
            "--learner",
            "--peer-urls",
            &place.peer_url,
        ])
    });
    let printed = Vec::from_iter(printed).pop().unwrap();
    let list = printed
        .lines()
        .find_map(|it| it.strip_prefix("ETCD_INITIAL_CLUSTER="))
        .unwrap();
    let list = format!("--initial-cluster={}", list.trim_matches('"'));
    let [_, _, place] = places;
    let joined = Server::spawn(
        serve(),
        place,
        &["--name=new2", &list, "--initial-cluster-state=existing"],
    );
    joined.wait_for_log("elected leader");
}
