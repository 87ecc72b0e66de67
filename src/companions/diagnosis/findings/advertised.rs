//! Advice on the URLs that members advertise.

use crate::text::listed;
use quorate_node::Member;

/// Advice for members that mix http and https peer URLs. That is normal while peer TLS is being turned on, so this
/// advice is given only to explain a broken link.
pub(super) fn advice_on_mixed_schemes(members: &[Member]) -> Option<String> {
    let is_plain = |it: &&Member| it.peer_urls.iter().all(|url| url.starts_with("http://"));
    let (plain, secure): (Vec<_>, Vec<_>) = members.iter().partition(is_plain);
    let names = |members: &[&Member]| listed(&Vec::from_iter(members.iter().map(|it| it.label())));
    (!plain.is_empty() && !secure.is_empty()).then(|| {
        format!(
            "The registered peer URLs use http for {}, but https for {}. Each must match what its member listens on; \
             `quorate member update` changes it.",
            names(&plain),
            names(&secure)
        )
    })
}

/// Advice for members that advertise the same local client URL, which can lead to only one of them. Sharing a load
/// balancer's URL is fine.
pub(super) fn advice_on_client_urls(members: &[Member]) -> Option<String> {
    let is_local = |url: &String| {
        let place = url.split_once("://").map_or("", |it| it.1);
        ["localhost:", "127.0.0.1:", "[::1]:", "0.0.0.0:"]
            .iter()
            .any(|it| place.starts_with(it))
    };
    let shared = members.iter().find_map(|member| {
        let urls = &member.client_urls;
        let sharing = members.iter().filter(|it| it.client_urls == *urls);
        let names = Vec::from_iter(sharing.map(Member::label));
        (names.len() > 1 && !urls.is_empty() && urls.iter().all(is_local)).then(|| {
            format!(
                "{} advertise the same local client URL, so clients that follow the member list can't reach them. Set \
                 --advertise-client-urls on each.",
                listed(&names)
            )
        })
    });
    shared.or_else(|| {
        let is_remote = |url: &String| url.starts_with("http") && !is_local(url) && !url.contains("://127.");
        let hidden = members.iter().find(|it| {
            !it.client_urls.is_empty() && it.client_urls.iter().all(is_local) && it.peer_urls.iter().any(is_remote)
        })?;
        Some(format!(
            "{} advertises only a local client URL, so clients that follow the member list can't reach it from other \
             machines. Set its --advertise-client-urls.",
            hidden.label()
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(urls: [&str; 3]) -> Vec<Member> {
        let member = |(id, url): (u64, &str)| Member {
            id,
            name: format!("n{id}"),
            peer_urls: vec![url.to_owned()],
            client_urls: vec![url.to_owned()],
            ..Member::default()
        };
        (1..).zip(urls).map(member).collect()
    }

    #[test]
    fn on_one_machine_only_a_shared_local_client_url_gets_advice() {
        let advice = |urls| advice_on_client_urls(&members(urls));
        let local = "http://localhost:2379";
        assert!(
            advice([local, "http://b:2379", local])
                .unwrap()
                .starts_with("n1 and n3")
        );
        assert_eq!(advice(["http://balancer:2379"; 3]), None);
        assert_eq!(
            advice([local, "http://localhost:1", "http://localhost:2"]),
            None
        );
    }

    #[test]
    fn local_client_url_of_a_member_on_the_network_gets_advice() {
        let mut members = members(["http://a:1", "http://b:1", "http://c:1"]);
        members[1].client_urls = vec!["http://0.0.0.0:2379".to_owned()];
        assert!(advice_on_client_urls(&members).unwrap().starts_with("n2 "));
    }

    #[test]
    fn plain_member_among_secure_ones_is_named() {
        let advice = |urls| advice_on_mixed_schemes(&members(urls));
        let mixed = advice(["https://a", "https://b", "http://c"]).unwrap();
        assert!(
            mixed.contains("http for n3, but https for n1 and n2"),
            "{mixed}"
        );
        assert_eq!(
            (advice(["http://a"; 3]), advice(["https://a"; 3])),
            (None, None)
        );
    }
}
