//! Translation of RE2 syntax, which xDS specifies, into the syntax of the `regex` crate.
//!
//! The two mostly agree, but in RE2:
//!
//! - `\d`, `\s`, `\w` and `\b` are ASCII.
//! - A `{` that starts no repetition is a literal, and so are `\<` and `\>`.
//! - Character classes do not nest and have no operators, and `-` is a literal outside a range.
//! - `\Q...\E`, `\C`, `\p{^Name}` and octal escapes exist.

/// Rewrites an RE2 pattern so that the `regex` crate matches the same strings.
///
/// Syntax errors are passed on, for the `regex` crate to report.
pub fn translate(pattern: &str) -> String {
    let mut reader = PatternReader(pattern);
    let mut out = String::with_capacity(pattern.len());
    while let Some(next) = reader.next() {
        match next {
            '\\' if reader.skip("Q") => reader.quoted(&mut out),
            '\\' if reader.skip("b") => out.push_str(r"(?-u:\b)"),
            '\\' if reader.skip("B") => out.push_str(r"(?-u:\B)"),
            '\\' if reader.skip("C") => out.push_str("(?s:.)"),
            '\\' => {
                reader.escape(&mut out);
            }
            '[' => reader.class(&mut out),
            '{' if !reader.is_in_repetition() => push_literal(next, &mut out),
            _ => out.push(next),
        }
    }
    out
}

fn push_literal(literal: char, out: &mut String) {
    if r"\.+*?()|[]{}^$#&-~".contains(literal) {
        out.push('\\');
    }
    out.push(literal);
}

/// The unread rest of a pattern.
struct PatternReader<'a>(&'a str);

impl<'a> PatternReader<'a> {
    fn next(&mut self) -> Option<char> {
        let mut chars = self.0.chars();
        let next = chars.next();
        self.0 = chars.as_str();
        next
    }

    fn skip(&mut self, prefix: &str) -> bool {
        let rest = self.0.strip_prefix(prefix);
        self.0 = rest.unwrap_or(self.0);
        rest.is_some()
    }

    /// Returns whether `n}`, `n,}` or `n,m}` follows.
    fn is_in_repetition(&self) -> bool {
        let is_digit = |c: char| c.is_ascii_digit();
        let rest = self.0.trim_start_matches(is_digit);
        let max = rest.strip_prefix(',');
        let end = max.map_or(rest, |max| max.trim_start_matches(is_digit));
        rest.len() < self.0.len() && end.starts_with('}')
    }

    /// Translates the text after `\Q`. It ends at `\E`, or with the pattern.
    fn quoted(&mut self, out: &mut String) {
        while !self.skip(r"\E") {
            let Some(next) = self.next() else { return };
            push_literal(next, out);
        }
    }

    /// Translates the text after a backslash, and returns whether it is a class of characters.
    fn escape(&mut self, out: &mut String) -> bool {
        let Some(next) = self.next() else {
            out.push('\\');
            return false;
        };
        let is_octal = |c: char| c.is_digit(8);
        match next {
            'd' => out.push_str("[0-9]"),
            'D' => out.push_str("[^0-9]"),
            's' => out.push_str(r"[\t\n\f\r\x20]"),
            'S' => out.push_str(r"[^\t\n\f\r\x20]"),
            'w' => out.push_str("[0-9A-Za-z_]"),
            'W' => out.push_str("[^0-9A-Za-z_]"),
            '<' | '>' => out.push(next),
            // A single digit other than 0 would be a backreference.
            '0'..='7' if next == '0' || self.0.starts_with(is_octal) => self.octal(next, out),
            'p' | 'P' if self.skip("{^") => {
                out.push_str(if next == 'p' { r"\P{" } else { r"\p{" });
                self.braced(out);
            }
            'p' | 'P' | 'x' | 'u' | 'U' if self.skip("{") => {
                out.extend(['\\', next, '{']);
                self.braced(out);
            }
            'p' | 'P' => out.extend(['\\', next].into_iter().chain(self.next())),
            'x' => out.extend(
                ['\\', next]
                    .into_iter()
                    .chain(self.next())
                    .chain(self.next()),
            ),
            _ => out.extend(['\\', next]),
        }
        "dDsSwWpP".contains(next)
    }

    /// Copies the text up to and including the closing brace.
    fn braced(&mut self, out: &mut String) {
        while let Some(next) = self.next() {
            out.push(next);
            if next == '}' {
                return;
            }
        }
    }

    /// Translates an octal escape of up to three digits.
    fn octal(&mut self, first: char, out: &mut String) {
        let more = self.0.chars().take(2).take_while(|c| c.is_digit(8));
        let (more, rest) = self.0.split_at(more.count());
        self.0 = rest;
        let digits = std::iter::once(first).chain(more.chars());
        let code = digits
            .filter_map(|c| c.to_digit(8))
            .fold(0, |code, digit| code * 8 + digit);
        out.push_str(&format!(r"\x{{{code:x}}}"));
    }

    /// Translates the text after the `[` of a character class.
    fn class(&mut self, out: &mut String) {
        out.push_str(if self.skip("^") { "[^" } else { "[" });
        // A `]` in the first position is a literal.
        while !self.0.is_empty() {
            let is_class = self.class_member(out);
            if !is_class && !self.0.starts_with("-]") && self.skip("-") {
                out.push('-');
                self.class_member(out);
            }
            if self.skip("]") {
                return out.push(']');
            }
        }
    }

    /// Translates one member of a character class, and returns whether it is a class itself.
    fn class_member(&mut self, out: &mut String) -> bool {
        if let Some(name) = self.posix_class() {
            out.extend(["[:", name, ":]"]);
            return true;
        }
        match self.next() {
            Some('\\') => return self.escape(out),
            Some(literal) => push_literal(literal, out),
            None => {}
        }
        false
    }

    /// Reads a class such as `[:alpha:]`, and returns its name.
    fn posix_class(&mut self) -> Option<&'a str> {
        let rest = self.0.strip_prefix("[:")?;
        let end = rest.trim_start_matches(|c: char| c == '^' || c.is_ascii_lowercase());
        self.0 = end.strip_prefix(":]")?;
        rest.strip_suffix(end)
    }
}
