//! Tests of which callers the peer port accepts.

use super::*;
use crate::peer::survey::Rejection;
use quorate_base::env::Env;
use tonic::service::Interceptor;

const ME: SelfIdentity = SelfIdentity {
    cluster: 7,
    node: 1,
    incarnation: 11,
};

fn pins(dir: &Path, worker: Worker) -> Pins {
    let disk = Env::real().disk;
    Pins::open(
        ME,
        (0, 0),
        [1, 2, 3].into(),
        disk,
        dir.join("peers.json"),
        worker,
    )
    .unwrap()
}

impl Pins {
    async fn check(&self, metadata: &MetadataMap) -> Result<CallingPeer, Status> {
        self.check_call(&Credentials::of(metadata)?, false).await
    }
}

/// The headers of a call from `peer` to node `to`.
fn headers(peer: SelfIdentity, to: NodeId) -> MetadataMap {
    let dir = tempfile::tempdir().unwrap();
    let disk = Env::real().disk;
    let path = dir.path().join("peers.json");
    let pins = Pins::open(peer, (0, 0), [].into(), disk, path, Worker::inline()).unwrap();
    let call = IdentityHeaders::new(pins, to)
        .call(Request::new(()))
        .unwrap();
    call.metadata().clone()
}

fn peer(node: NodeId, incarnation: u64) -> SelfIdentity {
    SelfIdentity {
        node,
        incarnation,
        ..ME
    }
}

async fn refusal(pins: &Pins, metadata: &MetadataMap) -> String {
    let refused = pins.check(metadata).await.unwrap_err();
    assert_eq!(refused.code(), tonic::Code::FailedPrecondition);
    refused.message().to_owned()
}

#[tokio::test]
async fn invalid_call_is_rejected_before_anything_is_pinned() {
    let dir = tempfile::tempdir().unwrap();
    let pins = pins(dir.path(), Worker::inline());
    let mut foreign = peer(2, 22);
    foreign.cluster = 8;
    let reason = refusal(&pins, &headers(foreign, 1)).await;
    assert!(reason.contains("cluster ID mismatch"), "{reason}");
    let reason = refusal(&pins, &headers(peer(2, 22), 3)).await;
    assert!(reason.contains("a request for member 3"), "{reason}");
    let mut newer = headers(peer(2, 22), 1);
    newer.insert(PROTOCOL, MetadataValue::from(PEER_PROTOCOL + 1));
    let reason = refusal(&pins, &newer).await;
    assert!(reason.contains("peer protocol"), "{reason}");
    let mut nameless = headers(peer(2, 22), 1);
    nameless.remove(INCARNATION);
    let reason = refusal(&pins, &nameless).await;
    assert!(reason.contains(INCARNATION), "{reason}");
    let reason = refusal(&pins, &headers(peer(9, 99), 1)).await;
    assert!(
        reason.contains("member 9 does not belong to this cluster"),
        "{reason}"
    );
    assert!(!pins.inner.disk.exists(&pins.inner.path).unwrap());
}

#[tokio::test]
async fn pin_survives_a_restart_and_rejects_another_incarnation() {
    let dir = tempfile::tempdir().unwrap();
    let first = pins(dir.path(), Worker::inline());
    let caller = first.check(&headers(peer(2, 22), 1)).await.unwrap();
    assert_eq!(caller.known, None);
    let caller = first.check(&headers(peer(2, 22), 1)).await.unwrap();
    assert_eq!(caller.known, Some(22));
    let again = pins(dir.path(), Worker::inline());
    let reason = refusal(&again, &headers(peer(2, 23), 1)).await;
    assert!(reason.contains("already been bootstrapped"), "{reason}");
}

#[tokio::test]
async fn member_added_after_bootstrap_is_accepted_once_it_is_in_the_membership() {
    let dir = tempfile::tempdir().unwrap();
    let pins = pins(dir.path(), Worker::inline());
    pins.set_registry(Registry);
    pins.check(&headers(peer(4, 44), 1)).await.unwrap();
    refusal(&pins, &headers(peer(5, 55), 1)).await;
}

/// Member 4 has no claim, member 6 has one, and member 8 was removed.
struct Registry;

impl MemberRegistry for Registry {
    fn is_member(&self, node: NodeId) -> bool {
        node == 4 || node == 6
    }

    fn is_removed(&self, node: NodeId) -> bool {
        node == 8
    }

    fn claim(&self, node: NodeId) -> Option<u64> {
        (node == 6).then_some(66)
    }
}

/// The headers of a call from `peer` that expects the receiver to have this incarnation.
fn expecting(peer: SelfIdentity, incarnation: u64) -> MetadataMap {
    let mut metadata = headers(peer, 1);
    metadata.insert(TO_INCARNATION, MetadataValue::from(incarnation));
    metadata
}

#[tokio::test]
async fn callers_are_checked_against_replicated_claims_and_removals() {
    let dir = tempfile::tempdir().unwrap();
    let pins = pins(dir.path(), Worker::inline());
    pins.set_registry(Registry);
    let caller = pins.check(&headers(peer(6, 66), 1)).await.unwrap();
    assert_eq!(caller.known, Some(66));
    refusal(&pins, &headers(peer(6, 67), 1)).await;
    // A caller with the wrong incarnation is rejected even if it knows the receiver's incarnation.
    refusal(&pins, &expecting(peer(6, 67), ME.incarnation)).await;
    let removed = pins.check(&headers(peer(8, 88), 1)).await.unwrap_err();
    assert_eq!(Rejection::of(&removed), Some(Rejection::Removed));
    let from_proxy = Status::permission_denied("RBAC: access denied");
    assert_eq!(Rejection::of(&from_proxy), None);
    assert_eq!(removed.message(), REMOVED);
}

#[tokio::test]
async fn unknown_caller_is_accepted_if_it_knows_the_receivers_incarnation() {
    let dir = tempfile::tempdir().unwrap();
    let pins = pins(dir.path(), Worker::inline());
    refusal(&pins, &headers(peer(5, 55), 1)).await;
    refusal(&pins, &expecting(peer(5, 55), ME.incarnation + 1)).await;
    pins.check(&expecting(peer(5, 55), ME.incarnation))
        .await
        .unwrap();
    let reason = refusal(&pins, &expecting(peer(5, 56), ME.incarnation)).await;
    assert!(reason.contains("already been bootstrapped"), "{reason}");
}

#[tokio::test]
async fn call_for_another_incarnation_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let pins = pins(dir.path(), Worker::inline());
    let reason = refusal(&pins, &expecting(peer(2, 22), 12)).await;
    assert!(reason.contains("reached data directory b"), "{reason}");
}

#[tokio::test]
async fn only_the_first_of_two_concurrent_incarnations_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let worker = Env::real().threads.worker("test").unwrap();
    let (release, held) = std::sync::mpsc::channel::<()>();
    worker.post(move || {
        held.recv().ok();
    });
    let pins = pins(dir.path(), worker);
    // Both calls see no pin before the worker writes the first one.
    let (old, wiped) = (headers(peer(2, 22), 1), headers(peer(2, 23), 1));
    let (mut old, mut wiped) = (Box::pin(pins.check(&old)), Box::pin(pins.check(&wiped)));
    assert!(futures_util::poll!(&mut old).is_pending());
    assert!(futures_util::poll!(&mut wiped).is_pending());
    release.send(()).unwrap();
    assert_eq!(old.await.unwrap().known, None);
    let reason = wiped.await.unwrap_err();
    assert!(reason.message().contains("already been bootstrapped"));
}

#[tokio::test]
async fn stored_attempt_keeps_out_other_attempts_and_latecomers_without_a_claim() {
    let dir = tempfile::tempdir().unwrap();
    let sample = include_bytes!("../../../../tests/data/level-10/peers.json");
    quorate_base::env::disk::write_file_durably(
        &*Env::real().disk,
        &dir.path().join("peers.json"),
        sample,
    )
    .unwrap();
    let pins = pins(dir.path(), Worker::inline());
    let (attempt, late) = (6_325_465_279_061_684_517_u64, 3_990_370_604_368_066_554);
    let mut call = headers(peer(late, 33), 1);
    call.insert(TO_INCARNATION, ME.incarnation.into());
    assert!(refusal(&pins, &call).await.contains("restored without"));
    pins.check_call(&Credentials::of(&call).unwrap(), true)
        .await
        .unwrap();
    call.insert(ATTEMPT, (attempt + 1).into());
    assert!(refusal(&pins, &call).await.contains("restore mismatch"));
    assert_eq!(pins.known(late), None);
    call.insert(ATTEMPT, attempt.into());
    pins.check(&call).await.unwrap();
    assert_eq!(pins.known(late), Some(33));
}
