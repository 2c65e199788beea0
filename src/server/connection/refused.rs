//! What becomes of a client that was refused in the middle of a request.
//!
//! It may still be sending, hundreds of megabytes perhaps, and read nothing before it is done. A socket that is closed with
//! unread bytes in it throws away what was written to it: the client would see a broken connection instead of the reason.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

/// Who is not done by then sees a broken connection.
const LIMIT: Duration = Duration::from_secs(10);
/// Bytes read at once: few, since there may be many such clients.
const READ_BYTES: usize = 8 << 10;

/// Says that nothing more will come, and takes what the client still sends without keeping it.
pub async fn hear_out(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) {
    let to_the_end = async {
        let mut ignored = vec![0; READ_BYTES];
        if stream.shutdown().await.is_ok() {
            while stream.read(&mut ignored).await.is_ok_and(|count| count > 0) {}
        }
    };
    let _ = timeout(LIMIT, to_the_end).await;
}
