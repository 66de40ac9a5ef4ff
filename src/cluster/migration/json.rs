//! Serialises a large JSON document as the commands that rebuild it piece by piece, on Basalt or on Redis.

use crate::journal::log::LogBatch;
use crate::types::json::path::{MAX_PATH_BYTES, write_step};
use crate::types::json::{Document, Json, MAX_DEPTH, Piece, Pieces, Type};

/// The most bytes in the key and the path to the value that a piece fills. Each command repeats both, so long ones
/// multiply the data.
const MAX_REPEATED_BYTES: usize = 512;

/// The result of writing one piece.
pub(super) enum Written {
    More,
    Last,
    /// Commands cannot express the piece, so the document must be sent as a whole.
    Unsuitable,
}

/// Appends the commands for the next piece of `root`. `pieces` is `None` at first.
pub(super) fn write_piece(
    out: &mut LogBatch,
    db: usize,
    key: &[u8],
    root: Json<'_>,
    pieces: &mut Option<Pieces>,
) -> Written {
    let pieces = pieces.get_or_insert_with(|| {
        out.words(db, &[b"JSON.SET", key, b"$", &root.empty_text()]);
        Pieces::new(root)
    });
    match pieces.next() {
        Some(piece) => write_commands(out, db, key, &piece).map_or(Written::Unsuitable, |()| Written::More),
        None => Written::Last,
    }
}

fn write_commands(out: &mut LogBatch, db: usize, key: &[u8], piece: &Piece<'_>) -> Option<()> {
    let mut path = b"$".to_vec();
    let extend = |path: &mut Vec<u8>, step| (write_step(path, step) && path.len() <= MAX_PATH_BYTES).then_some(());
    piece.path().try_for_each(|step| extend(&mut path, step))?;
    if key.len() + path.len() > MAX_REPEATED_BYTES {
        return None;
    }
    let text = piece.to_text();
    if piece.kind() == Type::String {
        out.words(db, &[b"JSON.STRAPPEND", key, &path, &text]);
        return Some(());
    }
    let entries = Document::parse(str::from_utf8(&text).ok()?, MAX_DEPTH.checked_sub(piece.depth())?, None).ok()?;
    if piece.kind() == Type::Array {
        let values: Vec<_> = entries.root().entries().map(|(_, value)| value.to_text()).collect();
        let head = [&b"JSON.ARRAPPEND"[..], key, &path];
        out.words(db, &head.into_iter().chain(values.iter().map(Vec::as_slice)).collect::<Vec<_>>());
        return Some(());
    }
    entries.root().entries().try_for_each(|(name, value)| {
        let mut path = path.clone();
        extend(&mut path, Ok(name))?;
        out.words(db, &[b"JSON.SET", key, &path, &value.to_text()]);
        Some(())
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::json::tests::parse;

    #[test]
    fn a_long_key_or_path_is_not_repeated_for_every_member() {
        let members: Vec<_> = (0..2000).map(|n| format!("\"{n}\":0")).collect();
        for (key_bytes, name_bytes, is_split) in [(100, 100, true), (1, 10_000, false), (10_000, 1, false)] {
            let document = parse(&format!("{{\"{}\":{{{}}}}}", "n".repeat(name_bytes), members.join(",")));
            let (mut out, mut pieces, key) = (LogBatch::default(), None, vec![0; key_bytes]);
            let mut results = std::iter::repeat_with(|| write_piece(&mut out, 0, &key, document.root(), &mut pieces));
            let end = results.find(|written| !matches!(written, Written::More));
            assert_eq!(matches!(end, Some(Written::Last)), is_split);
        }
    }
}
