//! The figures, a line each as soon as it is known: what was measured here, what is aimed at, and what Linkerd needs on a cluster like this one.

pub(crate) fn header() {
    row("", "here", "goal", "Linkerd");
}

/// A line about the one above.
pub(crate) fn note(text: &str) {
    println!("  {text}");
}

/// One line. What there is no figure of stays empty.
pub(crate) fn row(label: &str, measured: &str, goal: &str, linkerd: &str) {
    println!("{label:<80}{measured:>12}{goal:>12}{linkerd:>16}");
}
