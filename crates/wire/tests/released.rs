//! Every public item that a release of this crate has offered, with its signature. What would break a user's build
//! breaks that of this file: another type or bound, a lost trait, a new field of a literal, a new variant in a match.
//! Add to it at a release; never change what it has.
//!
//! One function per module. The compiler is the test: nothing here is run. `_` stands for a type that users cannot name.

#![allow(dead_code, clippy::extra_unused_lifetimes, clippy::type_complexity)]

use std::borrow::Cow;
use std::fmt::{Debug, Display};
use std::net::SocketAddr;
use std::ops::{Index, RangeInclusive};
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::str::FromStr;

use slotcast_wire::{args, frame, position, reply};
use smallvec::SmallVec;

/// The type implements each of the traits.
macro_rules! implements {
    ($type:ty: $($bound:path),+) => {$({
        fn check<T: $bound>() {}
        check::<$type>();
    })+};
}

/// The struct has exactly these fields, so users can write it as a literal.
macro_rules! literal {
    ($type:ident: $($(#[$when:meta])? $field:ident: $of:ty),+) => {
        let _ = |$($(#[$when])? $field: $of),+| $type { $($(#[$when])? $field),+ };
    };
}

trait Threadsafe {}
impl<T: Send + Sync + Unpin> Threadsafe for T {}

/// Has all auto traits.
trait Plain {}
impl<T: Threadsafe + UnwindSafe + RefUnwindSafe> Plain for T {}

fn is<T>(_: T) {}

fn args<'a>() {
    use slotcast_wire::args::*;

    implements!(Span: Copy, Debug, Default, Eq, Plain);
    let _: fn(Span) -> usize = Span::len;
    let _: fn(Span) -> bool = Span::is_empty;
    let _: fn(Span, &[u8]) -> &[u8] = Span::of;
    let _ = |it: Spans| -> SmallVec<[Span; 6]> { it };

    implements!(Args<'static>: Copy, Index<usize, Output = [u8]>, IntoIterator<Item = &'static [u8],
        IntoIter = Iter<'static>>, PartialEq, Debug, Plain);
    let _: fn(&'a [u8], &'a [Span]) -> Args<'a> = Args::new;
    let _: fn(Args<'a>) -> usize = Args::len;
    let _: fn(Args<'a>) -> bool = Args::is_empty;
    let _: fn(Args<'a>) -> &'a [u8] = Args::name;
    let _: fn(Args<'a>, usize) -> &'a [u8] = Args::at;
    let _: fn(Args<'a>, usize) -> Option<&'a [u8]> = Args::get;
    let _: fn(Args<'a>) -> Iter<'a> = Args::iter;
    let _: fn(Args<'a>, usize) -> Args<'a> = Args::from;
    let _: fn(Args<'a>, usize) -> Args<'a> = Args::to;
    let _: fn(Args<'a>, &mut Vec<u8>) = Args::encode;
    fn _encode<T: AsRef<[u8]>>(args: impl ExactSizeIterator<Item = T>, out: &mut Vec<u8>) {
        encode::<T>(args, out)
    }

    implements!(Iter<'static>: Clone, Iterator<Item = &'static [u8]>, DoubleEndedIterator,
        ExactSizeIterator, Plain);

    implements!(OwnedArgs: Clone, Default, From<Args<'static>>, PartialEq, Debug, Plain);
    let _: fn(&OwnedArgs) -> Args<'_> = OwnedArgs::as_args;
    let _: fn(&OwnedArgs) -> usize = OwnedArgs::heap_bytes;
    let _: fn(&OwnedArgs) -> &[u8] = OwnedArgs::encoded;
    let _: fn(&OwnedArgs, &mut Vec<u8>) = OwnedArgs::encode;
    let _: fn(OwnedArgs) -> (Vec<u8>, Spans) = OwnedArgs::into_parts;
}

fn frame() {
    use slotcast_wire::frame::*;
    const _: usize = MAX_DEPTH;
    const _: usize = MAX_BULK;
    const _: usize = MAX_ELEMENTS;
    const _: usize = MAX_LINE;

    implements!(Frame: Display, Clone, Debug, PartialEq, Plain);
    let _ = |it: Frame| match it {
        Frame::Simple(a) => is::<String>(a),
        Frame::Error(a) => is::<String>(a),
        Frame::Integer(a) => is::<i64>(a),
        Frame::Bulk(a) => is::<Vec<u8>>(a),
        Frame::Boolean(a) => is::<bool>(a),
        Frame::Double(a) => is::<f64>(a),
        Frame::BigNumber(a) => is::<String>(a),
        Frame::BulkError(a) => is::<Vec<u8>>(a),
        Frame::Verbatim(a, b) => is::<([u8; 3], Vec<u8>)>((a, b)),
        Frame::Array(a) => is::<Vec<Frame>>(a),
        Frame::Map(a) => is::<Vec<(Frame, Frame)>>(a),
        Frame::Set(a) => is::<Vec<Frame>>(a),
        Frame::Push(a) => is::<Vec<Frame>>(a),
        Frame::Attributed(a, b) => is::<(Vec<(Frame, Frame)>, Box<Frame>)>((a, b)),
        Frame::Null => {}
    };
    let _: fn(&Frame) -> Option<&[u8]> = Frame::as_bytes;
    let _: fn(&Frame) -> bool = Frame::is_aggregate;
    let _: fn(&Frame) -> Option<Cow<'_, str>> = Frame::as_error;

    implements!(FrameError: Copy, Debug, Eq, Display, std::error::Error, Plain);
    let _ = |it: FrameError| match it {
        FrameError::UnknownType(a) => is::<u8>(a),
        FrameError::Malformed | FrameError::TooLarge => {}
    };

    implements!(FrameDecoder: Debug, Default, Plain);
    let _: fn(&mut FrameDecoder, &[u8]) -> Result<(usize, Option<Frame>), FrameError> = FrameDecoder::decode;
    let _: fn(&FrameDecoder) -> bool = FrameDecoder::is_midway;
}

fn inline() {
    use slotcast_wire::inline::*;
    let _: fn(&[u8]) -> Option<Vec<Vec<u8>>> = split;
}

fn invalidation() {
    use slotcast_wire::invalidation::*;
    const _: &[u8] = LOG_PREFIX;

    implements!(Reason: Copy, Debug, Eq, Plain);
    let _ = |it: Reason| match it {
        Reason::Window | Reason::Flushed | Reason::TooMany | Reason::Lineage | Reason::Moved => {}
    };
    let _: fn(Reason) -> &'static str = Reason::name;

    implements!(Push: Clone, Debug, Eq, Plain);
    let _ = |it: Push| match it {
        Push::Keys { to, from, keys } => {
            is::<(position::Position, u64, Vec<(Vec<u8>, u64)>)>((to, from, keys))
        }
        Push::Slots { to, epoch, slots, reason } => {
            is::<(position::Position, u64, Vec<(u16, u16)>, Reason)>((to, epoch, slots, reason))
        }
        Push::Heartbeat(a) => is::<Vec<(position::Position, u64)>>(a),
    };
    fn _write_keys<K: AsRef<[u8]>>(out: &mut Vec<u8>, to: position::Position, from: u64, keys: &[(K, u64)]) {
        write_keys::<K>(out, to, from, keys)
    }
    let _: fn(&mut Vec<u8>, position::Position, u64, &[(u16, u16)], Reason) = write_slots;
    let _: fn(&mut Vec<u8>, &[(position::Position, u64)]) = write_heartbeat;
    let _: fn(&mut reply::Reply<'_>, &[(u16, u16)]) = write_ranges;
    let _: fn(&mut Vec<u8>, position::Position, i64) = write_stamp;
    let _: fn(&frame::Frame) -> Option<Push> = read_push;
    let _: fn(&frame::Frame) -> Option<Vec<(u16, u16)>> = read_ranges;
    let _: fn(&[(frame::Frame, frame::Frame)]) -> Option<(position::Position, i64)> = read_stamp;
}

fn number() {
    use slotcast_wire::number::*;
    let _: fn(&mut Vec<u8>, i64) = write_i64;
    let _: fn(&mut Vec<u8>, u64) = write_u64;
    let _: fn(&[u8]) -> Option<i64> = parse_i64;
    let _: fn(&[u8]) -> Option<f64> = parse_f64;
    let _: fn(&mut Vec<u8>, f64) = write_double_shortest;
}

fn position() {
    use slotcast_wire::position::*;

    implements!(Position: Copy, Debug, Default, Eq, Display, FromStr<Err = ()>, Plain);
    literal!(Position: shard: u32, lineage: u64, index: u64);
}

fn push() {
    use slotcast_wire::push::*;
    const _: &str = CHANNEL;
    fn _invalidate_keys<K: AsRef<[u8]>>(out: &mut Vec<u8>, keys: &[K]) {
        invalidate_keys::<K>(out, keys)
    }
    let _: fn(&mut Vec<u8>) = invalidate_all;
    fn _message_keys<K: AsRef<[u8]>>(out: &mut Vec<u8>, keys: &[K]) {
        message_keys::<K>(out, keys)
    }
    let _: fn(&mut Vec<u8>) = message_all;
    let _: fn(&mut Vec<u8>, i64) = redirect_broken;
}

fn range() {
    use slotcast_wire::range::*;
    let _: fn(&frame::Frame, SocketAddr) -> Option<(RangeInclusive<u16>, SocketAddr)> = slot_range;
}

fn redirect() {
    use slotcast_wire::redirect::*;

    implements!(Redirect: Clone, Debug, Eq, Display, Plain);
    let _ = |it: Redirect| match it {
        Redirect::Moved { slot, host, port } => is::<(u16, String, u16)>((slot, host, port)),
        Redirect::Ask { slot, host, port } => is::<(u16, String, u16)>((slot, host, port)),
        Redirect::ClusterDown(a) => is::<ClusterDown>(a),
        Redirect::TryAgain | Redirect::CrossSlot => {}
    };
    let _: fn(&str) -> Option<Redirect> = Redirect::parse;

    implements!(ClusterDown: Copy, Debug, Eq, Plain);
    let _ = |it: ClusterDown| match it {
        ClusterDown::Cluster | ClusterDown::SlotNotServed => {}
    };
}

fn reply<'a>() {
    use slotcast_wire::reply::*;

    implements!(Proto: Copy, Debug, Default, Eq, Plain);
    let _ = |it: Proto| match it {
        Proto::Resp2 | Proto::Resp3 => {}
    };

    implements!(Reply<'static>: RefUnwindSafe, Debug, Threadsafe);
    let _: fn(&'a mut Vec<u8>, Proto) -> Reply<'a> = Reply::new;
    let _: fn(&Reply<'a>) -> Proto = Reply::proto;
    let _: fn(&mut Reply<'a>) = Reply::ok;
    let _: fn(&mut Reply<'a>, &str) = Reply::simple;
    let _: fn(&mut Reply<'a>, &str) = Reply::error;
    let _: fn(&mut Reply<'a>, i64) = Reply::integer;
    let _: fn(&mut Reply<'a>, &[u8]) = Reply::bulk;
    let _: fn(&mut Reply<'a>, i64) = Reply::bulk_integer;
    let _: fn(&mut Reply<'a>) = Reply::null;
    let _: fn(&mut Reply<'a>) = Reply::null_array;
    let _: fn(&mut Reply<'a>, usize, &[u8]) = Reply::insert;
    let _: fn(&mut Reply<'a>, usize) = Reply::array;
    let _: fn(&mut Reply<'a>, usize) = Reply::map;
    let _: fn(&mut Reply<'a>, usize) = Reply::set;
    let _: fn(&mut Reply<'a>, usize) = Reply::push;
    let _: fn(&mut Reply<'a>, usize) -> bool = Reply::attribute;
    let _: fn(&mut Reply<'a>, f64) = Reply::double;
    let _: fn(&mut Reply<'a>, bool) = Reply::boolean;
    let _: fn(&mut Reply<'a>, &str) = Reply::big_number;
    let _: fn(&mut Reply<'a>, &str, &[u8]) = Reply::verbatim;
    let _: fn(&mut Reply<'a>, &[u8]) = Reply::raw;
    let _: fn(&Reply<'a>) -> usize = Reply::mark;
    let _: fn(&mut Reply<'a>, usize) = Reply::truncate;
    let _: fn(&mut Reply<'a>, usize, usize) = Reply::array_at;
    let _: fn(&mut Reply<'a>, usize, usize) = Reply::map_at;
    let _: fn(&mut Reply<'a>, usize, usize) = Reply::set_at;
}

fn request() {
    use slotcast_wire::request::*;
    const _: usize = BESIDE;
    const _: usize = UNAUTHENTICATED_ARGS;
    const _: usize = UNAUTHENTICATED_BULK;

    implements!(Limits: Copy, Debug, Eq, Default, Plain);
    literal!(Limits: max_bulk: usize, max_args: usize, max_inline: usize, authenticated: bool);
    const _: Limits = Limits::DEFAULT;
    const _: Limits = Limits::TRUSTED;
    const fn _unauthenticated(it: Limits) -> Limits {
        Limits::unauthenticated(it)
    }

    implements!(Parsed: Copy, Debug, Eq, Plain);
    let _ = |it: Parsed| match it {
        Parsed::Blank(a) => is::<usize>(a),
        Parsed::Request(a) => is::<usize>(a),
        Parsed::Incomplete => {}
    };

    implements!(Request: Debug, Default, Plain);
    let _: for<'a> fn(&'a Request, &'a [u8]) -> args::Args<'a> = Request::args;
    let _: for<'a> fn(&'a Request, &'a [u8]) -> &'a [u8] = Request::encoded;

    implements!(ProtocolError: Copy, Debug, Eq, Display, std::error::Error, Plain);
    let _ = |it: ProtocolError| match it {
        ProtocolError::ExpectedBulk(a) => is::<u8>(a),
        ProtocolError::MultibulkLength
        | ProtocolError::BulkLength
        | ProtocolError::TooLong
        | ProtocolError::LongMultibulkLine
        | ProtocolError::LongBulkLine
        | ProtocolError::LongInline
        | ProtocolError::UnbalancedQuotes
        | ProtocolError::UnauthenticatedMultibulk
        | ProtocolError::UnauthenticatedBulk => {}
    };

    implements!(RequestParser: Debug, Default, Plain);
    let _: fn(&RequestParser) -> usize = RequestParser::known;
    let _: fn(&mut RequestParser, &[u8], &Limits, &mut Request) -> Result<Parsed, ProtocolError> =
        RequestParser::parse;
}

fn slot() {
    use slotcast_wire::slot::*;
    const _: usize = SLOTS;
    let _: fn(&[u8]) -> u16 = slot_of;
    let _: fn(&[u8]) -> &[u8] = hash_tag;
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
