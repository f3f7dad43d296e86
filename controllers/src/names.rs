//! Helps to build the names of generated objects. Pure.

/// The first `max` bytes of a text at most, never half a character.
pub(crate) fn truncated(text: &str, max: usize) -> &str {
    &text[..text.floor_char_boundary(max)]
}
