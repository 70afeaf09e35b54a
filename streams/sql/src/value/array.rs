//! PostgreSQL's text of an array with one dimension, such as `{1,"a \"b\"",NULL}`.

use std::borrow::Cow;

/// The text of an element that is not NULL, in quotes if it needs them.
pub fn quoted_element(text: &str) -> Cow<'_, str> {
    let is_special = |it: char| it.is_ascii_whitespace() || "{},\"\\\u{b}".contains(it);
    if text.is_empty() || text.eq_ignore_ascii_case("null") || text.contains(is_special) {
        format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")).into()
    } else {
        text.into()
    }
}

/// At most `count_max` elements of an array. `None` if the text is not one.
pub fn text_elements(bytes: &[u8], count_max: usize) -> Option<Vec<Option<Vec<u8>>>> {
    let mut rest = bytes.trim_ascii().strip_prefix(b"{")?.strip_suffix(b"}")?.trim_ascii();
    let mut elements = Vec::new();
    while !rest.is_empty() && elements.len() < count_max {
        if !elements.is_empty() {
            rest = rest.strip_prefix(b",")?.trim_ascii_start();
        }
        if let Some(quoted) = rest.strip_prefix(b"\"") {
            let mut quoted = quoted.iter();
            let mut element = Vec::new();
            loop {
                match *quoted.next()? {
                    b'"' => break,
                    b'\\' => element.push(*quoted.next()?),
                    byte => element.push(byte),
                }
            }
            rest = quoted.as_slice().trim_ascii_start();
            elements.push(Some(element));
        } else {
            let end = rest.iter().position(|it| b",{}\"\\".contains(it)).unwrap_or(rest.len());
            let element = rest.split_off(..end)?.trim_ascii_end();
            if element.is_empty() {
                return None;
            }
            elements.push((!element.eq_ignore_ascii_case(b"null")).then(|| element.to_vec()));
        }
    }
    Some(elements)
}
