//! Relayed replies of many megabytes. The gate runs these alone: on shared cores, copying so much costs a leader its lead, and a reply
//! of over 32 MiB does not survive that.

use slotcast_wire::frame::Frame;

use super::{RELAY, with_a_relay};
use crate::repair_memory::peak_rss;
use crate::standalone::{Plain, leader};

const MEGABYTE: usize = 1 << 20;

fn make_page(client: &mut Plain, key: &str) {
    client.says(&format!("SETRANGE {key} {} x", MEGABYTE - 1), &MEGABYTE.to_string());
}

#[track_caller]
fn assert_page(reply: Option<&Frame>) {
    match reply {
        Some(Frame::Bulk(bytes)) => assert_eq!((bytes.len(), bytes.last()), (MEGABYTE, Some(&b'x'))),
        other => panic!("no page: {other:?}"),
    }
}

#[test]
fn reads_behind_a_write_take_little_memory_and_a_relayed_transaction_only_the_leaders() {
    const READS: usize = 150;
    let cluster = with_a_relay("read-memory");
    let leads = leader(&cluster, "page");
    let peaks = || Vec::from_iter((0..=RELAY).map(|node| peak_rss(&cluster, node) >> 20));
    let (before, reads) = (peaks(), ["GET page"; READS].join(";"));
    let grown = || peaks().iter().zip(&before).filter(|(now, then)| **now > **then + READS * 2 / 3).count();
    for node in [RELAY, (leads + 1) % RELAY, leads] {
        let mut client = Plain::at(&cluster, node);
        make_page(&mut client, "page");
        client.send(&format!("SET seen 1; {reads}; DEL page; GET page"));
        assert_eq!(client.next(), "OK");
        (0..READS).for_each(|_| assert_page(client.0.next().as_ref()));
        assert_eq!([client.next(), client.next()], ["1", "(nil)"]);
        assert_eq!(grown(), 0, "at node {node}: from {before:?} to {:?}", peaks());
    }
    let mut client = Plain::at(&cluster, RELAY);
    client.says(
        &format!("MULTI; SETRANGE page {} x; MGET {}", MEGABYTE - 1, "page ".repeat(READS)),
        "OK; QUEUED; QUEUED",
    );
    client.send("EXEC");
    let Some(Frame::Array(replies)) = client.0.next() else { panic!("the transaction's replies") };
    assert!(matches!(&replies[1], Frame::Array(pages) if pages.len() == READS));
    (0..RELAY).for_each(|node| Plain::at(&cluster, node).says("EXISTS page", "1"));
    assert_eq!(grown(), 2, "the leader and the relay: from {before:?} to {:?}", peaks());
}

#[test]
fn relayed_writes_get_their_replies_however_many_and_long() {
    const PAGES: usize = 70;
    let cluster = with_a_relay("long-replies");
    let mut clients = Vec::from_iter((0..PAGES).map(|_| Plain::at(&cluster, RELAY)));
    let takes = Vec::from_iter((0..PAGES).map(|n| format!("GETDEL page{n}")));
    let fill = || (0..PAGES).for_each(|n| make_page(&mut Plain::at(&cluster, RELAY), &format!("page{n}")));
    fill();
    clients.iter_mut().zip(&takes).for_each(|(client, take)| _ = client.send(take));
    clients.iter_mut().for_each(|client| assert_page(client.0.next().as_ref()));
    fill();
    clients[0].send(&takes.join(";"));
    (0..PAGES).for_each(|_| assert_page(clients[0].0.next().as_ref()));
}
