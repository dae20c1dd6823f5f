//! Splits nginx configuration into directives. It gives them no meaning.

use std::iter::Peekable;
use std::str::Chars;

/// A name and its arguments, without quotes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Directive {
    pub(super) words: Vec<String>,
    pub(super) block: Option<Vec<Directive>>,
}

impl Directive {
    pub(super) fn words(&self) -> Vec<&str> {
        self.words.iter().map(String::as_str).collect()
    }
}

/// Returns `None` if the syntax is invalid, or a block is nested in another.
pub(super) fn parse(text: &str) -> Option<Vec<Directive>> {
    directives(&mut text.chars().peekable(), false)
}

fn directives(input: &mut Peekable<Chars<'_>>, is_block: bool) -> Option<Vec<Directive>> {
    let (mut found, mut words) = (Vec::new(), Vec::new());
    loop {
        let block = match input.next() {
            None => return (!is_block && words.is_empty()).then_some(found),
            Some('}') => return (is_block && words.is_empty()).then_some(found),
            Some(';') => None,
            Some('{') if is_block => return None,
            Some('{') => Some(directives(input, true)?),
            Some('#') => {
                input.find(|it| *it == '\n');
                continue;
            }
            Some(first) => {
                if !first.is_ascii_whitespace() {
                    words.push(word(first, input)?);
                }
                continue;
            }
        };
        words.first()?;
        let words = std::mem::take(&mut words);
        found.push(Directive { words, block });
    }
}

fn word(first: char, input: &mut Peekable<Chars<'_>>) -> Option<String> {
    let quote = Some(first).filter(|it| matches!(it, '"' | '\''));
    let is_inside = |it: &char| !it.is_ascii_whitespace() && !matches!(it, ';' | '{');
    let (mut text, mut pending) = (String::new(), quote.is_none().then_some(first));
    loop {
        let next = match (pending.take(), quote) {
            (Some(letter), _) => Some(letter),
            (None, Some(quote)) => Some(input.next()?).filter(|it| *it != quote),
            (None, None) => input.next_if(is_inside),
        };
        match next {
            None => return Some(text),
            Some('\\') => match input.next()? {
                'n' => text.push('\n'),
                'r' => text.push('\r'),
                't' => text.push('\t'),
                letter @ ('"' | '\'' | '\\') => text.push(letter),
                letter => text.extend(['\\', letter]),
            },
            Some(letter) => text.push(letter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn show(directives: &[Directive]) -> String {
        let show_one = |it: &Directive| match &it.block {
            Some(block) => format!("{}{{{}}}", it.words.join("|"), show(block)),
            None => format!("{};", it.words.join("|")),
        };
        directives.iter().map(show_one).collect()
    }

    #[test]
    fn quotes_comments_and_blocks_are_read_as_by_nginx() {
        for (text, expected) in [
            ("a  b;\r\n# c d;\n e 'f; \\'g' \"\";", Some("a|b;e|f; 'g|;")),
            (
                r"location ~ \.git#x{deny all;}",
                Some(r"location|~|\.git#x{deny|all;}"),
            ),
            ("a b", None),
            ("a 'b;", None),
            (";", None),
            ("a { b; ", None),
            ("a { b { c; } }", None),
            ("a; }", None),
        ] {
            assert_eq!(
                parse(text).map(|it| show(&it)).as_deref(),
                expected,
                "{text}"
            );
        }
    }
}
