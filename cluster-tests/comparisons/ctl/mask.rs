//! Masks the output that differs between two runs of the same command.

use super::tool::Recording;
use crate::exceptions::EXIT_CODES;
use crate::masked_after;

/// A field in the JSON output of `endpoint hashkv`.
const NEWER_FIELD: &str = ",\"hash_revision\":";

const ADVICE: &str = "To use other endpoints, set ";

/// Removes IDs, durations, sizes and the Go client's log lines. For an invalid flag, keeps only one copy of the error.
pub fn common(recording: &Recording) -> Recording {
    let is_help = recording.stdout.starts_with("NAME:\n");
    let stdout = if is_help { "" } else { &recording.stdout };
    let mut errors: Vec<&str> = recording
        .stderr
        .lines()
        .filter(|line| !line.starts_with("{\"level\":"))
        // Newer versions of etcdctl hide passwords with `stty`, which complains if there is no terminal.
        .filter(|line| !line.starts_with("stty: "))
        // Our client adds a hint when a request is denied.
        .filter(|line| !line.starts_with("Hint: "))
        .collect();
    // Newer versions print the usage where older ones print the help.
    if let Some(usage) = errors.iter().position(|line| *line == "Usage:") {
        errors.truncate(usage);
    }
    if is_help
        && let [first, "", second] = errors[..]
        && first == second
    {
        errors.truncate(1);
    }
    // If no endpoint is reachable, our client follows the error with the endpoints and a suggested fix. etcdctl
    // doesn't, so keep only the error.
    if errors.last().is_some_and(|line| line.starts_with(ADVICE)) {
        errors.truncate(1);
    }
    // etcdctl 3.4 doesn't print this field, so remove it.
    let stdout = masked_after(stdout, NEWER_FIELD, |character| character.is_ascii_digit());
    let mut stdout = mask(&stdout.replace(&format!("{NEWER_FIELD}*"), ""));
    if recording.line.starts_with("member ") {
        // Members are sorted by ID, and a new member's ID depends on the time.
        let mut parts: Vec<&str> = stdout.split(['\n', ',', '{', '}', '"']).collect();
        parts.sort_unstable();
        stdout = parts.join(",");
    }
    if recording.line.ends_with("-w protobuf") {
        // Mask the term, because etcd starts in term 2. It is the header's last field, and its protobuf tag (0x20)
        // reads as a space.
        let is_number = |character| ('\u{1}'..'\t').contains(&character);
        stdout = masked_after(&stdout, " ", is_number);
    }
    let mut stderr = mask(&errors.join("\n"));
    if recording.line.starts_with("member add ") {
        // etcd derives a member's ID from its URLs and the current second, and checks for a duplicate ID before it
        // checks the URLs. So adding a member twice can give either error, depending on the clock.
        stderr = stderr.replace("member ID already exist", "Peer URLs already exists");
    }
    if recording.line.starts_with("check ")
        && let Some((cause, _)) = stderr.split_once(" has keys. ")
    {
        // Ignore the suggested command, because our client adds the endpoints to it.
        stderr = format!("{cause} has keys.");
    }
    let differs = EXIT_CODES.contains(&recording.line.as_str());
    Recording {
        line: recording.line.clone(),
        stdout,
        stderr,
        code: if differs { 0 } else { recording.code },
    }
}

/// Masks random IDs: hexadecimal words of 14 to 16 digits (right-aligned in some lines), decimal numbers of 17 or more
/// digits, and base64 keys in JSON. Also masks a lease's remaining TTL, which depends on timing.
fn mask(text: &str) -> String {
    let mut masked = String::new();
    let mut word = String::new();
    for character in text.chars().chain(['\0']) {
        if character.is_ascii_alphanumeric() {
            word.push(character);
            continue;
        }
        let is_decimal = word.len() >= 17 && word.bytes().all(|byte| byte.is_ascii_digit());
        let is_hexadecimal =
            (14..=16).contains(&word.len()) && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        let is_key = masked.ends_with("\"key\":\"") && word.len() >= 16;
        while is_hexadecimal && masked.ends_with("  ") {
            masked.pop();
        }
        masked.push_str(match (is_decimal || is_hexadecimal, is_key) {
            (true, _) => "<id>",
            (_, true) => "<key>",
            _ => &word,
        });
        word.clear();
        if character != '\0' {
            masked.push(character);
        }
    }
    // Terms are masked because a cluster of three may need several election rounds.
    let numbers = [
        "remaining(",
        "\"ttl\":",
        "\"TTL\" : ",
        "\"raft_term\":",
        "\"RaftTerm\" : ",
    ];
    numbers.iter().fold(masked, |text, before| {
        masked_after(&text, before, |character| character.is_ascii_digit())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duplicate_id_and_duplicate_url_errors_compare_as_equal() {
        let refused = |why: &str| {
            common(&Recording {
                line: "member add s --peer-urls http://127.0.0.9:1".to_owned(),
                stdout: String::new(),
                stderr: format!("Error: etcdserver: {why}\n"),
                code: 1,
            })
        };
        let urls = refused("Peer URLs already exists");
        assert_eq!(refused("member ID already exist"), urls);
        assert_ne!(refused("unhealthy cluster"), urls);
    }

    #[test]
    fn used_prefix_is_compared_without_its_advice() {
        let refused = |prefix: &str, advice: &str| {
            common(&Recording {
                line: "check perf --prefix w".to_owned(),
                stdout: String::new(),
                stderr: format!("Error: prefix {prefix:?} has keys. {advice}\n"),
                code: 3,
            })
        };
        let theirs = refused("w", "Delete with etcdctl del --prefix w first");
        assert_eq!(refused("w", "Choose another with --prefix"), theirs);
        assert_ne!(refused("x", "Choose another with --prefix"), theirs);
    }

    #[test]
    fn only_ids_and_times_are_masked() {
        assert_eq!(
            mask("lease 19f5a2141e2cda06 granted with TTL(100s), remaining(99s)\n"),
            "lease <id> granted with TTL(100s), remaining(*s)\n"
        );
        assert_eq!(
            mask("{\"ID\":1870579427531610632,\"revision\":7,\"ttl\":9}"),
            "{\"ID\":<id>,\"revision\":7,\"ttl\":*}"
        );
        assert_eq!(
            mask("Member  7163378b50d8903 added"),
            mask("Member 405a6ca28f1e8578 added")
        );
        assert_eq!(
            mask("\"key\":\"bGsvMTlmNWEyMTQxZjc0YjY2Nw==\",\"key\":\"azE=\""),
            "\"key\":\"<key>==\",\"key\":\"azE=\""
        );
    }

    #[test]
    fn field_unknown_to_the_old_client_is_ignored() {
        let said = |stdout: &str| {
            common(&Recording {
                line: "endpoint hashkv -w json".to_owned(),
                stdout: stdout.to_owned(),
                stderr: String::new(),
                code: 0,
            })
        };
        let older = said(r#"{"hash":5,"compact_revision":-1}"#);
        let newer = said(r#"{"hash":5,"compact_revision":-1,"hash_revision":17}"#);
        assert_eq!(newer, older);
        assert_ne!(said(r#"{"hash":6,"compact_revision":-1}"#), older);
    }

    #[test]
    fn only_the_error_is_compared_for_an_unknown_flag() {
        let theirs = Recording {
            line: "lease grant --x".to_owned(),
            stdout: "NAME:\n\tlease grant".to_owned(),
            stderr: "Error: unknown flag: --x\n\nError: unknown flag: --x\n".to_owned(),
            code: 1,
        };
        let ours = Recording {
            stdout: String::new(),
            stderr: "Error: unknown flag: --x\n".to_owned(),
            ..theirs.clone()
        };
        assert_eq!(common(&ours), common(&theirs));
    }
}
