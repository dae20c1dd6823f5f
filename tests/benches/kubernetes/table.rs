//! Prints each result as soon as it is known: measured value, goal, and Linkerd on a similar
//! cluster.

pub(crate) fn header() {
    row("", "Maille", "goal", "Linkerd");
}

/// Prints a note on the previous row.
pub(crate) fn note(text: &str) {
    println!("  {text}");
}

/// Prints one row. A cell without a value is empty.
pub(crate) fn row(label: &str, measured: &str, goal: &str, linkerd: &str) {
    println!("{label:<80}{measured:>12}{goal:>12}{linkerd:>16}");
}
