//! Escapes text from others for terminals and logs.
//!
//! Names, arguments and exceptions may contain any character. Printed as they are, some would
//! control the terminal, start a line of their own, or reverse the text that follows.

/// Escapes text that must stay on one line, such as a name or a cell of a table.
pub fn line(text: &str) -> String {
    replace(text, is_harmful, |c| c.escape_default().collect())
}

/// Escapes text, but keeps its line breaks and tabs.
pub fn lines(text: &str) -> String {
    replace(text, |c| is_harmful(c) && !matches!(c, '\n' | '\t'), |c| c.escape_default().collect())
}

/// Escapes encoded JSON without changing its value. The encoder has escaped what is below a space.
pub fn json(text: &str) -> String {
    replace(text, |c| is_harmful(c) && c > ' ', |c| format!("\\u{:04x}", u32::from(c)))
}

/// Control characters, Unicode's separators of lines and paragraphs, changes of direction, and the
/// byte order mark, which is invisible.
fn is_harmful(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{feff}')
}

fn replace(text: &str, is_escaped: fn(char) -> bool, escape: fn(char) -> String) -> String {
    let mut safe = String::with_capacity(text.len());
    for c in text.chars() {
        if is_escaped(c) { safe += &escape(c) } else { safe.push(c) }
    }
    safe
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    const TEXT: &str = "ä\u{1b}[2J\r\n\t\u{7f}\u{9b}\u{202e}\u{200f}";

    #[test]
    fn harmful_characters_are_escaped_once() {
        assert_eq!(line(TEXT), r"ä\u{1b}[2J\r\n\t\u{7f}\u{9b}\u{202e}\u{200f}");
        assert_eq!(lines(TEXT), "ä\\u{1b}[2J\\r\n\t\\u{7f}\\u{9b}\\u{202e}\\u{200f}");
        assert_eq!(lines(&line(TEXT)), line(TEXT));
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = Value::from(vec![TEXT]);
        let escaped = json(&format!("{value:#}"));
        assert_eq!(lines(&escaped), escaped);
        assert_eq!(escaped.parse::<Value>().unwrap(), value);
    }
}
