//! Calls to openraft that may be given up.
//!
//! A call that finds the core stopped waits for the core's task. If it is dropped then, openraft panics at the next one.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use openraft::Raft;
use openraft::async_runtime::WatchReceiver;

use crate::member::inside::Inside;
use crate::runtime::types::TypeConfig;
use crate::storage::state_machine::Adapter;

/// A call that a task sees to its end if it is dropped after the core has stopped.
pub struct Call<'a, T: Send + 'static> {
    inside: &'a Inside,
    /// `None` when it has ended.
    call: Option<BoxFuture<'static, T>>,
}

impl Inside {
    /// For every call that a timeout, a client or a caller that cannot wait may drop.
    pub fn call<F>(&self, call: impl FnOnce(Raft<TypeConfig, Adapter>) -> F) -> Call<'_, F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        Call { inside: self, call: Some(Box::pin(call(self.raft.clone()))) }
    }
}

impl<T: Send> Future for Call<'_, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let answer = self.call.as_mut().map_or(Poll::Pending, |call| call.as_mut().poll(context));
        if answer.is_ready() {
            self.call = None;
        }
        answer
    }
}

impl<T: Send> Drop for Call<'_, T> {
    fn drop(&mut self) {
        // The core says that it has stopped before it closes its channels.
        if let Some(call) = self.call.take()
            && self.inside.raft.metrics().borrow_watched().running_state.is_err()
        {
            self.inside.runtime.spawn(call);
        }
    }
}
