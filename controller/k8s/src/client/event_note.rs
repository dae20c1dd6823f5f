//! The text of a Kubernetes event.

/// The API server rejects an event with a longer note.
const MAX_BYTES: usize = 1_024;
const ELLIPSIS: &str = "...";

/// Returns a note that the API server accepts. A longer text loses its end.
pub(crate) fn event_note(text: &str) -> String {
    if text.len() <= MAX_BYTES {
        return text.to_owned();
    }
    let end = text.floor_char_boundary(MAX_BYTES - ELLIPSIS.len());
    format!("{}{ELLIPSIS}", &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_note_is_cut_between_characters() {
        let longest = "é".repeat(512);
        assert_eq!(event_note(&longest), longest);
        assert_eq!(event_note(&(longest + "x")), "é".repeat(510) + "...");
    }
}
