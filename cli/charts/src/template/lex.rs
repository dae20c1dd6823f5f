//! Template lexer: literal text, trimmed where an action specifies it, and the tokens inside `{{
//! }}`.

use serde_json::Value;

use super::OffsetError;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Lexeme {
    /// Text outside of any action.
    Text(String),
    Open,
    Close,
    /// A function or a keyword.
    Word(String),
    /// `.name`
    Field(String),
    /// A `.` alone.
    Dot,
    /// `$` or `$name`, without the `$`.
    Variable(String),
    Literal(Value),
    Pipe,
    Comma,
    /// `:=`
    Declare,
    /// `=`
    Assign,
    LeftParen,
    RightParen,
}

#[derive(Clone, Debug)]
pub(super) struct SpannedToken {
    pub(super) token: Lexeme,
    pub(super) at: usize,
    /// Whether no whitespace precedes this token: `(x).name` is a field, `(x) .name` an argument.
    pub(super) adjacent: bool,
}

pub(super) fn tokenize(text: &str) -> Result<Vec<SpannedToken>, OffsetError> {
    let mut tokens = Vec::new();
    let mut at = 0;
    let mut trim = false;
    while let Some(open) = text[at..].find("{{").map(|length| at + length) {
        let inside = &text[open + 2..];
        let trims_before = inside.starts_with('-') && inside[1..].starts_with(char::is_whitespace);
        push_text(&mut tokens, &text[at..open], at, trim, trims_before);
        let start = open + 2 + usize::from(trims_before);
        let comment = text[start..].trim_start().starts_with("/*");
        let close = if comment {
            comment_end(text, start)
        } else {
            action(text, start, open, &mut tokens)
        }?;
        trim = close.trims_after;
        at = close.end;
    }
    push_text(&mut tokens, &text[at..], at, trim, false);
    Ok(tokens)
}

/// The end of an action, and whether it trims the whitespace after it.
struct Close {
    end: usize,
    trims_after: bool,
}

fn push_text(tokens: &mut Vec<SpannedToken>, text: &str, at: usize, start: bool, end: bool) {
    let text = if start { text.trim_start() } else { text };
    let text = if end { text.trim_end() } else { text };
    if !text.is_empty() {
        let token = Lexeme::Text(text.to_owned());
        let adjacent = false;
        tokens.push(SpannedToken {
            token,
            at,
            adjacent,
        });
    }
}

fn comment_end(text: &str, start: usize) -> Result<Close, OffsetError> {
    let unclosed = || OffsetError::new(start, "unclosed comment: expected `*/}}` or `*/ -}}`");
    let end = start + text[start..].find("*/").ok_or_else(unclosed)? + 2;
    closing(text, end).ok_or_else(unclosed)
}

/// Matches the closing delimiter of an action at `at`.
fn closing(text: &str, at: usize) -> Option<Close> {
    let rest = &text[at..];
    let trimmed = rest.trim_start();
    let spaced = trimmed.len() < rest.len();
    let (trims_after, length) = match trimmed {
        _ if trimmed.starts_with("}}") => (false, 2),
        _ if spaced && trimmed.starts_with("-}}") => (true, 3),
        _ => return None,
    };
    let end = at + rest.len() - trimmed.len() + length;
    Some(Close { end, trims_after })
}

fn action(
    text: &str,
    start: usize,
    open: usize,
    tokens: &mut Vec<SpannedToken>,
) -> Result<Close, OffsetError> {
    let mut push = |token, at, adjacent| {
        tokens.push(SpannedToken {
            token,
            at,
            adjacent,
        })
    };
    push(Lexeme::Open, open, false);
    let mut at = start;
    loop {
        if let Some(close) = closing(text, at) {
            push(Lexeme::Close, at, false);
            return Ok(close);
        }
        let rest = text[at..].trim_start();
        let begin = text.len() - rest.len();
        if rest.is_empty() {
            return Err(OffsetError::new(open, "unclosed action: expected `}}`"));
        }
        let (token, length) = token(rest).map_err(|message| OffsetError::new(begin, message))?;
        push(token, begin, begin == at && at > start);
        at = begin + length;
    }
}

/// Lexes the token at the start of `rest`, and returns it with its length.
fn token(rest: &str) -> Result<(Lexeme, usize), String> {
    let name = |from: usize| {
        let is_part = |character: char| character.is_alphanumeric() || character == '_';
        let tail = &rest[from..];
        tail[..tail.find(|c| !is_part(c)).unwrap_or(tail.len())].to_owned()
    };
    let first = rest.chars().next().unwrap_or_default();
    let short = |token| Ok((token, 1));
    match first {
        '|' => short(Lexeme::Pipe),
        ',' => short(Lexeme::Comma),
        '(' => short(Lexeme::LeftParen),
        ')' => short(Lexeme::RightParen),
        '=' => short(Lexeme::Assign),
        ':' if rest.starts_with(":=") => Ok((Lexeme::Declare, 2)),
        '.' if name(1).is_empty() => short(Lexeme::Dot),
        '.' => Ok((Lexeme::Field(name(1)), 1 + name(1).len())),
        '$' => Ok((Lexeme::Variable(name(1)), 1 + name(1).len())),
        '`' => raw(rest),
        '"' => quoted(rest),
        '-' | '0'..='9' => number(rest),
        _ if first.is_alphabetic() || first == '_' => {
            let name = name(0);
            let length = name.len();
            let token = match name.as_str() {
                "true" => Lexeme::Literal(Value::Bool(true)),
                "false" => Lexeme::Literal(Value::Bool(false)),
                "nil" => Lexeme::Literal(Value::Null),
                _ => Lexeme::Word(name),
            };
            Ok((token, length))
        }
        _ => Err(format!("unexpected character `{first}`")),
    }
}

fn raw(rest: &str) -> Result<(Lexeme, usize), String> {
    let length = rest[1..].find('`').ok_or("unterminated string")?;
    let text = Value::from(&rest[1..=length]);
    Ok((Lexeme::Literal(text), length + 2))
}

fn quoted(rest: &str) -> Result<(Lexeme, usize), String> {
    // Accept only the escapes that JSON and Go share.
    let mut values = serde_json::Deserializer::from_str(rest).into_iter::<String>();
    match values.next() {
        Some(Ok(text)) => Ok((Lexeme::Literal(Value::from(text)), values.byte_offset())),
        _ => Err("unterminated string or unsupported escape sequence".to_owned()),
    }
}

fn number(rest: &str) -> Result<(Lexeme, usize), String> {
    let is_part = |character: char| character.is_ascii_alphanumeric() || ".-_".contains(character);
    let text = &rest[..rest.find(|c| !is_part(c)).unwrap_or(rest.len())];
    let number: i64 = text
        .parse()
        .map_err(|_| format!("`{text}` is not an integer"))?;
    Ok((Lexeme::Literal(Value::from(number)), text.len()))
}
