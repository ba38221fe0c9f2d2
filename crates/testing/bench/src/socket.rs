//! TCP connections to the server.

use std::cell::Cell;
use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result};
use tokio::net::{TcpSocket, TcpStream};

thread_local! {
    static SOURCE: Cell<Option<IpAddr>> = const { Cell::new(None) };
}

/// Gives all further connections of this thread an IPv4 source address, by which the server can tell them from other clients.
pub(crate) fn set_source(address: IpAddr) {
    SOURCE.set(Some(address));
}

/// Connects to `host:port`.
pub(crate) async fn connect(address: &str) -> Result<TcpStream> {
    let connecting = async {
        let stream = match SOURCE.get() {
            Some(source) => {
                let socket = TcpSocket::new_v4()?;
                socket.bind(SocketAddr::new(source, 0))?;
                socket.connect(address.parse()?).await?
            }
            None => TcpStream::connect(address).await?,
        };
        stream.set_nodelay(true)?;
        anyhow::Ok(stream)
    };
    connecting.await.with_context(|| format!("connect to {address}"))
}
