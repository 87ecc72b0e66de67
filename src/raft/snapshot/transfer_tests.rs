//! Tests of snapshot transfers over in-memory streams, with bytes modified in transit.

use super::channel::{PeerConnection, Piece, pieces};
use super::file::SnapshotFile;
use super::label::Label;
use super::receive::{Refused, SnapshotReceiver, prepare};
use super::send::{offer, send_files};
use super::snapshots::Snapshot;
use super::tests::{Fixture, listed};
use crate::type_config::vote_of;
use quorate_base::disk_space::Purpose;
use quorate_base::env::Stream;
use quorate_base::env::disk::{read_file, write_file_durably};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tonic::Code;

const STALL: Duration = Duration::from_secs(10);

/// Transfers a snapshot, and lets `change` modify the bytes in transit.
async fn transfer(
    sent: &Snapshot,
    follower: &Fixture,
    change: impl FnOnce(&mut Vec<u8>),
) -> Result<Snapshot, Refused> {
    let receiver = SnapshotReceiver::new(follower.snapshots.clone());
    let label = Label::of(&sent.meta);
    let offer = offer(&sent.snapshot, &label, vote_of(1, 1, true));
    let (held, ticket) = receiver
        .offered(1, offer.await.unwrap(), Purpose::Snapshot)
        .await?;
    let (near, mut far) = duplex(1000);
    let near = Stream::new(near, "test".to_owned());
    let mut bytes = Vec::new();
    let sends = send_files(&sent.snapshot, &held, near, STALL);
    let (all_sent, all_read) = tokio::join!(sends, far.read_to_end(&mut bytes));
    all_sent.unwrap();
    all_read.unwrap();
    change(&mut bytes);
    let (mut near, far) = duplex(1000);
    receiver.connected(ticket, Stream::new(far, "test".to_owned()));
    let traffic = Arc::default();
    let sent_data = async {
        // A receiver that rejects the snapshot stops reading early.
        near.write_all(&bytes).await.ok();
        drop(near);
    };
    tokio::join!(receiver.receive(ticket, &traffic, STALL), sent_data).0
}

#[tokio::test]
async fn modified_or_truncated_transfer_is_rejected() {
    let leader = Fixture::new();
    let sent = leader.built(40).await;
    let received = transfer(&sent, &Fixture::new(), |_| {}).await.unwrap();
    assert_eq!(received.meta, sent.meta);
    let other = transfer(&sent, &Fixture::new(), |bytes| bytes[9] ^= 1).await;
    assert!(matches!(other, Err(Refused::Status(status)) if status.code() == Code::DataLoss));
    let gap = transfer(&sent, &Fixture::new(), |bytes| {
        bytes.truncate(bytes.len() - 1);
    })
    .await;
    assert!(matches!(gap, Err(Refused::Status(status)) if status.code() == Code::Unavailable));
}

#[tokio::test]
async fn interrupted_transfer_resumes_where_it_stopped() {
    let (leader, follower) = (Fixture::new(), Fixture::new());
    let sent = leader.built(4).await;
    let mut whole = 0;
    let cut = transfer(&sent, &follower, |bytes| {
        whole = bytes.len();
        bytes.truncate(whole / 2);
    });
    assert!(cut.await.is_err());
    let mut rest = 0;
    let going_on = transfer(&sent, &follower, |bytes| rest = bytes.len());
    assert!(going_on.await.is_ok());
    assert!(0 < rest && rest < whole, "{rest} of {whole}");
}

#[tokio::test(start_paused = true)]
async fn sender_whose_first_read_is_always_slow_gets_through() {
    let (leader, follower) = (Fixture::new(), Fixture::new());
    let sent = leader.built(4).await;
    let receiver = SnapshotReceiver::new(follower.snapshots.clone());
    let (label, traffic) = (Label::of(&sent.meta), Arc::default());
    let mut outcomes = Vec::new();
    for _ in 0..3 {
        let offer = offer(&sent.snapshot, &label, vote_of(1, 1, true));
        let offered = receiver.offered(1, offer.await.unwrap(), Purpose::Snapshot);
        let (held, ticket) = offered.await.unwrap();
        let (near, far) = duplex(1000);
        receiver.connected(ticket, Stream::new(far, "test".to_owned()));
        let sends = async {
            tokio::time::sleep(Duration::from_secs(3)).await;
            let near = Stream::new(near, "test".to_owned());
            send_files(&sent.snapshot, &held, near, STALL).await
        };
        let receives = receiver.receive(ticket, &traffic, Duration::from_secs(1));
        outcomes.push(tokio::join!(receives, sends).0.is_ok());
    }
    assert_eq!(outcomes, [false, false, true]);
}

#[tokio::test]
async fn interrupted_transfer_is_removed_once_the_member_has_passed_it() {
    let leader = Fixture::new();
    let sent = leader.built(20).await;
    for (applied, is_kept) in [(19, true), (21, false)] {
        let follower = Fixture::new();
        let cut = transfer(&sent, &follower, |bytes| bytes.truncate(100));
        assert!(cut.await.is_err());
        follower.built(applied).await;
        let names = follower.snapshots.disk().list(follower.snapshots.dir());
        let is_partial = |name: &String| name.starts_with("recv-");
        assert_eq!(names.unwrap().iter().any(is_partial), is_kept);
    }
}

#[tokio::test]
async fn files_without_an_offer_are_refused() {
    let (leader, follower) = (Fixture::new(), Fixture::new());
    let sent = leader.built(4).await;
    let receiver = SnapshotReceiver::new(follower.snapshots.clone());
    let label = Label::of(&sent.meta);
    let offer = offer(&sent.snapshot, &label, vote_of(1, 1, true));
    let (_, ticket) = receiver
        .offered(1, offer.await.unwrap(), Purpose::Snapshot)
        .await
        .unwrap();
    let (mut near, far) = duplex(1000);
    receiver.connected(ticket ^ 1, Stream::new(far, "test".to_owned()));
    assert_eq!(
        near.read(&mut [0]).await.unwrap(),
        0,
        "the connection must be closed"
    );
    let traffic = Arc::default();
    let wrong = receiver.receive(ticket ^ 1, &traffic, STALL).await;
    assert!(
        matches!(wrong, Err(Refused::Status(status)) if status.code() == Code::FailedPrecondition)
    );
}

#[test]
fn missing_bytes_are_split_into_aligned_pieces_in_file_order() {
    const PIECE_BYTES: u64 = 1 << 20;
    let file = |bytes| SnapshotFile {
        name: "file".to_owned(),
        bytes,
    };
    let files = [
        file(0),
        file(PIECE_BYTES + 7),
        file(5),
        file(3 * PIECE_BYTES),
        file(u64::MAX),
    ];
    let held = [0, 4096, 5, 2 * PIECE_BYTES + 1, u64::MAX - 1];
    let piece = |file, range| Piece { file, range };
    let expected = [
        piece(1, 4096..PIECE_BYTES),
        piece(1, PIECE_BYTES..PIECE_BYTES + 7),
        piece(3, 2 * PIECE_BYTES + 1..3 * PIECE_BYTES),
        piece(4, u64::MAX - 1..u64::MAX),
    ];
    assert!(pieces(&files, &held, PIECE_BYTES).eq(expected));
    assert!(
        pieces(&files[1..3], &[], PIECE_BYTES)
            .map(|piece| piece.range.end)
            .eq([PIECE_BYTES, PIECE_BYTES + 7, 5])
    );
}

#[tokio::test]
async fn identifying_a_grpc_connection_preserves_its_first_bytes() {
    let sent_data = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let (mut near, far) = duplex(1000);
    near.write_all(sent_data).await.unwrap();
    drop(near);
    let stream = Stream::new(far, "test".to_owned());
    let PeerConnection::Calls(mut stream) = PeerConnection::identify(stream).await.unwrap() else {
        panic!("a gRPC connection was mistaken for a file transfer");
    };
    let mut received_data = Vec::new();
    stream.read_to_end(&mut received_data).await.unwrap();
    assert_eq!(received_data, sent_data);
}

#[tokio::test]
async fn resumed_transfer_also_verifies_the_bytes_received_earlier() {
    let (leader, follower) = (Fixture::new(), Fixture::new());
    let sent = leader.built(4).await;
    // Leave a partly received file with corrupt content on disk.
    let files = listed(&sent);
    let name = format!("recv-{}", sent.snapshot.id());
    prepare(&follower.snapshots, &name, &files, Purpose::Snapshot).unwrap();
    let largest = files.iter().max_by_key(|(file, _)| file.bytes).unwrap();
    let path = follower
        .snapshots
        .dir()
        .join(name)
        .join("data")
        .join(&largest.0.name);
    let file = follower.disk.open(&path).unwrap();
    file.write_all_at(&[b'?'; 20], 0).unwrap();
    assert!(transfer(&sent, &follower, |_| {}).await.is_err());
    assert!(
        transfer(&sent, &follower, |_| {}).await.is_ok(),
        "the retry must start from scratch"
    );
}

#[tokio::test]
async fn sender_detects_its_own_corruption_after_its_snapshot_is_rejected() {
    let (leader, follower) = (Fixture::new(), Fixture::new());
    let snapshot = leader.built(30).await;
    let table = |file: &&SnapshotFile| file.name.ends_with(".sst");
    let table = snapshot.snapshot.files().iter().find(table).unwrap();
    let path = snapshot.snapshot.data_dir().join(&table.name);
    snapshot.snapshot.look_for_damage().unwrap();
    assert_eq!(snapshot.snapshot.transfers().damage(), None);
    let mut bytes = read_file(leader.disk.as_ref(), &path).unwrap().unwrap();
    bytes[10] ^= 1;
    write_file_durably(leader.disk.as_ref(), &path, &bytes).unwrap();
    let refused = transfer(&snapshot, &follower, |_| {}).await;
    assert!(matches!(refused, Err(Refused::Status(status)) if status.code() == Code::DataLoss));
    snapshot.snapshot.look_for_damage().unwrap();
    let damage = snapshot.snapshot.transfers().damage().unwrap();
    assert!(damage.contains(&table.name), "{damage}");
}
