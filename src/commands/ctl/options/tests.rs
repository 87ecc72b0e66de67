use super::*;

fn parse(words: &[&str], variables: &[(&str, &str)]) -> Result<Options, clap::Error> {
    let words: Vec<OsString> = words.iter().map(OsString::from).collect();
    let variable = |name: &str| {
        let found = variables.iter().find(|(known, _)| *known == name);
        found.map(|(_, value)| OsString::from(value))
    };
    super::parse(with_environment(&words, variable))
}

fn get(words: &[&str]) -> Get {
    match parse(words, &[]).unwrap().command {
        Command::Get(get) => get,
        other => panic!("{other:?}"),
    }
}

#[test]
fn booleans_parse_as_in_go() {
    for on in [
        "--prefix",
        "--prefix=t",
        "--prefix=1",
        "--prefix=TRUE",
        "--prefix=True",
    ] {
        assert!(get(&["get", "k", on]).prefix, "{on}");
    }
    for off in ["--prefix=f", "--prefix=0", "--prefix=False"] {
        assert!(!get(&["get", "k", off]).prefix, "{off}");
    }
    assert!(parse(&["get", "k", "--prefix=yes"], &[]).is_err());
}

fn line(text: &str) -> Result<Options, clap::Error> {
    parse(&Vec::from_iter(text.split(' ')), &[])
}

#[test]
fn unknown_command_gets_a_suggestion_that_exists() {
    for (typed, meant) in [
        ("gte", "get"),
        ("GET", "get"),
        ("endpiont", "endpoint"),
        ("set a b", "put"),
        ("-w json delete k", "del"),
        ("undo", "revert"),
        ("list", "ls"),
        ("health", "endpoint health"),
        ("archve", "archive"),
        ("member lsit", "member list"),
        ("mem --hex rm n1", "member remove"),
        ("user rm a", "user delete"),
        ("de", "del or defrag or dev"),
        ("lease put", ""),
        ("frobnicate", ""),
        ("", ""),
    ] {
        let error = line(typed).unwrap_err();
        let found = error
            .get(ContextKind::SuggestedCommand)
            .map(ToString::to_string);
        assert_eq!(found.unwrap_or_default().replace('"', ""), meant, "{typed}");
    }
}

#[test]
fn the_shortest_abbreviations_still_work() {
    for short in
        "g,p,t,w,lo,le l,el,en s,st,sn sa,me l,mo,au s,u l,ro l,al l,def,do,hi,ch p,v".split(',')
    {
        assert!(line(short).is_ok(), "{short}");
    }
}

#[test]
fn every_help_begins_with_a_valid_example_and_ends_with_the_global_options() {
    let mut commands = vec![("quorate".to_owned(), Options::command())];
    while let Some((path, command)) = commands.pop() {
        let help = super::parse::<Options>(path.split(' ').chain(["--help"]))
            .unwrap_err()
            .to_string();
        let (own, global) = help.split_once("Global options:").unwrap();
        assert!(own.starts_with("Example"), "add {path} to examples.txt");
        assert!(
            !own.contains("--dial-timeout <") && global.contains("--dial-timeout <"),
            "{help}"
        );
        for example in guide::examples(&path) {
            let options: Options = super::parse(example.split(' ')).unwrap();
            assert!(options.command.surplus().is_empty(), "{example}");
        }
        let below = command
            .get_subcommands()
            .filter(|it| !it.is_hide_set() && !it.is_disable_help_flag_set());
        commands.extend(below.map(|it| (format!("{path} {}", it.get_name()), it.clone())));
    }
}

#[test]
fn ignored_arguments_are_found() {
    for text in [
        "put a b x",
        "get a b x",
        "watch -i x",
        "defrag x",
        "lease list x",
        "member list x",
        "endpoint health x",
        "check perf x",
        "role grant-permission r read a b x",
        "role revoke-permission r  x",
    ] {
        assert_eq!(line(text).unwrap().command.surplus(), ["\"x\""], "{text}");
    }
    assert_eq!(line("watch a b c").unwrap().command.surplus().len(), 2);
}

#[test]
fn ttl_is_positive_and_rounded_up() {
    let ttl = |text: &str| match line(&format!("put k v --ttl {text}")).ok()?.command {
        Command::Put(put) => put.ttl,
        other => panic!("{other:?}"),
    };
    assert_eq!(["30", "1m30s", "1ms"].map(ttl), [30, 90, 1].map(Some));
    for invalid in [
        "0",
        "0s",
        "-5",
        "-5s",
        "soon",
        "5 --lease 1",
        "5 --ignore-lease",
    ] {
        assert_eq!(ttl(invalid), None, "{invalid}");
    }
}

#[test]
fn flags_can_be_repeated() {
    let found = get(&[
        "get",
        "k",
        "--prefix",
        "--prefix=false",
        "--limit=1",
        "--limit=2",
    ]);
    assert_eq!((found.prefix, found.limit), (false, 2));
    let options = parse(
        &[
            "--hex",
            "get",
            "k",
            "--hex=false",
            "--endpoints=a:1,b:2",
            "--endpoints",
            "c:3",
        ],
        &[("ETCDCTL_ENDPOINTS", "d:4")],
    );
    let global = options.unwrap().global;
    assert!(!global.hex);
    assert_eq!(global.endpoints, ["a:1", "b:2", "c:3"]);
}

#[test]
fn environment_variables_apply_unless_empty() {
    let variables = [
        ("ETCDCTL_ENDPOINTS", ""),
        ("ETCDCTL_HEX", "1"),
        ("ETCDCTL_WRITE_OUT", "json"),
        ("ETCDCTL_DIAL_TIMEOUT", ""),
        ("ETCDCTL_API", "3"),
    ];
    let global = parse(&["get", "k", "-w", "table"], &variables)
        .unwrap()
        .global;
    assert_eq!(global.endpoints, ["127.0.0.1:2379"]);
    assert!(global.hex);
    assert_eq!(global.write_out, "table");
    assert_eq!(global.refusal(), None);
    let global = parse(&["get", "k"], &[("ETCDCTL_ENDPOINTS", "a:1,b:2")])
        .unwrap()
        .global;
    assert_eq!(global.endpoints, ["a:1", "b:2"]);
}

#[test]
fn invalid_endpoint_is_rejected_with_a_short_message() {
    let refusal = |word: &str| parse(&["get", "k", word], &[]).unwrap().global.refusal();
    assert_eq!(
        refusal("--endpoints=a b").as_deref(),
        Some("invalid endpoint \"a b\": expected host:port")
    );
    for endpoint in ["h:1", "http://h:1", "https://h:1", "unixs:///s"] {
        assert_eq!(refusal(&format!("--endpoints={endpoint}")), None);
    }
}

#[test]
fn empty_file_flag_differs_from_an_absent_one() {
    let global = parse(&["get", "k", "--cert=", "--cacert=ca.pem"], &[]);
    let global = global.unwrap().global;
    let files = [global.cert, global.cacert, global.key];
    assert_eq!(files, [Some(String::new()), Some("ca.pem".into()), None]);
}
