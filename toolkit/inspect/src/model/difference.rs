//! The lines by which two texts differ. Pure.

use serde::Serialize;

/// The unchanged lines that are shown around a change.
const CONTEXT: usize = 3;
/// Beyond this many pairs of lines, all between the first and the last change counts as replaced.
const PAIRS_MAX: usize = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(tag = "change", content = "line", rename_all = "snake_case")]
pub enum Line<'a> {
    Same(&'a str),
    Removed(&'a str),
    Added(&'a str),
    /// Unchanged lines that are left out.
    Gap,
}

/// The changes with their context; empty if the texts have the same lines.
pub fn difference<'a>(old: &'a str, new: &'a str) -> Vec<Line<'a>> {
    let all = aligned(&Vec::from_iter(old.lines()), &Vec::from_iter(new.lines()));
    let is_change = |line: &Line<'_>| !matches!(line, Line::Same(_));
    let is_near =
        |at: usize| all[at.saturating_sub(CONTEXT)..all.len().min(at + CONTEXT + 1)].iter().any(is_change);

    let mut shown: Vec<_> = (0..all.len()).map(|at| if is_near(at) { all[at] } else { Line::Gap }).collect();
    shown.dedup_by(|line, previous| (*line, *previous) == (Line::Gap, Line::Gap));
    if shown == [Line::Gap] { Vec::new() } else { shown }
}

/// Every line of both, along their longest common subsequence.
fn aligned<'a>(old: &[&'a str], new: &[&'a str]) -> Vec<Line<'a>> {
    let start = old.iter().zip(new).take_while(|(one, other)| one == other).count();
    let ends = old[start..].iter().rev().zip(new[start..].iter().rev());
    let end = ends.take_while(|(one, other)| one == other).count();
    let before = &old[..start];
    let after = &old[old.len() - end..];
    let old = &old[start..old.len() - end];
    let new = &new[start..new.len() - end];

    let mut lines: Vec<_> = before.iter().copied().map(Line::Same).collect();
    let mut i = 0;
    let mut j = 0;
    if old.len().saturating_mul(new.len()) <= PAIRS_MAX {
        // `common[i * width + j]` is the length of the longest common subsequence of `old[i..]` and
        // `new[j..]`.
        let width = new.len() + 1;
        let mut common = vec![0_u16; (old.len() + 1) * width];
        for (i, j) in (0..old.len()).rev().flat_map(|i| (0..new.len()).rev().map(move |j| (i, j))) {
            let at = i * width + j;
            common[at] = if old[i] == new[j] {
                common[at + width + 1] + 1
            } else {
                common[at + width].max(common[at + 1])
            };
        }

        while i < old.len() && j < new.len() {
            if old[i] == new[j] {
                lines.push(Line::Same(old[i]));
                i += 1;
                j += 1;
            } else if common[(i + 1) * width + j] >= common[i * width + j + 1] {
                lines.push(Line::Removed(old[i]));
                i += 1;
            } else {
                lines.push(Line::Added(new[j]));
                j += 1;
            }
        }
    }

    lines.extend(old[i..].iter().copied().map(Line::Removed));
    lines.extend(new[j..].iter().copied().map(Line::Added));
    lines.extend(after.iter().copied().map(Line::Same));
    lines
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::Line::{Added, Gap, Removed, Same};
    use super::*;

    #[test]
    fn changes_come_with_three_lines_of_context() {
        let changes = difference("a\nb\nc\nd\ne\nf\ng", "a\nb\nc\nd\ne\nF\ng\nh");
        assert_eq!(
            changes,
            [Gap, Same("c"), Same("d"), Same("e"), Removed("f"), Added("F"), Same("g"), Added("h")]
        );
        assert!(difference("a\nb", "a\nb\n").is_empty());
        assert_eq!(difference(&"a\n".repeat(2000), &"b\n".repeat(2000)).len(), 4000);
    }

    proptest! {
        #[test]
        fn both_texts_can_be_read_from_the_lines(old in "[abc]{0,12}", new in "[abc]{0,12}") {
            let [old, new] = [&old, &new].map(|text| Vec::from_iter(text.split_inclusive(|_| true)));
            let (mut read_old, mut read_new) = (Vec::new(), Vec::new());
            for line in aligned(&old, &new) {
                if let Same(text) | Removed(text) = line {
                    read_old.push(text);
                }
                if let Same(text) | Added(text) = line {
                    read_new.push(text);
                }
            }
            prop_assert_eq!((read_old, read_new), (old, new));
        }
    }
}
