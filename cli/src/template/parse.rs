//! Tokens as a tree: what is printed, and what decides whether and how often.

use std::vec::IntoIter;

use serde_json::Value;

use super::Wrong;
use super::lex::{Placed, Token};
use super::limits::MAX_NESTING;

#[derive(Debug)]
pub(super) enum Node {
    Text(String),
    Print(Pipeline),
    Set {
        name: String,
        /// `:=` makes the variable, `=` gives one that is there another value.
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

/// Calls, each of which gets the result of the one before as its last argument.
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

/// A file's own text, and what it defines.
pub(super) struct Parsed {
    pub(super) body: Vec<Node>,
    pub(super) defined: Vec<(String, Vec<Node>)>,
}

pub(super) fn file(tokens: Vec<Placed>, length: usize) -> Result<Parsed, Wrong> {
    let mut parser = Parser {
        tokens: tokens.into_iter(),
        end: length,
        depth: 0,
        defined: Vec::new(),
    };
    let (body, ended) = parser.body(true)?;
    match ended.word {
        Ended::File => Ok(Parsed {
            body,
            defined: parser.defined,
        }),
        Ended::End | Ended::Else => Err(Wrong::new(ended.at, "unexpected `end` or `else`")),
    }
}

struct Parser {
    tokens: IntoIter<Placed>,
    end: usize,
    depth: usize,
    defined: Vec<(String, Vec<Node>)>,
}

/// What a body ended with.
struct Ending {
    word: Ended,
    at: usize,
}

#[derive(PartialEq)]
enum Ended {
    End,
    Else,
    File,
}

impl Parser {
    fn peek(&self) -> Option<&Token> {
        self.tokens.as_slice().first().map(|placed| &placed.token)
    }

    fn at(&self) -> usize {
        let next = self.tokens.as_slice().first();
        next.map_or(self.end, |placed| placed.at)
    }

    fn take(&mut self, token: &Token) -> bool {
        let found = self.peek() == Some(token);
        if found {
            self.tokens.next();
        }
        found
    }

    fn expect(&mut self, token: &Token, what: &str) -> Result<(), Wrong> {
        let at = self.at();
        if self.take(token) {
            return Ok(());
        }
        Err(Wrong::new(at, format!("expected {what}")))
    }

    /// Parses one level further down.
    fn nested<T>(&mut self, parse: impl FnOnce(&mut Self) -> Result<T, Wrong>) -> Result<T, Wrong> {
        if self.depth == MAX_NESTING {
            let message = format!("nested more than {MAX_NESTING} levels deep");
            return Err(Wrong::new(self.at(), message));
        }
        self.depth += 1;
        let parsed = parse(self);
        self.depth -= 1;
        parsed
    }

    fn close(&mut self) -> Result<(), Wrong> {
        self.expect(&Token::Close, "`}}`")
    }

    /// Everything up to an `end` or `else` that belongs to what was opened before. After `else`, the rest of its action is still to come.
    fn body(&mut self, top: bool) -> Result<(Vec<Node>, Ending), Wrong> {
        let mut nodes = Vec::new();
        loop {
            let at = self.at();
            let ending = |word| Ending { word, at };
            match self.tokens.next().map(|placed| placed.token) {
                None => return Ok((nodes, ending(Ended::File))),
                Some(Token::Text(text)) => nodes.push(Node::Text(text)),
                Some(_open) => {
                    let word = match self.peek() {
                        Some(Token::Word(word)) => word.clone(),
                        _ => String::new(),
                    };
                    match word.as_str() {
                        "end" => {
                            self.tokens.next();
                            self.close()?;
                            return Ok((nodes, ending(Ended::End)));
                        }
                        "else" => {
                            self.tokens.next();
                            return Ok((nodes, ending(Ended::Else)));
                        }
                        "define" if top => self.define(at)?,
                        "define" => {
                            return Err(Wrong::new(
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

    fn define(&mut self, at: usize) -> Result<(), Wrong> {
        self.tokens.next();
        let Some(Token::Literal(Value::String(name))) = self.peek().cloned() else {
            return Err(Wrong::new(self.at(), "`define` takes a name in quotes"));
        };
        self.tokens.next();
        self.close()?;
        let (body, ending) = self.body(false)?;
        if ending.word != Ended::End {
            return Err(Wrong::new(at, format!("`define \"{name}\"` has no `end`")));
        }
        self.defined.push((name, body));
        Ok(())
    }

    fn action(&mut self, word: &str, at: usize) -> Result<Node, Wrong> {
        match word {
            "if" | "with" => {
                self.tokens.next();
                self.branch(word, at)
            }
            "range" => {
                self.tokens.next();
                let names = self.names()?;
                if !names.is_empty() {
                    self.expect(&Token::Declare, "`:=`")?;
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
                // The same as a call of `include`, for the result is printed in both cases.
                self.tokens.next();
                let mut call = self.call()?;
                let base = Base::Function("include".to_owned());
                let fields = Vec::new();
                call.terms.insert(0, Term { base, fields, at });
                self.close()?;
                Ok(Node::Print(Pipeline { calls: vec![call] }))
            }
            "block" | "break" | "continue" => {
                Err(Wrong::new(at, format!("unsupported action `{word}`")))
            }
            _ => self.print_or_set(at),
        }
    }

    fn print_or_set(&mut self, at: usize) -> Result<Node, Wrong> {
        let ahead = self.tokens.as_slice();
        let second = ahead.get(1).map(|placed| &placed.token);
        let name = match (ahead.first().map(|placed| &placed.token), second) {
            (Some(Token::Variable(name)), Some(Token::Declare | Token::Assign)) => name.clone(),
            _ => {
                let pipeline = self.pipeline()?;
                self.close()?;
                return Ok(Node::Print(pipeline));
            }
        };
        let declare = second == Some(&Token::Declare);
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

    /// After `if` or `with`, or `else if`, which is an `if` in the `else`.
    fn branch(&mut self, word: &str, at: usize) -> Result<Node, Wrong> {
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

    fn branches(&mut self, word: &str, at: usize) -> Result<(Vec<Node>, Vec<Node>), Wrong> {
        let open = || Wrong::new(at, format!("`{word}` has no `end`"));
        let (then, ending) = self.body(false)?;
        match ending.word {
            Ended::End => Ok((then, Vec::new())),
            Ended::File => Err(open()),
            Ended::Else if self.take(&Token::Word("if".to_owned())) => {
                Ok((then, vec![self.branch("if", ending.at)?]))
            }
            Ended::Else => {
                self.close()?;
                let (otherwise, ending) = self.body(false)?;
                match ending.word {
                    Ended::End => Ok((then, otherwise)),
                    Ended::Else => Err(Wrong::new(ending.at, "duplicate `else`")),
                    Ended::File => Err(open()),
                }
            }
        }
    }

    /// The variables that `range` makes.
    fn names(&mut self) -> Result<Vec<String>, Wrong> {
        let ahead = self.tokens.as_slice().get(1).map(|placed| &placed.token);
        let mut names = Vec::new();
        if !matches!(ahead, Some(Token::Declare | Token::Comma)) {
            return Ok(names);
        }
        loop {
            let at = self.at();
            match self.tokens.next().map(|placed| placed.token) {
                Some(Token::Variable(name)) if names.len() < 2 => names.push(name),
                _ => return Err(Wrong::new(at, "`range` takes `$value` or `$key, $value`")),
            }
            if !self.take(&Token::Comma) {
                return Ok(names);
            }
        }
    }

    fn pipeline(&mut self) -> Result<Pipeline, Wrong> {
        let mut calls = vec![self.call()?];
        while self.take(&Token::Pipe) {
            calls.push(self.call()?);
        }
        Ok(Pipeline { calls })
    }

    fn call(&mut self) -> Result<Call, Wrong> {
        let at = self.at();
        let mut terms = Vec::new();
        while !matches!(
            self.peek(),
            None | Some(Token::Pipe | Token::Right | Token::Close)
        ) {
            terms.push(self.term()?);
        }
        if terms.is_empty() {
            return Err(Wrong::new(at, "expected a value"));
        }
        Ok(Call { terms, at })
    }

    fn term(&mut self) -> Result<Term, Wrong> {
        let at = self.at();
        let mut fields = Vec::new();
        let base = match self.tokens.next().map(|placed| placed.token) {
            Some(Token::Dot) => Base::Dot,
            Some(Token::Field(name)) => {
                fields.push(name);
                Base::Dot
            }
            Some(Token::Variable(name)) => Base::Variable(name),
            Some(Token::Literal(value)) => Base::Literal(value),
            Some(Token::Word(name)) => Base::Function(name),
            Some(Token::Left) => {
                let inner = self.nested(Self::pipeline)?;
                self.expect(&Token::Right, "`)`")?;
                Base::Group(inner)
            }
            _ => return Err(Wrong::new(at, "expected a value")),
        };
        while let Some(Placed {
            token: Token::Field(name),
            glued: true,
            ..
        }) = self.tokens.as_slice().first()
        {
            fields.push(name.clone());
            self.tokens.next();
        }
        Ok(Term { base, fields, at })
    }
}
