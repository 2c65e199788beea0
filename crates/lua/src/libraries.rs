//! Libraries of functions (FUNCTION LOAD): what FCALL means.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;

use crate::interpreter::{self, Function};
use crate::sources::{Sha, sha_of};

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
}

/// Libraries by name.
#[derive(Default)]
pub struct Libraries(Mutex<BTreeMap<String, Arc<Library>>>);

/// Bytes of all libraries; beyond it none is loaded.
const MAX_BYTES: usize = 64 << 20;

impl Libraries {
    /// Takes a library; its name. `Err`: what is wrong with it, for the client.
    pub fn load(&self, text: &[u8], replace: bool) -> Result<String, String> {
        let name = name_of(text)?;
        let sha: Sha = sha_of(text).into();
        let functions = interpreter::functions_of(&sha, text)?;
        let mut libraries = self.0.lock();
        if libraries.contains_key(&name) && !replace {
            return Err(format!("ERR Library '{name}' already exists"));
        }
        let others = || libraries.values().filter(|library| library.name != name);
        let mut taken = others().flat_map(|library| &library.functions);
        if let Some(other) = taken.find(|other| functions.iter().any(|function| function.name == other.name))
        {
            return Err(format!("ERR Function {} already exists", other.name));
        }
        if others().map(|library| library.text.len()).sum::<usize>() + text.len() > MAX_BYTES {
            return Err("ERR Libraries take more than 64 MiB".to_owned());
        }
        let library = Library { name: name.clone(), sha, text: text.into(), functions };
        libraries.insert(name.clone(), Arc::new(library));
        Ok(name)
    }

    /// Takes libraries, all or none; first forgets those that are here, if so wished.
    pub fn restore(&self, texts: &[Vec<u8>], forget: bool, replace: bool) -> Result<(), String> {
        let next = Libraries::default();
        if !forget {
            next.0.lock().clone_from(&self.0.lock());
        }
        for text in texts {
            next.load(text, replace)?;
        }
        self.succeed_by(&next);
        Ok(())
    }

    /// The library with a function, and what it said of it.
    pub fn find(&self, function: &[u8]) -> Option<(Arc<Library>, usize)> {
        let libraries = self.0.lock();
        libraries.values().find_map(|library| {
            let at = library.functions.iter().position(|known| known.name.as_bytes() == function)?;
            Some((library.clone(), at))
        })
    }

    /// Forgets a library; false: there was none of that name.
    pub fn delete(&self, name: &[u8]) -> bool {
        std::str::from_utf8(name).is_ok_and(|name| self.0.lock().remove(name).is_some())
    }

    /// Forgets all.
    pub fn clear(&self) {
        self.0.lock().clear();
    }

    /// All, by name.
    pub fn all(&self) -> Vec<Arc<Library>> {
        self.0.lock().values().cloned().collect()
    }

    /// Takes the place of what is here.
    pub fn succeed_by(&self, others: &Libraries) {
        std::mem::swap(&mut *self.0.lock(), &mut *others.0.lock());
    }
}

/// What its first line calls a library: `#!lua name=mylib`.
fn name_of(text: &[u8]) -> Result<String, String> {
    let line = text.strip_prefix(b"#!").ok_or("ERR Missing library metadata")?;
    let end = line.iter().position(|byte| *byte == b'\n').ok_or("ERR Invalid library metadata")?;
    let line = String::from_utf8_lossy(&line[..end]);
    let mut words = line.split_whitespace();
    let engine = words.next().unwrap_or_default();
    if !engine.eq_ignore_ascii_case("lua") {
        return Err(format!("ERR Engine '{engine}' not found"));
    }
    let mut name = None;
    for word in words {
        match word.split_once('=') {
            Some((field, value)) if field.eq_ignore_ascii_case("name") => {
                if name.replace(value.to_owned()).is_some() {
                    return Err(
                        "ERR Invalid metadata value, name argument was given multiple times".to_owned()
                    );
                }
            }
            _ => return Err(format!("ERR Invalid metadata value given: {word}")),
        }
    }
    let name = name.ok_or("ERR Library name was not given")?;
    if name.is_empty() || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_') {
        return Err("ERR Library names can only contain letters, numbers, or underscores(_) and must be at least one \
                    character long"
            .to_owned());
    }
    Ok(name)
}
