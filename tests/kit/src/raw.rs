//! A socket that can send anything: whole requests, partial ones, and false lengths.

use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, Shutdown, TcpStream, ToSocketAddrs};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::{
    RequestHeader, ResponseHeader, SaslAuthenticateRequest, SaslHandshakeRequest,
};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request, StrBytes};

use super::{Failed, Tested};

/// How long a response may take before the test fails. Generous: the machine may be busy.
pub const RESPONSE_DEADLINE: Duration = Duration::from_secs(30);
/// The client id that every request carries.
const CLIENT_ID: &str = "vltava-tests";
/// Larger than any response in these tests. A larger length prefix means that the broker is broken.
const RESPONSE_BYTES_MAX: usize = 128 << 20;

/// One TCP connection to a broker, blocking.
#[derive(Debug)]
pub struct RawClient {
    stream: TcpStream,
    next_correlation_id: i32,
    /// The requests since the start of a recording.
    recorded: Option<Vec<Vec<u8>>>,
}

impl RawClient {
    /// Connects to `host:port`, or to the first of several that accepts the connection.
    pub fn connect(bootstrap: &str) -> Tested<RawClient> {
        let mut failure = Failed::from("no address to connect to");
        for one in bootstrap.split(',') {
            match Self::connect_to(one) {
                Ok(client) => return Ok(client),
                Err(failed) => failure = failed,
            }
        }
        Err(failure)
    }

    fn connect_to(bootstrap: &str) -> Tested<RawClient> {
        let address = bootstrap.to_socket_addrs()?.next().ok_or("no address to connect to")?;
        Self::over(TcpStream::connect_timeout(&address, RESPONSE_DEADLINE)?)
    }

    /// Connects to `ip:port` from an address of this machine, such as any of 127.0.0.0/8.
    pub fn connect_from(source: IpAddr, address: &str) -> Tested<RawClient> {
        // The standard library cannot bind before it connects.
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
        let socket = tokio::net::TcpSocket::new_v4()?;
        let address = address.parse()?;
        socket.bind((source, 0).into())?;
        let stream = runtime.block_on(async { socket.connect(address).await?.into_std() })?;
        stream.set_nonblocking(false)?;
        Self::over(stream)
    }

    fn over(stream: TcpStream) -> Tested<RawClient> {
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(RESPONSE_DEADLINE))?;
        stream.set_write_timeout(Some(RESPONSE_DEADLINE))?;
        Ok(RawClient { stream, next_correlation_id: 1, recorded: None })
    }

    /// Logs in with PLAIN.
    ///
    /// Errors: the broker rejects it.
    pub fn log_in(&mut self, user: &str, password: &str) -> Tested {
        let mechanism = StrBytes::from_static_str("PLAIN");
        let agreed = self.call(1, &SaslHandshakeRequest::default().with_mechanism(mechanism))?;
        let token = format!("\0{user}\0{password}").into_bytes();
        let request = SaslAuthenticateRequest::default().with_auth_bytes(token.into());
        let response = self.call(2, &request)?;
        match (agreed.error_code, response.error_code) {
            (0, 0) => Ok(()),
            codes => Err(Failed::from(format!("no login as {user}: errors {codes:?}"))),
        }
    }

    /// The socket, for tests that need its options.
    pub fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// Sends raw bytes.
    pub fn send_bytes(&mut self, bytes: &[u8]) -> Tested {
        Ok(self.stream.write_all(bytes)?)
    }

    /// Sends `body` with a correct length prefix.
    pub fn send_frame(&mut self, body: &[u8]) -> Tested {
        self.send_bytes(&framed(body))
    }

    /// Sends a request and returns its correlation id, without waiting for the response.
    pub fn send<R: Request>(&mut self, version: i16, request: &R) -> Tested<i32> {
        let correlation_id = self.next_correlation_id;
        self.next_correlation_id += 1;
        let frame = encode(version, correlation_id, request)?;
        self.send_bytes(&frame)?;
        if let Some(recorded) = &mut self.recorded {
            recorded.push(frame);
        }
        Ok(correlation_id)
    }

    /// Returns the requests that `calls` sends, each with its length prefix.
    pub fn record<T>(
        &mut self,
        calls: impl FnOnce(&mut Self) -> Tested<T>,
    ) -> Tested<Vec<Vec<u8>>> {
        self.recorded = Some(Vec::new());
        calls(self)?;
        Ok(self.recorded.take().unwrap_or_default())
    }

    /// Sends a request and waits for its response.
    pub fn call<R: Request>(&mut self, version: i16, request: &R) -> Tested<R::Response> {
        let correlation_id = self.send(version, request)?;
        self.receive::<R>(version, correlation_id)
    }

    /// Waits for the response to an earlier [`RawClient::send`].
    pub fn receive<R: Request>(&mut self, version: i16, correlation: i32) -> Tested<R::Response> {
        let frame = self.read_frame()?.ok_or("connection closed instead of a response")?;
        decode::<R>(version, correlation, frame)
    }

    /// The next frame without its length prefix; `None` if the broker has closed the connection.
    pub fn read_frame(&mut self) -> Tested<Option<Bytes>> {
        let mut prefix = [0; 4];
        if !self.read_all(&mut prefix)? {
            return Ok(None);
        }
        let length = usize::try_from(i32::from_be_bytes(prefix))?;
        if length > RESPONSE_BYTES_MAX {
            return Err(Failed::from(format!("response of {length} bytes")));
        }
        let mut body = vec![0; length];
        if !self.read_all(&mut body)? {
            return Err(Failed::from("connection closed inside a response"));
        }
        Ok(Some(body.into()))
    }

    /// Checks that the broker closes this connection without sending another byte.
    pub fn expect_closed(&mut self) -> Tested {
        match self.read_frame()? {
            None => Ok(()),
            Some(frame) => Err(Failed::from(format!(
                "a response of {} bytes where the connection should be closed: {:02x?}",
                frame.len(),
                &frame[..frame.len().min(64)]
            ))),
        }
    }

    /// Closes the sending side.
    pub fn finish(&mut self) -> Tested {
        Ok(self.stream.shutdown(Shutdown::Write)?)
    }

    /// Fills `buffer`. Returns false if the broker has closed the connection before the first byte.
    fn read_all(&mut self, buffer: &mut [u8]) -> Tested<bool> {
        let mut filled = 0;
        while filled < buffer.len() {
            match self.stream.read(&mut buffer[filled..]) {
                Ok(0) if filled == 0 => return Ok(false),
                Ok(0) => return Err(Failed::from("connection closed inside a frame")),
                Ok(count) => filled += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // A close looks like a reset if the broker had not read all our bytes.
                Err(error) if error.kind() == ErrorKind::ConnectionReset && filled == 0 => {
                    return Ok(false);
                }
                Err(error) => return Err(Failed::from(format!("no response: {error}"))),
            }
        }
        Ok(true)
    }
}

/// `body` with a length prefix.
pub fn framed(body: &[u8]) -> Vec<u8> {
    let length = i32::try_from(body.len()).expect("test frames are small");
    let mut frame = Vec::with_capacity(4 + body.len());
    frame.extend_from_slice(&length.to_be_bytes());
    frame.extend_from_slice(body);
    frame
}

/// A whole request frame with its length prefix.
pub fn encode<R: Request>(version: i16, correlation_id: i32, request: &R) -> Tested<Vec<u8>> {
    let mut body = header(R::KEY, version, correlation_id, R::header_version(version))?;
    request.encode(&mut body, version)?;
    Ok(framed(&body))
}

/// A request header alone, for bodies that no encoder would produce.
pub fn header(key: i16, version: i16, correlation: i32, header_version: i16) -> Tested<BytesMut> {
    let mut body = BytesMut::new();
    RequestHeader::default()
        .with_request_api_key(key)
        .with_request_api_version(version)
        .with_correlation_id(correlation)
        .with_client_id(Some(StrBytes::from_static_str(CLIENT_ID)))
        .encode(&mut body, header_version)?;
    Ok(body)
}

/// A request header of type `R` followed by `body`, without a length prefix.
pub fn with_header<R: Request>(version: i16, correlation: i32, body: &[u8]) -> Tested<Vec<u8>> {
    let mut frame = header(R::KEY, version, correlation, R::header_version(version))?;
    frame.put_slice(body);
    Ok(frame.to_vec())
}

/// Decodes a response to `R`.
///
/// Errors: the correlation id is wrong, or there are bytes left.
pub fn decode<R: Request>(version: i16, correlation: i32, frame: Bytes) -> Tested<R::Response> {
    let mut rest = frame;
    let header = ResponseHeader::decode(&mut rest, R::Response::header_version(version))?;
    if header.correlation_id != correlation {
        let got = header.correlation_id;
        return Err(Failed::from(format!("correlation id {got}, expected {correlation}")));
    }
    let response = R::Response::decode(&mut rest, version)?;
    if !rest.is_empty() {
        return Err(Failed::from(format!("{} bytes after a response", rest.len())));
    }
    Ok(response)
}
