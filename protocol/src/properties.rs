//! Java's properties files (`java.util.Properties.load`), read as UTF-8.

/// Characters that separate a key from its value, besides `=` and `:`.
const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

/// Returns the keys and values of `text`, in order.
pub fn parse(text: &str) -> Result<Vec<(String, String)>, String> {
    let mut entries = Vec::new();
    let mut lines = text.lines().map(|line| line.trim_start_matches(BLANKS));
    while let Some(line) = lines.next() {
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }
        let mut line = line.to_owned();
        // An odd number of backslashes at the end continues the line; an even number is escaped.
        while (line.len() - line.trim_end_matches('\\').len()) % 2 == 1 {
            line.pop();
            line.push_str(lines.next().unwrap_or_default());
        }
        entries.push(entry(&line)?);
    }
    Ok(entries)
}

fn entry(line: &str) -> Result<(String, String), String> {
    let mut escaped = false;
    let ends_key = |c: char| {
        let ends = !escaped && (BLANKS.contains(&c) || matches!(c, '=' | ':'));
        escaped = !escaped && c == '\\';
        ends
    };
    let (key, rest) = line.split_at(line.find(ends_key).unwrap_or(line.len()));
    let rest = rest.trim_start_matches(BLANKS);
    let value = rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start_matches(BLANKS);
    Ok((unescape(key)?, unescape(value)?))
}

fn unescape(text: &str) -> Result<String, String> {
    let mut plain = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((before, escape)) = rest.split_once('\\') {
        plain.push_str(before);
        let mut after = escape.chars();
        plain.push(match after.next().unwrap_or('\\') {
            't' => '\t',
            'n' => '\n',
            'r' => '\r',
            'f' => '\x0c',
            'u' => {
                let digits = after.as_str().get(..4).ok_or("malformed \\uxxxx encoding")?;
                after = after.as_str()[4..].chars();
                let code = u32::from_str_radix(digits, 16).ok().and_then(char::from_u32);
                code.ok_or_else(|| format!("malformed \\uxxxx encoding: \\u{digits}"))?
            }
            other => other,
        });
        rest = after.as_str();
    }
    plain.push_str(rest);
    Ok(plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_java_reads_them() {
        for (text, expected) in [
            ("a=1\nb: 2\r\nc 3\n", &[("a", "1"), ("b", "2"), ("c", "3")][..]),
            (" a = b = c \n", &[("a", "b = c ")]),
            ("# a=1\n\n  ! b=2\nc\n", &[("c", "")]),
            ("a=1,\\\n   2\nb=3\\", &[("a", "1,2"), ("b", "3")]),
            ("a=C:\\\\\nb=1", &[("a", "C:\\"), ("b", "1")]),
            ("a\\ b\\=c=\\t\\u00e9\\x", &[("a b=c", "\té\u{78}")]),
        ] {
            let entries = parse(text).unwrap();
            let entries: Vec<_> = entries.iter().map(|(k, v)| (&**k, &**v)).collect();
            assert_eq!(entries, expected, "{text:?}");
        }
        for bad in ["a=\\u12", "a=\\u12g4", "a=\\ud800"] {
            assert!(parse(bad).unwrap_err().contains("\\uxxxx"), "{bad}");
        }
    }
}
