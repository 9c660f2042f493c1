//! Finds the word that a mistyped one was meant to be.

/// The known word that is most like `typed`, if they differ in about a third of its letters at most.
pub(super) fn nearest<'a>(typed: &str, known: &[&'a str]) -> Option<&'a str> {
    let typed = typed.to_ascii_lowercase();
    let (distance, word) = known.iter().map(|word| (edit_distance(&typed, word), *word)).min()?;
    (distance <= word.len().div_ceil(3)).then_some(word)
}

/// How many bytes must be inserted, removed or replaced to turn `from` into `to`.
fn edit_distance(from: &str, to: &str) -> usize {
    // The distance from the bytes read so far to each prefix of `to`.
    let mut distances = Vec::from_iter(0..=to.len());
    for read in from.bytes() {
        let before = distances.clone();
        distances[0] += 1;
        for (index, wanted) in to.bytes().enumerate() {
            let replaced = before[index] + usize::from(read != wanted);
            distances[index + 1] = replaced.min(before[index + 1] + 1).min(distances[index] + 1);
        }
    }
    distances[to.len()]
}
