//! JSON.DEL and JSON.CLEAR. Both count a match inside another one as part of that.

use slotcast_keyspace::locked::Locked;
use slotcast_keyspace::types::collection::Collection;
use slotcast_keyspace::types::document::node::Shape;
use slotcast_keyspace::types::document::root::Document;
use slotcast_wire::args::Args;
use slotcast_wire::reply::Reply;

use crate::error::Outcome;
use crate::json::error::NO_KEY;
use crate::json::operand::last_path;
use crate::json::path::query::Path;
use crate::json::plan::{Edit, Plan, edit_document};

pub fn del(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let path = Path::parse_for_write(last_path(args, 2)?)?;
    let removed = edit_document(keys, args.at(1), |document| {
        if document.is_empty() {
            return Ok(0);
        }
        let mut plan = Plan::default();
        path.find(document.root())?.into_iter().for_each(|target| plan.add(target, Edit::Remove));
        let removed = plan.apply(document)?;
        if removed > 0 && document.root().is_empty() {
            *document = Document::default();
        }
        Ok(removed)
    })?;
    reply.integer(removed as i64);
    Ok(())
}

pub fn clear(keys: &mut Locked<'_>, args: Args<'_>, reply: &mut Reply<'_>) -> Outcome {
    let path = Path::parse_for_write(last_path(args, 2)?)?;
    let cleared = edit_document(keys, args.at(1), |document| {
        if document.is_empty() {
            return Err(NO_KEY);
        }
        let mut plan = Plan::default();
        for target in path.find(document.root())? {
            let empty = match target.node.shape() {
                Shape::Int(0) | Shape::Float(0.0) => continue,
                Shape::Int(_) | Shape::Uint(_) | Shape::Float(_) => Shape::Int(0),
                Shape::Array if !target.node.is_empty() => Shape::Array,
                Shape::Object if !target.node.is_empty() => Shape::Object,
                _ => continue,
            };
            plan.add(target, Edit::Set(empty));
        }
        plan.apply(document)
    })?;
    reply.integer(cleared as i64);
    Ok(())
}
