//! Finds the smallest list that still fails, by delta debugging (Zeller and Hildebrandt 2002).
//!
//! It removes large parts first and single items last, and keeps each removal after which the list still fails. In the
//! result, no single item can be removed.

use anyhow::Result;

/// The state of a shrinking search.
#[derive(Debug)]
pub struct Shrinking<T> {
    items: Vec<T>,
    /// How many items each attempt removes. 0 means that the search is over.
    part: usize,
    /// The index of the first item that the next attempt removes.
    at: usize,
    /// Whether this pass has removed anything.
    shrank: bool,
}

impl<T: Clone> Shrinking<T> {
    /// `part` is how many items the first attempt removes.
    pub fn new(items: Vec<T>, part: usize) -> Self {
        Self {
            items,
            part,
            at: 0,
            shrank: false,
        }
    }

    /// Returns the next smaller list to try, or `None` when done. Follow it with [`Shrinking::accept`] or
    /// [`Shrinking::reject`].
    pub fn candidate(&mut self) -> Option<Vec<T>> {
        while self.at >= self.items.len() {
            // Repeat the single-item pass while it helps, because removing one item can make another unnecessary.
            if self.part > 1 || !self.shrank {
                self.part /= 2;
            }
            if self.part == 0 {
                return None;
            }
            (self.at, self.shrank) = (0, false);
        }
        let before = self.items.iter().take(self.at);
        let after = self.items.iter().skip(self.at + self.part);
        (self.part > 0).then(|| before.chain(after).cloned().collect())
    }

    /// The items that the candidate omits.
    pub fn left_out(&self) -> impl Iterator<Item = &T> {
        self.items.iter().skip(self.at).take(self.part)
    }

    /// Continues from the candidate, which still fails.
    pub fn accept(&mut self, candidate: Vec<T>) {
        self.items = candidate;
        self.shrank = true;
    }

    /// Keeps the omitted part, because the candidate doesn't fail without it.
    pub fn reject(&mut self) {
        self.at += self.part;
    }

    /// The smallest list that was found.
    pub fn into_items(self) -> Vec<T> {
        self.items
    }
}

/// Removes as many items as possible from a failing list.
pub async fn shrink<T: Clone>(
    items: Vec<T>,
    mut fails: impl AsyncFnMut(&[T]) -> Result<bool>,
) -> Result<Vec<T>> {
    let all = items.len();
    let mut shrinking = Shrinking::new(items, all);
    while let Some(candidate) = shrinking.candidate() {
        if fails(&candidate).await? {
            shrinking.accept(candidate);
        } else {
            shrinking.reject();
        }
    }
    Ok(shrinking.into_items())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn shrinking_keeps_only_the_necessary_items() {
        for needed in [vec![], vec![0], vec![3, 17], vec![5, 6, 7, 19]] {
            let fails = async |some: &[u32]| Ok(needed.iter().all(|one| some.contains(one)));
            assert_eq!(shrink((0..20).collect(), fails).await.unwrap(), needed);
        }
        assert!(
            shrink(Vec::<u32>::new(), async |_: &[u32]| Ok(true))
                .await
                .unwrap()
                .is_empty()
        );
    }
}
