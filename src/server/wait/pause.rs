//! A connection whose next request CLIENT PAUSE holds back.

use crate::server::connection::Connection;

impl Connection {
    /// Waits for the end of a pause, as a blocked client.
    pub(crate) async fn wait_out_pause(&mut self) {
        let (context, profile) = (&self.server.context, &self.session.client.profile);
        profile.lock().paused = true;
        context.clients.pause.over(&context.clock).await;
        profile.lock().paused = false;
    }
}
