//! The Unix socket (`unixsocket`): its file, who may connect to it, and accepting there.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::task::{Context, Poll, ready};

use slotcast_config::setting::Startup;
use socket2::{Domain, SockAddr, SockRef, Socket, Type};
use tokio::net::UnixListener;

use crate::server::connection::socket::{Accepted, Listener};

/// The socket's file, which is removed with this.
pub struct SocketFile(PathBuf);

impl Drop for SocketFile {
    fn drop(&mut self) {
        // One that stays is replaced at the next start.
        let _ = fs::remove_file(&self.0);
    }
}

/// Opens the socket, if there is to be one.
pub fn listen(startup: &Startup) -> Result<Option<(UnixListener, SocketFile)>, String> {
    if startup.unixsocket.is_empty() {
        return Ok(None);
    }
    let path = startup.own_file(&startup.unixsocket);
    open(&path, startup)
        .map(Some)
        .map_err(|error| format!("cannot listen: unixsocket {}: {error}", path.display()))
}

fn open(path: &Path, startup: &Startup) -> io::Result<(UnixListener, SocketFile)> {
    let (address, group) = (SockAddr::unix(path)?, group(&startup.unixsocketgroup)?);
    remove_stale(path, &address)?;
    let socket = unconnected()?;
    socket.bind(&address)?;
    let file = SocketFile(path.to_owned());
    // Nobody can connect before it listens, so nobody gets in by the permissions that it was made with.
    if group.is_some() {
        chown(path, None, group)?;
    }
    if startup.unixsocketperm != 0 {
        fs::set_permissions(path, Permissions::from_mode(startup.unixsocketperm))?;
    }
    socket.listen(startup.tcp_backlog.min(i32::MAX as u32) as i32)?;
    Ok((UnixListener::from_std(OwnedFd::from(socket).into())?, file))
}

fn unconnected() -> io::Result<Socket> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn group(name: &str) -> io::Result<Option<u32>> {
    if name.is_empty() {
        return Ok(None);
    }
    let number = uzers::get_group_by_name(name).map(|group| group.gid()).or_else(|| name.parse().ok());
    number.map(Some).ok_or_else(|| io::Error::other(format!("unixsocketgroup: there is no group {name}")))
}

/// Removes what a process has left that was killed, and nothing else.
fn remove_stale(path: &Path, address: &SockAddr) -> io::Result<()> {
    let Ok(found) = path.symlink_metadata() else { return Ok(()) };
    if !found.file_type().is_socket() {
        return Err(io::Error::other("a file that is no socket is there"));
    }
    match unconnected()?.connect(address) {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) if error.kind() != ErrorKind::WouldBlock => Err(error),
        _ => Err(io::Error::other("another process listens there")),
    }
}

impl Listener for UnixListener {
    fn poll_accept(&mut self, task: &mut Context<'_>) -> Poll<io::Result<Accepted>> {
        let (stream, _) = ready!(UnixListener::poll_accept(self, task))?;
        Poll::Ready(Ok(Accepted::Unix(OwnedFd::from(stream.into_std()?).into())))
    }

    fn discard(&mut self) -> io::Result<()> {
        SockRef::from(&*self).accept().map(drop)
    }
}
