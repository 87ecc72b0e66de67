//! Finds out why acknowledged writes are missing. If a write is visible at its own revision, it wasn't lost: a client
//! has deleted or overwritten it since.

use quorate_client::{ClientError, Reason};

/// An acknowledged write of the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Write {
    pub(super) number: u64,
    pub(super) revision: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cause {
    Lost,
    Changed,
    /// The history that would tell has been compacted.
    Unknown,
}

/// The cause for each of the `missing` writes. `absent_at` returns those of the given writes that the store lacked at a
/// revision.
pub(super) async fn explain<Reading: Future<Output = Result<Vec<Write>, ClientError>>>(
    mut missing: Vec<Write>,
    absent_at: impl Fn(Vec<Write>, i64) -> Reading,
) -> Result<Vec<(Write, Cause)>, ClientError> {
    let mut causes = Vec::new();
    // One read at the newest write's revision usually shows the older ones too.
    while let Some(newest) = missing.iter().copied().max_by_key(|it| it.revision) {
        let (mut absent, cause) = match absent_at(missing.clone(), newest.revision).await {
            Ok(absent) => (absent, Cause::Lost),
            Err(error) => match error.reason() {
                Reason::FutureRevision => (missing.clone(), Cause::Lost),
                Reason::Compacted => {
                    causes.extend(missing.into_iter().map(|it| (it, Cause::Unknown)));
                    break;
                }
                _ => return Err(error),
            },
        };
        let present = missing.iter().filter(|it| !absent.contains(it));
        causes.extend(present.map(|it| (*it, Cause::Changed)));
        causes.extend(
            absent
                .extract_if(.., |it| *it == newest)
                .map(|it| (it, cause)),
        );
        missing = absent;
    }
    Ok(causes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_write_is_lost_only_if_the_history_lacks_it_too() {
        // Write 1 was compacted, 2 was deleted at once, 3 never arrived, 4 and 5 were deleted later, and 6 was rolled back.
        let existed = |write: &Write, revision| match write.number {
            2 => revision == 2,
            4 | 5 => revision >= write.revision,
            _ => false,
        };
        let absent_at = |mut writes: Vec<Write>, revision| {
            let refusal = |why| {
                Err(ClientError::Canceled(format!(
                    "etcdserver: mvcc: required revision {why}"
                )))
            };
            writes.retain(|it| !existed(it, revision));
            std::future::ready(match revision {
                1 => refusal("has been compacted"),
                6 => refusal("is a future revision"),
                _ => Ok(writes),
            })
        };
        let writes = (1..=6_u64).map(|number| Write {
            number,
            revision: number.cast_signed(),
        });
        let mut causes = explain(writes.collect(), absent_at).await.unwrap();
        causes.sort_by_key(|it| it.0.number);
        use Cause::{Changed, Lost, Unknown};
        let causes = Vec::from_iter(causes.into_iter().map(|it| it.1));
        assert_eq!(causes, [Unknown, Changed, Lost, Changed, Changed, Lost]);
    }
}
