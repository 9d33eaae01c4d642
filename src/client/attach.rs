//! Runs a client over an existing byte stream that already leads to a broker's session, such as a pipe inside the
//! broker.

use std::sync::Arc;

use tokio::io::{AsyncRead, AsyncWrite};

use crate::Client;
use crate::address::{Address, Scheme};
use crate::connection::serve_attached;
use crate::error::ConnectError;
use crate::establish::{Established, exchange_hello};
use crate::options::ConnectOptions;
use crate::state::{Inner, Session};
use crate::transport::Dialled;

/// Capacity of an attached client's event channel. It is minimal because a broker runs many attached clients.
const EVENT_CAPACITY: usize = 1;

impl Client {
    /// Opens a session over `stream`, without TLS and without reconnects. The other end determines the client's
    /// identity.
    ///
    /// The client works only while the caller polls the returned future, so all its work runs in the caller's task. The
    /// future completes when the stream is closed. The client closes the stream when its last clone is dropped.
    ///
    /// # Errors
    /// [`ConnectError::Refused`] with the broker's reason, or the failure of the stream.
    #[doc(hidden)]
    pub async fn attach<S>(
        options: ConnectOptions,
        stream: S,
    ) -> Result<(Self, impl Future<Output = ()> + Send + use<S>), ConnectError>
    where
        S: AsyncRead + AsyncWrite + Send + 'static,
    {
        // The address is a placeholder, which is never dialled.
        let address = Address::new(Scheme::Tls, "localhost", 0);
        let (reader, writer) = tokio::io::split(stream);
        let mut link = Dialled { reader: Box::new(reader), writer: Box::new(writer), quic: None };
        let failed = |source, _: &Dialled| ConnectError::Unreachable { address: address.clone(), source };
        let (welcome, received) = exchange_hello(&options, &address, &mut link, failed).await?;

        let session = Session::new(address, welcome);
        let inner = Arc::new(Inner::with_events(options, session.clone(), EVENT_CAPACITY));
        inner.go_online(&session);
        let client = Self::of(Arc::clone(&inner));
        Ok((client, serve_attached(inner, Established { link, session, received })))
    }
}
