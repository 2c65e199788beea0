//! The regular expressions of `=~`, with bounds on compiling them and on searching with them.
//!
//! A search is linear in the text, but also in the expression with its repetitions written out. The `regex` crate tells neither
//! that nor the cost of compiling, so both are estimated from the syntax tree.

use regex::bytes::{Regex, RegexBuilder};
use regex_syntax::ast::parse::ParserBuilder;
use regex_syntax::ast::{self, Ast, ClassSetItem, Flag, RepetitionKind, RepetitionRange};

use crate::json::path::budget::Budget;
use crate::json::path::error::PathError;

/// Bytes of an expression.
const MAX_PATTERN: usize = 1024;

/// Groups, classes and repetitions inside each other. Compiling recurses for each.
const MAX_PATTERN_NESTING: u32 = 32;

/// Limits on the compiled size, tried in turn so that a small expression is charged little.
const SIZE_LIMITS: [usize; 4] = [8 << 10, 64 << 10, 512 << 10, 4 << 20];

/// What one compiler may be charged, in compiled bytes.
const ALLOWANCE: usize = 8 << 20;

/// The charge for a byte of the expression: two of them (`\w`) can stand for a table of Unicode.
const BYTE_COST: usize = 512;

/// The charge for ignoring case in a class that may hold most of Unicode, which is done a character at a time.
const FOLDING_COST: usize = 512 << 10;

/// The characters of a range that is folded without that charge.
const NARROW_RANGE: u32 = 1024;

#[derive(Debug)]
pub(super) struct Pattern {
    regex: Regex,
    /// About how many states a search can be in at once.
    width: usize,
}

impl Pattern {
    pub(super) fn is_in(&self, text: &[u8], budget: &mut Budget) -> Result<bool, PathError> {
        budget.charge_bytes(self.width.saturating_mul(text.len() + 1))?;
        Ok(self.regex.is_match(text))
    }
}

/// Compiles expressions until its allowance is used up.
#[derive(Default)]
pub(super) struct Compiler {
    charged: usize,
}

impl Compiler {
    /// `None` if the expression is invalid.
    pub(super) fn compile(&mut self, text: &str) -> Result<Option<Pattern>, PathError> {
        if text.len() > MAX_PATTERN {
            return Err(PathError::PatternTooLarge);
        }
        self.charge(text.len() * BYTE_COST)?;
        let mut parser = ParserBuilder::new().nest_limit(MAX_PATTERN_NESTING).build();
        let Ok(tree) = parser.parse(text) else { return Ok(None) };
        let Ok(folded_classes) = ast::visit(&tree, Folding::default());
        self.charge(folded_classes * FOLDING_COST)?;
        for limit in SIZE_LIMITS {
            self.charge(limit)?;
            match RegexBuilder::new(text).size_limit(limit).dfa_size_limit(limit).build() {
                Ok(regex) => return Ok(Some(Pattern { regex, width: width(&tree) })),
                Err(regex::Error::CompiledTooBig(_)) => {}
                Err(_) => return Ok(None),
            }
        }
        Err(PathError::PatternTooLarge)
    }

    pub(super) fn charged(&self) -> usize {
        self.charged
    }

    fn charge(&mut self, cost: usize) -> Result<(), PathError> {
        self.charged += cost;
        if self.charged > ALLOWANCE { Err(PathError::PatternTooLarge) } else { Ok(()) }
    }
}

fn width(tree: &Ast) -> usize {
    let sum = |parts: &[Ast]| parts.iter().map(width).fold(1, usize::saturating_add);
    match tree {
        Ast::Concat(concat) => sum(&concat.asts),
        Ast::Alternation(alternation) => sum(&alternation.asts),
        Ast::Group(group) => width(&group.ast).saturating_add(1),
        Ast::Repetition(repetition) => {
            use RepetitionRange::{AtLeast, Bounded, Exactly};
            let copies = match repetition.op.kind {
                RepetitionKind::Range(Exactly(count) | AtLeast(count) | Bounded(_, count)) => count.max(1),
                _ => 1,
            };
            width(&repetition.ast).saturating_mul(copies as usize).saturating_add(1)
        }
        _ => 1,
    }
}

/// Counts the classes that may be large, from the first `(?i)` on.
#[derive(Default)]
struct Folding {
    ignores_case: bool,
    classes: usize,
}

impl Folding {
    fn count(&mut self, may_be_large: bool) {
        self.classes += usize::from(self.ignores_case && may_be_large);
    }
}

impl ast::Visitor for Folding {
    type Output = usize;
    type Err = std::convert::Infallible;

    fn finish(self) -> Result<usize, Self::Err> {
        Ok(self.classes)
    }

    fn visit_pre(&mut self, tree: &Ast) -> Result<(), Self::Err> {
        let flags = match tree {
            Ast::Flags(set) => Some(&set.flags),
            Ast::Group(group) => group.flags(),
            _ => None,
        };
        self.ignores_case |= flags.and_then(|flags| flags.flag_state(Flag::CaseInsensitive)) == Some(true);
        self.count(matches!(tree, Ast::ClassUnicode(_)));
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), Self::Err> {
        self.count(match item {
            ClassSetItem::Empty(_) | ClassSetItem::Literal(_) | ClassSetItem::Union(_) => false,
            ClassSetItem::Range(range) => {
                u32::from(range.end.c).abs_diff(range.start.c.into()) > NARROW_RANGE
            }
            ClassSetItem::Ascii(class) => class.negated,
            ClassSetItem::Perl(class) => class.negated,
            ClassSetItem::Unicode(_) | ClassSetItem::Bracketed(_) => true,
        });
        Ok(())
    }
}
