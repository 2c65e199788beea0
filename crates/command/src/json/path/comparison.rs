//! The comparisons of filters. Scalars of one type are ordered, containers can only be equal, and different types are neither.

use std::cmp::Ordering;

use slotcast_keyspace::types::document::node::{Node, Shape};

use crate::json::path::budget::Budget;
use crate::json::path::error::PathError;
use crate::json::path::syntax::Operator;

/// One value of an operand.
#[derive(Clone, Copy)]
pub(super) enum Term<'a> {
    Literal(Shape<'a>),
    Node(Node<'a>),
}

impl<'a> Term<'a> {
    pub(super) fn shape(self) -> Shape<'a> {
        match self {
            Self::Literal(shape) => shape,
            Self::Node(node) => node.shape(),
        }
    }
}

pub(super) fn compare(
    left: Term<'_>,
    operator: Operator,
    right: Term<'_>,
    budget: &mut Budget,
) -> Result<bool, PathError> {
    if let (Term::Node(left), Operator::Equal, Term::Node(right)) = (left, operator, right) {
        return are_equal(left, right, budget);
    }
    Ok(order(left.shape(), right.shape(), budget)?.is_some_and(match operator {
        Operator::Equal => Ordering::is_eq,
        Operator::Less => Ordering::is_lt,
        Operator::LessOrEqual => Ordering::is_le,
        Operator::Greater => Ordering::is_gt,
        Operator::GreaterOrEqual => Ordering::is_ge,
    }))
}

/// Unlike [`Node::equals`], it takes 1 for 1.0 and charges for what it reads.
fn are_equal(left: Node<'_>, right: Node<'_>, budget: &mut Budget) -> Result<bool, PathError> {
    budget.charge_step()?;
    if !left.is_container() {
        return Ok(order(left.shape(), right.shape(), budget)? == Some(Ordering::Equal));
    }
    if left.shape() != right.shape() || left.len() != right.len() {
        return Ok(false);
    }
    for (child, mut other) in left.children().zip(right.children()) {
        budget.charge_bytes(child.name().len())?;
        if child.name() != other.name() {
            let Some((_, member)) = right.member(child.name()) else { return Ok(false) };
            other = member;
        }
        if !are_equal(child, other, budget)? {
            return Ok(false);
        }
    }
    Ok(true)
}

fn order(left: Shape<'_>, right: Shape<'_>, budget: &mut Budget) -> Result<Option<Ordering>, PathError> {
    Ok(match (left, right) {
        (Shape::Null, Shape::Null) => Some(Ordering::Equal),
        (Shape::Bool(left), Shape::Bool(right)) => Some(left.cmp(&right)),
        (Shape::String(left), Shape::String(right)) => {
            budget.charge_bytes(left.len().min(right.len()))?;
            Some(left.cmp(right))
        }
        _ => number(left).zip(number(right)).and_then(|(left, right)| left.partial_cmp(&right)),
    })
}

/// A number in a form that orders exactly: the whole part tells integers apart that round to the same double.
fn number(shape: Shape<'_>) -> Option<(f64, i128)> {
    match shape {
        Shape::Int(number) => Some((number as f64, number.into())),
        Shape::Uint(number) => Some((number as f64, number.into())),
        Shape::Float(number) => Some((number, number as i128)),
        _ => None,
    }
}
