//! Embeds the stories (the scripts in `cluster-tests/golden`) in `quorate-lab`, whose users have no clone of the
//! repository to read them from.
#![allow(clippy::print_stdout, reason = "how a build script talks to cargo")]

use std::error::Error;
use std::path::Path;

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-changed=../golden");
    let mut stories = Vec::new();
    for entry in std::fs::read_dir("../golden")? {
        let file = entry?.path();
        let name = file.file_name().and_then(|name| name.to_str());
        if let Some(name) = name.and_then(|name| name.strip_suffix(".script")) {
            stories.push((name.to_owned(), std::fs::read_to_string(&file)?));
        }
    }
    stories.sort();
    let list = Path::new(&std::env::var("OUT_DIR")?).join("stories.rs");
    Ok(std::fs::write(list, format!("&{stories:?}"))?)
}
