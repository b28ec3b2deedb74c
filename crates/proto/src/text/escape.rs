//! Escapes text from tasks, peers and files before it reaches a terminal.

/// Escapes control characters, and characters that hide or reorder text.
pub fn escape_control(text: &str) -> String {
    let mut escaped = String::new();
    for c in text.chars() {
        if c.is_control() || is_invisible(c) {
            escaped.extend(c.escape_default());
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Escapes each line of `text`, and keeps the line breaks.
pub fn escape_lines(text: &str) -> String {
    let lines = text.lines();
    lines.map(|line| escape_control(line) + "\n").collect()
}

fn is_invisible(c: char) -> bool {
    matches!(c, '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_and_invisible_characters_are_escaped() {
        assert_eq!(escape_control("a\u{1b}[2Jb\r\n"), "a\\u{1b}[2Jb\\r\\n");
        assert_eq!(escape_control("größe 日本"), "größe 日本");
        assert_eq!(escape_control("x\u{202e}y"), "x\\u{202e}y");
        assert_eq!(escape_lines("a\u{7}\nb"), "a\\u{7}\nb\n");
    }
}
