//! Records a program's calls to the JSON gateway on one HTTP/1 connection. Only the start of each request and each
//! response is parsed.

use super::grpc::{CANCELED, CONNECTION_LOST, Scene, error_of, note_disturbance};
use super::traffic::{Call, Error, Side};
use tonic::{Code, Status};

/// Paths, and their methods' names in gRPC. Other calls keep their paths.
const METHODS: [(&str, &str); 14] = [
    ("/kv/range", "Range"),
    ("/kv/put", "Put"),
    ("/kv/deleterange", "DeleteRange"),
    ("/kv/txn", "Txn"),
    ("/kv/compaction", "Compact"),
    ("/watch", "Watch"),
    ("/lease/grant", "LeaseGrant"),
    ("/lease/revoke", "LeaseRevoke"),
    ("/lease/keepalive", "LeaseKeepAlive"),
    ("/lock/lock", "Lock"),
    ("/lock/unlock", "Unlock"),
    ("/election/campaign", "Campaign"),
    ("/election/proclaim", "Proclaim"),
    ("/auth/enable", "AuthEnable"),
];

#[derive(Default)]
pub(super) struct Gateway {
    waiting: Option<Call>,
}

impl Gateway {
    pub(super) fn read(&mut self, side: Side, bytes: &[u8], scene: &mut Scene<'_>) {
        let text = String::from_utf8_lossy(bytes);
        let words = Vec::from_iter(text.lines().next().unwrap_or_default().splitn(3, ' '));
        match (side, &words[..]) {
            (Side::Program, [_, path, version]) if version.starts_with("HTTP/1.") => {
                let known = METHODS.iter().find(|it| path.ends_with(it.0));
                let method = known.map_or(*path, |it| it.1);
                note_disturbance(method, scene.traffic);
                let call = self.waiting.insert(scene.call(method));
                call.writes |= method == "Txn";
            }
            // Status 100 only asks for the rest of the request.
            (Side::Member, [version, status, ..])
                if version.starts_with("HTTP/1.") && *status != "100" =>
            {
                if let Some(call) = self.waiting.take() {
                    scene.record(call, (*status != "200").then(|| error(status, &text)));
                }
            }
            _ => {}
        }
    }

    pub(super) fn close(&mut self, by: Option<Side>, scene: &mut Scene<'_>) {
        if let (Some(call), Some(by)) = (self.waiting.take(), by) {
            let kind = if by == Side::Program {
                CANCELED
            } else {
                CONNECTION_LOST
            };
            scene.record(call, Some(Error::open(kind)));
        }
    }
}

/// Takes the gRPC status from the body, if the body arrived with the headers. Otherwise reports the HTTP status.
fn error(http_status: &str, response: &str) -> Error {
    #[derive(serde::Deserialize)]
    struct Body {
        code: i32,
        message: String,
    }
    let body = response.split_once("\r\n\r\n").unwrap_or_default().1;
    let body = serde_json::from_str::<Body>(body).ok();
    let known = body.and_then(|it| error_of(&Status::new(Code::from(it.code), it.message)));
    known.unwrap_or_else(|| Error::open(&format!("HTTP status {http_status}")))
}
