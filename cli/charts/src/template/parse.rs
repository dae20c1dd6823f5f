//! Template parser: builds a tree of output and control-flow nodes from tokens.

use std::vec::IntoIter;

use serde_json::Value;

use super::OffsetError;
use super::lex::{Lexeme, SpannedToken};
use super::limits::MAX_NESTING;

#[derive(Debug)]
pub(super) enum Node {
    Text(String),
    Print(Pipeline),
    Set {
        name: String,
        /// Whether this is `:=`, which declares a variable, rather than `=`, which assigns to one.
        declare: bool,
        value: Pipeline,
        at: usize,
    },
    If {
        condition: Pipeline,
        then: Vec<Node>,
        otherwise: Vec<Node>,
    },
    With {
        value: Pipeline,
        then: Vec<Node>,
        otherwise: Vec<Node>,
    },
    Range {
        /// None, `$value`, or `$key, $value`.
        names: Vec<String>,
        over: Pipeline,
        body: Vec<Node>,
        otherwise: Vec<Node>,
    },
}

/// A chain of calls. Each gets the previous result as its last argument.
#[derive(Debug)]
pub(super) struct Pipeline {
    pub(super) calls: Vec<Call>,
}

/// A function and its arguments, or one value.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) terms: Vec<Term>,
    pub(super) at: usize,
}

#[derive(Debug)]
pub(super) struct Term {
    pub(super) base: Base,
    pub(super) fields: Vec<String>,
    pub(super) at: usize,
}

#[derive(Debug)]
pub(super) enum Base {
    Dot,
    Variable(String),
    Literal(Value),
    Function(String),
    Group(Pipeline),
}

/// A file's body and its definitions.
pub(super) struct ParsedFile {
    pub(super) body: Vec<Node>,
    pub(super) defined: Vec<(String, Vec<Node>)>,
}

pub(super) fn parse_file(
    tokens: Vec<SpannedToken>,
    length: usize,
) -> Result<ParsedFile, OffsetError> {
    let mut parser = Parser {
        tokens: tokens.into_iter(),
        end: length,
        depth: 0,
        defined: Vec::new(),
    };
    let (body, ending) = parser.body(true)?;
    match ending.terminator {
        Terminator::File => Ok(ParsedFile {
            body,
            defined: parser.defined,
        }),
        Terminator::End | Terminator::Else => {
            Err(OffsetError::new(ending.at, "unexpected `end` or `else`"))
        }
    }
}

struct Parser {
    tokens: IntoIter<SpannedToken>,
    end: usize,
    depth: usize,
    defined: Vec<(String, Vec<Node>)>,
}

/// The token that ended a body, and its position.
struct BodyEnd {
    terminator: Terminator,
    at: usize,
}

#[derive(PartialEq)]
enum Terminator {
    End,
    Else,
    File,
}

impl Parser {
    fn peek(&self) -> Option<&Lexeme> {
        self.tokens.as_slice().first().map(|spanned| &spanned.token)
    }

    fn at(&self) -> usize {
        let next = self.tokens.as_slice().first();
        next.map_or(self.end, |spanned| spanned.at)
    }

    fn eat(&mut self, token: &Lexeme) -> bool {
        let found = self.peek() == Some(token);
        if found {
            self.tokens.next();
        }
        found
    }

    fn expect(&mut self, token: &Lexeme, expected: &str) -> Result<(), OffsetError> {
        let at = self.at();
        if self.eat(token) {
            return Ok(());
        }
        Err(OffsetError::new(at, format!("expected {expected}")))
    }

    /// Parses one nesting level deeper.
    fn nested<T>(
        &mut self,
        parse: impl FnOnce(&mut Self) -> Result<T, OffsetError>,
    ) -> Result<T, OffsetError> {
        if self.depth == MAX_NESTING {
            let message = format!("nested more than {MAX_NESTING} levels deep");
            return Err(OffsetError::new(self.at(), message));
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    fn close(&mut self) -> Result<(), OffsetError> {
        self.expect(&Lexeme::Close, "`}}`")
    }

    /// Parses up to the matching `end` or `else`. After `else`, the rest of its action is
    /// unconsumed.
    fn body(&mut self, top: bool) -> Result<(Vec<Node>, BodyEnd), OffsetError> {
        let mut nodes = Vec::new();
        loop {
            let at = self.at();
            let end_with = |word| BodyEnd {
                terminator: word,
                at,
            };
            match self.tokens.next().map(|spanned| spanned.token) {
                None => return Ok((nodes, end_with(Terminator::File))),
                Some(Lexeme::Text(text)) => nodes.push(Node::Text(text)),
                Some(_open) => {
                    let word = match self.peek() {
                        Some(Lexeme::Word(word)) => word.clone(),
                        _ => String::new(),
                    };
                    match word.as_str() {
                        "end" => {
                            self.tokens.next();
                            self.close()?;
                            return Ok((nodes, end_with(Terminator::End)));
                        }
                        "else" => {
                            self.tokens.next();
                            return Ok((nodes, end_with(Terminator::Else)));
                        }
                        "define" if top => self.define(at)?,
                        "define" => {
                            return Err(OffsetError::new(
                                at,
                                "`define` cannot be nested in another action",
                            ));
                        }
                        _ => nodes.push(self.action(&word, at)?),
                    }
                }
            }
        }
    }

    fn define(&mut self, at: usize) -> Result<(), OffsetError> {
        self.tokens.next();
        let Some(Lexeme::Literal(Value::String(name))) = self.peek().cloned() else {
            return Err(OffsetError::new(
                self.at(),
                "`define` takes a name in quotes",
            ));
        };
        self.tokens.next();
        self.close()?;
        let (body, ending) = self.body(false)?;
        if ending.terminator != Terminator::End {
            return Err(OffsetError::new(
                at,
                format!("`define \"{name}\"` has no `end`"),
            ));
        }
        self.defined.push((name, body));
        Ok(())
    }

    fn action(&mut self, word: &str, at: usize) -> Result<Node, OffsetError> {
        match word {
            "if" | "with" => {
                self.tokens.next();
                self.branch(word, at)
            }
            "range" => {
                self.tokens.next();
                let names = self.names()?;
                if !names.is_empty() {
                    self.expect(&Lexeme::Declare, "`:=`")?;
                }
                let over = self.pipeline()?;
                self.close()?;
                let (body, otherwise) = self.nested(|parser| parser.branches(word, at))?;
                Ok(Node::Range {
                    names,
                    over,
                    body,
                    otherwise,
                })
            }
            "template" => {
                // Equivalent to calling `include` and printing the result.
                self.tokens.next();
                let mut call = self.call()?;
                let base = Base::Function("include".to_owned());
                let fields = Vec::new();
                call.terms.insert(0, Term { base, fields, at });
                self.close()?;
                Ok(Node::Print(Pipeline { calls: vec![call] }))
            }
            "block" | "break" | "continue" => {
                Err(OffsetError::new(at, format!("unsupported action `{word}`")))
            }
            _ => self.print_or_set(at),
        }
    }

    fn print_or_set(&mut self, at: usize) -> Result<Node, OffsetError> {
        let ahead = self.tokens.as_slice();
        let second = ahead.get(1).map(|spanned| &spanned.token);
        let name = match (ahead.first().map(|spanned| &spanned.token), second) {
            (Some(Lexeme::Variable(name)), Some(Lexeme::Declare | Lexeme::Assign)) => name.clone(),
            _ => {
                let pipeline = self.pipeline()?;
                self.close()?;
                return Ok(Node::Print(pipeline));
            }
        };
        let declare = second == Some(&Lexeme::Declare);
        self.tokens.nth(1);
        let value = self.pipeline()?;
        self.close()?;
        Ok(Node::Set {
            name,
            declare,
            value,
            at,
        })
    }

    /// Parses the rest of an `if` or `with`. An `else if` is an `if` nested in the `else` branch.
    fn branch(&mut self, word: &str, at: usize) -> Result<Node, OffsetError> {
        let value = self.pipeline()?;
        self.close()?;
        let (then, otherwise) = self.nested(|parser| parser.branches(word, at))?;
        Ok(if word == "if" {
            Node::If {
                condition: value,
                then,
                otherwise,
            }
        } else {
            Node::With {
                value,
                then,
                otherwise,
            }
        })
    }

    fn branches(&mut self, word: &str, at: usize) -> Result<(Vec<Node>, Vec<Node>), OffsetError> {
        let open = || OffsetError::new(at, format!("`{word}` has no `end`"));
        let (then, ending) = self.body(false)?;
        match ending.terminator {
            Terminator::End => Ok((then, Vec::new())),
            Terminator::File => Err(open()),
            Terminator::Else if self.eat(&Lexeme::Word("if".to_owned())) => {
                Ok((then, vec![self.branch("if", ending.at)?]))
            }
            Terminator::Else => {
                self.close()?;
                let (otherwise, ending) = self.body(false)?;
                match ending.terminator {
                    Terminator::End => Ok((then, otherwise)),
                    Terminator::Else => Err(OffsetError::new(ending.at, "duplicate `else`")),
                    Terminator::File => Err(open()),
                }
            }
        }
    }

    /// Parses the variables that `range` declares.
    fn names(&mut self) -> Result<Vec<String>, OffsetError> {
        let ahead = self.tokens.as_slice().get(1).map(|spanned| &spanned.token);
        let mut names = Vec::new();
        if !matches!(ahead, Some(Lexeme::Declare | Lexeme::Comma)) {
            return Ok(names);
        }
        loop {
            let at = self.at();
            match self.tokens.next().map(|spanned| spanned.token) {
                Some(Lexeme::Variable(name)) if names.len() < 2 => names.push(name),
                _ => {
                    return Err(OffsetError::new(
                        at,
                        "`range` takes `$value` or `$key, $value`",
                    ));
                }
            }
            if !self.eat(&Lexeme::Comma) {
                return Ok(names);
            }
        }
    }

    fn pipeline(&mut self) -> Result<Pipeline, OffsetError> {
        let mut calls = vec![self.call()?];
        while self.eat(&Lexeme::Pipe) {
            calls.push(self.call()?);
        }
        Ok(Pipeline { calls })
    }

    fn call(&mut self) -> Result<Call, OffsetError> {
        let at = self.at();
        let mut terms = Vec::new();
        while !matches!(
            self.peek(),
            None | Some(Lexeme::Pipe | Lexeme::RightParen | Lexeme::Close)
        ) {
            terms.push(self.term()?);
        }
        if terms.is_empty() {
            return Err(OffsetError::new(at, "expected a value"));
        }
        Ok(Call { terms, at })
    }

    fn term(&mut self) -> Result<Term, OffsetError> {
        let at = self.at();
        let mut fields = Vec::new();
        let base = match self.tokens.next().map(|spanned| spanned.token) {
            Some(Lexeme::Dot) => Base::Dot,
            Some(Lexeme::Field(name)) => {
                fields.push(name);
                Base::Dot
            }
            Some(Lexeme::Variable(name)) => Base::Variable(name),
            Some(Lexeme::Literal(value)) => Base::Literal(value),
            Some(Lexeme::Word(name)) => Base::Function(name),
            Some(Lexeme::LeftParen) => {
                let inner = self.nested(Self::pipeline)?;
                self.expect(&Lexeme::RightParen, "`)`")?;
                Base::Group(inner)
            }
            _ => return Err(OffsetError::new(at, "expected a value")),
        };
        while let Some(SpannedToken {
            token: Lexeme::Field(name),
            adjacent: true,
            ..
        }) = self.tokens.as_slice().first()
        {
            fields.push(name.clone());
            self.tokens.next();
        }
        Ok(Term { base, fields, at })
    }
}
