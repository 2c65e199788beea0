//! The arithmetic of JSON.NUMINCRBY and JSON.NUMMULTBY: exact between signed integers, in doubles otherwise.

use slotcast_keyspace::types::document::node::Shape;

use crate::error::CommandError;
use crate::json::semantics::Semantics;

const OVERFLOW: CommandError = CommandError::text("ERR numeric overflow");
const NOT_FINITE: CommandError = CommandError::text("ERR result is not a number");

#[derive(Clone, Copy)]
pub enum Operation {
    Add,
    Multiply,
}

impl Operation {
    /// The result, if both are numbers.
    pub fn apply(
        self,
        left: Shape<'_>,
        right: Shape<'_>,
        semantics: Semantics,
    ) -> Result<Option<Shape<'static>>, CommandError> {
        let is_signed = matches!((left, right), (Shape::Int(_), Shape::Int(_)));
        let is_exact = is_signed || semantics == Semantics::Format6;
        if let Some((a, b)) = as_integer(left).zip(as_integer(right)).filter(|_| is_exact) {
            let exact = match self {
                Self::Add => a + b,
                Self::Multiply => a.saturating_mul(b),
            };
            // A signed counter stays signed, because RESP3 has no integer beyond that.
            return match (i64::try_from(exact), u64::try_from(exact)) {
                (Ok(result), _) => Ok(Some(Shape::Int(result))),
                (_, Ok(result)) if !is_signed => Ok(Some(Shape::Uint(result))),
                _ => Err(OVERFLOW),
            };
        }
        let Some((a, b)) = as_double(left).zip(as_double(right)) else { return Ok(None) };
        let result = match self {
            Self::Add => a + b,
            Self::Multiply => a * b,
        };
        if result.is_finite() { Ok(Some(Shape::Float(result))) } else { Err(NOT_FINITE) }
    }
}

/// Whether two scalars have the same text: `0.0` and `-0.0` do not.
pub fn is_identical(a: Shape<'_>, b: Shape<'_>) -> bool {
    a == b && as_double(a).map(f64::to_bits) == as_double(b).map(f64::to_bits)
}

fn as_integer(shape: Shape<'_>) -> Option<i128> {
    match shape {
        Shape::Int(number) => Some(number.into()),
        Shape::Uint(number) => Some(number.into()),
        _ => None,
    }
}

pub fn as_double(shape: Shape<'_>) -> Option<f64> {
    match shape {
        Shape::Int(number) => Some(number as f64),
        Shape::Uint(number) => Some(number as f64),
        Shape::Float(number) => Some(number),
        _ => None,
    }
}
