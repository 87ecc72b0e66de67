//! Recognizes members whose data has different origins, as after a restore or when an old disk returns.

use quorate_proto::peer::{InspectResponse, LinkCondition};

/// Whether these errors come from a member that is reachable, but has another cluster's data.
pub(super) fn is_other_history(errors: &str) -> bool {
    let signs = [
        "cluster ID mismatch",
        "restore mismatch",
        "history mismatch",
        "was restored without",
    ];
    signs.iter().any(|sign| errors.contains(sign))
}

pub(super) fn separates_histories(link: &LinkCondition) -> bool {
    link.failing_ms.is_some()
        && (is_other_history(&link.error) || link.error.contains("reached data directory"))
}

/// Whether the terms and log positions of two members can be compared.
pub(super) fn share_history(a: &InspectResponse, b: &InspectResponse) -> bool {
    let is_rejected = |from: &InspectResponse, to: &InspectResponse| {
        let mut links = from.condition.iter().flat_map(|it| &it.links);
        links.any(|it| it.peer == to.member_id && separates_histories(it))
    };
    !is_rejected(a, b) && !is_rejected(b, a)
}
