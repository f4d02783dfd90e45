//! Compares a value in the source, in the target, and as it was last copied (decision 0066). Pure.

use serde::{Deserialize, Serialize};

/// The record of a copied value; `None` is an absent one. It is stored before and after each write to the
/// target, so that a kill in between is not taken for somebody's change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Copied<T> {
    pub before: Option<T>,
    pub after: Option<T>,
}

impl<T: Clone> Copied<T> {
    /// The record once both clusters have `value`.
    pub fn settled(value: Option<T>) -> Self {
        Self { before: value.clone(), after: value }
    }
}

/// Where a value has changed since it was copied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changed {
    /// The clusters agree.
    Neither,
    Source,
    Target,
    Both,
}

/// Tells where a value has changed, with the record to store before the target gets the source's value.
pub fn reconcile<T: Clone + PartialEq>(
    source: Option<&T>,
    target: Option<&T>,
    copied: &Copied<T>,
) -> (Changed, Copied<T>) {
    // The recorded write counts as done only if the target has its value.
    let last = if target == copied.after.as_ref() { target } else { copied.before.as_ref() };
    let changed = match (source == last, target == last) {
        _ if source == target => Changed::Neither,
        (_, true) => Changed::Source,
        (true, false) => Changed::Target,
        (false, false) => Changed::Both,
    };
    (changed, Copied { before: last.cloned(), after: source.cloned() })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A pass that is killed after so many writes.
    fn pass(source: Option<u8>, target: &mut Option<u8>, copied: &mut Copied<u8>, writes: u8) {
        match reconcile(source.as_ref(), target.as_ref(), copied) {
            (Changed::Source, intent) if writes == 1 => *copied = intent,
            (Changed::Source, intent) if writes == 2 => {
                *copied = intent;
                *target = source;
            }
            (Changed::Source | Changed::Neither, _) => {
                *copied = Copied::settled(source);
                *target = source;
            }
            (Changed::Target | Changed::Both, _) => {}
        }
    }

    proptest! {
        #[test]
        fn a_copy_follows_until_somebody_changes_it(
            history in prop::collection::vec((0..5u8, prop::option::of(0..4u8)), 0..40),
        ) {
            let (mut source, mut target, mut copied) = (None, None, Copied::default());
            let mut chosen = None;
            for (event, value) in history {
                match event {
                    0 => source = value,
                    // Nothing can tell a change from a copy of the same value.
                    4 if value == copied.before || value == copied.after => {}
                    4 => (target, chosen) = (value, Some(value)),
                    writes => {
                        chosen.take_if(|chosen| *chosen == source);
                        pass(source, &mut target, &mut copied, writes);
                        if writes > 1 || chosen.is_some() {
                            prop_assert_eq!(target, chosen.unwrap_or(source));
                        }
                    }
                }
            }
        }
    }
}
