//! What a connection receives at a node that [rewrites requests](crate::server::rewriting), before it becomes its input.
//!
//! The input is parsed in many places, and its bytes go into logs and to other nodes. So it holds only whole requests that are
//! rewritten already. Other nodes have none of this.

use slotcast_session::context::Context;
use slotcast_wire::request::{Limits, Parsed, ProtocolError, Request, RequestParser};

use crate::server::connection::input::Input;
use crate::server::rewriting::rewritten;

/// See the module's documentation.
#[derive(Default)]
pub struct Renaming {
    /// As the client has sent it. Bounded like the input.
    pub received: Input,
    pub parser: RequestParser,
    /// It has to be looked at without further bytes arriving: it was read ahead, or it begins with bytes that were no request
    /// while others were before them. Those may have changed the limits (AUTH).
    pub is_due: bool,
}

impl Renaming {
    /// Takes bytes from the socket.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.received.append(bytes, self.parser.known());
    }

    /// Moves the whole requests to `input`. `Err`: the first thing that is left to answer is no request.
    pub fn pass_on(
        &mut self,
        context: &Context,
        limits: &Limits,
        input: &mut Input,
    ) -> Result<(), ProtocolError> {
        let (mut request, mut at) = (Request::default(), 0);
        self.is_due = false;
        loop {
            let rest = &self.received[at..];
            match self.parser.parse(rest, limits, &mut request) {
                Ok(Parsed::Request(length)) => {
                    let rewritten = rewritten(context, request.args(rest));
                    input.append(rewritten.as_ref().map_or(request.encoded(rest), |args| args.encoded()), 0);
                    at += length;
                }
                Ok(Parsed::Blank(length)) => at += length,
                Ok(Parsed::Incomplete) => break,
                Err(error) if at == 0 => return Err(error),
                Err(_) => {
                    (self.parser, self.is_due) = (RequestParser::default(), true);
                    break;
                }
            }
        }
        // Nothing is given back while a request grows.
        if at > 0 {
            self.received.consume(at);
        }
        Ok(())
    }
}
