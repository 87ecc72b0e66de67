//! Each table has programs with the bug, and correct programs whose calls look similar.

mod lost_update;
mod stage;
mod stale;
mod twice;
mod unfenced;

use super::words::text;
use crate::application::mistakes::{Mistakes, Policy};
use stage::{Recipe, Stage};

fn lose_an_update(stage: &mut Stage, key: &str) {
    for copy in [1, 2, 3].repeat(3) {
        let number = stage.number(copy, key);
        stage.put(copy, key, number + 1);
    }
    let numbers = [1, 2].map(|copy| stage.number(copy, key));
    stage.put(1, key, numbers[0] + 1);
    stage.put(2, key, numbers[1] + 1);
}

#[test]
fn finding_fails_only_a_run_with_copies_that_was_fully_recorded_and_does_not_allow_it() {
    for (is_strict, allowed, is_incomplete, word) in [
        (true, "stale-view", false, "finding"),
        (true, "lost-update", false, "allowed"),
        (false, "stale-view", false, "hint"),
        (true, "stale-view", true, "hint"),
    ] {
        let found = Stage::run(Recipe::Queue, |stage| {
            stage.transcript.is_incomplete = is_incomplete;
            lose_an_update(stage, "n");
        });
        let allowed = &[allowed.to_owned()];
        let mistakes = Mistakes::new(found, Policy { is_strict, allowed });
        assert_eq!(mistakes.failure().is_some(), word == "finding");
        assert_eq!(
            mistakes.lines()[0],
            format!(
                "{word} lost-update: Copy 2 read n = 9 and put 10 without comparing the key, which overwrote copy 1's 10. \
                 An update was lost once."
            )
        );
    }
}

#[test]
fn keys_and_values_stay_text() {
    let found = Stage::run(Recipe::Queue, |it| {
        lose_an_update(it, "<script>\x1b[2J\n\"");
    });
    let policy = Policy {
        is_strict: true,
        allowed: &[],
    };
    let mistakes = Mistakes::new(found, policy);
    let html = mistakes.html();
    assert!(html.contains("&lt;script&gt;") && !html.contains("<script"));
    assert!(!mistakes.lines().concat().contains(char::is_control));
    assert_eq!(text(b"\xff\xc3\xbc\xe2\x80\xae"), "\\xffü\\u{202e}");
    assert_eq!(text("ü".repeat(500).as_bytes()), "ü".repeat(60) + "…");
}
