//! Prints an [`answer`] in one of etcdctl's formats: [`simple`], [`fields`], [`json`], [`table`], or protobuf, which is the
//! response as received. As in etcdctl, not every answer has every format. On a terminal, [`friendly`] is the default.

mod answer;
pub(super) mod etcdctl_3_7;
mod fields;
mod friendly;
mod json;
mod json_writer;
mod render;
mod simple;
mod table;

pub(super) use answer::{Answer, EndpointHash, EndpointHealth, EndpointStatus};
pub(super) use friendly::Names;
pub(super) use render::{Format, render};
pub(super) use table::draw as draw_table;

/// A number with its noun, such as `1 key` or `20,000 keys`.
pub fn counted(number: u64, noun: &str) -> String {
    let mut digits = number.to_string();
    for at in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert(at, ',');
    }
    let plural = if number == 1 { "" } else { "s" };
    format!("{digits} {noun}{plural}")
}
