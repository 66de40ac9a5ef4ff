//! Measures and shortens text by the columns that it takes in a terminal. A character is never cut, nor separated from
//! its accents, so a result may be narrower than requested.

use unicode_segmentation::UnicodeSegmentation;
use unicode_width::UnicodeWidthStr;

use crate::base::terminal::width_of;

pub(super) fn align_right(text: &str, width: usize) -> String {
    " ".repeat(width.saturating_sub(width_of(text))) + text
}

/// Replaces the end of `text` with an ellipsis if it is wider than `width`.
pub(super) fn cut_end(text: &str, width: usize) -> String {
    cut(text, width, 0)
}

/// Replaces the middle of `text` with an ellipsis if it is wider than `width`. Keys differ mostly at their ends.
pub(super) fn cut_middle(text: &str, width: usize) -> String {
    cut(text, width, width * 2 / 3)
}

fn cut(text: &str, width: usize, tail_width: usize) -> String {
    if width_of(text) <= width {
        return text.to_owned();
    }
    let Some(head_width) = width.checked_sub(tail_width + 1) else { return String::new() };
    let head_bytes = fitting_bytes(text.graphemes(true), head_width);
    let tail_bytes = fitting_bytes(text.graphemes(true).rev(), tail_width);
    format!("{}…{}", &text[..head_bytes], &text[text.len() - tail_bytes..])
}

fn fitting_bytes<'a>(characters: impl Iterator<Item = &'a str>, mut room: usize) -> usize {
    let fitting = characters.map_while(|character| {
        room = room.checked_sub(character.width())?;
        Some(character.len())
    });
    fitting.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuts_keep_characters_whole() {
        assert_eq!([0, 1, 2, 3, 5, 6].map(|width| cut_end("用户名", width)), ["", "…", "…", "用…", "用户…", "用户名"]);
        assert_eq!(cut_middle(&"e\u{301}".repeat(9), 4), "e\u{301}…e\u{301}e\u{301}");
        assert_eq!(cut_end("🇫🇷🇩🇪🇮🇹", 4), "🇫🇷…");
        assert_eq!(align_right("用户e\u{301}", 6), " 用户e\u{301}");
    }
}
