//! Many small items are limited by their bytes, not by their number. Shared by the tests of a single node and of a cluster.

use std::io::Write;

use slotcast_testkit::client::Client;
use slotcast_wire::args::OwnedArgs;
use slotcast_wire::frame::Frame;

/// The words of `head`, and those of `each` so many times. In `each`, a number takes the place of `#`.
pub fn request(head: &str, each: &str, count: usize) -> Vec<u8> {
    let mut line = head.to_owned();
    for number in 0..count {
        line.push(' ');
        line.push_str(&each.replace('#', &number.to_string()));
    }
    OwnedArgs::from_iter(line.split(' ')).into_parts().0
}

/// Sends requests that have `count` replies. Returns the last reply, and fails if an earlier one is an error.
pub fn last_reply(client: &mut Client, requests: &[u8], count: usize) -> String {
    let mut stream = client.stream.try_clone().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(move || stream.write_all(requests));
        for _ in 1..count {
            let reply = client.next().expect("a reply");
            assert!(!matches!(reply, Frame::Error(_)), "{reply}");
        }
        client.next().expect("a reply").to_string()
    })
}

pub fn a_long_transaction_is_applied(client: &mut Client) {
    client.ask("DEL counter");
    assert_eq!(client.ask("MULTI"), "OK");
    assert_eq!(last_reply(client, &b"INCR counter\r\n".repeat(66_000), 66_000), "QUEUED");
    let reply = client.ask("EXEC");
    assert_eq!(reply.lines().last(), Some("66000) (integer) 66000"));
}

pub fn the_last_of_many_watched_keys_counts(client: &mut Client) {
    for is_changed in [false, true] {
        assert_eq!(last_reply(client, &request("WATCH", "watched:#", 17_000), 1), "OK");
        if is_changed {
            client.ask("INCR watched:16999");
        }
        let reply = last_reply(client, b"MULTI\r\nSET guarded 1\r\nEXEC\r\n", 3);
        assert_eq!(reply, if is_changed { "(nil)" } else { "1) OK" });
    }
}

pub fn a_million_arguments_are_taken(client: &mut Client) {
    client.ask("DEL list");
    let request =
        [&b"*1050002\r\n$5\r\nRPUSH\r\n$4\r\nlist\r\n"[..], &b"$1\r\nx\r\n".repeat(1_050_000)].concat();
    assert_eq!(last_reply(client, &request, 1), "(integer) 1050000");
}
