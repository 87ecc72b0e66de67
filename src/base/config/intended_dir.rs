//! Finds the data directory in settings that are invalid, so that their error can be recorded there.

use super::settings_file::variables_of_file;
use std::path::PathBuf;

/// The data directory that the settings name, or `None` if they are in a file that can't be read.
pub fn intended_data_dir(
    arguments: &[String],
    environment: &[(String, String)],
) -> Option<PathBuf> {
    match setting("config-file", arguments, environment) {
        // A pipe can't be read a second time.
        Some(file) if !PathBuf::from(&file).is_file() => None,
        Some(file) => Some(data_dir(&[], &variables_of_file(&file).ok()?)),
        None => Some(data_dir(arguments, environment)),
    }
}

fn data_dir(arguments: &[String], environment: &[(String, String)]) -> PathBuf {
    let name = setting("name", arguments, environment);
    let default = format!("{}.etcd", name.as_deref().unwrap_or("default"));
    setting("data-dir", arguments, environment)
        .unwrap_or(default)
        .into()
}

fn setting(flag: &str, arguments: &[String], environment: &[(String, String)]) -> Option<String> {
    let given = arguments.iter().enumerate().rev().find_map(|(at, word)| {
        let name = word.strip_prefix('-')?.trim_start_matches('-');
        match name.strip_prefix(flag)? {
            "" => arguments.get(at + 1).cloned(),
            rest => rest.strip_prefix('=').map(str::to_owned),
        }
    });
    let variable = format!("ETCD_{}", flag.to_uppercase().replace('-', "_"));
    let set = environment.iter().find(|it| it.0 == variable);
    given
        .or(set.map(|it| it.1.clone()))
        .filter(|it| !it.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_directory_is_found_among_invalid_flags() {
        for (line, variable, dir) in [
            ("--typo --data-dir /a", "", "/a"),
            ("-data-dir=/a stray --data-dirs=/b", "/c", "/a"),
            ("--data-dir", "/c", "/c"),
            ("--name n1 --typo", "", "n1.etcd"),
        ] {
            let arguments = Vec::from_iter(line.split(' ').map(str::to_owned));
            let environment = [("ETCD_DATA_DIR".to_owned(), variable.to_owned())];
            assert_eq!(
                intended_data_dir(&arguments, &environment),
                Some(PathBuf::from(dir))
            );
        }
    }
}
