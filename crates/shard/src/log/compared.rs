//! Finds the keys whose versions an entry compares, by WATCH or IFVERSION. Its preamble names them.

use crate::log::proposal::{Unit, Units};
use crate::log::selection::{Selection, Sorted};
use crate::two_phase::step::part_of;

/// Bytes that the keys take in one preamble. For further keys each replica compares its own versions.
const MAX_BYTES: usize = 512 << 10;
/// Bytes in front of each there.
const KEY_HEAD: usize = 13;

/// Keys with their databases.
#[derive(Debug, Default)]
pub struct ComparedKeys {
    keys: Vec<(u32, Box<[u8]>)>,
    bytes: usize,
}

impl ComparedKeys {
    /// Those of some units.
    pub fn of(units: &[u8]) -> Self {
        let (mut found, mut units) = (Self::default(), Units::of(units));
        while let Some((_, (_, selection), Ok(unit))) = units.next_whole() {
            match unit {
                Unit::Request(request) => found.add(selection.database, compared_key(request)),
                Unit::Transaction { watched, requests } => {
                    watched.iter().for_each(|(key, _)| found.add(selection.database, Some(key)));
                    found.add_requests(selection, &requests);
                }
                Unit::Effects(effects) => {
                    found.add_requests(selection, &effects.requests().unwrap_or_default())
                }
                Unit::TwoPhase(body) => {
                    for (key, _) in part_of(body).into_iter().flat_map(|part| part.watched) {
                        found.add(0, Some(key));
                    }
                }
                _ => {}
            }
        }
        found
    }

    /// Whether nothing is compared.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Each with its database.
    pub fn iter(&self) -> impl Iterator<Item = (u32, &[u8])> {
        self.keys.iter().map(|(database, key)| (*database, &**key))
    }

    fn add_requests(&mut self, selection: Selection, requests: &[&[u8]]) {
        if !Sorted::is_needed(requests) {
            requests.iter().for_each(|request| self.add(selection.database, compared_key(request)));
        } else if let Ok(Sorted { watched, requests, .. }) = Sorted::of(selection, &[], requests) {
            watched.iter().for_each(|(database, key, _)| self.add(*database, Some(key)));
            requests.iter().for_each(|(database, request)| self.add(*database, compared_key(request)));
        }
    }

    fn add(&mut self, database: u32, key: Option<&[u8]>) {
        if let Some(key) = key.filter(|key| self.bytes + KEY_HEAD + key.len() <= MAX_BYTES) {
            self.bytes += KEY_HEAD + key.len();
            self.keys.push((database, key.into()));
        }
    }
}

/// The key of a SET or DELEX with IFVERSION. Every write passes here, so it reads no further than it must.
fn compared_key(mut request: &[u8]) -> Option<&[u8]> {
    header(&mut request).filter(|words| *words >= 4)?;
    let mut words = std::iter::from_fn(|| {
        let length = header(&mut request)?;
        let (word, rest) = request.split_at_checked(length)?;
        request = rest.get(2..)?;
        Some(word)
    });
    words.next().filter(|name| name.eq_ignore_ascii_case(b"set") || name.eq_ignore_ascii_case(b"delex"))?;
    let key = words.next()?;
    words.any(|word| word.eq_ignore_ascii_case(b"ifversion")).then_some(key)
}

/// Takes the line in front of an array or a bulk string, and gives its number.
fn header(from: &mut &[u8]) -> Option<usize> {
    let (mut number, mut at) = (0usize, 1);
    while let digit @ b'0'..=b'9' = *from.get(at)? {
        (number, at) = (number.wrapping_mul(10).wrapping_add((digit - b'0').into()), at + 1);
    }
    *from = from.get(at + 2..)?;
    Some(number)
}
