//! One program for each release, which uses only what that release's library had.
//!
//! Never edit a program to make it compile or pass: if it fails, the library has broken its promise.
#![allow(clippy::needless_update, reason = "structs gain fields")]

mod commit_6fea425;
mod commit_7f174d5;

use crate::harness::process::Place;

#[tokio::test]
async fn a_program_written_for_6fea425_still_works() {
    let place = Place::new();
    let run = commit_6fea425::run(&place.data_dir, &place.endpoint, &place.peer_url);
    Box::pin(run).await.unwrap();
}

#[tokio::test]
async fn a_program_written_for_7f174d5_still_works() {
    let place = Place::new();
    let run = commit_7f174d5::run(&place.data_dir, &place.endpoint, &place.peer_url);
    Box::pin(run).await.unwrap();
}
