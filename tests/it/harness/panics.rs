//! Makes a panic in a member's task fail the test. Any panic ends a real member, but in a test's process, tokio would
//! only drop the task, and the test could still pass.

use std::cell::Cell;
use std::sync::Once;

thread_local! {
    static HAS_PANICKED: Cell<bool> = const { Cell::new(false) };
}

/// Runs `work`, and then panics if there was any panic on this thread, even one that was caught.
pub fn including_tasks<T>(work: impl FnOnce() -> T) -> T {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            HAS_PANICKED.set(true);
            report(panic);
        }));
    });
    let outcome = work();
    assert!(
        !HAS_PANICKED.get(),
        "one of the member's tasks has panicked"
    );
    outcome
}

#[test]
#[should_panic(expected = "a member has panicked")]
fn panic_in_a_task_of_a_member_fails_the_test() {
    let member = super::Member::spawn(|_| async {
        drop(tokio::spawn(async { panic!("out of order") }).await);
        Ok(())
    });
    member.end_quietly();
}
