//! Tests of the hosts and resolv.conf parsers. Real lookups are tested by the `names` part of `scripts/test`, on a
//! separate machine.

use super::hosts;
use super::resolv_conf::ResolvConf;
use proptest::prelude::*;

fn conf(file: &str) -> ResolvConf {
    ResolvConf::parse(file, "box.home", |_| "7".to_owned())
}

#[test]
fn hosts_file_syntax_is_parsed() {
    let file = "nonsense a\r\n10.0.0.1\tA.test a # b\r\n#10.0.0.2 a\nfd00::1 a.\n";
    let find = |host| format!("{:?}", hosts::addresses(file, host));
    assert_eq!(find("a"), "[10.0.0.1, fd00::1]");
    assert_eq!(find("a.TEST."), "[10.0.0.1]");
    assert_eq!(find("b"), "[]");
    assert_eq!(find("localhost"), "[127.0.0.1, ::1]");
    assert_eq!(find("127.1"), "[127.0.0.1]");
    assert_eq!(find("0"), "[0.0.0.0]");
    assert_eq!(hosts::names(file, [10, 0, 0, 1].into()), ["A.test", "a"]);
}

#[test]
fn resolv_conf_parser_skips_comments_and_unknown_lines() {
    let conf = conf(
        "nameserver 10.0.0.1 # ours\r\nlookup file\nnameserver x\nnameserver fe80::1%eth0;\noptions new timeout:99",
    );
    assert_eq!(
        format!("{:?}", conf.servers),
        "[10.0.0.1:53, [fe80::1%7]:53]"
    );
    assert_eq!(conf.timeout.as_secs(), 30);
}

#[test]
fn ndots_decides_whether_search_domains_come_first() {
    let pod = conf("domain old\nsearch x y.\noptions ndots:2");
    assert_eq!(pod.candidates("a.b"), ["a.b.x.", "a.b.y.", "a.b."]);
    assert_eq!(pod.candidates("a.b.c"), ["a.b.c.", "a.b.c.x.", "a.b.c.y."]);
    assert_eq!(pod.candidates("a."), ["a."]);
    assert_eq!(conf("").candidates("a"), ["a.home.", "a."]);
    assert_eq!(conf("search .").candidates("a"), ["a."]);
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn line_after_a_malformed_one_is_still_parsed(
        garbage in "(nameserver |search |options |ndots:|::1|[0-9%#;. \r\n]|\\PC){0,40}",
        host in "[0-9.:ä]{0,8}",
    ) {
        let conf = conf(&format!("{garbage}\nsearch last"));
        prop_assert!(conf.candidates("a").contains(&"a.last.".to_owned()));
        prop_assert!((1..=3).contains(&conf.servers.len()));
        let file = format!("{garbage}\n10.0.0.1 {host} last");
        prop_assert!(hosts::addresses(&file, "last").contains(&[10, 0, 0, 1].into()));
        prop_assert!(host.is_empty() || !hosts::addresses(&file, &host).is_empty());
    }
}
