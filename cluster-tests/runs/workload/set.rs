//! Adds each element once, and reads whole sets. Every acknowledged element must appear in every later read. Clients
//! move on to a new set when the old one is large, so that reads stay small.

use super::client::Client;
use lab_judges::record::call::Range;
use rand::RngExt;

const SET_MAX: u64 = 60;

pub async fn work(mut client: Client) {
    let mut count: u64 = 0;
    while client.turn().await {
        // Each client picks the set by its own counter, so all clients use roughly the same set.
        let set = count / SET_MAX;
        if client.random.random_range(0..4) < 3 {
            let key = format!("set/{set:04}/{}-{count:06}", client.name());
            count += 1;
            let name = client.name().to_owned();
            client.put(key, name).await;
        } else {
            let back = client.random.random_range(0..=set.min(1));
            let range = Range::prefix(format!("set/{:04}/", set - back));
            client.range(range).await;
        }
    }
}
