//! A parsed path, and what commands ask of it.
//!
//! Most paths are **plain**: single names and indexes. Such a path has one match at most and needs no budget. It allocates nothing,
//! unless a name has escapes or it has more than [`INLINE_LEVELS`](super::matches::INLINE_LEVELS) levels.

use slotcast_keyspace::types::document::node::{Node, Shape};
use smallvec::SmallVec;

use crate::json::path::budget::MAX_STEPS;
use crate::json::path::error::{MAX_PATH, PathError};
use crate::json::path::evaluation::{evaluate, plain_child};
use crate::json::path::matches::{Location, Match, Matches};
use crate::json::path::parser;
use crate::json::path::pattern::Compiler;
use crate::json::path::syntax::{Selector, Selectors};
use crate::json::semantics::Semantics;

/// A JSONPath or a legacy path.
#[derive(Debug)]
pub struct Path<'a> {
    text: &'a str,
    semantics: Semantics,
    pub(super) selectors: Selectors<'a>,
}

impl<'a> Path<'a> {
    /// The path of a read, under the rules of a format version.
    #[inline]
    pub fn parse(text: &'a [u8], rules: u16) -> Result<Self, PathError> {
        Self::parse_with(text, Semantics::of(rules), Some(Compiler::default()))
    }

    /// The path of a write. It may not have `=~`, on which replicas with different builds could disagree.
    #[inline]
    pub fn parse_for_write(text: &'a [u8], rules: u16) -> Result<Self, PathError> {
        Self::parse_with(text, Semantics::of(rules), None)
    }

    #[inline]
    fn parse_with(
        text: &'a [u8],
        semantics: Semantics,
        compiler: Option<Compiler>,
    ) -> Result<Self, PathError> {
        if text.len() > MAX_PATH {
            return Err(PathError::TooLong);
        }
        let text = str::from_utf8(text)
            .map_err(|error| PathError::Syntax { offset: error.valid_up_to(), expected: "UTF-8" })?;
        let mut path = Self { text, semantics, selectors: Selectors::new() };
        parser::parse(text, semantics, compiler, &mut path.selectors)?;
        Ok(path)
    }

    /// The semantics of its request.
    pub fn semantics(&self) -> Semantics {
        self.semantics
    }

    /// As it was given.
    pub fn text(&self) -> &'a str {
        self.text
    }

    /// The JSONPath that means the same.
    pub fn normalized(&self) -> String {
        match self.text.trim_ascii_start() {
            text if !self.is_legacy() => text.to_owned(),
            "." => "$".to_owned(),
            text if text.starts_with('.') => format!("${text}"),
            text => format!("$.{text}"),
        }
    }

    /// Whether it is neither `$` nor begins with `$.` or `$[`.
    pub fn is_legacy(&self) -> bool {
        parser::is_legacy(self.text)
    }

    /// Whether it is `$` or `.`.
    pub fn is_root(&self) -> bool {
        self.selectors.is_empty()
    }

    /// Whether it has only single names and indexes.
    pub fn is_plain(&self) -> bool {
        self.selectors.iter().all(Selector::is_plain)
    }

    /// Its matches.
    #[inline]
    pub fn find<'d>(&self, root: Node<'d>) -> Result<Matches<'d>, PathError> {
        find(&self.selectors, root)
    }

    /// Its matches without their locations.
    #[inline]
    pub fn nodes<'d>(&self, root: Node<'d>) -> Result<SmallVec<Node<'d>, 1>, PathError> {
        self.nodes_after(root, &mut 0)
    }

    /// The same in one of several documents, which together may take as many `steps` as the largest one could.
    #[inline]
    pub fn nodes_after<'d>(
        &self,
        root: Node<'d>,
        steps: &mut usize,
    ) -> Result<SmallVec<Node<'d>, 1>, PathError> {
        let mut nodes = SmallVec::new();
        let child = |node, selector| plain_child(node, selector).map(|(_, child)| child);
        if !self.is_plain() {
            if *steps > MAX_STEPS {
                return Err(PathError::TooManyDocuments);
            }
            *steps += evaluate(&self.selectors, root, &mut |node, _| nodes.push(node))?;
        } else if let Some(node) = self.selectors.iter().try_fold(root, child) {
            nodes.push(node);
        }
        Ok(nodes)
    }

    /// The single name that it ends in, unless that follows `..`.
    pub fn last_name(&self) -> Option<&str> {
        match self.selectors.last()? {
            Selector::Name(name) => Some(name),
            _ => None,
        }
    }

    /// The matches of all but its last selector.
    pub fn parents<'d>(&self, root: Node<'d>) -> Result<Matches<'d>, PathError> {
        let [to_parents @ .., _] = &self.selectors[..] else { return Ok(Matches::new()) };
        find(to_parents, root)
    }

    /// The objects in which it would match if they had its [last name](Self::last_name).
    pub fn vacancies<'d>(&self, root: Node<'d>) -> Result<Matches<'d>, PathError> {
        let Some(name) = self.last_name() else { return Ok(Matches::new()) };
        let mut parents = self.parents(root)?;
        parents.retain(|Match { node, .. }| {
            node.shape() == Shape::Object && node.member(name.as_bytes()).is_none()
        });
        Ok(parents)
    }
}

fn find<'d>(selectors: &[Selector<'_>], root: Node<'d>) -> Result<Matches<'d>, PathError> {
    if !selectors.iter().all(Selector::is_plain) {
        let mut matches = Matches::new();
        evaluate(selectors, root, &mut |node, at| {
            matches.push(Match { node, location: Location::from(at) })
        })?;
        return Ok(matches);
    }
    let mut found = Match { node: root, location: Location::new() };
    for selector in selectors {
        let Some((position, child)) = plain_child(found.node, selector) else { return Ok(Matches::new()) };
        found.node = child;
        found.location.push(position);
    }
    Ok(Matches::from([found]))
}

#[cfg(test)]
mod tests {
    use std::borrow::Cow;

    use slotcast_base::version::NEWEST;
    use slotcast_keyspace::types::document::limits::MAX_DEPTH;
    use slotcast_keyspace::types::document::parse::parse;
    use slotcast_keyspace::types::document::text::{Style, print};

    use super::*;
    use crate::json::path::error::MAX_NESTING;

    /// The matches' texts, with spaces between them.
    fn found(document: &str, path: &str) -> Result<String, PathError> {
        let document = parse(document.as_bytes()).unwrap();
        let mut out = Vec::new();
        for node in Path::parse(path.as_bytes(), NEWEST)?.nodes(document.root())? {
            print(node, &Style::default(), 0, &mut out);
            out.push(b' ');
        }
        Ok(String::from_utf8(out).unwrap().trim_end().to_owned())
    }

    #[track_caller]
    fn check(document: &str, cases: &[(&str, &str)]) {
        for (path, expected) in cases {
            assert_eq!(found(document, path).as_deref(), Ok(*expected), "{path}");
        }
    }

    fn array(element: &str, len: usize) -> String {
        format!("[{}]", vec![element; len].join(","))
    }

    fn deepest() -> String {
        format!("{}7{}", "[".repeat(MAX_DEPTH), "]".repeat(MAX_DEPTH))
    }

    #[test]
    fn a_legacy_path_means_a_jsonpath() {
        let document = r#"{"a":{"b":[1,2]},"$a":3}"#;
        for (legacy, modern, expected) in [
            (".", "$", document),
            (".a.b[-1]", "$.a.b[-1]", "2"),
            ("a.b", "$.a.b", "[1,2]"),
            ("$a", "$.$a", "3"),
            ("['a'].b.[0]", "$.['a'].b.[0]", "1"),
            ("..b", "$..b", "[1,2]"),
            ("*.b", "$.*.b", "[1,2]"),
        ] {
            let path = Path::parse(legacy.as_bytes(), NEWEST).unwrap();
            assert!(path.is_legacy() && !Path::parse(modern.as_bytes(), NEWEST).unwrap().is_legacy());
            assert_eq!(path.normalized(), modern);
            check(document, &[(legacy, expected), (modern, expected)]);
        }
    }

    #[test]
    fn names_are_bare_or_quoted() {
        check(
            r#"{"a-b:1":1,"@é":2,"0":3,"a.b c":4,"'\"\\\n":5,"😀":6,"":7,"\\d":8}"#,
            &[
                ("$.a-b:1", "1"),
                ("$.@é", "2"),
                ("$.0", "3"),
                ("$[0]", ""),
                ("$[ 'a.b c' , \"0\" ]", "4 3"),
                (r#"$['\'"\\\n']"#, "5"),
                (r"$['\ud83d\ude00','@\u00e9']", "6 2"),
                ("$['']", "7"),
                (r"$['\d']", "8"),
            ],
        );
    }

    #[test]
    fn a_bare_name_takes_every_sign_that_redis_takes() {
        for sign in "-_`~+#%$^/:".chars() {
            let name = format!("{sign}a{sign}");
            let document = format!(r#"{{"{name}":{{"{name}":1}}}}"#);
            for path in ["$.N.N", "N.N", " N . N ", "$.. N.*", "$[?(@.N==1)]. *", "$[?@N]. ['N']"] {
                check(&document, &[(&path.replace('N', &name), "1")]);
            }
        }
    }

    #[test]
    fn an_error_tells_where_the_path_goes_wrong() {
        for (good, bad) in [
            ("", ""),
            ("$.", ""),
            ("$..", ".a"),
            ("$.a ", "+ 1"),
            ("$.length", "()"),
            ("$[", "a]"),
            ("$[0,", "]"),
            ("$[-", "]"),
            ("$[1:2:3", ":4]"),
            ("$['a]", ""),
            (r"$['\ud83d", "']"),
            ("$[?(@.a", "=1)]"),
            ("$[?false", "]"),
            ("$[?@>", "1e999]"),
            ("$[?@>", "nan]"),
        ] {
            let error = found("1", &format!("{good}{bad}")).unwrap_err();
            assert!(
                matches!(error, PathError::Syntax { offset, .. } if offset == good.len()),
                "{good}: {error}"
            );
        }
        let error = Path::parse(b"$.\xff", NEWEST).unwrap_err();
        assert_eq!(error.to_string(), "invalid JSON path: expected UTF-8 at position 3");
    }

    #[test]
    fn huge_indexes_do_not_overflow() {
        for (path, expected) in
            [("$[N,-N]", "1"), ("$[-N:N]", "1 2 3"), ("$[1::N]", "2"), ("$[N:-N:-N]", "3")]
        {
            check("[1,2,3]", &[(&path.replace('N', &"9".repeat(30)), expected)]);
        }
    }

    #[test]
    fn comparisons_are_exact() {
        check(
            "[9007199254740993,9007199254740992.0,18446744073709551615,-0.5,false,true]",
            &[
                ("$[?@==9007199254740992]", "9007199254740992.0"),
                ("$[?@>9007199254740992.0&&@<18446744073709551615]", "9007199254740993"),
                ("$[?@==18446744073709551616]", ""),
                ("$[?@<0||@>false&&@==TRUE]", "-0.5 true"),
            ],
        );
        check(
            r#"[{"a":[1],"b":2},{"b":2,"a":[1.0]},{"b":3,"c":[1]}]"#,
            &[
                ("$[?@==$[0]].a", "[1] [1.0]"),
                ("$[?@*==3].b", "3"),
                ("$[?@a[0]!=1].b", "3"),
                ("$[?@.x==@.y]", ""),
            ],
        );
    }

    #[test]
    fn expressions_come_from_the_path_or_the_document() {
        let document = r#"[{"s":"Ab 12","p":"^A"},{"s":"é@x.org","p":"("},{"s":12,"p":"1"}]"#;
        check(
            document,
            &[
                (r#"$[?(@.s =~ "(?i)^a[a-z]")].s"#, r#""Ab 12""#),
                (r"$[?@.s=~'\b\d\\d$'].s", r#""Ab 12""#),
                (r"$[?@.s=~'^\w+@\w+\.\w{2,4}$'].s", r#""é@x.org""#),
                ("$[?@.s=~@.p].s", r#""Ab 12""#),
            ],
        );
        assert_eq!(found(document, "$[?@=~'(']"), Err(PathError::Pattern));
        for path in ["$[?@=~'a']", "$[?@[?!(@=~$.p)]]"] {
            assert_eq!(Path::parse_for_write(path.as_bytes(), NEWEST).err(), Some(PathError::PatternInWrite));
        }
        assert!(Path::parse_for_write(b"$[?@=='=~']", NEWEST).is_ok());
    }

    #[test]
    fn compiling_is_bounded() {
        for pattern in ["a".repeat(2000), "(a{999}){999}".into(), format!("(?i){}", r"[\s\S]".repeat(100))] {
            assert_eq!(found("[]", &format!("$[?@=~'{pattern}']")), Err(PathError::PatternTooLarge));
        }
        let distinct: Vec<String> = (0..2000).map(|number| number.to_string()).collect();
        assert_eq!(found(&format!("{distinct:?}"), "$[?'x'=~@]"), Err(PathError::PatternTooLarge));
        check(&array("\"1\"", 2000), &[("$[?'x'=~@]", "")]);
    }

    #[test]
    fn length_and_nesting_are_bounded() {
        check("1", &[(&"a".repeat(MAX_PATH), "")]);
        assert_eq!(found("1", &"a".repeat(MAX_PATH + 1)), Err(PathError::TooLong));
        for (open, close) in [("(", ")"), ("!", ""), ("@[?", "]")] {
            let path = |levels: usize| format!("$[?{}@{}]", open.repeat(levels), close.repeat(levels));
            assert!(found(&deepest(), &path(MAX_NESTING - 1)).is_ok());
            assert_eq!(found(&deepest(), &path(MAX_NESTING)), Err(PathError::TooNested));
        }
        check(&deepest(), &[("$..[?@==7&&$..[?@==7]]", "7")]);
        let restarts = format!("{}@{}", "$..[?@==7&&".repeat(MAX_NESTING), "]".repeat(MAX_NESTING));
        assert_eq!(found(&deepest(), &restarts), Err(PathError::TooCostly));
    }

    #[test]
    fn a_path_that_multiplies_is_refused() {
        let long_string = format!("[\"{}\"]", "a".repeat(100_000));
        let often = |condition: &str| format!("$[?{}]", [condition; 500].join("&&"));
        for (document, path) in [
            (deepest(), "$..*..*..*".to_owned()),
            (deepest(), "$..*..*..*..*..none".to_owned()),
            (deepest(), format!("${}", "[0,0]".repeat(60))),
            (array("1", 1000), "$[?$[*]==2]".to_owned()),
            (array(&array("1", 1000), 1), often("@==@")),
            (format!("{{\"{}\":1}}", "a".repeat(100_000)), format!("${}", array("*", 500))),
            (long_string.clone(), often("@<=@")),
            (long_string, "$[?@=~'(a?){500}b']".to_owned()),
        ] {
            assert_eq!(found(&document, &path), Err(PathError::TooCostly), "{path}");
        }
    }

    #[test]
    fn the_budget_grows_with_the_document() {
        let document = parse(array(r#"{"a":[1,"xy"]}"#, 20_000).as_bytes()).unwrap();
        for (path, count) in [("$..*", 80_000), ("$..[?@.a[0]>0&&@.a[1]=~'^x'&&@==$[0]]", 20_000)] {
            assert_eq!(
                Path::parse(path.as_bytes(), NEWEST).unwrap().find(document.root()).unwrap().len(),
                count
            );
        }
    }

    #[test]
    fn a_plain_path_stays_on_the_stack() {
        let document = parse(br#"{"x":0,"a":{"b c":[[[[[[1,2]]]]]]}}"#).unwrap();
        let path = Path::parse(b"$.a['b c'][0][0][0][0][0][-1]", NEWEST).unwrap();
        let borrows = |selector: &Selector| {
            matches!(selector, Selector::Name(Cow::Borrowed(_)) | Selector::Index(_) | Selector::FromEnd(_))
        };
        assert!(path.is_plain() && !path.selectors.spilled() && path.selectors.iter().all(borrows));
        let matches = path.find(document.root()).unwrap();
        assert_eq!(matches[0].location[..], [1, 0, 0, 0, 0, 0, 0, 1]);
        assert!(!matches.spilled() && !matches[0].location.spilled());
    }

    #[test]
    fn only_objects_without_the_last_name_are_vacant() {
        let document = parse(br#"[{"a":1},{},[],2,{"b":1}]"#).unwrap();
        let vacant = |path: &str| -> Vec<usize> {
            let parents = Path::parse(path.as_bytes(), NEWEST).unwrap().vacancies(document.root()).unwrap();
            parents.into_iter().flat_map(|parent| parent.location).collect()
        };
        assert_eq!(vacant("$[*].a"), [1, 4]);
        assert_eq!(vacant("[0]['b']"), [0]);
        for path in ["$", "$..a", "$[1].a.b", "$[2][0]", "$[1]['a','b']"] {
            assert!(vacant(path).is_empty(), "{path}");
        }
    }
}
