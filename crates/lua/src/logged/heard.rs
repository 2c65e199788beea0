//! What a script was answered so far, so that it can begin again elsewhere.
//!
//! Whether Lua gets its memory depends on what was there before: garbage, texts that others have used. So where copies have
//! to come to the same end, a script that asks for much begins again in a new interpreter, which is the same on each copy:
//! it hears once more what its calls were answered, and goes on from there.

use slotcast_wire::args::Args;
use slotcast_wire::reply::Proto;

/// Answers `redis.call`: writes a reply as this protocol has it, and says for how many instructions the work counts; or why not.
pub type Answer<'a> = dyn FnMut(Args<'_>, Proto, &mut Vec<u8>) -> Result<u64, String> + 'a;

/// Bytes of answers that are kept; a script that gets more begins again, and then need not be able to.
const MAX_HEARD: usize = 8 << 20;

/// See the module's documentation.
#[derive(Default)]
pub struct Heard {
    answers: Vec<(Result<u64, String>, Vec<u8>)>,
    bytes: usize,
}

impl Heard {
    /// Answers, and keeps the answer; `None`: it would be too much.
    pub fn note(
        &mut self,
        answer: &mut Answer<'_>,
        (request, proto): (Args<'_>, Proto),
        out: &mut Vec<u8>,
    ) -> Option<Result<u64, String>> {
        if self.bytes > MAX_HEARD {
            return None;
        }
        let outcome = answer(request, proto, out);
        self.bytes += out.len();
        self.answers.push((outcome.clone(), out.clone()));
        Some(outcome)
    }

    /// The same answers once more, then new ones.
    pub fn again<'a>(
        self,
        answer: &'a mut Answer<'_>,
    ) -> impl FnMut(Args<'_>, Proto, &mut Vec<u8>) -> Result<u64, String> + 'a {
        let mut answers = self.answers.into_iter();
        move |request, proto, out| match answers.next() {
            Some((outcome, bytes)) => {
                *out = bytes;
                outcome
            }
            None => answer(request, proto, out),
        }
    }
}
