//! Suggests the intended word for a mistyped one, for the "did you mean" in the error about an unknown URL parameter.

/// Returns the known word that is closest to `typed`. `None` if more than about a third of its letters would differ.
pub(super) fn nearest<'a>(typed: &str, known: &[&'a str]) -> Option<&'a str> {
    let typed = typed.to_ascii_lowercase();
    let (distance, word) = known.iter().map(|word| (edit_distance(&typed, word), *word)).min()?;
    (distance <= word.len().div_ceil(3)).then_some(word)
}

/// How many bytes must be inserted, removed or replaced to turn `from` into `to`.
fn edit_distance(from: &str, to: &str) -> usize {
    // The distance from the bytes read so far to each prefix of `to`.
    let mut distances: Vec<_> = (0..=to.len()).collect();
    for read in from.bytes() {
        let before = distances.clone();
        distances[0] += 1;
        for (index, wanted) in to.bytes().enumerate() {
            let replaced = before[index] + usize::from(read != wanted);
            // Take the cheapest of replacing the byte (free if it is equal), removing it, and inserting `wanted`.
            distances[index + 1] = replaced.min(before[index + 1] + 1).min(distances[index] + 1);
        }
    }
    distances[to.len()]
}
