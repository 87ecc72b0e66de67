//! `--hex-keys`: a program's arguments can't contain zero bytes, but keys can.

use super::{Command, QuotaCommand, RoleCommand, Top};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};

const ALL: usize = usize::MAX;

impl Command {
    /// Replaces each argument that is a key or a range end with the bytes that it spells in hex.
    pub(crate) fn decode_hex_keys(&mut self) -> Result<(), String> {
        let (arguments, skipped, keys) = match self {
            Self::Get(get) => (&mut get.arguments, 0, ALL),
            Self::Del(del) => (&mut del.arguments, 0, ALL),
            Self::Ls(ls) => (&mut ls.arguments, 0, ALL),
            Self::Put(put) => (&mut put.arguments, 0, 1),
            Self::Quota {
                command: QuotaCommand::Set { prefix, .. } | QuotaCommand::Remove { prefix },
            }
            | Self::Top(Top {
                prefixes: Some(prefix),
                ..
            }) => return decode(prefix),
            Self::History(history) => (&mut history.range.arguments, 0, ALL),
            Self::Diff(diff) => (&mut diff.range.arguments, 0, ALL),
            Self::Revert(revert) => (&mut revert.range.arguments, 0, ALL),
            Self::Export(export) => return decode(&mut export.prefix),
            Self::Import(import) => {
                let mut prefixes = import.prefix.iter_mut().chain(&mut import.dest_prefix);
                return prefixes.try_for_each(decode);
            }
            Self::Lock(lock) => (&mut lock.arguments, 0, 1),
            Self::Elect(elect) => match elect.arguments.is_empty() {
                true => (&mut elect.command, 0, 1),
                false => (&mut elect.arguments, 0, 1),
            },
            Self::Watch(watch) if !watch.interactive && !watch.arguments.is_empty() => {
                (&mut watch.arguments, 0, ALL)
            }
            // Ignoring the flag here would use the hex digits themselves as keys.
            Self::Watch(_) | Self::Txn(_) | Self::Shell => {
                return Err(
                    r#"--hex-keys applies only to arguments. On standard input, quote a key as in "a\x00b""#.to_owned(),
                );
            }
            Self::MakeMirror(_) => return Err("make-mirror does not support --hex-keys".to_owned()),
            Self::Role { command } => match command {
                RoleCommand::GrantPermission(grant) => (&mut grant.arguments, 2, ALL),
                RoleCommand::RevokePermission(revoke) => (&mut revoke.arguments, 1, ALL),
                _ => return Ok(()),
            },
            _ => return Ok(()),
        };
        arguments
            .iter_mut()
            .skip(skipped)
            .take(keys)
            .try_for_each(decode)
    }
}

fn decode(argument: &mut OsString) -> Result<(), String> {
    *argument = decoded(argument).ok_or_else(|| {
        format!("invalid key {argument:?}: --hex-keys expects two hex digits for each byte")
    })?;
    Ok(())
}

fn decoded(text: &OsStr) -> Option<OsString> {
    let digit = |digit: u8| char::from(digit).to_digit(16);
    let byte = |pair: &[u8]| match *pair {
        [high, low] => u8::try_from(digit(high)? * 16 + digit(low)?).ok(),
        _ => None,
    };
    let bytes: Option<Vec<u8>> = text.as_bytes().chunks(2).map(byte).collect();
    bytes.map(OsString::from_vec)
}

#[cfg(test)]
mod tests {
    use super::super::{Options, parse};
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn only_keys_and_range_ends_are_decoded() {
        for (line, expected) in [
            ("get 6100 62", r#"["a\0", "b"]"#),
            ("ls 6100", r#"["a\0"]"#),
            ("del 6100 62", r#"["a\0", "b"]"#),
            ("put 6100 62", r#"["a\0", "62"]"#),
            ("watch 6100 62 -- 63", r#"["a\0", "b"], command: ["63"]"#),
            ("lock 6100 62", r#"["a\0", "62"]"#),
            ("elect 6100 62", r#"["a\0", "62"]"#),
            ("elect -- 6100 62", r#"["a\0", "62"]"#),
            ("history 2D", r#"["-"]"#),
            ("diff --from 10 2d", r#"["-"]"#),
            ("revert --to 10 2d", r#"["-"]"#),
            (
                "role grant-permission 60 read 61 62",
                r#"["60", "read", "a", "b"]"#,
            ),
            ("role revoke-permission 60 61 62", r#"["60", "a", "b"]"#),
            ("get 6", "two hex digits"),
            ("del +6", "two hex digits"),
            ("txn", "only to arguments"),
            ("watch -i", "only to arguments"),
        ] {
            let words = ["quorate", "--hex-keys"].into_iter().chain(line.split(' '));
            let mut options: Options = parse(words).unwrap();
            assert!(options.hex_keys);
            let found = match options.command.decode_hex_keys() {
                Ok(()) => format!("{:?}", options.command),
                Err(error) => error,
            };
            assert!(found.contains(expected), "{line}: {found}");
        }
    }

    proptest! {
        #[test]
        fn any_key_can_be_spelled_and_no_text_causes_a_panic(key in any::<Vec<u8>>()) {
            let hex = key.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
            decoded(OsStr::from_bytes(&key));
            prop_assert_eq!(decoded(hex.as_ref()), Some(OsString::from_vec(key)));
        }
    }
}
