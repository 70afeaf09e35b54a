//! Quotes names for commands that a person may copy into a shell. Names are untrusted: each must be a single
//! word.

use std::fmt::Write as _;

/// A name as the last argument of a command: a single word that is not taken for an option.
pub fn argument(text: &str) -> String {
    if text.starts_with('-') { format!("-- {}", word(text)) } else { word(text) }
}

/// An option with a name as its value, which is not taken for another option.
pub fn option(option: &str, value: &str) -> String {
    format!("--{option}{}{}", if value.starts_with('-') { '=' } else { ' ' }, word(value))
}

/// Quotes a text as one word for the shell.
pub fn word(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_.@%+=:,/-".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    if !text.chars().any(is_hidden) {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    let mut quoted = String::from("$'");
    for c in text.chars() {
        match c {
            '\'' | '\\' => quoted.extend(['\\', c]),
            // No argument can have it. The shell would end the word there, and the rest may be another name.
            '\0' => quoted.push_str(r"\\x00"),
            c if is_hidden(c) => {
                let mut utf8 = [0; 4];
                for byte in c.encode_utf8(&mut utf8).bytes() {
                    write!(quoted, "\\x{byte:02x}").expect("a string takes everything");
                }
            }
            c => quoted.push(c),
        }
    }
    quoted + "'"
}

/// Control characters, and characters without width or that change the direction of text.
pub fn is_hidden(c: char) -> bool {
    let ranges = ['\u{200b}'..='\u{200f}', '\u{2028}'..='\u{202e}', '\u{2060}'..='\u{206f}'];
    c.is_control() || c == '\u{feff}' || ranges.iter().any(|range| range.contains(&c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_quoted_as_one_shell_word() {
        for (text, quoted) in [
            ("billing-1", "billing-1"),
            ("x; rm -rf ~", "'x; rm -rf ~'"),
            ("it's", r"'it'\''s'"),
            ("$(reboot)`reboot`", "'$(reboot)`reboot`'"),
            ("", "''"),
            ("a\nb\u{1b}[2J'\\", r"$'a\x0ab\x1b[2J\'\\'"),
            ("billing\0x", r"$'billing\\x00x'"),
            ("řeka", "'řeka'"),
            ("a\u{202e}b", r"$'a\xe2\x80\xaeb'"),
        ] {
            assert_eq!(word(text), quoted);
        }
        assert_eq!(argument("--execute"), "-- --execute");
    }
}
