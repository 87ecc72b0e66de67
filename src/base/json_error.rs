//! JSON errors for people to read.

/// serde's message without the expected type, which it gives by its Rust name.
pub fn describe(error: &serde_json::Error) -> String {
    let text = error.to_string();
    match text.rsplit_once(", expected ") {
        Some((found, _)) => format!("{found} at line {} column {}", error.line(), error.column()),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_errors_give_the_position_but_no_rust_type() {
        let error = |json: &str| describe(&serde_json::from_str::<Vec<u32>>(json).unwrap_err());
        assert_eq!(
            error("[-1]"),
            "invalid value: integer `-1` at line 1 column 3"
        );
        assert_eq!(error("["), "EOF while parsing a list at line 1 column 1");
    }
}
