//! Lookups against scripted name servers, in simulated time.

use super::query::Resolver;
use super::resolv_conf::ResolvConf;
use super::servers::{Name, NameServers, Response, SILENCE_LIFETIME};
use super::shared::SharedLookups;
use domain::base::iana::Rcode;
use domain::base::{MessageBuilder, Rtype};
use domain::rdata::{A, Aaaa, Ns};
use std::future::pending;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};

const SEARCH: &str = "search a.test b.test c.test corp.test";

#[derive(Clone, Copy)]
enum Reply {
    /// Answers after this delay in milliseconds. Server N says that `db.corp.test` is 10.0.0.N, and knows no other name.
    After(u64),
    /// Every name is `::N`.
    Ipv6,
    Silence,
    Refusal,
    Referral {
        is_recursive: bool,
    },
}

/// Two name servers, numbered 1 and 2, that reply as `script` says.
fn resolver(
    options: &str,
    script: impl Fn(u8, &str, Rtype) -> Reply + Send + Sync + 'static,
) -> Resolver {
    let file = format!("nameserver 192.0.2.1\nnameserver 192.0.2.2\n{options}");
    let servers = NameServers::new(move |server: SocketAddr, name: Name, kind, _| {
        let number = 1 + u8::from(server.ip() == IpAddr::from([192, 0, 2, 2]));
        let reply = script(number, &name.to_string(), kind);
        respond(number, name, kind, reply)
    });
    Resolver {
        conf: Arc::new(ResolvConf::parse(&file, "box", |_| String::new())),
        servers: Arc::new(servers),
    }
}

fn respond(number: u8, name: Name, kind: Rtype, reply: Reply) -> Response {
    Box::pin(async move {
        let mut message = MessageBuilder::new_bytes().answer();
        message.header_mut().set_ra(true);
        match reply {
            Reply::Silence => pending().await,
            Reply::Refusal => message.header_mut().set_rcode(Rcode::REFUSED),
            Reply::Referral { is_recursive } => {
                message.header_mut().set_ra(is_recursive);
                let mut message = message.authority();
                if is_recursive {
                    message.push((&name, 60, Ns::new(&name))).unwrap();
                }
                return Ok(message.into_message());
            }
            Reply::Ipv6 => {
                let address = Aaaa::new(Ipv6Addr::from_bits(number.into()));
                message.push((&name, 60, address)).unwrap();
            }
            Reply::After(delay_ms) => {
                sleep(Duration::from_millis(delay_ms)).await;
                if name.to_string() != "db.corp.test" {
                    message.header_mut().set_rcode(Rcode::NXDOMAIN);
                } else if kind == Rtype::A {
                    let address = A::from_octets(10, 0, 0, number);
                    message.push((&name, 60, address)).unwrap();
                }
            }
        }
        Ok(message.into_message())
    })
}

/// The addresses, and how many whole seconds the lookup took.
async fn look_up(resolver: &Resolver, host: &str) -> String {
    let start = Instant::now();
    let found = resolver.addresses(host).await;
    let found = found.map_or_else(|error| error.to_string(), |found| format!("{found:?}"));
    format!("{found} in {} s", start.elapsed().as_secs())
}

/// The second server always replies at once.
fn first_replies(reply: Reply) -> impl Fn(u8, &str, Rtype) -> Reply {
    move |server, _, _| if server == 1 { reply } else { Reply::After(0) }
}

#[tokio::test(start_paused = true)]
async fn first_name_server_is_preferred_if_it_answers_within_the_timeout() {
    for (options, delay_ms, expected) in [
        ("", 800, "[10.0.0.1] in 0 s"),
        ("", 4900, "[10.0.0.1] in 4 s"),
        ("", 5100, "[10.0.0.2] in 5 s"),
        ("options timeout:1", 1100, "[10.0.0.2] in 1 s"),
    ] {
        let resolver = resolver(options, first_replies(Reply::After(delay_ms)));
        assert_eq!(look_up(&resolver, "db.corp.test").await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn unresponsive_name_server_delays_only_the_first_lookup_by_one_timeout() {
    let resolver = resolver(SEARCH, first_replies(Reply::Silence));
    assert_eq!(look_up(&resolver, "db").await, "[10.0.0.2] in 5 s");
    assert_eq!(look_up(&resolver, "db").await, "[10.0.0.2] in 0 s");
    assert_eq!(look_up(&resolver, "unknown.").await, "[] in 0 s");
    sleep(SILENCE_LIFETIME * 2).await;
    assert_eq!(look_up(&resolver, "db").await, "[10.0.0.2] in 5 s");
}

#[tokio::test(start_paused = true)]
async fn unresponsive_name_server_is_preferred_again_after_one_late_response() {
    let back = Instant::now() + Duration::from_secs(4);
    let resolver = resolver("", move |server, _, _| match server {
        1 if Instant::now() < back => Reply::Silence,
        1 => Reply::After(800),
        _ => Reply::After(0),
    });
    for expected in [
        "[10.0.0.2] in 5 s",
        "[10.0.0.2] in 0 s",
        "[10.0.0.1] in 0 s",
    ] {
        assert_eq!(look_up(&resolver, "db.corp.test").await, expected);
        sleep(Duration::from_secs(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn name_server_that_drops_some_queries_is_still_preferred_for_other_names() {
    let resolver = resolver(SEARCH, |server, name, _| match server {
        1 if name == "db.a.test" || name.ends_with(".arpa") => Reply::Silence,
        1 => Reply::After(800),
        _ => Reply::After(0),
    });
    assert_eq!(look_up(&resolver, "db").await, "[10.0.0.1] in 5 s");
    resolver.names([10, 0, 0, 9].into()).await.unwrap();
    let found = look_up(&resolver, "db.corp.test").await;
    assert_eq!(found, "[10.0.0.1] in 0 s");
}

#[tokio::test(start_paused = true)]
async fn dropped_queries_for_one_address_family_do_not_cause_a_timeout() {
    let without_ipv6 = resolver(SEARCH, |_, _, kind| match kind {
        Rtype::AAAA => Reply::Silence,
        _ => Reply::After(0),
    });
    assert_eq!(look_up(&without_ipv6, "db").await, "[10.0.0.1] in 0 s");
    let without_ipv4 = resolver("", |_, _, kind| match kind {
        Rtype::AAAA => Reply::Ipv6,
        _ => Reply::Silence,
    });
    assert_eq!(look_up(&without_ipv4, "db").await, "[::1] in 1 s");
}

#[tokio::test(start_paused = true)]
async fn ipv4_and_ipv6_addresses_come_from_the_same_name_server() {
    let resolver = resolver("", |server, _, kind| match (server, kind) {
        (1, Rtype::AAAA) => Reply::Refusal,
        (_, Rtype::AAAA) => Reply::Ipv6,
        _ => Reply::After(10),
    });
    let found = look_up(&resolver, "db.corp.test").await;
    assert_eq!(found, "[10.0.0.1] in 0 s");
}

#[tokio::test(start_paused = true)]
async fn a_refusal_or_referral_leads_to_the_next_server() {
    let referrals = [true, false].map(|is_recursive| Reply::Referral { is_recursive });
    for reply in referrals.into_iter().chain([Reply::Refusal]) {
        let resolver = resolver(SEARCH, first_replies(reply));
        assert_eq!(look_up(&resolver, "db").await, "[10.0.0.2] in 0 s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_lookup_fails_with_the_reason_if_all_servers_are_silent() {
    let resolver = resolver("", |_, _, _| Reply::Silence);
    for _ in 0..2 {
        let found = look_up(&resolver, "db").await;
        assert_eq!(found, "name server 192.0.2.1:53: timed out in 10 s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_caller_with_a_short_timeout_gets_a_slow_answer_on_a_later_attempt() {
    let lookups = SharedLookups::new(Handle::current());
    let resolver = resolver(SEARCH, |_, _, _| Reply::After(200));
    let attempt = || {
        let resolver = resolver.clone();
        let lookup = async move { Ok(resolver.addresses("db").await.unwrap()) };
        timeout(Duration::from_millis(600), lookups.get("db", lookup))
    };
    assert!(attempt().await.is_err());
    // The lookup finishes while no caller is waiting.
    sleep(Duration::from_secs(1)).await;
    assert_eq!(attempt().await.unwrap(), Ok(vec![[10, 0, 0, 1].into()]));
}

#[tokio::test(start_paused = true)]
async fn shared_lookup_does_not_cache_fast_answers_or_failures() {
    let lookups = SharedLookups::new(Handle::current());
    let count = Arc::new(AtomicU8::new(0));
    let get = |delay_ms, succeeds: bool| {
        let count = count.clone();
        lookups.get("db", async move {
            count.fetch_add(1, Ordering::Relaxed);
            sleep(Duration::from_millis(delay_ms)).await;
            succeeds.then(Vec::new).ok_or_else(String::new)
        })
    };
    for (round, (delay_ms, succeeds)) in (1..).zip([(2, true), (5000, false), (2, true)]) {
        let (first, second) = tokio::join!(get(delay_ms, succeeds), get(delay_ms, succeeds));
        assert_eq!((first.is_ok(), second.is_ok()), (succeeds, succeeds));
        assert_eq!(count.load(Ordering::Relaxed), round);
        sleep(Duration::from_millis(50)).await;
    }
}
