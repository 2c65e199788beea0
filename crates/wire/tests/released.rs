//! Every public item that a release of this crate has offered. An item that is removed or renamed breaks the
//! build of this file, as it would break a user's. Add to it at a release; never take anything out.
//!
//! One function per module. The compiler is the test: nothing here is run.

#![allow(dead_code)]

use std::fmt::{Debug, Display};
use std::ops::Index;
use std::str::FromStr;

/// The type implements each of the traits.
macro_rules! implements {
    ($type:ty: $($bound:path),+) => {$({
        fn check<T: $bound>() {}
        check::<$type>();
    })+};
}

/// The struct has each of the fields, and they are public.
macro_rules! fields {
    ($type:ty: $($field:tt),+) => {
        let _ = |it: $type| {
            $(let _ = &it.$field;)+
        };
    };
}

fn args() {
    use slotcast_wire::args::{Args, Iter, OwnedArgs, Span, Spans};
    implements!(Span: Copy, Debug, Default, Eq, Send, Sync);
    let _ = (Span::len, Span::is_empty, Span::of);
    let _: Option<Spans> = None;
    implements!(Args: Copy, Debug, PartialEq, IntoIterator, Send, Sync);
    let _ = (Args::new, Args::len, Args::is_empty, Args::name, Args::at, Args::get, Args::iter, Args::from);
    let _ = (Args::to, Args::encode);
    implements!(Iter: Clone, Iterator, ExactSizeIterator, DoubleEndedIterator, Send, Sync);
    implements!(OwnedArgs: Clone, Debug, Default, PartialEq, Send, Sync);
    let _ = (OwnedArgs::as_args, OwnedArgs::heap_bytes, OwnedArgs::encoded, OwnedArgs::encode);
    let _ = OwnedArgs::into_parts;
}

fn frame() {
    use slotcast_wire::frame::{
        Frame, FrameDecoder, FrameError, MAX_BULK, MAX_DEPTH, MAX_ELEMENTS, MAX_LINE,
    };
    let _ = (MAX_DEPTH, MAX_BULK, MAX_ELEMENTS, MAX_LINE);
    implements!(Frame: Clone, Debug, PartialEq, Display, Send, Sync);
    let _ = |it: Frame| matches!(it, Frame::Simple(_));
    let _ = |it: Frame| matches!(it, Frame::Error(_));
    let _ = |it: Frame| matches!(it, Frame::Integer(_));
    let _ = |it: Frame| matches!(it, Frame::Bulk(_));
    let _ = |it: Frame| matches!(it, Frame::Null);
    let _ = |it: Frame| matches!(it, Frame::Boolean(_));
    let _ = |it: Frame| matches!(it, Frame::Double(_));
    let _ = |it: Frame| matches!(it, Frame::BigNumber(_));
    let _ = |it: Frame| matches!(it, Frame::BulkError(_));
    let _ = |it: Frame| matches!(it, Frame::Verbatim(_, _));
    let _ = |it: Frame| matches!(it, Frame::Array(_));
    let _ = |it: Frame| matches!(it, Frame::Map(_));
    let _ = |it: Frame| matches!(it, Frame::Set(_));
    let _ = |it: Frame| matches!(it, Frame::Push(_));
    let _ = |it: Frame| matches!(it, Frame::Attributed(_, _));
    let _ = (Frame::as_bytes, Frame::is_aggregate, Frame::as_error);
    implements!(FrameError: Copy, Debug, Eq, Display, std::error::Error, Send, Sync);
    let _ = |it: FrameError| matches!(it, FrameError::UnknownType(_));
    let _ = |it: FrameError| matches!(it, FrameError::Malformed);
    let _ = |it: FrameError| matches!(it, FrameError::TooLarge);
    implements!(FrameDecoder: Debug, Default, Send, Sync);
    let _ = (FrameDecoder::decode, FrameDecoder::is_midway);
}

fn inline() {
    use slotcast_wire::inline::split;
    let _ = split;
}

fn invalidation() {
    use slotcast_wire::invalidation::{
        LOG_PREFIX, Push, Reason, read_push, read_ranges, read_stamp, write_heartbeat, write_ranges,
        write_slots, write_stamp,
    };
    let _ = LOG_PREFIX;
    implements!(Reason: Copy, Debug, Eq, Send, Sync);
    let _ = |it: Reason| matches!(it, Reason::Window);
    let _ = |it: Reason| matches!(it, Reason::Flushed);
    let _ = |it: Reason| matches!(it, Reason::TooMany);
    let _ = |it: Reason| matches!(it, Reason::Lineage);
    let _ = |it: Reason| matches!(it, Reason::Moved);
    let _ = Reason::name;
    implements!(Push: Clone, Debug, Eq, Send, Sync);
    let _ = |it: Push| matches!(it, Push::Keys { to: _, from: _, keys: _ });
    let _ = |it: Push| matches!(it, Push::Slots { to: _, epoch: _, slots: _, reason: _ });
    let _ = |it: Push| matches!(it, Push::Heartbeat(_));
    let _ = (write_slots, write_heartbeat, write_ranges, write_stamp, read_push, read_ranges, read_stamp);
}

fn number() {
    use slotcast_wire::number::{parse_f64, parse_i64, write_double_shortest, write_i64, write_u64};
    let _ = (write_i64, write_u64, parse_i64, parse_f64, write_double_shortest);
}

fn position() {
    use slotcast_wire::position::Position;
    implements!(Position: Copy, Debug, Default, Eq, Display, FromStr, Send, Sync);
    fields!(Position: shard, lineage, index);
}

fn push() {
    use slotcast_wire::push::{CHANNEL, invalidate_all, message_all, redirect_broken};
    let _ = (CHANNEL, invalidate_all, message_all, redirect_broken);
}

fn range() {
    use slotcast_wire::range::slot_range;
    let _ = slot_range;
}

fn redirect() {
    use slotcast_wire::redirect::{ClusterDown, Redirect};
    implements!(Redirect: Clone, Debug, Eq, Display, Send, Sync);
    let _ = |it: Redirect| matches!(it, Redirect::Moved { slot: _, host: _, port: _ });
    let _ = |it: Redirect| matches!(it, Redirect::Ask { slot: _, host: _, port: _ });
    let _ = |it: Redirect| matches!(it, Redirect::TryAgain);
    let _ = |it: Redirect| matches!(it, Redirect::CrossSlot);
    let _ = |it: Redirect| matches!(it, Redirect::ClusterDown(_));
    let _ = Redirect::parse;
    implements!(ClusterDown: Copy, Debug, Eq, Send, Sync);
    let _ = |it: ClusterDown| matches!(it, ClusterDown::Cluster);
    let _ = |it: ClusterDown| matches!(it, ClusterDown::SlotNotServed);
}

fn reply() {
    use slotcast_wire::reply::{Proto, Reply};
    implements!(Proto: Copy, Debug, Default, Eq, Send, Sync);
    let _ = |it: Proto| matches!(it, Proto::Resp2);
    let _ = |it: Proto| matches!(it, Proto::Resp3);
    implements!(Reply: Debug, Send, Sync);
    let _ = (Reply::new, Reply::proto, Reply::ok, Reply::simple, Reply::error, Reply::integer, Reply::bulk);
    let _ = (Reply::bulk_integer, Reply::null, Reply::null_array, Reply::insert, Reply::array, Reply::map);
    let _ = (Reply::set, Reply::push, Reply::attribute, Reply::double, Reply::boolean, Reply::big_number);
    let _ = (Reply::verbatim, Reply::raw, Reply::mark, Reply::truncate, Reply::array_at, Reply::map_at);
    let _ = Reply::set_at;
}

fn request() {
    use slotcast_wire::request::{
        BESIDE, Limits, Parsed, ProtocolError, Request, RequestParser, UNAUTHENTICATED_ARGS,
        UNAUTHENTICATED_BULK,
    };
    let _ = (BESIDE, UNAUTHENTICATED_ARGS, UNAUTHENTICATED_BULK);
    implements!(Limits: Copy, Debug, Default, Eq, Send, Sync);
    fields!(Limits: max_bulk, max_args, max_inline, authenticated);
    let _ = (Limits::DEFAULT, Limits::TRUSTED, Limits::unauthenticated);
    implements!(Parsed: Copy, Debug, Eq, Send, Sync);
    let _ = |it: Parsed| matches!(it, Parsed::Incomplete);
    let _ = |it: Parsed| matches!(it, Parsed::Blank(_));
    let _ = |it: Parsed| matches!(it, Parsed::Request(_));
    implements!(Request: Debug, Default, Send, Sync);
    let _ = (Request::args, Request::encoded);
    implements!(ProtocolError: Copy, Debug, Eq, Display, std::error::Error, Send, Sync);
    let _ = |it: ProtocolError| matches!(it, ProtocolError::MultibulkLength);
    let _ = |it: ProtocolError| matches!(it, ProtocolError::BulkLength);
    let _ = |it: ProtocolError| matches!(it, ProtocolError::TooLong);
    let _ = |it: ProtocolError| matches!(it, ProtocolError::ExpectedBulk(_));
    let _ = |it: ProtocolError| matches!(it, ProtocolError::LongMultibulkLine);
    let _ = |it: ProtocolError| matches!(it, ProtocolError::LongBulkLine);
    let _ = |it: ProtocolError| matches!(it, ProtocolError::LongInline);
    let _ = |it: ProtocolError| matches!(it, ProtocolError::UnbalancedQuotes);
    let _ = |it: ProtocolError| matches!(it, ProtocolError::UnauthenticatedMultibulk);
    let _ = |it: ProtocolError| matches!(it, ProtocolError::UnauthenticatedBulk);
    implements!(RequestParser: Debug, Default, Send, Sync);
    let _ = (RequestParser::known, RequestParser::parse);
}

fn slot() {
    use slotcast_wire::slot::{SLOTS, hash_tag, slot_of};
    let _ = (SLOTS, slot_of, hash_tag);
}

fn generic_items(out: &mut Vec<u8>, position: slotcast_wire::position::Position) {
    use slotcast_wire::args::{Args, OwnedArgs};
    implements!(Args: Index<usize>);
    implements!(OwnedArgs: From<Args<'static>>, FromIterator<&'static str>, FromIterator<Vec<u8>>);
    slotcast_wire::args::encode(["GET", "key"].into_iter(), out);
    slotcast_wire::invalidation::write_keys(out, position, 0, &[("key", 1)]);
    slotcast_wire::push::invalidate_keys(out, &["key"]);
    slotcast_wire::push::message_keys(out, &["key"]);
}
