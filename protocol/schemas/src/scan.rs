//! The lexical level of JSON (RFC 8259): strings, escapes, numbers and white space. The parsers of schemas
//! and of SQL are built on it. Nothing here recurses. A position beyond the end of its text causes a panic.

/// The position of the next quote, backslash or control character, or the length. Reads 8 bytes at a time.
#[inline]
pub fn next_special(bytes: &[u8], mut at: usize) -> usize {
    const ONES: u64 = u64::MAX / 255;
    while let Some(chunk) = bytes[at..].first_chunk() {
        let word = u64::from_le_bytes(*chunk);
        let below = |word: u64, byte: u64| word.wrapping_sub(ONES * byte) & !word;
        let found =
            below(word, 0x20) | below(word ^ (ONES * 0x22), 1) | below(word ^ (ONES * 0x5c), 1);
        if found & (ONES << 7) != 0 {
            return at + (found & (ONES << 7)).trailing_zeros() as usize / 8;
        }
        at += 8;
    }
    at + bytes[at..].iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | ..0x20)).count()
}

/// The end of the number that starts at `at`. The error is the position at which a digit is missing.
#[inline]
pub fn number_end(bytes: &[u8], mut at: usize) -> Result<usize, usize> {
    let digits = |from: usize| {
        let count = bytes[from..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        if count > 0 { Ok(from + count) } else { Err(from) }
    };
    at += usize::from(bytes.get(at) == Some(&b'-'));
    at = if bytes.get(at) == Some(&b'0') { at + 1 } else { digits(at)? };
    if bytes.get(at) == Some(&b'.') {
        at = digits(at + 1)?;
    }
    if let Some(b'e' | b'E') = bytes.get(at) {
        at = digits(at + 1 + usize::from(matches!(bytes.get(at + 1), Some(b'+' | b'-'))))?;
    }
    Ok(at)
}

/// Passes the text between the quotes of a string to `push`, in parts and with its escapes resolved. `None`
/// if an escape is invalid, or is half of a surrogate pair.
pub fn unescape(mut rest: &str, mut push: impl FnMut(&str)) -> Option<()> {
    let unit = |text: &str| {
        let mut digits = text.strip_prefix('u')?.get(..4)?.chars();
        digits.try_fold(0, |unit, digit| Some(unit << 4 | digit.to_digit(16)? as u16))
    };
    while let Some((plain, escape)) = rest.split_once('\\') {
        push(plain);
        let character = match escape.chars().next()? {
            'b' => '\u{8}',
            'f' => '\u{c}',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            same @ ('"' | '\\' | '/') => same,
            _ => {
                let units = [Some(unit(escape)?), escape[5..].strip_prefix('\\').and_then(unit)];
                char::decode_utf16(units.into_iter().flatten()).next()?.ok()?
            }
        };
        push(character.encode_utf8(&mut [0; 4]));
        rest = &escape[if escape.starts_with('u') { character.len_utf16() * 6 - 1 } else { 1 }..];
    }
    push(rest);
    Some(())
}

/// Splits a text into its strings, with their quotes, and the single bytes between them that are not white
/// space. The text need not be valid: a string without a closing quote extends to the end.
#[inline]
pub fn pieces(mut json: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        json = json.trim_ascii_start();
        let length = if *json.first()? == b'"' { string_length(json) } else { 1 };
        json.split_off(..length)
    })
}

#[inline]
fn string_length(json: &[u8]) -> usize {
    let mut at = 1;
    while at < json.len() {
        at = next_special(json, at);
        match json.get(at) {
            Some(b'"') => return at + 1,
            Some(b'\\') => at += 2,
            _ => at += 1,
        }
    }
    json.len()
}

/// Appends valid JSON without its white space.
pub fn compact(json: &[u8], out: &mut Vec<u8>) {
    for piece in pieces(json) {
        match piece {
            [byte] => out.push(*byte),
            string => out.extend_from_slice(string),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn strings_are_single_pieces_even_in_invalid_json() {
        for (json, expected) in [
            (r#" { "a long \" name\\" : 12 } "#, r#"{|"a long \" name\\"|:|1|2|}"#),
            ("\"a\n[\"\n[", "\"a\n[\"|["),
            (r#"\" [ \"#, r#"\|" [ \"#),
            (r#""" ""#, r#"""|""#),
        ] {
            let found: Vec<_> = pieces(json.as_bytes()).map(String::from_utf8_lossy).collect();
            assert_eq!(found.join("|"), expected);
        }
    }

    #[test]
    fn number_ends_or_names_the_missing_digit() {
        let ends = ["-1.50e+3,", "012", "-", "1.e3", "1E-"].map(|it| number_end(it.as_bytes(), 0));
        assert_eq!(ends, [Ok(8), Ok(1), Err(1), Err(2), Err(3)]);
    }
}
