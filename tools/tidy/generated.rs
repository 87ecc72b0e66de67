//! The committed wire types are those that the `.proto` files give.

use crate::source::{files, top};
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::Path;
use std::{env, fs};

fn contents(dir: &Path) -> BTreeMap<OsString, Vec<u8>> {
    let read = |path: &Path| (path.file_name().unwrap().into(), fs::read(path).unwrap());
    files(dir).iter().map(|it| read(it)).collect()
}

#[test]
fn wire_types_are_current() {
    let (fresh, committed) = (
        contents(env!("OUT_DIR").as_ref()),
        top().join("proto/generated"),
    );
    if env::var_os("UPDATE_GOLDENFILES").is_some() {
        for (name, bytes) in &fresh {
            fs::write(committed.join(name), bytes).unwrap();
        }
    }
    assert!(
        contents(&committed) == fresh,
        "proto/generated/ is outdated: run UPDATE_GOLDENFILES=1 cargo test -p quorate-tidy"
    );
}
