//! Documents against a plain tree, and their stored format, limits and memory.

use proptest::prelude::*;

use crate::memory::record::Record;
use crate::types::collection::Collection;
use crate::types::document::builder::Builder;
use crate::types::document::limits::{Invalid, MAX_DEPTH, MAX_TEXT};
use crate::types::document::names::HASHED;
use crate::types::document::node::{Node, Shape};
use crate::types::document::parse::parse;
use crate::types::document::root::Document;
use crate::types::document::rope::{Page, Rope, fits_run};
use crate::types::document::text::{Style, print, printed_size};
use crate::types::value::{Typed, Value};

/// The text of a scalar or of an empty container, and the children with their names.
#[derive(Clone, Debug)]
struct Model(String, Vec<(String, Model)>);

impl Model {
    fn text(&self) -> String {
        match &*self.0 {
            "[]" => array(self.1.len(), |n| self.1[n].1.text()),
            "{}" => object(self.1.len(), |n| format!("{:?}:{}", self.1[n].0, self.1[n].1.text())),
            scalar => scalar.to_owned(),
        }
    }

    fn at(&mut self, location: &[usize]) -> &mut Model {
        location.iter().fold(self, |model, position| &mut model.1[*position].1)
    }
}

struct Dice(u64);

impl Dice {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 33) as usize % bound
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn string(&mut self) -> String {
        let longest = if self.below(40) == 0 { 1500 } else { 6 };
        self.pick(&["a", "é", "\"\n"]).repeat(self.below(longest))
    }

    fn container(&mut self, kind: &str, len: usize, each: usize) -> Model {
        let child = |n| {
            (if kind == "{}" { format!("{}{n}", self.string()) } else { String::new() }, self.value(each))
        };
        Model(kind.into(), (0..len).map(child).collect())
    }

    fn value(&mut self, nodes: usize) -> Model {
        let scalar = match self.below(if nodes > 1 { 9 } else { 3 }) {
            0 => self
                .pick(&["null", "true", "false", "0", "-1.5", "1e308", "18446744073709551615", "[]", "{}"])
                .into(),
            1 => self.below(100_000).to_string(),
            2 => format!("{:?}", self.string()),
            _ => {
                let (kind, most) = (self.pick(&["[]", "{}"]), self.pick(&[3, nodes]));
                let len = self.below(most);
                return self.container(kind, len, nodes / (len + 1));
            }
        };
        Model(scalar, Vec::new())
    }
}

fn array(len: usize, each: impl Fn(usize) -> String) -> String {
    format!("[{}]", (0..len).map(each).collect::<Vec<_>>().join(","))
}

fn object(len: usize, each: impl Fn(usize) -> String) -> String {
    format!("{{{}}}", (0..len).map(each).collect::<Vec<_>>().join(","))
}

fn parsed(text: &str) -> Document {
    parse(text.as_bytes()).unwrap()
}

fn styled(document: &Document, style: &Style) -> String {
    let mut out = Vec::new();
    print(document.root(), style, 0, &mut out);
    assert_eq!(printed_size(document.root(), style, 0), out.len());
    String::from_utf8(out).unwrap()
}

fn text(document: &Document) -> String {
    styled(document, &Style::default())
}

fn parts(document: &Document, slice: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut parts = Vec::new();
    for first in (0..document.parts()).step_by(slice) {
        document.write(first..first + slice, &mut |one, other| parts.push((one.to_vec(), other.to_vec())));
    }
    parts
}

/// Through a record, as a migration keeps a value that has come in part.
fn restored(document: &Document, slice: usize) -> Document {
    let mut record = Record::of(b"key", Value::Document(Document::default()), None);
    for (nth, (one, other)) in parts(document, slice).iter().enumerate() {
        record.edit(|value| value.collection_mut().unwrap().restore(one, other).unwrap());
        assert_eq!(record.value().len(), nth + 1);
    }
    record.value().of::<Document>().unwrap().clone()
}

/// Checks the running sums against a count; returns the height.
fn audit_rope(rope: &Rope) -> usize {
    let (len, size, below, height) = match &*rope.page {
        Page::Run(bytes) => {
            assert!(fits_run(rope.len, bytes.len()));
            (rope.entries().count(), rope.entries().size(), 0, 0)
        }
        Page::Nested(container) => (1, Node::of_container(container).size_with_label(), 0, 0),
        Page::Fork(ropes) => {
            let heights: Vec<_> = ropes.iter().map(audit_rope).collect();
            assert!(heights.iter().all(|height| *height == heights[0]));
            let sum = |of: fn(&Rope) -> usize| ropes.iter().map(of).sum();
            (
                sum(|rope| rope.len),
                ropes.iter().map(|rope| rope.size).sum(),
                sum(|rope| rope.memory),
                heights[0] + 1,
            )
        }
    };
    assert_eq!((rope.len, rope.size, rope.memory), (len, size, below + rope.page.memory()));
    height
}

fn audit(node: Node<'_>) {
    if let Some(large) = node.large {
        assert!(audit_rope(&large.children) <= 4);
    }
    for (position, child) in node.children().enumerate() {
        let found = node.member(child.name()).map(|(position, _)| position);
        assert_eq!(found, (node.shape() == Shape::Object).then_some(position));
        audit(child);
    }
    assert_eq!(node.nodes(), 1 + node.children().map(Node::nodes).sum::<usize>());
    assert!(node.member(b"absent").is_none() && node.child(node.len()).is_none());
}

/// One random edit of both.
fn edit(document: &mut Document, model: &mut Model, dice: &mut Dice, grows: bool) {
    let mut location = Vec::new();
    while !model.at(&location).1.is_empty() && dice.below(2) == 0 {
        location.push(dice.below(model.at(&location).1.len()));
    }
    let nodes = if dice.below(30) == 0 { 300 } else { 4 };
    let (target, new) = (model.at(&location), dice.value(nodes));
    let (value, len) = (parsed(&new.text()), target.1.len());
    let position = dice.below(len + 1);
    match (&*target.0, dice.below(10)) {
        (_, 0) if !location.is_empty() => {
            document.replace(&location, value.root());
            *target = new;
        }
        ("[]", 1) if !grows && dice.below(2) == 0 => {
            let end = position + dice.below(len + 1);
            let removed = document.remove_range(&location, position..end);
            assert_eq!(removed, target.1.drain(position..end.min(len)).count());
        }
        ("[]", 1) if !grows => {
            let keep = dice.below(3).min(len)..dice.pick(&[len, len, len, position]);
            document.trim(&location, keep.clone());
            target.1 = target.1.get(keep).unwrap_or_default().to_vec();
        }
        ("[]", 3..) if grows => {
            let position = dice.pick(&[0, position, len]);
            document.insert(&location, position, value.root());
            target.1.insert(position, (String::new(), new));
        }
        ("{}", 3..) if grows => {
            let name = dice.string() + &"x".repeat(dice.below(9));
            document.put(&location, &name, value.root());
            match target.1.iter_mut().find(|(other, _)| *other == name) {
                Some((_, old)) => *old = new,
                None => target.1.push((name, new)),
            }
        }
        (kind, 1..8) if kind.starts_with('"') => {
            let more = dice.string();
            document.append_string(&location, more.as_bytes());
            target.0.pop();
            target.0 += &format!("{more:?}")[1..];
        }
        (kind, _) => {
            location.push(position);
            document.remove(&location);
            if position < len {
                drop(if kind == "[]" { target.1.remove(position) } else { target.1.swap_remove(position) });
            }
        }
    }
}

#[test]
fn random_edits_agree_with_a_plain_tree_in_every_layout() {
    let mut crossings = [0, 0];
    for seed in 0..16 {
        let mut dice = Dice(seed as u64);
        let mut model = dice.container(["[]", "{}"][seed % 2], [0, 0, 0, 3, 10, 30, 120, 700][seed / 2], 3);
        let mut document = parsed(&model.text());
        for round in 0..16 {
            let (clone, before) = (document.clone(), model.text());
            for _ in 0..40 {
                let was_small = document.packed().is_some();
                edit(&mut document, &mut model, &mut dice, round % 8 < 3);
                crossings[usize::from(was_small)] += usize::from(was_small != document.packed().is_some());
            }
            assert!(text(&document) == model.text() && text(&clone) == before, "seed {seed}, round {round}");
            audit(document.root());
            let (fresh, copy) = (parsed(&model.text()), restored(&document, 1 + dice.below(50)));
            assert!(parts(&copy, 7) == parts(&fresh, fresh.len()), "seed {seed}, round {round}");
            assert!(copy.root().equals(document.root()));
            if round % 5 == 4 {
                document = copy;
            }
        }
    }
    assert!(crossings.iter().all(|count| *count >= 8), "{crossings:?}");
}

#[test]
fn containers_give_their_memory_back_as_they_shrink() {
    for full in [array(9000, |n| format!("\"element {n}\"")), object(9000, |n| format!("\"member {n}\":{n}"))]
    {
        let (mut document, mut dice) = (restored(&parsed(&full), 100), Dice(1));
        for len in (1..=9000).rev() {
            document.remove(&[dice.below(len)]);
            if len % 2000 == 150 {
                audit(document.root());
                assert!(document.memory() < 4 * document.root().text_size(), "{len}: {}", document.memory());
            }
        }
        assert!(document.packed().is_some() && document.len() == 1);
        document.remove(&[]);
        assert!(document.is_empty());
    }
}

#[test]
fn a_string_at_the_root_outgrows_the_small_form() {
    let mut document = Document::of(Shape::String(b""));
    (0..300).for_each(|_| document.append_string(&[], &[1; 100]));
    assert_eq!(text(&restored(&document, 1)), format!("\"{}\"", "\\u0001".repeat(30_000)));
    assert_eq!(document.root().text_size(), 180_002);
}

#[test]
fn a_clone_shares_the_pages_that_have_not_changed() {
    let mut document = parsed(&array(20_000, |n| n.to_string()));
    let clone = document.clone();
    document.set(&[12_345], Shape::Null);
    let pairs = document.root().children().zip(clone.root().children());
    let copied = pairs.filter(|(one, other)| !std::ptr::eq(one.entry.body, other.entry.body)).count();
    assert!((1..200).contains(&copied), "{copied}");
}

#[test]
fn memory_stays_close_to_the_text() {
    let order =
        |n| format!(r#"{{"id":{n},"price":19.99,"tags":["new","red"],"to":{{"city":"Lyon","paid":true}}}}"#);
    for (kilobytes, limit) in [(1, 1.5), (2, 2.0), (3, 2.0), (10, 2.0), (100, 2.0)] {
        for text in [
            object(40 * kilobytes, |n| format!(r#""field{n}":"the value {n}""#)),
            format!(r#"{{"user":{{"orders":{}}}}}"#, array(13 * kilobytes, order)),
            array(170 * kilobytes, |n| format!("{}.25", n % 100)),
        ] {
            for document in [parsed(&text), restored(&parsed(&text), 100)] {
                let ratio =
                    Record::of(b"user:1234", document.into_value(), None).memory() as f64 / text.len() as f64;
                assert!(ratio <= limit, "{ratio} times {} bytes of {}", text.len(), &text[..20]);
            }
        }
    }
}

#[test]
fn the_stored_parts_never_change() {
    let document = parsed(r#"{"a":[null,false,true,-2,9223372036854775808,1.5],"":{"é":"x\n"}}"#);
    let stored: [(&str, &[u8]); 10] = [
        ("", &[0, 8]),
        ("a", &[1, 7]),
        ("", &[2, 0]),
        ("", &[2, 1]),
        ("", &[2, 2]),
        ("", &[2, 3, 0xfe, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]),
        ("", &[2, 4, 0, 0, 0, 0, 0, 0, 0, 0x80]),
        ("", &[2, 5, 0, 0, 0, 0, 0, 0, 0xf8, 0x3f]),
        ("", &[1, 8]),
        ("é", &[2, 6, b'x', b'\n']),
    ];
    assert_eq!(parts(&document, 3), stored.map(|(name, value)| (name.into(), value.into())));
    assert_eq!(document.into_value().collection().unwrap().0, 8);
}

#[test]
fn malformed_parts_are_refused_and_change_nothing() {
    let malformed: [(&[u8], &[u8]); 13] = [
        (b"", &[0, 0]),
        (b"a", &[1, 0]),
        (b"\xff", &[1, 0]),
        (b"named", &[2, 0]),
        (b"", &[3, 0]),
        (b"", &[4, 0]),
        (b"", &[2]),
        (b"", &[2, 9]),
        (b"", &[2, 7, 0]),
        (b"", &[2, 3, 1]),
        (b"", &[2, 4, 1, 0, 0, 0, 0, 0, 0, 0]),
        (b"", &[2, 5, 0, 0, 0, 0, 0, 0, 0xf0, 0x7f]),
        (b"", &[2, 6, 0xff]),
    ];
    let mut document = parsed(r#"{"a":[1]}"#);
    for (one, other) in malformed {
        assert!(document.restore(one, other).is_err(), "{other:?}");
        assert_eq!(text(&document), r#"{"a":[1]}"#);
    }
    assert!(Document::default().restore(b"", &[1, 0]).is_err());
    assert!(Document::default().restore(b"named", &[0, 0]).is_err());
}

#[test]
fn depth_and_size_are_limited() {
    let nested = |depth| format!("{}\"{}\"{}", "[".repeat(depth), "x".repeat(3000), "]".repeat(depth));
    let mut deepest = restored(&parsed(&nested(MAX_DEPTH)), 5);
    assert_eq!((text(&deepest), deepest.root().depth()), (nested(MAX_DEPTH), MAX_DEPTH));
    assert!(deepest.restore(b"", &[MAX_DEPTH as u8, 7]).is_err());
    for depth in [MAX_DEPTH + 1, 100_000] {
        assert_eq!(parse(nested(depth).as_bytes()).err(), Some(Invalid::TooDeep));
    }
    // It prints as `["\u0000...",100]`, of which all but the string's content is 8 bytes.
    let long = [vec![0; (MAX_TEXT - 8) / 6], vec![b'x'; (MAX_TEXT - 8) % 6]].concat();
    for (number, result) in [(100, Ok(())), (1000, Err(Invalid::TooLarge))] {
        let (mut builder, events) =
            (Builder::default(), [Shape::Array, Shape::String(&long), Shape::Int(number)]);
        assert_eq!(events.into_iter().try_for_each(|shape| builder.value(shape)), result);
    }
}

#[test]
fn a_repeated_name_keeps_its_first_position_and_its_last_value() {
    for len in [2, 500] {
        let twice = parsed(&object(2 * len, |n| format!("\"{}\":{n}", n % len)));
        assert_eq!(text(&twice), object(len, |n| format!("\"{n}\":{}", n + len)));
        audit(twice.root());
    }
}

#[test]
fn text_is_parsed_strictly_and_printed_in_a_style() {
    for wrong in [&b""[..], b"{", b"[1,]", b"1 2", b"1e999", b"{1:2}", b"\"\xff\"", br#""\ud800""#] {
        assert!(matches!(parse(wrong), Err(Invalid::Syntax(_))), "{wrong:?}");
    }
    let (document, style) =
        (parsed(r#" {"a": [1.0, {}], "b": -0.0}"#), Style { indent: b">", newline: b"|", space: b"_" });
    assert_eq!(styled(&document, &style), r#"{|>"a":_[|>>1.0,|>>{}|>],|>"b":_-0.0|}"#);
    assert!(document.root().equals(parsed(r#"{"b":-0.0,"a":[1.0,{}]}"#).root()));
    assert!(!document.root().equals(parsed(r#"{"b":-0.0,"a":[1,{}]}"#).root()));
}

proptest! {
    #[test]
    fn scalars_keep_their_value(int: i64, shift in 0..64, float: f64, string in "[\\x00-\\xff]{0,40}") {
        let decimal = (int >> shift) as f64 / 1000.0;
        for shape in [Shape::Int(int >> shift), Shape::Float(float), Shape::Float(decimal), Shape::String(string.as_bytes())] {
            let again = parsed(&text(&Document::of(shape)));
            prop_assert_eq!(again.root().shape(), shape);
        }
    }

    #[test]
    fn whatever_parts_are_accepted_are_written_back(offered in prop::collection::vec(("[ab]?", 0..4u8, 5..10u8), 0..80)) {
        let mut document = Document::default();
        let offered = offered.into_iter().map(|(name, depth, kind)| (name.into_bytes(), vec![depth, kind]));
        let accepted: Vec<_> = offered.filter(|(one, other)| document.restore(one, other).is_ok()).collect();
        prop_assert_eq!(parts(&document, 2), accepted);
    }
}

#[test]
fn a_large_member_moves_into_a_gap_without_a_copy() {
    let mut document = parse(format!(r#"{{"a":1,"b":2,"c":"{}"}}"#, "x".repeat(10_000)).as_bytes()).unwrap();
    let before = document.clone();
    document.remove(&[0]);
    assert!(std::ptr::eq(document.at(&[0]).unwrap().entry.body, before.at(&[2]).unwrap().entry.body));
}

#[test]
fn passing_a_member_does_not_read_its_name() {
    let document = parse(format!(r#"{{"{}":123,"b":2}}"#, "x".repeat(4 << 20)).as_bytes()).unwrap();
    assert_eq!(document.at(&[0]).unwrap().text_size(), 3);
    // Milliseconds, where reading the name each time would come to 2 TB.
    let start = std::time::Instant::now();
    for _ in 0..500_000 {
        assert_eq!(std::hint::black_box(document.root()).member(b"b").unwrap().0, 1);
        assert!(start.elapsed().as_secs() < 30);
    }
}

#[test]
fn long_names_move_into_gaps_without_being_hashed() {
    let long = "x".repeat(100_000);
    let fresh = parsed(&object(1003, |n| match n {
        ..1000 => format!(r#""{n}":1"#),
        1000 => format!(r#""{long}":{}"#, array(200, |n| n.to_string())),
        _ => format!(r#""{long}{n}":2"#),
    }));
    for mut document in [restored(&fresh, 100), fresh] {
        HASHED.set(0);
        for position in (0..1000).rev() {
            document.remove(&[position]);
            if position % 250 == 0 {
                audit(document.root());
            }
        }
        assert!((1..long.len()).contains(&HASHED.get()), "{}", HASHED.get());
        assert_eq!(document.root().len(), 3);
    }
}
