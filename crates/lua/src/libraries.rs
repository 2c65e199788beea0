//! Libraries of functions (FUNCTION LOAD): what FCALL means.
//!
//! **Invariant: what a library registers follows from its text alone.** A snapshot holds only the text, so it must not matter by
//! which version's rules the library was accepted. A text may register other functions in the interpreter of old log entries
//! than in today's (it can ask for `redis.REDIS_VERSION`), so a library has a list for each.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use foldhash::HashMap;
use parking_lot::Mutex;
use slotcast_base::version;
use slotcast_wire::inline;

use crate::engine::interpreter::functions_of;
use crate::engine::valkey::Dialect;
use crate::logged;
use crate::program::Function;
use crate::sources::{Sha, sha_of};

/// Bytes of all libraries; beyond it none is loaded.
const MAX_BYTES: usize = 64 << 20;

/// A library as it was loaded.
pub struct Library {
    /// Its name.
    pub name: String,
    /// Of its text.
    pub sha: Sha,
    /// All of it.
    pub text: Arc<[u8]>,
    /// What it registers.
    pub functions: Vec<Function>,
    logged: OnceLock<Vec<Function>>,
    /// What its text needs while it loads.
    dialect: Dialect,
}

impl Library {
    /// What it registers for an entry of a version before [`version::LUA_7_4_LOADING`]; nothing if those refuse it.
    pub fn logged(&self) -> &[Function] {
        self.logged.get_or_init(|| {
            let name = logged::metadata::name_of(&self.text);
            name.and_then(|_| logged::interpreter::functions_of(&self.sha, &self.text)).unwrap_or_default()
        })
    }

    /// The first version, from [`version::LUA_7_4_LOADING`] on, whose FUNCTION RESTORE takes it.
    pub fn restorable_since(&self) -> u16 {
        match self.dialect {
            Dialect::Redis => version::LUA_7_4_LOADING,
            Dialect::Valkey => version::VALKEY_LIBRARIES,
        }
    }

    fn new(name: String, text: &[u8], functions: Vec<Function>, dialect: Dialect) -> Library {
        Library {
            name,
            sha: sha_of(text).into(),
            text: text.into(),
            functions,
            logged: OnceLock::new(),
            dialect,
        }
    }

    /// As a version from [`version::LUA_7_4_LOADING`] on accepts it.
    fn of_entry(name: String, text: &[u8], rules: u16) -> Result<Library, String> {
        let allowed = if rules < version::VALKEY_LIBRARIES { Dialect::Redis } else { Dialect::Valkey };
        let (functions, dialect) = functions_of(text, allowed)?;
        Ok(Library::new(name, text, functions, dialect))
    }

    /// As a version before [`version::LUA_7_4_LOADING`] accepts it.
    fn of_old_entry(text: &[u8]) -> Result<Library, String> {
        let name = logged::metadata::name_of(text)?;
        let logged = logged::interpreter::functions_of(&sha_of(text).into(), text)?;
        let (functions, dialect) =
            functions_of(text, Dialect::Valkey).unwrap_or_else(|_| (logged.clone(), Dialect::Redis));
        Ok(Library { logged: logged.into(), ..Library::new(name, text, functions, dialect) })
    }

    /// As any version up to `rules` has accepted it.
    fn stored(text: &[u8], rules: u16) -> Result<Library, String> {
        let today = name_of(text).and_then(|name| Library::of_entry(name, text, rules));
        today.or_else(|error| Library::of_old_entry(text).map_err(|_| error))
    }
}

/// Libraries by name.
#[derive(Default)]
pub struct Libraries(Mutex<Known>);

#[derive(Default)]
struct Known {
    libraries: BTreeMap<String, Arc<Library>>,
    /// Made by the first search after a change.
    index: Option<Index>,
}

/// A library, and the position of a function in its list.
type Place = (Arc<Library>, usize);

#[derive(Default)]
struct Index {
    /// Most calls spell a name as it was registered. Stored libraries may also have names that differ only in case.
    as_registered: HashMap<Box<[u8]>, Place>,
    in_lower_case: HashMap<Box<[u8]>, Place>,
}

impl Known {
    fn change(&mut self) -> &mut BTreeMap<String, Arc<Library>> {
        self.index = None;
        &mut self.libraries
    }

    fn index(&mut self) -> &Index {
        self.index.get_or_insert_with(|| {
            let mut index = Index::default();
            for library in self.libraries.values() {
                for (at, function) in library.functions.iter().enumerate() {
                    let (name, place) = (function.name.as_bytes(), || (library.clone(), at));
                    index.as_registered.entry(name.into()).or_insert_with(place);
                    index.in_lower_case.entry(name.to_ascii_lowercase().into()).or_insert_with(place);
                }
            }
            index
        })
    }

    fn expect_free(&self, name: &str, replace: bool) -> Result<(), String> {
        let is_taken = !replace && self.libraries.contains_key(name);
        if is_taken { Err(format!("ERR Library '{name}' already exists")) } else { Ok(()) }
    }
}

/// When a function's name is taken by another library.
#[derive(Clone, Copy)]
enum Clash {
    /// They have been together before.
    Never,
    /// The same name in an entry of a version before [`version::LUA_7_4_LOADING`].
    Logged,
    Same,
    InAnyCase,
}

impl Clash {
    /// The name that `library` cannot have beside the others.
    fn find<'a>(self, library: &'a Library, others: impl Iterator<Item = &'a Library>) -> Option<&'a str> {
        let names = |library: &'a Library| {
            let functions = if let Clash::Logged = self { library.logged() } else { &library.functions };
            functions.iter().map(|function| function.name.as_str())
        };
        let key = |name: &str| {
            if let Clash::InAnyCase = self { name.to_ascii_lowercase() } else { name.to_owned() }
        };
        if let Clash::Never = self {
            return None;
        }
        let wanted: HashMap<String, &str> = names(library).map(|name| (key(name), name)).collect();
        others.flat_map(names).find_map(|name| wanted.get(&key(name)).copied())
    }
}

impl Libraries {
    /// Takes a library from a snapshot or a file, whichever version has accepted it; its name. `Err`: what is wrong with it.
    pub fn load(&self, text: &[u8], replace: bool) -> Result<String, String> {
        self.insert(Library::stored(text, u16::MAX)?, replace, Clash::Never)
    }

    /// FUNCTION LOAD by the rules of a version; the library's name. `Err`: what is wrong with it, for the client.
    pub fn accept(&self, text: &[u8], replace: bool, rules: u16) -> Result<String, String> {
        if rules < version::LUA_7_4_LOADING {
            return self.insert(Library::of_old_entry(text)?, replace, Clash::Logged);
        }
        let name = name_of(text)?;
        self.0.lock().expect_free(&name, replace)?;
        self.insert(Library::of_entry(name, text, rules)?, replace, Clash::InAnyCase)
    }

    /// FUNCTION RESTORE: takes libraries, all or none; first forgets those that are here, if so wished. A dump may come from an
    /// earlier release, so this takes what FUNCTION LOAD no longer does.
    pub fn restore(&self, texts: &[Vec<u8>], forget: bool, replace: bool, rules: u16) -> Result<(), String> {
        let next = Libraries::default();
        if !forget {
            next.0.lock().change().clone_from(&self.0.lock().libraries);
        }
        for text in texts {
            if rules < version::LUA_7_4_LOADING {
                next.accept(text, replace, rules)?;
            } else {
                next.insert(Library::stored(text, rules)?, replace, Clash::Same)?;
            }
        }
        self.succeed_by(&next);
        Ok(())
    }

    fn insert(&self, library: Library, replace: bool, clash: Clash) -> Result<String, String> {
        let (mut known, name) = (self.0.lock(), library.name.clone());
        known.expect_free(&name, replace)?;
        let others = || known.libraries.values().map(Arc::as_ref).filter(|other| other.name != name);
        if let Some(taken) = clash.find(&library, others()) {
            return Err(format!("ERR Function {taken} already exists"));
        }
        if others().map(|other| other.text.len()).sum::<usize>() + library.text.len() > MAX_BYTES {
            return Err("ERR Libraries take more than 64 MiB".to_owned());
        }
        known.change().insert(name.clone(), Arc::new(library));
        Ok(name)
    }

    /// The library with a function, named in any case, and the function's position in [`Library::functions`].
    pub fn find(&self, function: &[u8]) -> Option<(Arc<Library>, usize)> {
        let mut known = self.0.lock();
        let Index { as_registered, in_lower_case } = known.index();
        as_registered.get(function).or_else(|| in_lower_case.get(&*function.to_ascii_lowercase())).cloned()
    }

    /// The same for an entry of a version before [`version::LUA_7_4_LOADING`], where case matters; the position is in [`Library::logged`].
    pub fn find_logged(&self, function: &[u8]) -> Option<(Arc<Library>, usize)> {
        self.0.lock().libraries.values().find_map(|library| {
            let at = library.logged().iter().position(|known| known.name.as_bytes() == function)?;
            Some((library.clone(), at))
        })
    }

    /// Forgets a library; false: there was none of that name.
    pub fn delete(&self, name: &[u8]) -> bool {
        std::str::from_utf8(name).is_ok_and(|name| self.0.lock().change().remove(name).is_some())
    }

    /// Forgets all.
    pub fn clear(&self) {
        self.0.lock().change().clear();
    }

    /// All, by name.
    pub fn all(&self) -> Vec<Arc<Library>> {
        self.0.lock().libraries.values().cloned().collect()
    }

    /// Takes the place of what is here.
    pub fn succeed_by(&self, others: &Libraries) {
        std::mem::swap(&mut *self.0.lock(), &mut *others.0.lock());
    }
}

/// What its first line calls a library: `#!lua name=mylib`.
fn name_of(text: &[u8]) -> Result<String, String> {
    if !text.starts_with(b"#!") {
        return Err("ERR Missing library metadata".to_owned());
    }
    let words = memchr::memchr(b'\n', text).and_then(|end| inline::split(&text[..end]));
    let mut words = words.iter().flatten().map(|word| String::from_utf8_lossy(word));
    let first = words.next().ok_or("ERR Invalid library metadata")?;
    let mut name = None;
    for word in words {
        let Some((_, value)) = word.split_once('=').filter(|(field, _)| field.eq_ignore_ascii_case("name"))
        else {
            return Err(format!("ERR Invalid metadata value given: {word}"));
        };
        if name.replace(value.to_owned()).is_some() {
            return Err("ERR Invalid metadata value, name argument was given multiple times".to_owned());
        }
    }
    let name = name.ok_or("ERR Library name was not given")?;
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        return Err("ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one \
                    character long"
            .to_owned());
    }
    let engine = first.strip_prefix("#!").unwrap_or_default();
    if engine.eq_ignore_ascii_case("lua") {
        Ok(name)
    } else {
        Err(format!("ERR Engine '{engine}' not found"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn library(name: &str, before: &str, function: &str) -> Vec<u8> {
        format!("#!lua name={name}\n{before} redis.register_function({function}, function() end)")
            .into_bytes()
    }

    fn found(libraries: &Libraries, name: &str) -> Option<String> {
        libraries.find(name.as_bytes()).map(|(library, at)| library.functions[at].name.clone())
    }

    #[test]
    fn what_any_version_accepts_is_stored_and_restored() {
        for (text, accepted_by) in [
            (library("a", "", "'f'"), [true, true]),
            (library("\"a\"", "", "'f'"), [false, true]),
            (library("a", "local floor = math.floor", "'f'"), [true, true]),
            (library("a", "redis.setresp(3)", "'f'"), [true, true]),
            (b"#! lua name=a\nredis.register_function('f', function() end)".to_vec(), [true, false]),
            // More garbage than a load without collections has room for.
            (
                library("a", "local s = ('x'):rep(1e5) for i = 1, 3000 do local _ = s .. i end", "'f'"),
                [true, false],
            ),
        ] {
            let shown = String::from_utf8_lossy(&text).into_owned();
            let accepted = [3, 5].map(|rules| Libraries::default().accept(&text, false, rules).is_ok());
            assert_eq!(accepted, accepted_by, "{shown}");
            let (stored, restored) = (Libraries::default(), Libraries::default());
            assert_eq!(stored.load(&text, true).as_deref(), Ok("a"), "{shown}");
            assert_eq!(stored.find_logged(b"f").is_some(), accepted_by[0], "{shown}");
            assert_eq!(restored.restore(&[text], false, false, 5), Ok(()), "{shown}");
            assert!(found(&stored, "f").is_some() && found(&restored, "f").is_some(), "{shown}");
        }
    }

    #[test]
    fn what_a_library_registers_does_not_depend_on_how_it_came() {
        let text = library("a", "", "redis.REDIS_VERSION_NUM >= 0x070400 and 'new' or 'old'");
        for rules in [Some(3), Some(5), None] {
            let libraries = Libraries::default();
            rules
                .map_or_else(|| libraries.load(&text, true), |rules| libraries.accept(&text, false, rules))
                .unwrap();
            let library = &libraries.all()[0];
            assert_eq!((&*library.functions[0].name, &*library.logged()[0].name), ("new", "old"));
        }
    }

    #[test]
    fn old_entries_refuse_a_library_that_needs_valkeys_names() {
        for text in [
            library("a", "local api = server", "'valkey'"),
            library("a", "", "redis.SERVER_NAME"),
            library("a", "if not redis.VALKEY_VERSION then return end", "'valkey'"),
        ] {
            for rules in 3..=7 {
                let accepted = Libraries::default().accept(&text, false, rules);
                let restored = Libraries::default().restore(std::slice::from_ref(&text), false, false, rules);
                assert_eq!([accepted.is_ok(), restored.is_ok()], [rules == 7; 2], "version {rules}");
            }
            let stored = Libraries::default();
            stored.load(&text, true).unwrap();
            assert!(found(&stored, "valkey").is_some());
        }
    }

    #[test]
    fn a_library_that_tests_for_valkey_registers_the_same_in_every_version() {
        let text = library("a", "", "(redis.SERVER_NAME or rawget(_G, 'server')) and 'with' or 'without'");
        for rules in 5..=7 {
            let libraries = Libraries::default();
            libraries.accept(&text, false, rules).unwrap();
            assert!(found(&libraries, "without").is_some(), "version {rules}");
        }
    }

    #[test]
    fn the_case_of_a_function_matters_only_in_old_entries() {
        let (libraries, lower) = (Libraries::default(), library("b", "", "'hi'"));
        libraries.accept(&library("a", "", "'Hi'"), false, 5).unwrap();
        assert_eq!(found(&libraries, "hI").as_deref(), Some("Hi"));
        assert!(libraries.find_logged(b"hI").is_none());
        assert_eq!(libraries.accept(&lower, false, 5), Err("ERR Function hi already exists".to_owned()));
        libraries.accept(&lower, false, 3).unwrap();
        assert_eq!(["Hi", "hi"].map(|name| found(&libraries, name).unwrap()), ["Hi", "hi"]);
        assert!(libraries.delete(b"a"));
        assert_eq!(found(&libraries, "Hi").as_deref(), Some("hi"));
    }

    #[test]
    fn loading_is_bounded() {
        let described = "local s = ('x'):rep(1e6)
            for i = 1, 9 do redis.register_function{function_name = 'f' .. i, callback = redis.log, description = s} end";
        for (before, error) in [
            ("while true do end", "timeout"),
            ("local _ = ('a'):rep(30):find(('a?'):rep(30) .. ('a'):rep(30))", "timeout"),
            ("local s = ('x'):rep(1e9)", "not enough memory"),
            (described, "not enough memory"),
        ] {
            let refused = Libraries::default().accept(&library("a", before, "'f'"), false, 5).unwrap_err();
            assert!(refused.ends_with(error), "{before}: {refused}");
        }
    }
}
