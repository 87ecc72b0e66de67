//! Quoting, so that a shell or systemd reads a user's text as text.

fn is_plain(text: &str) -> bool {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "-_./:,@=".contains(it);
    !text.is_empty() && !text.starts_with('=') && text.chars().all(is_plain)
}

/// Any text as one word for a POSIX shell.
pub(crate) fn word(text: &str) -> String {
    match is_plain(text) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

/// A line that both a shell and systemd's `EnvironmentFile` can read. It uses double quotes, because systemd doesn't
/// understand the shell's way to put an apostrophe in single quotes.
pub(crate) fn setting(name: &str, value: &str) -> String {
    if is_plain(value) {
        return format!("{name}={value}\n");
    }
    let mut escaped = String::new();
    for character in value.chars() {
        if "\\\"$`".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    format!("{name}=\"{escaped}\"\n")
}
