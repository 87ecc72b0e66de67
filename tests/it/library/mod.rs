//! One program for each released commit, which uses only what that commit's library had.
//!
//! Never edit a program to make it compile or pass: if it fails, the library has broken its promise.
#![allow(clippy::needless_update, reason = "structs gain fields")]

mod commit_3b66a21;
mod commit_5583af4;
mod commit_651d2e4;
mod commit_6fea425;
mod commit_d5ad30e;
mod commit_e75ffdd;

use crate::harness::process::Place;

#[tokio::test]
async fn a_program_written_for_d5ad30e_still_works() {
    let place = Place::new();
    let run = commit_d5ad30e::run(&place.data_dir, &place.endpoint, &place.peer_url);
    Box::pin(run).await.unwrap();
}

#[tokio::test]
async fn a_program_written_for_3b66a21_still_works() {
    let place = Place::new();
    let run = commit_3b66a21::run(&place.data_dir, &place.endpoint, &place.peer_url);
    Box::pin(run).await.unwrap();
}

#[tokio::test]
async fn a_program_written_for_e75ffdd_still_works() {
    let place = Place::new();
    let run = commit_e75ffdd::run(&place.data_dir, &place.endpoint, &place.peer_url);
    Box::pin(run).await.unwrap();
}

#[tokio::test]
async fn a_program_written_for_5583af4_still_works() {
    let place = Place::new();
    let run = commit_5583af4::run(&place.data_dir, &place.endpoint, &place.peer_url);
    Box::pin(run).await.unwrap();
}

#[tokio::test]
async fn a_program_written_for_651d2e4_still_works() {
    let place = Place::new();
    let run = commit_651d2e4::run(&place.data_dir, &place.endpoint, &place.peer_url);
    Box::pin(run).await.unwrap();
}

#[tokio::test]
async fn a_program_written_for_6fea425_still_works() {
    let place = Place::new();
    let run = commit_6fea425::run(&place.data_dir, &place.endpoint, &place.peer_url);
    Box::pin(run).await.unwrap();
}
