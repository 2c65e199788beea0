//! Random paths on random documents, against a model of RFC 9535 on `serde_json`'s values. The model parses nothing: each piece of a
//! path is generated together with its meaning. Where the dialects differ (the order of booleans, two absent operands, operands with
//! several values), nothing is generated. As in Redis, an index before the first element selects that one.

use std::rc::Rc;

use proptest::prelude::{any, proptest};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::{Value, json};
use slotcast_base::version;
use slotcast_command::json::path::error::PathError;
use slotcast_command::json::path::query::Path;
use slotcast_keyspace::types::document::parse::parse;

const NAMES: [&str; 3] = ["a", "b+", "é"];

/// A selector's text, and the positions that it selects among a value's children.
type Selector = (String, Rc<dyn Fn(&Value) -> Vec<usize>>);
type Condition = (String, Rc<dyn Fn(&Value) -> bool>);
type Located<'a> = (Vec<usize>, &'a Value);

fn children(value: &Value) -> Vec<&Value> {
    match value {
        Value::Array(elements) => elements.iter().collect(),
        Value::Object(members) => members.values().collect(),
        _ => Vec::new(),
    }
}

fn child<'a>((location, value): &Located<'a>, position: usize) -> Located<'a> {
    ([location, &[position][..]].concat(), children(value)[position])
}

fn with_descendants(node: Located<'_>) -> Vec<Located<'_>> {
    let below = (0..children(node.1).len()).flat_map(|position| with_descendants(child(&node, position)));
    [node.clone()].into_iter().chain(below).collect()
}

fn slice(len: i64, start: Option<i64>, end: Option<i64>, step: i64) -> Vec<usize> {
    let [start, end] =
        [start, end].map(|bound| bound.map(|bound| if bound < 0 { len + bound } else { bound }));
    let between: Vec<i64> = match step {
        0 => return Vec::new(),
        1.. => (0..len).filter(|at| *at >= start.unwrap_or(0) && *at < end.unwrap_or(len)).collect(),
        _ => (0..len).rev().filter(|at| *at <= start.unwrap_or(len) && *at > end.unwrap_or(-1)).collect(),
    };
    between.into_iter().step_by(step.unsigned_abs() as usize).map(|at| at as usize).collect()
}

fn compares(left: Option<&Value>, operator: &str, right: &Value) -> bool {
    let Some(left) = left else { return operator == "!=" };
    let equal = left == right || left.is_number() && left.as_f64() == right.as_f64();
    let less = |one: &Value, other: &Value| match (one, other) {
        (Value::Number(one), Value::Number(other)) => one.as_f64() < other.as_f64(),
        (Value::String(one), Value::String(other)) => one < other,
        _ => false,
    };
    match operator {
        "==" => equal,
        "!=" => !equal,
        "<" => less(left, right),
        ">" => less(right, left),
        "<=" => equal || less(left, right),
        _ => equal || less(right, left),
    }
}

struct Generator(StdRng);

impl Generator {
    fn below(&mut self, end: usize) -> usize {
        self.0.random_range(0..end)
    }

    fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }

    fn scalar(&mut self) -> Value {
        self.pick(&[
            json!(null),
            json!(true),
            json!(-1),
            json!(1),
            json!(1.0),
            json!(2.5),
            json!("a"),
            json!("b\n"),
        ])
    }

    fn value(&mut self, depth: usize) -> Value {
        match self.below(20) {
            // Makes the containers around it large ones.
            0 => json!("x".repeat(2100)),
            3..12 if depth > 0 => (0..self.below(6)).map(|_| self.value(depth - 1)).collect(),
            12.. if depth > 0 => {
                (0..self.below(6)).map(|_| (self.pick(&NAMES), self.value(depth - 1))).collect()
            }
            _ => self.scalar(),
        }
    }

    fn selector(&mut self, depth: usize) -> Selector {
        let len = |value: &Value| value.as_array().map_or(0, Vec::len) as i64;
        match self.below(if depth == 0 { 4 } else { 6 }) {
            0 => ("*".to_owned(), Rc::new(|value| (0..children(value).len()).collect())),
            1 => {
                let name = self.pick(&NAMES);
                let position = move |value: &Value| value.as_object()?.keys().position(|key| key == name);
                (format!("'{name}'"), Rc::new(move |value| position(value).into_iter().collect()))
            }
            2 => {
                let index = self.0.random_range(-4..4i64);
                let positions =
                    move |len: i64| (0..len).filter(move |at| [*at, at - len].contains(&index.max(-len)));
                (
                    index.to_string(),
                    Rc::new(move |value| positions(len(value)).map(|at| at as usize).collect()),
                )
            }
            3 => {
                let numbers =
                    [6i64, 6, 2].map(|most| (self.below(2) == 0).then(|| self.0.random_range(-most..=most)));
                let text = numbers.map(|number| number.map(|number| number.to_string()).unwrap_or_default());
                let [start, end, step] = numbers;
                (text.join(":"), Rc::new(move |value| slice(len(value), start, end, step.unwrap_or(1))))
            }
            _ => {
                let (text, holds) = self.condition(depth - 1);
                let positions = move |all: Vec<&Value>| (0..all.len()).filter(|at| holds(all[*at])).collect();
                (format!("?{text}"), Rc::new(move |value| positions(children(value))))
            }
        }
    }

    fn condition(&mut self, depth: usize) -> Condition {
        match self.below(if depth == 0 { 3 } else { 5 }) {
            0 | 1 => {
                let (query, pointer) = self.pick(&[("@", ""), ("@", ""), ("@.a", "/a"), ("@[0]", "/0")]);
                let operator = self.pick(&["==", "!=", "<", "<=", ">", ">="]);
                let (literal, space) = (self.scalar(), self.pick(&["", " "]));
                let text = format!("{query}{space}{operator}{space}{literal}");
                (text, Rc::new(move |value| compares(value.pointer(pointer), operator, &literal)))
            }
            2 => {
                let (text, select) = self.selector(depth);
                (format!("@[{text}]"), Rc::new(move |value| !select(value).is_empty()))
            }
            3 => {
                let (text, holds) = self.condition(depth - 1);
                (format!("!({text})"), Rc::new(move |value| !holds(value)))
            }
            _ => {
                let [a, b, c] = [(); 3].map(|()| self.condition(depth - 1));
                let text = format!("({} || {}&&{})", a.0, b.0, c.0);
                (text, Rc::new(move |value| a.1(value) || b.1(value) && c.1(value)))
            }
        }
    }

    /// Appends a segment to the path, and applies it to the nodes.
    fn segment<'a>(&mut self, path: &mut String, mut nodes: Vec<Located<'a>>) -> Vec<Located<'a>> {
        let selectors: Vec<Selector> = (0..self.pick(&[1, 1, 2, 3])).map(|_| self.selector(3)).collect();
        let text = selectors.iter().map(|(text, _)| text.as_str()).collect::<Vec<_>>().join(", ");
        let (dots, bare) = (self.pick(&["", ".", ".."]), text.trim_matches('\''));
        let is_bare = !dots.is_empty() && (bare == "*" || NAMES.contains(&bare));
        *path += &if is_bare { format!("{dots}{bare}") } else { format!("{dots}[{text}]") };
        if dots == ".." {
            nodes = nodes.into_iter().flat_map(with_descendants).collect();
        }
        let mut selected = Vec::new();
        for node in &nodes {
            selected
                .extend(selectors.iter().flat_map(|(_, select)| select(node.1)).map(|at| child(node, at)));
        }
        selected
    }
}

fn agrees_with_the_model(seed: u64) -> Result<(), PathError> {
    let mut generator = Generator(StdRng::seed_from_u64(seed));
    let value = generator.value(3);
    let document = parse(value.to_string().as_bytes()).expect("JSON");
    for _ in 0..10 {
        let (mut text, mut expected) = (generator.pick(&["$", ""]).to_owned(), vec![(Vec::new(), &value)]);
        while !expected.is_empty() {
            expected = generator.segment(&mut text, expected);
            let path = Path::parse_for_write(text.as_bytes(), version::REDIS_JSON)?;
            let (matches, nodes) = (path.find(document.root())?, path.nodes(document.root())?);
            assert_eq!([matches.len(), nodes.len()], [expected.len(); 2], "{text} in {value}");
            for ((found, node), (location, _)) in matches.iter().zip(nodes).zip(&expected) {
                assert_eq!(found.location[..], location[..], "{text} in {value}");
                assert!(
                    document.at(location).is_some_and(|there| there.equals(found.node) && there.equals(node))
                );
            }
        }
    }
    Ok(())
}

proptest! {
    #[test]
    fn paths_select_what_the_model_selects(seed in any::<u64>()) {
        assert_eq!(agrees_with_the_model(seed), Ok(()));
    }
}
