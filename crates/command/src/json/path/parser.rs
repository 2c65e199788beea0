//! The grammar of paths, by recursive descent. A legacy path differs only in how it begins.
//!
//! ```text
//! path      = "$" segment* | "." | bare? segment*
//! segment   = ("." | "..") (bare | brackets) | brackets
//! bare      = name | "*"
//! brackets  = "[" selector ("," selector)* "]"
//! selector  = string | "*" | index | index? ":" index? (":" index?)? | "?" any
//! any       = all ("||" all)*
//! all       = condition ("&&" condition)*
//! condition = "!" condition | "(" any ")" | operand | operand operator operand
//! operand   = query | string | number | "true" | "false" | "null"
//! query     = ("@" | "$") bare? segment*
//! ```

use slotcast_keyspace::types::document::node::Shape;

use crate::json::path::error::{MAX_NESTING, PathError};
use crate::json::path::pattern::Compiler;
use crate::json::path::scanner::Scanner;
use crate::json::path::syntax::{Condition, Operand, Operator, Selector, Selectors, Slice};
use crate::json::semantics::Semantics;

/// Each stands before its prefixes.
const OPERATORS: [(&str, Operator); 5] = [
    ("==", Operator::Equal),
    ("<=", Operator::LessOrEqual),
    (">=", Operator::GreaterOrEqual),
    ("<", Operator::Less),
    (">", Operator::Greater),
];

pub(super) fn is_legacy(text: &str) -> bool {
    !matches!(text.as_bytes(), [b'$'] | [b'$', b'.' | b'[', ..])
}

/// Appends the selectors of a path. Without a compiler, `=~` is refused.
pub(super) fn parse<'a>(
    text: &'a str,
    semantics: Semantics,
    compiler: Option<Compiler>,
    selectors: &mut Selectors<'a>,
) -> Result<(), PathError> {
    if matches!(text, "." | "$") {
        return Ok(());
    }
    let mut parser = Parser { scanner: Scanner::new(text), semantics, nesting: 0, compiler };
    if !is_legacy(text) {
        parser.scanner.eat_adjacent("$");
    }
    parser.skip_space();
    parser.segments(|selector| selectors.push(selector))?;
    if parser.scanner.peek().is_some() || selectors.is_empty() {
        return Err(parser.scanner.expected("'.' or '['"));
    }
    Ok(())
}

struct Parser<'a> {
    scanner: Scanner<'a>,
    semantics: Semantics,
    nesting: usize,
    compiler: Option<Compiler>,
}

type Rule<'a, T> = fn(&mut Parser<'a>) -> Result<T, PathError>;

impl<'a> Parser<'a> {
    fn segments(&mut self, mut push: impl FnMut(Selector<'a>)) -> Result<(), PathError> {
        if let Some(selector) = self.bare() {
            push(selector);
        }
        while matches!(self.scanner.peek(), Some(b'.' | b'[')) {
            let descends = self.scanner.eat_adjacent(".") && self.scanner.eat_adjacent(".");
            self.skip_space();
            let selector = match self.bare() {
                Some(selector) => selector,
                None => self.brackets()?,
            };
            push(if descends { Selector::Descendants(Box::new(selector)) } else { selector });
        }
        Ok(())
    }

    /// Redis allows space behind a dot, also behind the one that a legacy path leaves out.
    #[inline]
    fn skip_space(&mut self) {
        if self.semantics == Semantics::Redis {
            self.scanner.peek();
        }
    }

    #[inline]
    fn bare(&mut self) -> Option<Selector<'a>> {
        match self.scanner.name(self.semantics) {
            Some(name) => Some(Selector::Name(name.into())),
            None if self.scanner.eat_adjacent("*") => Some(Selector::Wildcard),
            None => None,
        }
    }

    fn brackets(&mut self) -> Result<Selector<'a>, PathError> {
        if !self.scanner.eat_adjacent("[") {
            return Err(self.scanner.expected("a name, '*' or '['"));
        }
        let selector = self.list(Self::selector, ",", |all| Selector::Union(all.into()))?;
        if self.scanner.eat("]") { Ok(selector) } else { Err(self.scanner.expected("']'")) }
    }

    /// One item as it is, or several joined. They form a list and no tree, so a long chain needs no deep recursion.
    #[inline]
    fn list<T>(&mut self, item: Rule<'a, T>, separator: &str, join: fn(Vec<T>) -> T) -> Result<T, PathError> {
        let first = item(self)?;
        if !self.scanner.eat(separator) {
            return Ok(first);
        }
        let mut items = vec![first, item(self)?];
        while self.scanner.eat(separator) {
            items.push(item(self)?);
        }
        Ok(join(items))
    }

    fn selector(&mut self) -> Result<Selector<'a>, PathError> {
        let start = self.scanner.index()?;
        if self.scanner.eat(":") {
            let end = self.scanner.index()?;
            let step = if self.scanner.eat(":") { self.scanner.index()? } else { None };
            Ok(Selector::Slice(Box::new(Slice { start, end, step: step.unwrap_or(1) })))
        } else if let (Some(index @ ..0), Semantics::Redis) = (start, self.semantics) {
            Ok(Selector::FromEnd(usize::try_from(index.unsigned_abs()).unwrap_or(usize::MAX)))
        } else if let Some(index) = start {
            Ok(Selector::Index(index))
        } else if let Some(name) = self.scanner.string()? {
            Ok(Selector::Name(name))
        } else if self.scanner.eat("*") {
            Ok(Selector::Wildcard)
        } else if self.scanner.eat("?") {
            Ok(Selector::Filter(Box::new(self.nested(Self::any)?)))
        } else {
            Err(self.scanner.expected("a quoted name, an index, a slice, '*' or '?'"))
        }
    }

    fn nested(&mut self, rule: Rule<'a, Condition<'a>>) -> Result<Condition<'a>, PathError> {
        if self.nesting == MAX_NESTING {
            return Err(PathError::TooNested);
        }
        self.nesting += 1;
        let condition = rule(self);
        self.nesting -= 1;
        condition
    }

    fn any(&mut self) -> Result<Condition<'a>, PathError> {
        self.list(Self::all, "||", Condition::Any)
    }

    fn all(&mut self) -> Result<Condition<'a>, PathError> {
        self.list(Self::condition, "&&", Condition::All)
    }

    fn condition(&mut self) -> Result<Condition<'a>, PathError> {
        if self.scanner.eat("!") {
            return Ok(Condition::Not(Box::new(self.nested(Self::condition)?)));
        }
        if self.scanner.eat("(") {
            let inner = self.nested(Self::any)?;
            return if self.scanner.eat(")") { Ok(inner) } else { Err(self.scanner.expected("')'")) };
        }
        let left = self.operand()?;
        if self.scanner.eat("=~") {
            self.search(left)
        } else if self.scanner.eat("!=") {
            Ok(Condition::Not(Box::new(Condition::Compare(left, Operator::Equal, self.operand()?))))
        } else if let Some((_, operator)) = OPERATORS.iter().find(|(token, _)| self.scanner.eat(token)) {
            Ok(Condition::Compare(left, *operator, self.operand()?))
        } else if matches!(left, Operand::Relative(_) | Operand::Absolute(_)) {
            Ok(Condition::Exists(left))
        } else if self.semantics == Semantics::Redis && !matches!(left, Operand::Scalar(Shape::Bool(false))) {
            // `false` stays refused, because it holds in some releases of Redis and not in others.
            Ok(Condition::Always)
        } else {
            Err(self.scanner.expected("a comparison"))
        }
    }

    fn search(&mut self, subject: Operand<'a>) -> Result<Condition<'a>, PathError> {
        let compiler = self.compiler.as_mut().ok_or(PathError::PatternInWrite)?;
        Ok(match self.scanner.pattern()? {
            Some(text) => Condition::Search(subject, compiler.compile(&text)?.ok_or(PathError::Pattern)?),
            None => Condition::SearchStored(subject, self.operand()?),
        })
    }

    fn operand(&mut self) -> Result<Operand<'a>, PathError> {
        let is_relative = self.scanner.eat("@");
        if is_relative || self.scanner.eat("$") {
            let mut selectors = Vec::new();
            self.segments(|selector| selectors.push(selector))?;
            return Ok(if is_relative { Operand::Relative(selectors) } else { Operand::Absolute(selectors) });
        }
        match self.scanner.string()? {
            Some(string) => Ok(Operand::String(string)),
            None => self.scanner.scalar().map(Operand::Scalar),
        }
    }
}
